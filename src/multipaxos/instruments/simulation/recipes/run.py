"""
A whole simulated run of the recipes, from one seed.

The run has four phases:

1. Servers fail. Client programs pause, are cut off and die. An operator flushes and fills the
   store, restores backups, and forces recovery from quorum loss.
2. The only fault is the death of a program. The checker now also demands that waiters are served in
   order, and promptly once a resource is free.
3. Programs begin no new work. All remaining work must get done, even if the store is full. Every
   program's cached configuration must match the store.
4. All programs die. Keys that contain the programs' data may remain, but no others.

A *period* is an interval in which the recipe ``run_once`` must run its job exactly once.
"""

from collections import Counter
from collections.abc import Callable, Sized
from contextlib import AbstractContextManager
from functools import partial
from logging import LogRecord
from random import Random

from typing_extensions import override

from multipaxos.chain.settings import CLOCK_RATE_ERROR
from multipaxos.instruments.invariants.patching import patch_globals
from multipaxos.instruments.simulation.operations.runbook import Runbook
from multipaxos.instruments.simulation.operations.schedule import OperatorStep, StepKind
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.random_run import RandomRun
from multipaxos.instruments.simulation.recipes.change_feed import SimulatedChangeFeed
from multipaxos.instruments.simulation.recipes.checker import (
    CORRECT_DATA,
    EVERY_PERIOD,
    LEASE_DRIFT_FACTOR,
    NO_LEFTOVERS,
    UNIQUE_ITEMS,
    RecipeChecker,
)
from multipaxos.instruments.simulation.recipes.injected_bugs import RecipeBug
from multipaxos.instruments.simulation.recipes.programs import ClientProgram
from multipaxos.instruments.simulation.recipes.queue_checker import (
    ORDERS_PREFIX,
    QUEUE,
    QueueChecker,
)
from multipaxos.instruments.simulation.recipes.transfers import BANK_PREFIX
from multipaxos.instruments.simulation.recipes.workloads import (
    CONFIG_PREFIX,
    RACING_CONFIG_PREFIX,
    WORKLOADS,
    SharedRunState,
    Workload,
)
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.machines.keyspace.quota import MIB, size_of
from multipaxos.recipes.execution.calls import log
from multipaxos.recipes.leasing.lock_record import parse_holder
from multipaxos.recipes.locking.once_per_period import PERIOD_KEY_INFIX, STARTED_MARKER
from multipaxos.recipes.queueing.lookout import SEAT_TTL_MS

FAULT_PHASE_SECONDS = 25.0
FAULT_FREE_SECONDS = 12.0
DRAIN_SECONDS_MAX = 120.0
"""The time limit for each wait at the end of a run, such as the wait for the queue to empty."""
CHECK_INTERVAL_SECONDS = 0.05
LEASES_SECONDS = (1.5, 3.0, 8.0)
TIMEOUTS_SECONDS = (0.5, 2.0, 5.0)
"""The choices for the timeout of a program's client, in seconds."""
CLIENT_FAULT_INTERVAL_SECONDS = 2.5
"""The average time from one fault of a program (a death, pause or cut-off) to the next."""
FAULT_LEVEL_CHOICES = ("none", "calm", "rough", "rough")  # In rising severity.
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
FILLER_KEY = "ballast"
OPERATOR_STEPS = (StepKind.BACK_UP, StepKind.RESTORE, StepKind.RECOVER, StepKind.RESTART)


class RecipeRun(RandomRun):
    """A random run whose clients are programs that run one or two of the recipe workloads."""

    def __init__(self, seed: int, bug: RecipeBug | None = None) -> None:
        """Generate the run for *seed*. If *bug* is given, programs use that broken recipe."""
        rng = self._rng = Random(f"{seed}/recipes")
        plan = RunPlan(
            seed=seed,
            seconds=FAULT_PHASE_SECONDS,
            faults=rng.choice(FAULT_LEVEL_CHOICES),
            master=True,
            # The protocol feature "reads" lets the leader answer reads locally. Some runs leave it
            # out, so that reads go through the replicated log and may share an entry with writes.
            without=rng.choice(((), ("reads",))),
            state="dictionary",  # The key-value state machine.
            founded=True,  # Skip bootstrapping.
            kept_requests=(),  # Only the programs send requests.
            operations=True,  # Simulate an operator.
        )
        super().__init__(plan, audited=False)  # Skip the checks of the servers' internal state.
        self._feed = SimulatedChangeFeed(self.cluster)
        step_count = rng.choice((0, 2, 4))
        steps = []
        for number, at in enumerate(sorted(self._random_times(step_count))):
            kind = rng.choice(OPERATOR_STEPS)
            steps.append(OperatorStep(number=number, at=at, kind=kind, seed=rng.getrandbits(32)))
        self.runbook = Runbook(
            self.cluster, steps, nemesis=self.nemesis, suspend_faults=self._suspend_faults
        )
        sampled_names = rng.sample(sorted(WORKLOADS), rng.randint(1, 2))
        self.workload_names = sampled_names if bug is None else [bug.workload]
        self.checker = RecipeChecker(self._feed)
        faulty_class = bug.faulty_class if bug else None
        self._items = QueueChecker(self.checker)
        self.shared = SharedRunState(
            checker=self.checker, items=self._items, faulty_class=faulty_class
        )
        self.shared.may_be_full = bug is None and rng.random() < 1 / 3
        self.programs: list[ClientProgram] = []
        """The programs that are alive."""
        self._operator = ClientProgram(
            self._feed, "operator", clock_rate=1, timeout_seconds=max(TIMEOUTS_SECONDS)
        )
        """The program that flushes and fills the store. It suffers no faults."""
        self.event_counts = Counter[str]()
        """How often each kind of fault has hit the programs or the store."""

    @override
    def _patched_environment(self) -> AbstractContextManager[None]:
        """
        Return a context in which a small filler key is enough to fill the store.

        Some writes may exceed the store's quota, by using extra space called the reserve. The
        context removes the reserve's minimum size, so the reserve is only as large as the quota.
        """
        return patch_globals({"runtime.node.requests.quota_reserve.RESERVE_MIB_MIN": 0})

    @override
    def _run_safety_phase(self) -> None:
        log.logger.addFilter(self._record_warning)
        for _ in range(self._rng.randint(2, 5)):
            self._start_program()
        for at in self._random_times(self._rng.choice((0, 0, 2))):
            self.cluster.time.call_at(at, self._flush)
        for at in self._random_times(round(FAULT_PHASE_SECONDS / CLIENT_FAULT_INTERVAL_SECONDS)):
            inject_fault = self._rng.choice((self._kill, self._pause, self._cut_off))
            self.cluster.time.call_at(at, inject_fault)
        if self.shared.may_be_full:
            for at in self._random_times(3):
                self.cluster.time.call_at(at, self._fill_store)
        self._check_periodically()
        super()._run_safety_phase()

    @override
    def _check_results(self) -> None:
        cluster = self.cluster
        if self.shared.may_be_full:
            # Before deleting the filler key, wait for the operator's pending commands. An outage
            # may have delayed a write to that key, which would recreate it afterwards.
            self._drain(lambda: self._operator.tasks)
            self._operator.start(partial(self._operator.execute, "DEL", FILLER_KEY))
        # Dead or cut-off programs may have left locks and other leased keys behind. Wait for those
        # keys to expire.
        fault_ends = [max(program.paused_until, program.cut_off_until) for program in self.programs]
        last_fault_end = max(cluster.time.now, *fault_ends)
        cluster.time.run_until(last_fault_end + LEASE_DRIFT_FACTOR * max(LEASES_SECONDS) + 1)
        self.checker.fault_free_from = cluster.time.now
        cluster.time.call_later(self._rng.uniform(0, 3), self._kill)
        cluster.run_for(FAULT_FREE_SECONDS)
        self.shared.starts_new_work = False
        if self.shared.may_be_full:
            self._fill_store()
        cluster.run_for(max(TIMEOUTS_SECONDS))
        if not self._drain(self._items.unprocessed):
            items = self._items.unprocessed()
            self.checker.fail(CORRECT_DATA, f"nobody has worked on the items {items}")
        if not self._drain(self._items.missed_changes):
            items = self._items.missed_changes()
            self.checker.fail(UNIQUE_ITEMS, f"the items {items} have absorbed a put too late")
        if not self._drain(self._skipped_periods):
            periods = self._skipped_periods()
            self.checker.fail(EVERY_PERIOD, f"nobody has run or explained {periods}")
        self.shared.transfers.check(self.checker)  # Bank transfers, which test transactions.
        self._check_config_caches()
        self._check_leftovers()

    def _drain(self, pending: Callable[[], Sized]) -> bool:
        """Run until ``pending()`` is empty; return False on a timeout."""
        return self.cluster.run_until(lambda: not pending(), limit_seconds=DRAIN_SECONDS_MAX)

    def counts(self) -> Counter[str]:
        """Return the run's statistics: the numbers of requests, grants, faults and so on."""
        result = self.result()
        return Counter(
            requests=result.requests,
            grants=self.checker.grant_count,
            views=len(self.shared.config_caches),
            transfers=len(self.shared.transfers.acknowledged),
            **self.event_counts,
            faults=sum(result.happened.values()),
            restores=result.steps_taken.get(StepKind.RESTORE, 0),
            recoveries=result.steps_taken.get(StepKind.RECOVER, 0),
            # Disk rollbacks, and whether a rollback caused a violation.
            **{f"old copies {detection}": count for detection, count in result.old_copies.items()},
            harmed=int(result.harm is not None),
        )

    def close(self) -> None:
        """End all programs, whose tasks would otherwise be left suspended."""
        log.logger.removeFilter(self._record_warning)
        for program in (*self.programs, self._operator):
            program.die()

    def _random_times(self, count: int) -> list[float]:
        return [self._rng.uniform(0, FAULT_PHASE_SECONDS) for _ in range(count)]

    def _check_periodically(self) -> None:
        self.checker.check_now()
        self._items.check_now()
        self.cluster.time.call_later(CHECK_INTERVAL_SECONDS, self._check_periodically)

    def _record_warning(self, record: LogRecord) -> bool:
        self.shared.warned_periods.add(getattr(record, "period", ""))
        return True

    def _skipped_periods(self) -> list[str]:
        shared = self.shared
        living = {program.name for program in self.programs}
        # `run_once` marks a period as started just before it runs the job. If the program died
        # after setting that mark, other programs cannot tell whether the job had started. So do not
        # count that period as skipped.
        died_at_start = {
            change.key
            for change in self._feed.changes
            if f'"{STARTED_MARKER}"' in str(change.value)
            and parse_holder(str(change.value)) not in living
        }
        return sorted(
            shared.declined_periods
            - shared.executed_periods.keys()
            - shared.warned_periods
            - died_at_start
        )

    def _check_config_caches(self) -> None:
        values = self._feed.string_values
        for program, prefix, cache in self.shared.config_caches:
            stored = {
                key.removeprefix(prefix): values[key] for key in values if key.startswith(prefix)
            }
            differences = dict(cache.items() ^ stored.items())
            if differences and not program.is_dead:
                keys = sorted(differences)
                message = f"a view of {program.name} differs from the store in {keys}"
                self.checker.fail(CORRECT_DATA, message)

    def _check_leftovers(self) -> None:
        cluster = self.cluster
        feed = self._feed
        queue_keys = (QUEUE.waiting, QUEUE.delayed, QUEUE.claims)
        cluster.run_until(
            lambda: not any(key in feed.state for key in queue_keys),
            limit_seconds=DRAIN_SECONDS_MAX,
        )
        self.close()
        cluster.run_for(LEASE_DRIFT_FACTOR * max(LEASES_SECONDS) + 2)
        if any(seat in feed.state for seat in QUEUE.seats):  # These outlast the leases.
            cluster.run_for(int(SEAT_TTL_MS) / 1000)
        # Keys with these prefixes may remain. Most of them contain data. The others record the
        # periods in which `run_once` ran its job, and take minutes to expire.
        allowed_prefixes = (
            "count",
            BANK_PREFIX,
            ORDERS_PREFIX,
            FILLER_KEY,
            CONFIG_PREFIX,
            RACING_CONFIG_PREFIX,
            f"once{PERIOD_KEY_INFIX}",
        )
        keys = feed.string_values.keys() - self._items.keys_of_failed_items()
        leftovers = sorted(key for key in keys if not key.startswith(allowed_prefixes))
        if leftovers:
            self.checker.fail(NO_LEFTOVERS, f"the programs have left the keys {leftovers}")

    # -- faults of the programs --------------------------------------------------------------------

    def _start_program(self) -> None:
        rng = self._rng
        self.event_counts["programs"] += 1
        program = ClientProgram(
            self._feed,
            f"program-{self.event_counts['programs']}",
            clock_rate=1 + rng.choice((-CLOCK_RATE_ERROR, 0, CLOCK_RATE_ERROR)),
            timeout_seconds=rng.choice(TIMEOUTS_SECONDS),
        )
        self.programs.append(program)
        workload = Workload(self.shared, program, lease_seconds=rng.choice(LEASES_SECONDS))
        for workload_name in self.workload_names:
            workload.start(workload_name)

    def _kill(self) -> None:
        self.event_counts["deaths"] += 1
        victim = self.programs.pop(self._rng.randrange(len(self.programs)))
        victim.die()
        self._start_program()

    def _pause(self) -> None:
        self.event_counts["pauses"] += 1
        program = self._rng.choice(self.programs)
        program.paused_until = max(program.paused_until, self._random_fault_end())

    def _cut_off(self) -> None:
        self.event_counts["cut-offs"] += 1
        program = self._rng.choice(self.programs)
        program.cut_off_until = max(program.cut_off_until, self._random_fault_end())

    def _random_fault_end(self) -> float:
        return self.cluster.time.now + self._rng.uniform(0, 1.2) * self._rng.choice(LEASES_SECONDS)

    def _flush(self) -> None:
        self.event_counts["flushes"] += 1
        self._operator.start(partial(self._operator.execute, "FLUSHDB"))

    def _fill_store(self) -> None:
        self.event_counts["fillings"] += 1
        operator = self._operator
        free_bytes = self._rng.choice(FREE_BYTES)

        async def set_quota(mib: str) -> None:
            # RULES SET changes a replicated setting, if the configuration still has this version.
            config_version = str(getattr(self.cluster.charter, "since", 0))
            await operator.execute(MULTIPAXOS, "RULES", "SET", config_version, "quota_mib", mib)

        async def fill() -> None:
            await set_quota("2")
            used = size_of(self._feed.state.set(FILLER_KEY, ""))
            await operator.execute("SET", FILLER_KEY, "x" * (FULL_BYTES - used - free_bytes))
            await set_quota("1")

        operator.start(fill)
