"""Takes jobs through a worker and through the chain, in batches."""

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from enum import IntEnum
from functools import partial
from typing import TypeAlias, TypeGuard

from multipaxos.chain.links import Chosen, Outcome, Refused, Unknown
from multipaxos.machines import pipelines
from multipaxos.machines.keyspace.entries import (
    MILLISECOND,
    SECOND,
    Entries,
    Entry,
    by_key,
    text_at,
)
from multipaxos.machines.keyspace.pages import key_count
from multipaxos.machines.keyspace.quota import Tally
from multipaxos.machines.state_machine import Command, Failure
from multipaxos.machines.texts.sizes import TOO_LARGE
from multipaxos.machines.workspace import is_unchanged, keys_in
from multipaxos.runtime.loop.reactor import Timeout
from multipaxos.runtime.node.long_reads import LOOK
from multipaxos.runtime.node.node import Node
from multipaxos.runtime.node.requests import Submitter
from multipaxos.runtime.redis.commands.script_messages import (
    DATA_BYTES_MAX,
    LISTED_CHARACTERS_MAX,
    LISTED_KEYS_MAX,
    MEMORY_BYTES_MAX,
    SECONDS_MAX,
    Apply,
    Batch,
    Done,
    Fetch,
    ListKeys,
    Receivers,
    Report,
    Stop,
    Stopped,
    Task,
)
from multipaxos.runtime.redis.commands.script_sources import NOT_COMPILED, SourceCache
from multipaxos.runtime.redis.scripting.notes import note
from multipaxos.runtime.redis.scripting.process import WorkerProcess
from multipaxos.system.clock import wall_microseconds

JOBS_TOGETHER = 128
BYTES_TOGETHER = 2**20
"""A batch has at most that many jobs, and about this size. So has a message with entries."""
ENTRY_BYTES = 64
"""What an entry counts beside its key and value."""
CONFLICTS_TOGETHER = 8
"""After this many conflicts a job runs alone, because another job may be their cause."""
LATE_SECONDS = 0.01
"""Writes that depend on a time to live are proposed at most this long after the time it had."""
AHEAD = 1.5
"""A batch that was later runs again at a time ahead, by this multiple of what it took."""

STOPPED = {
    Stop.SLOW: "the script is too slow to run beside others",
    Stop.TIME: f"the script ran for more than {SECONDS_MAX} seconds",
    Stop.MEMORY: f"the script needs more than {MEMORY_BYTES_MAX // 2**20} MiB of memory",
    Stop.DATA: f"the script reads, writes and returns more than {DATA_BYTES_MAX // 2**20} MiB",
    Stop.CRASH: "the script crashed the Lua interpreter",
    Stop.FAULT: "the script met a fault in the server, whose standard error has the details",
    Stop.COMMAND: "a value, or the reply to a command of the script, is too large",
    Stop.KEYS: f"a script cannot look at all keys while there are more than {LISTED_KEYS_MAX}, or "
    f"they have more than {LISTED_CHARACTERS_MAX} characters",
}
CONTESTED = "other clients kept changing the script's keys while it ran"
NOT_UPGRADED = "scripts cannot run until all servers are upgraded"

_NOT_COMPILED = f"-{NOT_COMPILED}".encode()
_TIME = note("multipaxos:time", "")


class Current(IntEnum):
    """What is known to be no older at this server than a job's request."""

    NOTHING = 0
    STATE = 1
    """A read has shown it."""
    TIME = 2
    """A link has shown it, and the state too."""


@dataclass(slots=True, eq=False)
class Job:
    """
    A *task*, the *sources* that came with it, the *keys* that it names, and its *size* in bytes.

    *on_outcome* is None once nobody waits. If the outcome is Chosen, *replies* has a reply to each
    step, or is None if a watched key has changed; its result is None, or a Failure in their place.
    The job may rely on what is *current* without asking whether it is stale. It runs at a time that
    is *ahead_seconds* in the future. *on_writes* gets the reported *writes* once they may have
    been applied, even if nobody waits. *receivers* counts the subscribers of a channel.
    """

    task: Task
    sources: dict[str, bytes] = field(default_factory=dict)
    keys: list[str] = field(default_factory=list)
    size: int = 0
    may_be_slow: bool = True
    on_outcome: Callable[[Outcome], None] | None = None
    replies: list[bytes] | None = None
    conflicts: int = 0
    is_alone: bool = False
    current: Current = Current.NOTHING
    ahead_seconds: float = 0.0
    writes: list[Command] | None = None
    on_writes: Callable[[list[Command], Outcome], None] = lambda *_: None
    receivers: Callable[[str], int] = lambda _: 0

    def finish(self, outcome: Outcome) -> None:
        """Tell the *outcome*, if anybody waits for it."""
        on_outcome, self.on_outcome = self.on_outcome, None
        if on_outcome is not None:
            on_outcome(outcome)

    def refuse(self, cause: str) -> None:
        """Tell that the job was given up because of *cause*."""
        self.finish(Refused(reason=f"{cause}; nothing was written"))


StartWorker: TypeAlias = Callable[[Callable[[Report | str], None]], WorkerProcess]
"""Starts a worker that reports to the given function. Raises OSError."""


@dataclass(slots=True)
class Attempt:
    """
    *jobs* that run together, on the state in *tally*, which the server had before link *instance*.

    Its *time* is the master's if the server *has_lease*, but *ahead_seconds* later than when it
    *began*. *lacks_sources* is true if a digest is unknown. Once *has_run* is true, *touched* has
    the keys that it used, or is None for all.
    """

    jobs: list[Job]
    tally: Tally
    instance: int
    has_lease: bool
    lacks_sources: bool = False
    time: int = 0
    began: float = 0.0
    ahead_seconds: float = 0.0
    has_run: bool = False
    touched: list[str] | None = field(default_factory=list)

    @property
    def entries(self) -> Entries:
        """The entries of that state."""
        return by_key(self.tally.state)


class Lane:
    """
    Runs all waiting jobs as one batch, and proposes their writes as one transaction.

    So scripts on the same key do not conflict at one server, and they share a link.

    State: the jobs that are *waiting*; the *attempt* under way; and the *worker*, if started.

    Invariant (Linearizable, I11): a batch that writes takes effect in its link, where its
    conditions show that it would have read the same. One that only reads has seen what this server
    held after a linearizable read, which began when all its jobs were waiting. One that depends on
    the time has read it from a master's lease, or after a link that was proposed as late.

    Others go on reading the time while a script runs. So a slow one that acts on a time to live
    runs at a time that is yet to come, and its writes are proposed when that time is there.
    """

    conflicts_max = 4
    """A job is refused after this many conflicts."""

    def __init__(self, server: Node, cache: SourceCache, start_worker: StartWorker) -> None:
        """Run jobs on the state of *server*, with the scripts in *cache*."""
        self._server = server
        self._cache = cache
        self._start_worker = start_worker
        self._submitter = Submitter("script", server.requests, server.reactor)
        self._waiting: deque[Job] = deque()
        self._attempt: Attempt | None = None
        self._worker: WorkerProcess | None = None
        self._is_planned = False
        self._pause = Timeout()

    def add(self, job: Job) -> None:
        """Queue *job*. It waits for those that arrive in the same turn of the reactor."""
        self._waiting.append(job)
        if self._attempt is None and not self._is_planned:
            self._is_planned = True
            self._server.reactor.callLater(0, self.advance)

    def drop(self, job: Job) -> None:
        """Forget *job*, if it waits here."""
        if job in self._waiting:
            self._waiting.remove(job)

    def advance(self) -> None:
        """Begin the next batch, if it is time."""
        self._is_planned = False
        if self._attempt is None and not self._server.driver.halted and self._may_begin():
            self._begin(self._next_jobs())

    def close(self) -> None:
        """End the worker."""
        self._pause.cancel()
        if self._worker is not None:
            self._worker.close()

    # -- what a subclass may change ----------------------------------------------------------------

    def _may_begin(self) -> bool:
        return bool(self._waiting)

    def _has_run(self, attempt: Attempt) -> None:
        """Note that the worker is done with *attempt*, and that its writes are submitted."""

    def _on_stop(self, job: Job, reason: Stop) -> None:
        job.refuse(STOPPED[reason])

    # -- running a batch ---------------------------------------------------------------------------

    def _next_jobs(self) -> list[Job]:
        jobs = [self._waiting.popleft()]
        room = 0 if jobs[0].is_alone else BYTES_TOGETHER - jobs[0].size
        while self._waiting and len(jobs) < JOBS_TOGETHER:
            job = self._waiting[0]
            room -= job.size
            if room <= 0 or job.is_alone or job.current < jobs[0].current:
                break
            jobs.append(self._waiting.popleft())
        return jobs

    def _begin(self, jobs: list[Job]) -> None:
        replica, driver = self._server.replica, self._server.driver
        has_lease = replica.lease is not None and driver.seconds_left(replica.lease) > 0
        attempt = Attempt(jobs, replica.snapshot.tally(), replica.instance, has_lease)
        self._attempt = attempt
        if replica.memoryless or not pipelines.knows_transactions(replica.machine):
            self._await_chain(attempt)
            return
        sources = self._sources_of(attempt)
        named = dict.fromkeys(key for job in jobs for key in job.keys)
        entries = _some_entries(attempt.entries, named)
        attempt.began = driver.clock.seconds()
        attempt.ahead_seconds = max(job.ahead_seconds for job in jobs)
        ahead = int(SECOND * attempt.ahead_seconds)
        time, wall = self._chain_time() + ahead, wall_microseconds() + ahead
        count, version = key_count(attempt.entries), replica.machine.version
        attempt.time = time
        try:
            self._worker = self._worker or self._start_worker(self._receive)
        except OSError as error:
            self._lose_worker(f"could not start: {error.strerror}")
        else:
            tasks = [job.task for job in jobs]
            self._worker.send(Batch(tasks, sources, entries, count, time, wall, version))

    def _chain_time(self) -> int:
        replica = self._server.replica
        replica.now = self._server.driver.clock.seconds()  # The last event may be long past.
        return replica.time_to_read_at()

    def _sources_of(self, attempt: Attempt) -> dict[str, bytes]:
        sources: dict[str, bytes] = {}
        for job in attempt.jobs:
            sources |= job.sources
            for step in job.task.steps:
                if not (isinstance(step, Apply) or step.digest in sources):
                    source = self._cache.get(step.digest)
                    if source is None:
                        attempt.lacks_sources = True
                    else:
                        sources[step.digest] = source
        return sources

    def _await_chain(self, attempt: Attempt) -> None:
        """Handle jobs at a server that does not know its chain yet, or has an old one."""
        if attempt.jobs[0].current:
            self._end(attempt.jobs, Refused(reason=NOT_UPGRADED))
        else:
            self._ask(attempt, LOOK, Current.STATE)

    def _ask(self, attempt: Attempt, question: Command, then: Current) -> None:
        """Run the jobs of *attempt* again once an answer has shown what is current."""
        attempt.has_run, asking = True, [*attempt.jobs, *self._waiting]

        def answered(outcome: Outcome) -> None:
            if not isinstance(outcome, Chosen):
                self._end(attempt.jobs, outcome)
                return
            for job in asking:
                job.current = max(job.current, then)
            self._retry(attempt.jobs)

        self._submitter.submit(question, answered)

    def _receive(self, report: Report | str) -> None:
        if isinstance(report, str):
            self._lose_worker(report)
            return
        attempt, worker = self._attempt, self._worker
        assert attempt is not None, "a worker reports on a batch"
        assert worker is not None, "a worker reports until it is closed"
        match report:
            case Fetch(keys=keys):
                worker.send(_some_entries(attempt.entries, keys))
            case ListKeys(are_held=are_held):
                worker.send(_all_keys(attempt, are_held=are_held))
            case Receivers(channel=channel):
                worker.send(attempt.jobs[0].receivers(channel))
            case Stopped(index=index, reason=reason):
                self._on_stop(attempt.jobs.pop(min(index, len(attempt.jobs) - 1)), reason)
                self._has_run(attempt)
                self._retry(attempt.jobs)
            case Done():
                self._submit(attempt, report)

    def _lose_worker(self, cause: str) -> None:
        self._worker = None
        self._server.tell(f"a script worker {cause}. The next script starts another.")
        # If the jobs have their replies, their writes may be in the chain already.
        if self._attempt is not None and not self._attempt.has_run:
            self._end(self._attempt.jobs, Refused(reason=f"the script's worker {cause}"))

    # -- what becomes of it ------------------------------------------------------------------------

    def _submit(self, attempt: Attempt, done: Done) -> None:
        self._put_back(attempt.jobs[len(done.replies) :])
        del attempt.jobs[len(done.replies) :]
        effects, current = done.effects, attempt.jobs[0].current
        if effects.needs_link(has_lease=attempt.has_lease) and current < Current.TIME:
            self._ask(attempt, _TIME, Current.TIME)
            return
        took = self._server.driver.clock.seconds() - attempt.began
        attempt.has_run = True
        if effects.reads_time and effects.writes and took > attempt.ahead_seconds + LATE_SECONDS:
            for job in attempt.jobs:
                job.ahead_seconds = AHEAD * took
            self._retry(attempt.jobs)
        else:
            self._conclude(attempt, done)

    def _conclude(self, attempt: Attempt, done: Done) -> None:
        """Propose the writes of *attempt*, or check its reads, as soon as its time has come."""
        early = attempt.time - self._chain_time() if attempt.ahead_seconds else 0
        if early > 0:
            seconds = max(early, MILLISECOND) / SECOND
            self._pause.set(self._server.reactor, seconds, partial(self._conclude, attempt, done))
            return
        effects, current = done.effects, attempt.jobs[0].current
        attempt.touched = effects.keys
        for index, (job, replies) in enumerate(zip(attempt.jobs, done.replies, strict=True)):
            job.replies, job.writes = replies, done.writes.get(index)
            self._remember_sources(job)
        # What was read at a time ahead must be shown to hold once that time has come.
        needs_link = bool(effects.writes or attempt.ahead_seconds)
        is_final = not needs_link and current >= Current.STATE
        if needs_link:
            transaction = pipelines.pack_conditional(effects.conditions, effects.writes)
            self._submitter.submit(transaction, partial(self._decided, attempt))
        elif not is_final:
            self._submitter.submit(LOOK, partial(self._confirmed, attempt))
        self._has_run(attempt)
        if is_final:
            self._end(attempt.jobs, Chosen(link=attempt.instance - 1, result=None))

    def _remember_sources(self, job: Job) -> None:
        if job.sources and job.replies is not None:
            for step, reply in zip(job.task.steps, job.replies, strict=True):
                if isinstance(step, Apply) or reply.startswith(_NOT_COMPILED):
                    continue
                if step.digest in job.sources:
                    self._cache.add(step.digest, job.sources[step.digest])

    def _confirmed(self, attempt: Attempt, outcome: Outcome) -> None:
        """Reply to jobs that only read, if the state that is now known to be current agrees."""
        replica, before = self._server.replica, attempt.entries
        now, time = by_key(replica.snapshot.value), replica.time_to_read_at()
        if not isinstance(outcome, Chosen):
            self._end(attempt.jobs, outcome)
        elif not attempt.lacks_sources and is_unchanged(attempt.touched, before, now, time):
            self._end(attempt.jobs, Chosen(link=outcome.link, result=None))
        else:
            for job in attempt.jobs:
                job.current = max(job.current, Current.STATE)
            self._retry(attempt.jobs)

    def _decided(self, attempt: Attempt, outcome: Outcome) -> None:
        jobs = attempt.jobs
        if isinstance(outcome, Chosen) and outcome.result is None:
            self._on_conflict(attempt)
            return
        for job in jobs:
            if job.writes and (isinstance(outcome, Unknown) or _is_applied(outcome)):
                job.on_writes(job.writes, outcome)
        if _is_applied(outcome):
            self._end(jobs, Chosen(link=outcome.link, result=None))
        elif not isinstance(outcome, Unknown) and len(jobs) > 1:
            # The transaction was refused as a whole, perhaps for the sake of one job.
            for job in jobs:
                job.is_alone = True
            self._retry(jobs)
        else:
            self._end(jobs, outcome)

    def _on_conflict(self, attempt: Attempt) -> None:
        for job in attempt.jobs:
            job.conflicts += 1
            job.is_alone |= job.conflicts >= CONFLICTS_TOGETHER
            if job.conflicts >= self.conflicts_max:
                job.refuse(CONTESTED)
        self._retry(attempt.jobs)

    def _put_back(self, jobs: list[Job]) -> None:
        self._waiting.extendleft(job for job in reversed(jobs) if job.on_outcome is not None)

    def _retry(self, jobs: list[Job]) -> None:
        self._put_back(jobs)
        self._attempt = None
        self.advance()

    def _end(self, jobs: list[Job], outcome: Outcome) -> None:
        self._attempt = None
        for job in jobs:
            job.finish(outcome)
        self.advance()


def _is_applied(outcome: Outcome) -> TypeGuard[Chosen]:
    return isinstance(outcome, Chosen) and (
        not isinstance(outcome.result, Failure) or outcome.result == TOO_LARGE
    )


def _all_keys(attempt: Attempt, *, are_held: bool) -> list[str] | None:
    """Return all keys, or those that *are_held*; None if they are too many or too long."""
    if key_count(attempt.entries) > LISTED_KEYS_MAX and not are_held:
        return None
    keys = keys_in(attempt.tally, attempt.time, are_held=are_held)
    return keys if sum(map(len, keys)) <= LISTED_CHARACTERS_MAX else None


def _some_entries(entries: Entries, keys: Iterable[str]) -> dict[str, Entry]:
    """Return the entries of as many *keys* as fit into a message, and of at least one."""
    found: dict[str, Entry] = {}
    room = BYTES_TOGETHER
    for key in keys:
        entry = found[key] = entries.get(key)
        room -= len(key) + len(text_at(0, entry) or "") + ENTRY_BYTES
        if room <= 0:
            break
    return found
