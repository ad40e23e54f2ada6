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
from multipaxos.front_end.commands.broadcasts import broadcast_payload, broadcast_request
from multipaxos.front_end.commands.script_protocol import DATA_BYTES_MAX, AbortReason
from multipaxos.front_end.requests.pending_scripts import BATCH_STEPS_MAX, PendingScript
from multipaxos.loop.reactor import Timeout
from multipaxos.machines.execution.applying import sized_state_after
from multipaxos.machines.execution.pipelined import unwrap_machine
from multipaxos.machines.keyed_machine import KeyedMachine
from multipaxos.machines.keyspace.entries import as_entries, value_at_time
from multipaxos.machines.keyspace.quota import SizedState
from multipaxos.machines.pipelines import (
    AT_TIME,
    expect,
    expect_value,
    has_cost_limit,
    pack_conditional,
    supports_fingerprints,
)
from multipaxos.machines.script_keyspace import ScriptKeyspace
from multipaxos.machines.state_machine import Command, Failure
from multipaxos.machines.texts.sizes import RESULT_TOO_LARGE, fits_message
from multipaxos.machines.versions.conversions import upgrade_output
from multipaxos.runtime.node.node import Node
from multipaxos.runtime.node.requests import InternalClient
from multipaxos.runtime.scripting.executions import ScriptBatch, ScriptExecution
from multipaxos.runtime.scripting.runner import POLL_SECONDS
from multipaxos.runtime.scripting.threads import ScriptThreads

BATCHED_CONFLICTS_MAX = 8
"""
The number of conflicts after which a job is run alone, and no longer in a batch with other jobs.

A conflict means that data which the batch read was changed before the batch's writes took effect.
Running the job alone may help, because another job in the batch may have caused the conflicts.
"""
CONFLICTS_MAX = 32
QUEUE_HEAD_SECONDS_MAX = 0.25
"""
The longest turn that a server gets when the servers queue up to run scripts one at a time.

After this time the server loses its place at the front of the queue, because it may have crashed.
"""

_QUEUE_TOPIC = "multipaxos:turn"
_JOIN_QUEUE, _LEAVE_QUEUE = (
    broadcast_request(_QUEUE_TOPIC, "*"),
    broadcast_request(_QUEUE_TOPIC, ""),
)
_REFRESH_CLOCK = broadcast_request("multipaxos:time", "")


@dataclass(slots=True, eq=False)
class _QueuedScript:
    """A job that waits to run, and what has happened in its earlier attempts."""

    pending: PendingScript
    conflicts: int = 0
    """How often the job's writes were refused because data that the job had read had changed."""
    has_fresh_clock: bool = False
    """
    Whether we have refreshed the replicated log's clock since the job arrived.

    Scripts take the current time from that clock, which advances only when something is written to
    the log. A script that reads a key's TTL needs a recent time, so a dummy write is made for it.
    """


class OptimisticScripts:
    """Runs the waiting jobs as one batch, and submits their writes as one transaction."""

    def __init__(
        self, server: Node, threads: ScriptThreads, answer: Callable[[PendingScript, Outcome], None]
    ) -> None:
        """
        Prepare to run scripts for *server*.

        *answer* is called with each finished job and its outcome. If the job has run, the outcome
        contains the script's ``Report``, encoded as strings.
        """
        self._server, self._threads, self._answer = server, threads, answer
        self._write_client = InternalClient("script", server.requests, server.reactor)
        self._queue_client = InternalClient("script", server.requests, server.reactor)
        self._waiting: deque[_QueuedScript] = deque()
        """The jobs that wait to run, in order."""
        self._server_queue: list[str] = []
        """
        The servers that are queuing for a turn to run scripts. It is the first one's turn now.

        Each server is listed by the client id that it used for its request to join the queue.
        """
        self._is_busy = False
        """Whether a batch of jobs, or a request to join or leave the queue, is in progress."""
        self._must_join_queue = False
        """
        Whether this server must queue for a turn before it runs its next batch of scripts.

        It is set when a batch fails because another write has changed data that the batch read.
        """
        self._advance_timer, self._poll_timer, self._queue_head_timer = (
            Timeout(),
            Timeout(),
            Timeout(),
        )

    def add(self, pending: PendingScript) -> None:
        """Queue *pending*. It is batched with others that arrive in the same turn of the event loop."""
        self._waiting.append(_QueuedScript(pending))
        self._advance_timer.set(self._server.reactor, 0, self._advance)

    def learn(self, update: Update) -> None:
        """
        Update the queue of servers that take turns to run scripts, if *update* concerns it.

        *update* is a request from the replicated log. It may add a server at the back of the queue
        (giving up any earlier place), or remove a server from the queue.
        """
        payload = broadcast_payload(_QUEUE_TOPIC, update.command)
        if payload is not None:
            self._update_server_queue(update.request_id.client, is_joining=bool(payload))

    def close(self) -> None:
        """Cancel the timers."""
        for timer in (self._advance_timer, self._poll_timer, self._queue_head_timer):
            timer.cancel()

    def _update_server_queue(self, owner: str, *, is_joining: bool) -> None:
        old_head = self._server_queue[:1]
        self._server_queue = [
            client_id for client_id in self._server_queue if client_id != owner
        ] + [owner] * is_joining
        if self._server_queue and (self._server_queue[:1] != old_head or old_head == [owner]):
            drop = partial(self._update_server_queue, self._server_queue[0], is_joining=False)
            self._queue_head_timer.set(self._server.reactor, QUEUE_HEAD_SECONDS_MAX, drop)
        self._advance_timer.set(self._server.reactor, 0, self._advance)

    def _advance(self) -> None:
        self._waiting = deque(
            script for script in self._waiting if script.pending.on_outcome is not None
        )
        local_id = self._queue_client.client_id
        if self._is_busy or self._server.driver.halted or local_id in self._server_queue[1:]:
            return
        if local_id in self._server_queue and not self._waiting:
            self._is_busy = True
            self._queue_client.submit(_LEAVE_QUEUE, self._on_queue_updated)
        elif (
            self._waiting
            and local_id not in self._server_queue
            and (self._server_queue or self._must_join_queue)
        ):
            self._is_busy, self._must_join_queue = True, False
            self._queue_client.submit(_JOIN_QUEUE, self._on_queue_updated)
        elif self._waiting:
            self._run_batch()

    def _on_queue_updated(self, outcome: Outcome) -> None:
        seconds = 0 if isinstance(outcome, Chosen) else POLL_SECONDS
        self._poll_timer.set(self._server.reactor, seconds, partial(self._resume, []))

    def _resume(self, to_retry: list[_QueuedScript]) -> None:
        self._is_busy = False
        self._waiting.extendleft(reversed(to_retry))
        self._advance()

    def _run_batch(self) -> None:
        replica = self._server.replica
        count = 1 if self._waiting[0].conflicts >= BATCHED_CONFLICTS_MAX else BATCH_STEPS_MAX
        scripts = [self._waiting.popleft() for _ in range(min(count, len(self._waiting)))]
        # Update the current time in *replica*, the object that runs Paxos for this server. That
        # time was last set when the object handled an event, which may have been long ago.
        replica.now = self._server.driver.clock.seconds()
        machine = cast(
            "KeyedMachine", unwrap_machine(replica.machine).at(replica.time_to_read_at())
        )
        executions = [
            ScriptExecution(script.pending.request, script.pending.sources) for script in scripts
        ]
        batch = ScriptBatch(executions, machine, replica.snapshot.tally(), _state_after)
        self._is_busy, self._must_join_queue = True, False
        self._threads.run(batch)
        self._waiting.extendleft(reversed(scripts[len(batch.started) :]))
        self._propose(dict(zip(scripts, batch.started, strict=False)))

    def _propose(self, executions: dict[_QueuedScript, ScriptExecution]) -> None:
        if not all(execution.is_done for execution in executions.values()):
            self._poll_timer.set(
                self._server.reactor, POLL_SECONDS, partial(self._propose, executions)
            )
            return
        workspaces = [
            execution.workspace
            for execution in executions.values()
            if execution.stop_reason is None
        ]
        if any(
            execution.workspace.reads_time and not script.has_fresh_clock
            for script, execution in executions.items()
        ):
            awaiting_clock = [*executions, *self._waiting]
            self._write_client.submit(
                _REFRESH_CLOCK, partial(self._on_clock_refreshed, list(executions), awaiting_clock)
            )
            return
        conditions = _read_set_conditions(workspaces)
        writes = [write for workspace in workspaces for write in workspace.writes]
        transaction = pack_conditional(conditions or (), writes)
        if conditions is None or not fits_message(transaction, DATA_BYTES_MAX):
            self._on_decided(executions, Refused(reason=AbortReason.DATA.refusal))
            return
        self._write_client.submit(transaction, partial(self._on_decided, executions))
        if self._queue_client.client_id in self._server_queue:
            # End our turn to run scripts, but rejoin the queue at the back if other servers are
            # waiting. Also rejoin if one of these jobs has failed before: writes that were
            # submitted before our turn began may make this attempt fail too.
            rejoins_queue = self._server_queue[1:] or any(script.conflicts for script in executions)
            self._queue_client.submit(
                _JOIN_QUEUE if rejoins_queue else _LEAVE_QUEUE, lambda _: None
            )

    def _on_clock_refreshed(
        self, to_retry: list[_QueuedScript], awaiting_clock: list[_QueuedScript], outcome: Outcome
    ) -> None:
        for script in awaiting_clock:
            script.has_fresh_clock |= isinstance(outcome, Chosen)
        for script in () if isinstance(outcome, Chosen) else to_retry:
            script.pending.finish(outcome)
        self._resume(to_retry)

    def _on_decided(
        self, executions: dict[_QueuedScript, ScriptExecution], outcome: Outcome
    ) -> None:
        result = outcome.result if isinstance(outcome, Chosen) else outcome
        for script, execution in executions.items():
            if isinstance(outcome, Chosen) and (
                isinstance(result, tuple) or result == RESULT_TOO_LARGE
            ):
                self._answer(
                    script.pending,
                    Chosen(link=outcome.link, result=execution.result().to_strings()),
                )
            elif result is None:
                self._must_join_queue, script.conflicts = True, script.conflicts + 1
                if script.conflicts >= CONFLICTS_MAX:
                    script.pending.finish(Refused(reason=AbortReason.CONTESTED.refusal))
            elif len(executions) > 1 and not PendingScript.may_have_run(outcome):
                # The whole batch was refused, possibly because of one job. Retry the jobs one by
                # one.
                script.conflicts = max(script.conflicts, BATCHED_CONFLICTS_MAX)
            else:
                self._answer(script.pending, outcome)
        self._resume(list(executions))


def _state_after(execution: ScriptExecution) -> SizedState:
    workspace = execution.workspace
    return (
        workspace.before
        if execution.stop_reason
        else sized_state_after(workspace.machine, workspace.before, workspace)
    )


def _read_set_conditions(workspaces: Sequence[ScriptKeyspace]) -> list[Command] | None:
    """
    Return conditions that check that the data which the scripts have read is still unchanged.

    *workspaces* records what the scripts read and wrote, in the order in which they ran. Returns
    None if they read too much data to check.
    """
    if not workspaces:
        return []
    first, machine = workspaces[0], workspaces[0].machine
    used_keys = sorted({*chain.from_iterable(workspace.keys_used() for workspace in workspaces)})
    if supports_fingerprints(machine):
        reads = sorted(
            {*chain.from_iterable(workspace.predicate_reads for workspace in workspaces)}
        )
        results = {
            read: first.read_original_state(read)
            for read in reads + [("FINGERPRINT", *used_keys)] * bool(used_keys)
        }
        if Failure in map(type, results.values()):
            return None
        conditions = [expect(read, result) for read, result in results.items()]
    else:
        entries = as_entries(first.before.state)
        conditions = [
            expect_value(key, value_at_time(first.time, entries.get(key))) for key in used_keys
        ]
    if has_cost_limit(machine) and any(
        workspace.reads_time and workspace.sets_expiry for workspace in workspaces
    ):
        # Apply the writes with the time at which the script ran. Otherwise a time to live that a
        # script reads and writes back would count from a later time, and so grow with each call.
        conditions.append((AT_TIME, str(first.time)))
    return [upgrade_output(machine, condition) for condition in conditions]
