"""A server's scripts: the cache, and the two lanes in which they run."""

from collections.abc import Callable
from functools import partial
from itertools import islice
from typing import Any

from typing_extensions import override

from multipaxos.chain.links import Outcome, Update
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts import bytes_of, text_of
from multipaxos.runtime.node.node import Node
from multipaxos.runtime.redis.commands.script_messages import DATA_BYTES_MAX, Stop
from multipaxos.runtime.redis.commands.script_sources import SourceCache, digest_of
from multipaxos.runtime.redis.scripting.lane import (
    JOBS_TOGETHER,
    STOPPED,
    Attempt,
    Job,
    Lane,
    StartWorker,
)
from multipaxos.runtime.redis.scripting.notes import note, text_of_note
from multipaxos.runtime.redis.scripting.process import WorkerProcess
from multipaxos.runtime.redis.scripting.turns import Keys, Turns, keys_of

QUICK_SECONDS = 0.1
"""A script that takes more processor time starts again in the slow lane, out of the way."""
TOPIC = "multipaxos:script"


def announcement(source: bytes) -> Command:
    """Return the update that puts *source* into the caches of all running servers."""
    return note(TOPIC, text_of(source))


class FairLane(Lane):
    """
    A lane that takes turns with the others, at all servers, once it has met a conflict.

    State, beside that of a lane: the keys that are *contested*, after a conflict.
    """

    is_slow = True

    def __init__(self, server: Node, cache: SourceCache, start_worker: StartWorker) -> None:
        """Begin outside the line."""
        super().__init__(server, cache, start_worker)
        self.turns = Turns(server, is_long=self.is_slow, on_change=self.advance)
        self.turns.exempt.add(self._submitter.client)
        self._contested = Keys()

    def _wanted(self) -> Keys:
        return self._contested

    @override
    def _may_begin(self) -> bool:
        if not self._waiting:
            self._contested = Keys()
        if not self.turns.may_go(self._wanted, needs_turn=bool(self._contested)):
            return False
        if not self._waiting:
            self.turns.end_turn(Keys, needs_turn=False)
        return bool(self._waiting)

    @override
    def _has_run(self, attempt: Attempt) -> None:
        # Writes that were on their way before the ticket may spoil this turn too: stay in line.
        self.turns.end_turn(partial(keys_of, attempt.touched), needs_turn=bool(self._contested))
        self._contested = Keys()

    @override
    def _on_conflict(self, attempt: Attempt) -> None:
        self._contested = keys_of(attempt.touched)
        super()._on_conflict(attempt)


class QuickLane(FairLane):
    """The lane in which all jobs begin. It also lines up when others have tickets for its keys."""

    conflicts_max, is_slow = 32, False

    def __init__(
        self, server: Node, cache: SourceCache, start_worker: StartWorker, slow: FairLane
    ) -> None:
        """Leave the jobs that take too long to the lane *slow*."""
        super().__init__(server, cache, start_worker)
        self.turns.exempt |= slow.turns.exempt
        self._slow = slow

    @override
    def _wanted(self) -> Keys:
        jobs = islice(self._waiting, JOBS_TOGETHER)
        return self._contested | keys_of({key for job in jobs for key in job.keys})

    @override
    def _on_stop(self, job: Job, reason: Stop) -> None:
        if reason is Stop.SLOW and job.may_be_slow and job.on_outcome is not None:
            self._slow.add(job)
        else:
            super()._on_stop(job, reason)


class Scripts:
    """Runs the scripts of *server*. No process is started before the first."""

    def __init__(self, server: Node, worker: Callable[..., Any] = WorkerProcess) -> None:
        """Begin with an empty *cache*; *worker* takes the arguments of :class:`WorkerProcess`."""
        self.cache = SourceCache()
        start = partial(worker, server.reactor, server.value_bytes_max)
        self._slow = FairLane(server, self.cache, partial(start, 0))
        self._quick = QuickLane(server, self.cache, partial(start, QUICK_SECONDS), self._slow)

    def run(self, job: Job, on_outcome: Callable[[Outcome], None]) -> None:
        """Run *job*, and call *on_outcome* with its outcome."""
        job.on_outcome = on_outcome
        if job.size > DATA_BYTES_MAX:
            job.refuse(STOPPED[Stop.DATA])
        else:
            self._quick.add(job)

    def withdraw(self, job: Job) -> None:
        """Stop waiting for *job*. If it has begun, its writes may still be applied."""
        job.on_outcome = None
        self._quick.drop(job)
        self._slow.drop(job)

    def learn(self, transaction: Update) -> None:
        """Take the ticket or the script from a *transaction* in the chain, if it has one."""
        self._quick.turns.learn(transaction)
        self._slow.turns.learn(transaction)
        text = text_of_note(TOPIC, transaction.command)
        if text is not None:
            self.cache.add(digest_of(bytes_of(text)), bytes_of(text))

    def close(self) -> None:
        """End the workers."""
        for lane in (self._quick, self._slow):
            lane.turns.close()
            lane.close()
