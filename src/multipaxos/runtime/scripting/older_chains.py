"""
Runs *jobs* (clients' requests to run scripts) while the state machine is older than version 7.

The state machine is the code that applies commands to the data. Its version rises when the cluster
is upgraded.

In newer clusters, a script is run by the server that proposes it for the replicated log. In an
older cluster, that server may be too old to run scripts.

So in an older cluster, the server that receives a job runs it on its own copy of the data. It then
submits the writes as a transaction, which takes effect only if the data that the job read is still
unchanged. If that data has changed, the job has had a *conflict* and runs again.

With retries alone, a follower's script might have a conflict every time. So a server that has had a
conflict writes a *ticket* into the replicated log, as release 0.5.0 does. The tickets form a queue,
and while it is not empty, only the owner of the first ticket runs scripts. Tickets merely avoid
wasted work: the transaction's conditions alone ensure correctness.

A *note* is a request that changes nothing, and only passes a text to all servers through the
replicated log.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain
from typing import cast

from multipaxos.chain.links import Chosen, Outcome, Refused, Update
from multipaxos.front_end.commands.notes import note, text_of_note
from multipaxos.front_end.commands.script_tasks import DATA_BYTES_MAX, Stop
from multipaxos.front_end.requests.script_jobs import STEPS_TOGETHER, ScriptJob
from multipaxos.loop.reactor import Timeout
from multipaxos.machines.execution.applying import sized_state_after
from multipaxos.machines.execution.pipelined import inner
from multipaxos.machines.keyed import KeyedMachine
from multipaxos.machines.keyspace.entries import by_key, text_at
from multipaxos.machines.keyspace.quota import SizedState
from multipaxos.machines.pipelines import (
    AT,
    expect,
    expect_value,
    is_bounded,
    knows_fingerprints,
    pack_conditional,
)
from multipaxos.machines.state_machine import Command, Failure
from multipaxos.machines.texts.sizes import TOO_LARGE, fits_message
from multipaxos.machines.versions.conversions import told_by
from multipaxos.machines.workspace import Workspace
from multipaxos.runtime.node.node import Node
from multipaxos.runtime.node.requests import Submitter
from multipaxos.runtime.scripting.runner import POLL_SECONDS
from multipaxos.runtime.scripting.runs import Batch, Run
from multipaxos.runtime.scripting.threads import Threads

CONFLICTS_TOGETHER = 8
"""
The number of conflicts after which a job is run alone, and no longer in a batch with other jobs.

A conflict means that data which the batch read was changed before the batch's writes took effect.
Running the job alone may help, because another job in the batch may have caused the conflicts.
"""
CONFLICTS_MAX = 32
TURN_SECONDS = 0.25
"""
The longest turn that a server gets when the servers queue up to run scripts one at a time.

After this time the server loses its place at the front of the queue, because it may have crashed.
"""

_TURN = "multipaxos:turn"
_TICKET, _NO_TICKET = note(_TURN, "*"), note(_TURN, "")
_TIME = note("multipaxos:time", "")


@dataclass(slots=True, eq=False)
class _Attempts:
    """A job that waits to run, and what has happened in its earlier attempts."""

    job: ScriptJob
    conflicts: int = 0
    """How often the job's writes were refused because data that the job had read had changed."""
    knows_time: bool = False
    """
    Whether we have refreshed the replicated log's clock since the job arrived.

    Scripts take the current time from that clock, which advances only when something is written to
    the log. A script that reads a key's TTL needs a recent time, so a dummy write is made for it.
    """


class ConditionalScripts:
    """Runs the waiting jobs as one batch, and submits their writes as one transaction."""

    def __init__(
        self, server: Node, threads: Threads, answer: Callable[[ScriptJob, Outcome], None]
    ) -> None:
        """
        Prepare to run scripts for *server*.

        *answer* is called with each finished job and its outcome. If the job has run, the outcome
        contains the script's ``Report``, encoded as strings.
        """
        self._server, self._threads, self._answer = server, threads, answer
        self._writes = Submitter("script", server.requests, server.reactor)
        self._notes = Submitter("script", server.requests, server.reactor)
        self._waiting: deque[_Attempts] = deque()
        """The jobs that wait to run, in order."""
        self._ticket_queue: list[str] = []
        """
        The servers that are queuing for a turn to run scripts. It is the first one's turn now.

        Each server is listed by the client id that it used for its request to join the queue.
        """
        self._is_busy = False
        """Whether a batch of jobs, or a request to join or leave the queue, is in progress."""
        self._needs_ticket = False
        """
        Whether this server must queue for a turn before it runs its next batch of scripts.

        It is set when a batch fails because another write has changed data that the batch read.
        """
        self._next, self._poll, self._turn_end = Timeout(), Timeout(), Timeout()

    def add(self, job: ScriptJob) -> None:
        """Queue *job*. It is batched with others that arrive in the same turn of the event loop."""
        self._waiting.append(_Attempts(job))
        self._next.set(self._server.reactor, 0, self._advance)

    def learn(self, update: Update) -> None:
        """
        Update the queue of servers that take turns to run scripts, if *update* concerns it.

        *update* is a request from the replicated log. It may add a server at the back of the queue
        (giving up any earlier place), or remove a server from the queue.
        """
        text = text_of_note(_TURN, update.command)
        if text is not None:
            self._move_ticket(update.request_id.client, has_ticket=bool(text))

    def close(self) -> None:
        """Cancel the timers."""
        for timer in (self._next, self._poll, self._turn_end):
            timer.cancel()

    def _move_ticket(self, owner: str, *, has_ticket: bool) -> None:
        first = self._ticket_queue[:1]
        self._ticket_queue = [one for one in self._ticket_queue if one != owner] + [
            owner
        ] * has_ticket
        if self._ticket_queue and (self._ticket_queue[:1] != first or first == [owner]):
            drop = partial(self._move_ticket, self._ticket_queue[0], has_ticket=False)
            self._turn_end.set(self._server.reactor, TURN_SECONDS, drop)
        self._next.set(self._server.reactor, 0, self._advance)

    def _advance(self) -> None:
        self._waiting = deque(one for one in self._waiting if one.job.on_outcome is not None)
        own = self._notes.client
        if self._is_busy or self._server.driver.halted or own in self._ticket_queue[1:]:
            return
        if own in self._ticket_queue and not self._waiting:
            self._is_busy = True
            self._notes.submit(_NO_TICKET, self._noted)
        elif (
            self._waiting
            and own not in self._ticket_queue
            and (self._ticket_queue or self._needs_ticket)
        ):
            self._is_busy, self._needs_ticket = True, False
            self._notes.submit(_TICKET, self._noted)
        elif self._waiting:
            self._run()

    def _noted(self, outcome: Outcome) -> None:
        seconds = 0 if isinstance(outcome, Chosen) else POLL_SECONDS
        self._poll.set(self._server.reactor, seconds, partial(self._go_on, []))

    def _go_on(self, again: list[_Attempts]) -> None:
        self._is_busy = False
        self._waiting.extendleft(reversed(again))
        self._advance()

    def _run(self) -> None:
        replica = self._server.replica
        count = 1 if self._waiting[0].conflicts >= CONFLICTS_TOGETHER else STEPS_TOGETHER
        taken = [self._waiting.popleft() for _ in range(min(count, len(self._waiting)))]
        # Update the current time in *replica*, the object that runs Paxos for this server. That
        # time was last set when the object handled an event, which may have been long ago.
        replica.now = self._server.driver.clock.seconds()
        machine = cast("KeyedMachine", inner(replica.machine).at(replica.time_to_read_at()))
        runs = [Run(one.job.task, one.job.sources) for one in taken]
        batch = Batch(runs, machine, replica.snapshot.tally(), _state_after)
        self._is_busy, self._needs_ticket = True, False
        self._threads.run(batch)
        self._waiting.extendleft(reversed(taken[len(batch.begun) :]))
        self._propose(dict(zip(taken, batch.begun, strict=False)))

    def _propose(self, runs: dict[_Attempts, Run]) -> None:
        if not all(run.is_done for run in runs.values()):
            self._poll.set(self._server.reactor, POLL_SECONDS, partial(self._propose, runs))
            return
        workspaces = [run.workspace for run in runs.values() if run.stop is None]
        if any(run.workspace.reads_time and not one.knows_time for one, run in runs.items()):
            asking = [*runs, *self._waiting]
            self._writes.submit(_TIME, partial(self._timed, list(runs), asking))
            return
        conditions = _conditions_of(workspaces)
        writes = [write for keys in workspaces for write in keys.writes]
        transaction = pack_conditional(conditions or (), writes)
        if conditions is None or not fits_message(transaction, DATA_BYTES_MAX):
            self._decided(runs, Refused(reason=Stop.DATA.refusal))
            return
        self._writes.submit(transaction, partial(self._decided, runs))
        if self._notes.client in self._ticket_queue:
            # End our turn to run scripts, but rejoin the queue at the back if other servers are
            # waiting. Also rejoin if one of these jobs has failed before: writes that were
            # submitted before our turn began may make this attempt fail too.
            stays = self._ticket_queue[1:] or any(one.conflicts for one in runs)
            self._notes.submit(_TICKET if stays else _NO_TICKET, lambda _: None)

    def _timed(self, again: list[_Attempts], asking: list[_Attempts], outcome: Outcome) -> None:
        for one in asking:
            one.knows_time |= isinstance(outcome, Chosen)
        for one in () if isinstance(outcome, Chosen) else again:
            one.job.finish(outcome)
        self._go_on(again)

    def _decided(self, runs: dict[_Attempts, Run], outcome: Outcome) -> None:
        result = outcome.result if isinstance(outcome, Chosen) else outcome
        for one, run in runs.items():
            if isinstance(outcome, Chosen) and (isinstance(result, tuple) or result == TOO_LARGE):
                self._answer(one.job, Chosen(link=outcome.link, result=run.report().words()))
            elif result is None:
                self._needs_ticket, one.conflicts = True, one.conflicts + 1
                if one.conflicts >= CONFLICTS_MAX:
                    one.job.finish(Refused(reason=Stop.CONTESTED.refusal))
            elif len(runs) > 1 and not ScriptJob.may_have_run(outcome):
                # The whole batch was refused, possibly because of one job. Retry the jobs one by
                # one.
                one.conflicts = max(one.conflicts, CONFLICTS_TOGETHER)
            else:
                self._answer(one.job, outcome)
        self._go_on(list(runs))


def _state_after(run: Run) -> SizedState:
    keys = run.workspace
    return keys.before if run.stop else sized_state_after(keys.machine, keys.before, keys)


def _conditions_of(workspaces: Sequence[Workspace]) -> list[Command] | None:
    """
    Return conditions that check that the data which the scripts have read is still unchanged.

    *workspaces* records what the scripts read and wrote, in the order in which they ran. Returns
    None if they read too much data to check.
    """
    if not workspaces:
        return []
    first, machine = workspaces[0], workspaces[0].machine
    seen = sorted({*chain.from_iterable(one.keys_used() for one in workspaces)})
    if knows_fingerprints(machine):
        reads = sorted({*chain.from_iterable(one.views for one in workspaces)})
        found = {
            read: first.found_by(read) for read in reads + [("FINGERPRINT", *seen)] * bool(seen)
        }
        if Failure in map(type, found.values()):
            return None
        conditions = [expect(read, result) for read, result in found.items()]
    else:
        entries = by_key(first.before.state)
        conditions = [expect_value(key, text_at(first.time, entries.get(key))) for key in seen]
    if is_bounded(machine) and any(one.reads_time and one.sets_expiry for one in workspaces):
        # Apply the writes with the time at which the script ran. Otherwise a time to live that a
        # script reads and writes back would count from a later time, and so grow with each call.
        conditions.append((AT, str(first.time)))
    return [told_by(machine, condition) for condition in conditions]
