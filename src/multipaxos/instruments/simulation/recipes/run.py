"""
A whole simulated run of the recipes (locks, elections, queues and so on), from one seed.

The run has four phases:

1. Servers fail. Client programs pause, are cut off and die. An operator flushes, restores, recovers
   and fills the store.
2. The only fault is the death of a program. The checker now also demands that waiters are served in
   order, and promptly once a resource is free.
3. Programs begin no new work. All remaining work must get done, even if the store is full. Every
   program's cached configuration must match the store.
4. All programs die. Keys that contain the programs' data may remain, but no others.

A *hold* is a granted lock, leadership, permit or queue item. A *view* is a program's cached copy of
some configuration keys. A *period* is an interval in which ``run_once`` must run its job once.
"""

from collections import Counter
from contextlib import AbstractContextManager
from functools import partial
from logging import LogRecord
from random import Random

from typing_extensions import override

from multipaxos.instruments.simulation.operations.runbook import Runbook
from multipaxos.instruments.simulation.operations.schedule import OperatorStep, StepKind
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.instruments.simulation.recipes.checker import (
    EVERY_PERIOD,
    LEASE_MARGIN,
    NO_LEFTOVERS,
    TRUTH,
    Checker,
)
from multipaxos.instruments.simulation.recipes.feed import Feed
from multipaxos.instruments.simulation.recipes.mistakes import Mistake
from multipaxos.instruments.simulation.recipes.programs import Program
from multipaxos.instruments.simulation.recipes.transfers import BANK
from multipaxos.instruments.simulation.recipes.workloads import (
    SETTINGS,
    SUBJECTS,
    VIEWED,
    Workload,
    World,
)
from multipaxos.instruments.simulation.redis.substitution import substituted
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.machines.keyspace.quota import MIB, size_of
from multipaxos.recipes.calls import log
from multipaxos.recipes.lock_record import holder_in
from multipaxos.recipes.periods import BEGUN, PERIOD

SECONDS = 25.0
CALM_SECONDS = 12.0
DRAIN_SECONDS_MAX = 120.0
"""The time limit for each wait at the end of a run, such as the wait for the queue to empty."""
CHECK_SECONDS = 0.05
LEASES = (1.5, 3.0, 8.0)
TIMEOUTS = (0.5, 2.0, 5.0)
"""The choices for the timeout of a program's client, in seconds."""
CLOCK_ERROR = 0.01
MISHAP_SECONDS = 2.5
"""The average time from one fault of a program (a death, pause or cut-off) to the next."""
LEVELS = ("none", "calm", "rough", "rough")
FREE_BYTES = (-2000, 0, 300, 1000)
"""
The choices for how many bytes remain free for new locks after the operator fills the store.

A negative number overfills the store.
"""
FULL_BYTES = MIB + MIB // 2
"""
The size, in bytes, at which a store with a quota of 1 MiB stops granting locks and the like.

Some writes may exceed the quota, by using extra space called the *reserve*. In these runs the
reserve is another 1 MiB, and requests for new locks may use half of it.
"""
BALLAST = "ballast"
DISASTERS = (StepKind.BACK_UP, StepKind.RESTORE, StepKind.RECOVER, StepKind.RESTART)


class RecipeRun(RandomRun):
    """A random run whose clients are programs that use one or two recipes (``self.subjects``)."""

    def __init__(self, seed: int, mistake: Mistake | None = None) -> None:
        """Generate the run for *seed*. If *mistake* is given, programs use that broken recipe."""
        rng = self._rng = Random(f"{seed}/recipes")
        plan = RunPlan(
            seed=seed,
            seconds=SECONDS,
            faults=rng.choice(LEVELS),
            master=True,
            # The protocol feature "reads" lets the leader answer reads locally. Some runs leave it
            # out, so that reads go through the replicated log and may share an entry with writes.
            without=rng.choice(((), ("reads",))),
            state="dictionary",
            founded=True,
            kept_requests=(),
            operations=True,
        )
        super().__init__(plan, audited=False)
        self._feed = Feed(self.cluster)
        steps = [
            OperatorStep(number=number, at=at, kind=rng.choice(DISASTERS), seed=rng.getrandbits(32))
            for number, at in enumerate(sorted(self._moments(rng.choice((0, 2, 4)))))
        ]
        self.runbook = Runbook(
            self.cluster, steps, nemesis=self.nemesis, quiet_period=self._quiet_period
        )
        drawn = rng.sample(sorted(SUBJECTS), rng.randint(1, 2))
        self.subjects = drawn if mistake is None else [mistake.subject]
        self.checker = Checker(self._feed)
        self.world = World(checker=self.checker, wrong=mistake.wrong if mistake else None)
        self.world.may_be_full = mistake is None and rng.random() < 1 / 3
        self.programs: list[Program] = []
        """The programs that are alive."""
        self._operator = Program(self._feed, "operator", rate=1, timeout_seconds=max(TIMEOUTS))
        """The program that flushes and fills the store. It suffers no faults."""
        self.mishaps = Counter[str]()
        """How often each kind of fault has hit the programs or the store."""

    @override
    def _surroundings(self) -> AbstractContextManager[None]:
        """
        Return a context in which a small filler key is enough to fill the store.

        Some writes may exceed the store's quota, by using extra space called the reserve. The
        context removes the reserve's minimum size, so the reserve is only as large as the quota.
        """
        return substituted({"runtime.node.reserve.RESERVE_MIB_MIN": 0})

    @override
    def _disturb(self) -> None:
        log.addFilter(self._hear)
        for _ in range(self._rng.randint(2, 5)):
            self._start_program()
        for at in self._moments(self._rng.choice((0, 0, 2))):
            self.cluster.time.call_at(at, self._flush)
        for at in self._moments(round(SECONDS / MISHAP_SECONDS)):
            self.cluster.time.call_at(
                at, self._rng.choice((self._kill, self._pause, self._cut_off))
            )
        for at in self._moments(3 * self.world.may_be_full):
            self.cluster.time.call_at(at, self._fill)
        self._keep_checking()
        super()._disturb()

    @override
    def _check_results(self) -> None:
        cluster = self.cluster
        if self.world.may_be_full:
            # Before deleting the filler key BALLAST, wait for the operator's pending commands. An
            # outage may have delayed a write to that key, which would recreate it afterwards.
            cluster.run_until(lambda: not self._operator.tasks, limit_seconds=DRAIN_SECONDS_MAX)
            self._operator.start(partial(self._operator.execute, "DEL", BALLAST))
        # Dead or cut-off programs may have left locks and other leased keys behind. Wait for those
        # keys to expire.
        ends = [max(each.paused_until, each.cut_off_until) for each in self.programs]
        cluster.time.run_until(max(cluster.time.now, *ends) + LEASE_MARGIN * max(LEASES) + 1)
        self.checker.calm_from = cluster.time.now
        cluster.time.call_later(self._rng.uniform(0, 3), self._kill)
        cluster.run_for(CALM_SECONDS)
        self.world.begins = False
        if self.world.may_be_full:
            self._fill()
        cluster.run_for(max(TIMEOUTS))
        if not cluster.run_until(lambda: not self._open_items(), limit_seconds=DRAIN_SECONDS_MAX):
            self.checker.fail(TRUTH, f"nobody has worked on the items {self._open_items()}")
        if not cluster.run_until(lambda: not self._skipped(), limit_seconds=DRAIN_SECONDS_MAX):
            self.checker.fail(EVERY_PERIOD, f"nobody has run or explained {self._skipped()}")
        self.world.transfers.check(self.checker)
        self._check_views()
        self._check_leftovers()

    def counts(self) -> Counter[str]:
        """Return the run's statistics: the numbers of requests, grants, faults and so on."""
        result = self.result()
        return Counter(
            requests=result.requests,
            grants=self.checker.grants,
            views=len(self.world.views),
            transfers=len(self.world.transfers.made),
            **self.mishaps,
            faults=sum(result.happened.values()),
            restores=result.steps_taken.get(StepKind.RESTORE, 0),
            recoveries=result.steps_taken.get(StepKind.RECOVER, 0),
            **{f"old copies {how}": count for how, count in result.old_copies.items()},
            harmed=int(result.harm is not None),
        )

    def close(self) -> None:
        """End all programs, whose tasks would otherwise be left suspended."""
        log.removeFilter(self._hear)
        for program in (*self.programs, self._operator):
            program.die()

    def _moments(self, count: int) -> list[float]:
        return [self._rng.uniform(0, SECONDS) for _ in range(count)]

    def _keep_checking(self) -> None:
        self.checker.check_now()
        self.cluster.time.call_later(CHECK_SECONDS, self._keep_checking)

    def _open_items(self) -> list[str]:
        world, erased_at = self.world, self._feed.erased_at
        return [
            text for text, at in world.items.items() if at > erased_at and text not in world.worked
        ]

    def _hear(self, record: LogRecord) -> bool:
        self.world.warned.add(getattr(record, "period", ""))
        return True

    def _skipped(self) -> list[str]:
        world, living = self.world, {program.name for program in self.programs}
        # `run_once` marks a period as begun just before it runs the job. If the program died after
        # setting that mark, other programs cannot tell whether the job had started. So do not count
        # that period as skipped.
        died_at_start = {
            change.key
            for change in self._feed.changes
            if f'"{BEGUN}"' in str(change.value) and holder_in(str(change.value)) not in living
        }
        return sorted(world.turned_away - world.periods.keys() - world.warned - died_at_start)

    def _check_views(self) -> None:
        texts = self._feed.texts
        for program, prefix, view in self.world.views:
            stored = {
                key.removeprefix(prefix): texts[key] for key in texts if key.startswith(prefix)
            }
            wrong = dict(view.items() ^ stored.items())
            if wrong and not program.is_dead:
                what = f"a view of {program.name} differs from the store in {sorted(wrong)}"
                self.checker.fail(TRUTH, what)

    def _check_leftovers(self) -> None:
        cluster, feed = self.cluster, self._feed
        cluster.run_until(lambda: "queue/last" not in feed.texts, limit_seconds=DRAIN_SECONDS_MAX)
        self.close()
        cluster.run_for(LEASE_MARGIN * max(LEASES) + 2)
        # Keys with these prefixes may remain. Most of them contain data. The others record the
        # periods in which `run_once` ran its job, and take minutes to expire.
        kept = ("count", BANK, BALLAST, SETTINGS, VIEWED, f"once{PERIOD}")
        if left := sorted(key for key in feed.texts if not key.startswith(kept)):
            self.checker.fail(NO_LEFTOVERS, f"the programs have left the keys {left}")

    # -- faults of the programs --------------------------------------------------------------------

    def _start_program(self) -> None:
        rng = self._rng
        self.mishaps["programs"] += 1
        program = Program(
            self._feed,
            f"program-{self.mishaps['programs']}",
            rate=1 + rng.choice((-CLOCK_ERROR, 0, CLOCK_ERROR)),
            timeout_seconds=rng.choice(TIMEOUTS),
        )
        self.programs.append(program)
        workload = Workload(self.world, program, lease_seconds=rng.choice(LEASES))
        for subject in self.subjects:
            workload.start(subject)

    def _kill(self) -> None:
        self.mishaps["deaths"] += 1
        self.programs.pop(self._rng.randrange(len(self.programs))).die()
        self._start_program()

    def _pause(self) -> None:
        self.mishaps["pauses"] += 1
        program = self._rng.choice(self.programs)
        program.paused_until = max(program.paused_until, self._end_of_mishap())

    def _cut_off(self) -> None:
        self.mishaps["cut-offs"] += 1
        program = self._rng.choice(self.programs)
        program.cut_off_until = max(program.cut_off_until, self._end_of_mishap())

    def _end_of_mishap(self) -> float:
        return self.cluster.time.now + self._rng.uniform(0, 1.2) * self._rng.choice(LEASES)

    def _flush(self) -> None:
        self.mishaps["flushes"] += 1
        self._operator.start(partial(self._operator.execute, "FLUSHDB"))

    def _fill(self) -> None:
        self.mishaps["fillings"] += 1
        operator, free_bytes = self._operator, self._rng.choice(FREE_BYTES)

        async def set_quota(mib: str) -> None:
            since = str(getattr(self.cluster.charter, "since", 0))
            await operator.execute(MULTIPAXOS, "RULES", "SET", since, "quota_mib", mib)

        async def fill() -> None:
            await set_quota("2")
            used = size_of(self._feed.state.set(BALLAST, ""))
            await operator.execute("SET", BALLAST, "x" * (FULL_BYTES - used - free_bytes))
            await set_quota("1")

        operator.start(fill)
