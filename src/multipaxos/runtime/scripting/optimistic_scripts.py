"""
Runs Lua scripts with optimistic concurrency control, for state machines older than version 7.

From version 7 on, a script is run by the server that proposes it for the replicated log. In an
older cluster, that server may be too old to run scripts.

So there, the server that receives a script runs it on its own copy of the data. It then submits the
writes as a transaction, which takes effect only if the script's read set is unchanged. After a
conflict, the script runs again.

With retries alone, a follower's script might conflict every time. So a server that has had a
conflict joins a queue of servers, as release 0.5.0 does. It joins and leaves by broadcasts, which
are requests in the replicated log that change no data. While the queue is not empty, only the
server at its head runs scripts. The queue merely avoids wasted work: the transaction's conditions
alone ensure correctness.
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
from multipaxos.machines.packed_text import unpack
from multipaxos.machines.pipelines import (
    AT_TIME,
    expect_result,
    expect_value,
    has_cost_limit,
    pack_conditional_transaction,
    supports_fingerprints,
)
from multipaxos.machines.script_keyspace import ScriptKeyspace
from multipaxos.machines.state_machine import Command, Failure
from multipaxos.machines.texts.sizes import RESULT_TOO_LARGE, fits_message
from multipaxos.machines.versions.conversions import output_in_newest_format
from multipaxos.runtime.node.node import Node
from multipaxos.runtime.node.requests import InternalClient
from multipaxos.runtime.scripting.executions import ScriptBatch, ScriptExecution
from multipaxos.runtime.scripting.runner import POLL_SECONDS
from multipaxos.runtime.scripting.threads import ScriptThreads

BATCHED_CONFLICTS_MAX = 8
"""
The number of conflicts after which a script is run alone.

That may help, because another script in the batch may have caused the conflicts.
"""
CONFLICTS_MAX = 32
QUEUE_HEAD_SECONDS_MAX = 0.25
"""
How long a server may stay at the head of the queue.

After this time it is removed, because it may have crashed.
"""

_QUEUE_TOPIC = "multipaxos:turn"
_JOIN_QUEUE = broadcast_request(_QUEUE_TOPIC, "*")
_LEAVE_QUEUE = broadcast_request(_QUEUE_TOPIC, "")
_REFRESH_CLOCK = broadcast_request("multipaxos:time", "")


@dataclass(slots=True, eq=False)
class _QueuedScript:
    """A script that waits to run, and what has happened in its earlier attempts."""

    pending: PendingScript
    conflicts: int = 0
    """How often the script's writes were refused because its read set had changed."""
    has_fresh_clock: bool = False
    """
    Whether we have refreshed the replicated log's clock since the script arrived.

    Scripts take the current time from that clock, which advances only when something is written to
    the log. A script that reads a key's TTL needs a recent time, so a dummy write is made for it.
    """


class OptimisticScripts:
    """Runs the waiting scripts as one batch, and submits their writes as one transaction."""

    def __init__(
        self, server: Node, threads: ScriptThreads, answer: Callable[[PendingScript, Outcome], None]
    ) -> None:
        """
        Prepare to run scripts for *server*.

        *answer* is called with each finished script and its outcome. If the script has run, the
        outcome contains its ``ScriptResult``, encoded as strings.
        """
        self._server = server
        self._threads = threads
        self._answer = answer
        self._write_client = InternalClient("script", server.requests, server.reactor)
        self._queue_client = InternalClient("script", server.requests, server.reactor)
        self._waiting: deque[_QueuedScript] = deque()
        self._server_queue: list[str] = []
        """
        The servers that want to run scripts. Only the first may do so now.

        Each server is listed by the client id that it used for its request to join the queue.
        """
        self._is_busy = False
        """Whether a batch of scripts, or a request to join or leave the queue, is in progress."""
        self._must_join_queue = False
        """
        Whether this server must join the queue before it runs its next batch of scripts.

        It is set when a batch fails because another write has changed data that the batch read.
        """
        self._advance_timer = Timeout()
        self._poll_timer = Timeout()
        self._queue_head_timer = Timeout()

    def add(self, pending: PendingScript) -> None:
        """Queue *pending*. Scripts that arrive in one event loop iteration form a batch."""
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
        self._server_queue = [client_id for client_id in self._server_queue if client_id != owner]
        if is_joining:
            self._server_queue.append(owner)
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
            self._is_busy = True
            self._must_join_queue = False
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
        # The replica's time was last set when it handled an event, which may have been long ago.
        replica.now = self._server.driver.clock.seconds()
        machine_now = unwrap_machine(replica.machine).at(replica.time_to_read_at())
        machine = cast("KeyedMachine", machine_now)
        executions = [
            ScriptExecution(script.pending.request, script.pending.sources) for script in scripts
        ]
        sized_state = replica.snapshot.tally()
        batch = ScriptBatch(executions, machine, sized_state, _state_after)
        self._is_busy = True
        self._must_join_queue = False
        self._threads.run(batch)
        self._waiting.extendleft(reversed(scripts[len(batch.started) :]))
        self._propose(dict(zip(scripts, batch.started, strict=False)))

    def _propose(self, executions: dict[_QueuedScript, ScriptExecution]) -> None:
        if not all(execution.is_done for execution in executions.values()):
            self._poll_timer.set(
                self._server.reactor, POLL_SECONDS, partial(self._propose, executions)
            )
            return
        keyspaces = [
            execution.workspace  # The script's working copy of the data.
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
        conditions = _read_set_conditions(keyspaces)
        writes = [write for keyspace in keyspaces for write in keyspace.writes]
        transaction = pack_conditional_transaction(conditions or (), writes)
        if conditions is None or not fits_message(transaction, DATA_BYTES_MAX):
            self._on_decided(executions, Refused(reason=AbortReason.DATA.refusal))
            return
        self._write_client.submit(transaction, partial(self._on_decided, executions))
        if self._queue_client.client_id in self._server_queue:
            # End our turn to run scripts, but rejoin the queue at the back if other servers are
            # waiting. Also rejoin if one of these scripts has failed before: writes that were
            # submitted before our turn began may make this attempt fail too.
            rejoins_queue = self._server_queue[1:] or any(script.conflicts for script in executions)
            request = _JOIN_QUEUE if rejoins_queue else _LEAVE_QUEUE
            self._queue_client.submit(request, lambda _: None)

    def _on_clock_refreshed(
        self, to_retry: list[_QueuedScript], awaiting_clock: list[_QueuedScript], outcome: Outcome
    ) -> None:
        if isinstance(outcome, Chosen):
            for script in awaiting_clock:
                script.has_fresh_clock = True
        else:
            for script in to_retry:
                script.pending.finish(outcome)
        self._resume(to_retry)

    def _on_decided(
        self, executions: dict[_QueuedScript, ScriptExecution], outcome: Outcome
    ) -> None:
        result = outcome.result if isinstance(outcome, Chosen) else outcome
        # A committed transaction returns its commands' results, unless they are too large to send.
        is_committed = isinstance(result, tuple) or result == RESULT_TOO_LARGE
        for script, execution in executions.items():
            if isinstance(outcome, Chosen) and is_committed:
                script_result = execution.result().to_strings()
                self._answer(script.pending, Chosen(link=outcome.link, result=script_result))
            elif result is None:  # A condition of the transaction has failed.
                self._must_join_queue = True
                script.conflicts += 1
                if script.conflicts >= CONFLICTS_MAX:
                    script.pending.finish(Refused(reason=AbortReason.CONTESTED.refusal))
            elif len(executions) > 1 and not PendingScript.may_have_run(outcome):
                # The batch was refused, possibly because of one script. Retry them one by one.
                script.conflicts = max(script.conflicts, BATCHED_CONFLICTS_MAX)
            else:
                self._answer(script.pending, outcome)
        self._resume(list(executions))


def _state_after(execution: ScriptExecution) -> SizedState:
    keyspace = execution.workspace
    if execution.stop_reason:
        return keyspace.before
    return sized_state_after(keyspace.machine, keyspace.before, keyspace)


def _read_set_conditions(keyspaces: Sequence[ScriptKeyspace]) -> list[Command] | None:
    """
    Return conditions that check that the data which the scripts have read is still unchanged.

    *keyspaces* record what the scripts read and wrote, in the order in which they ran. Returns
    None if they read too much data to check.
    """
    if not keyspaces:
        return []
    first = keyspaces[0]
    machine = first.machine
    used_keys = sorted({*chain.from_iterable(keyspace.keys_used() for keyspace in keyspaces)})
    if supports_fingerprints(machine):
        reads = sorted({*chain.from_iterable(keyspace.predicate_reads for keyspace in keyspaces)})
        if used_keys:
            # This internal command returns a hash of the keys' contents.
            reads.append(("FINGERPRINT", *used_keys))
        results = {read: first.read_original_state(read) for read in reads}
        if Failure in map(type, results.values()):
            return None
        conditions = [expect_result(read, result) for read, result in results.items()]
    else:
        entries = as_entries(first.before.state)
        conditions = [
            expect_value(key, unpack(value_at_time(first.time, entries.get(key))))
            for key in used_keys
        ]
    if has_cost_limit(machine) and any(
        keyspace.reads_time and keyspace.sets_expiry for keyspace in keyspaces
    ):
        # Apply the writes with the time at which the script ran. Otherwise a time to live that a
        # script reads and writes back would count from a later time, and so grow with each call.
        conditions.append((AT_TIME, str(first.time)))
    # Convert the conditions to the format of the newest state machine version.
    return [output_in_newest_format(machine, condition) for condition in conditions]
