"""
Runs the Lua scripts whose writes this server will propose for the replicated log.

A script request holds one script, or a transaction that contains scripts. An execution's
``workspace`` records its reads and writes. See also :mod:`multipaxos.chain.evaluation`.

A script runs on the state that the next link will be applied to, and sees that link's timestamp as
the current time. The script's writes and reply are called its *effects*. The link holds these
effects, not the script.

While a slow script runs, the server goes on serving reads and other servers. Later writes to the
script's keys must wait.

Small writes to other keys do not wait, because clients could otherwise not renew their locks during
a slow script. Such a write overtakes the script: it goes into an earlier link.

Blocked requests ("held", in the protocol's hooks) do not count against the limits on requests in
flight, at this server, at its peers and at our Redis proxies. Otherwise no write could overtake
them.

Overtaking does not break linearizability, because a slow script is validated when it ends. Its
effects are proposed only if it would do the same on the newer state. That requires two things:

- None of the keys that the script has used has changed or expired.
- The script has read nothing that depends on the clock or on the whole keyspace.

If the check fails, the effects are dropped, and the script runs again. So letting the wrong write
overtake can delay a script, but cannot make its result wrong.

A lock's renewal must still wait for a slow script in these cases:

- The script has read a time to live, an idle time or all keys, or is in its last attempt.
- A key that the script has read expires during its second or a later attempt.
- The renewal follows a waiting write on the same connection.
- The renewal is a script, and was batched into one request with the slow script.
- The renewal is a script, and other slow scripts that were tried meanwhile have not stopped yet.

Without a master, writes at other servers do not wait, so they can make every attempt fail. Each
write then also needs its own link, so hundreds of waiting writes delay later ones by seconds.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import filterfalse, takewhile
from typing import cast

from multipaxos.chain.evaluation import EvaluatedRequest
from multipaxos.chain.links import RequestID, Snapshot, Update
from multipaxos.chain.proxy_sessions import PROXY_CLIENT_PREFIX
from multipaxos.chain.watches import IsUnwritten
from multipaxos.front_end.commands.script_protocol import (
    WAIT_SECONDS_MAX,
    AbortReason,
    ScriptRequest,
    ScriptResult,
    decode_script_request,
)
from multipaxos.front_end.commands.script_sources import SourceCache
from multipaxos.front_end.requests.coalescing import COALESCED_ID_PREFIX
from multipaxos.front_end.rights import ALL_RIGHTS, Rights
from multipaxos.loop.reactor import Timeout
from multipaxos.machines.changed_keys import changed_keys
from multipaxos.machines.charter import MULTIPAXOS, quota_mib_of
from multipaxos.machines.execution.pipelined import unwrap_machine
from multipaxos.machines.keyed_machine import KeyedMachine
from multipaxos.machines.keyspace.entries import SECOND
from multipaxos.machines.pipelines import PIPELINE, PLACEHOLDER_COMMAND, SCRIPT
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.node.node import Node
from multipaxos.runtime.node.requests.timestamps import refresh_queued_timestamps
from multipaxos.runtime.scripting.effects import EffectsBuilder, effects_without_writes
from multipaxos.runtime.scripting.executions import ScriptBatch, ScriptExecution
from multipaxos.runtime.scripting.threads import ScriptThreads
from multipaxos.thresholds import INLINE_SECONDS_MAX, SMALL_REQUEST_CHARACTERS

POLL_SECONDS = 0.005
"""The interval at which the server checks whether a slow script has ended."""
PAUSE_ITERATIONS = 2
"""The number of event loop iterations in which no script starts, after scripts have blocked it."""
ATTEMPTS_MAX = 4
"""
The maximum number of times that a server runs one slow script, however often the master changes.

A slow script runs again if the data that it has read has changed in the meantime. If the data
changes during the last run too, the script is refused.

This server holds back all writes during the last run, so only a log entry from another server can
change the data then.
"""
TRACKED_SCRIPTS_MAX = 256
"""The maximum number of slow scripts whose attempts a server keeps count of."""


@dataclass(slots=True, eq=False)
class SlowScript:
    """A script that did not end within the short time for which the event loop waits for it."""

    update: Update
    """The request that holds the script."""
    execution: ScriptExecution
    effects_builder: EffectsBuilder
    """Computes the effects of the run when it ends."""
    began_at: float
    """When this run began, by the server's clock."""
    deadline: float
    """When this server gives up on the script. All attempts share this deadline."""
    attempts: int
    """How many times the script has been run, including this run."""
    earlier_keys: set[str] | None
    """
    The keys that the script has used in its earlier runs. Writes to them must wait for this run.

    None means that all writes must wait.
    """
    has_ended: bool = False
    """
    Whether the server has noticed the end of the run.

    The next link is then reserved for the script.
    """
    blocked: set[RequestID] = field(default_factory=set)
    """The ids of the requests that must wait for this script."""
    newly_blocked: list[RequestID] = field(default_factory=list)
    """The blocked requests that have not been reported to the protocol yet, oldest first."""

    def block(self, request_id: RequestID) -> None:
        """Make a request wait for this script."""
        if request_id not in self.blocked:
            self.blocked.add(request_id)
            self.newly_blocked.append(request_id)

    def has_used(self, key: str) -> bool:
        """Return whether this attempt or an earlier attempt has used *key*."""
        return self.execution.workspace.has_read(key) or key in (self.earlier_keys or ())


class ScriptRunner:
    """
    Runs scripts just before they are proposed, and gives their writes to the replication protocol.

    It implements :class:`~multipaxos.chain.evaluation.Evaluator`.
    """

    def __init__(self, server: Node, cache: SourceCache, threads: ScriptThreads) -> None:
        self._server = server
        self._cache = cache
        self._threads = threads
        self.on_ignored_error: Callable[[Rights, str], None] = lambda _rights, _error: None
        """
        Called if a script has used an unknown command, and has ignored the resulting error.

        Its arguments are the script's access rights and that error.
        """
        self._slow_script: SlowScript | None = None
        self._attempts: dict[RequestID, tuple[int, float]] = {}
        """The attempt count and deadline of recent slow scripts, kept across changes of master."""
        self._poll_timer = Timeout()
        self._waited_seconds = 0.0
        """
        How long the event loop has been blocked, in total, while it waited for scripts.

        When this grows too large, no script may start for a moment, and the count restarts at 0.
        """
        self._pause_iterations = 0
        """
        The number of event loop iterations that must pass before another script may start.

        This pause lets the server attend to its clients, to other servers and to ordinary writes.
        """

    def close(self) -> None:
        """Stop the slow script, if there is one, and cancel the timer."""
        self._poll_timer.cancel()
        self._drop_slow_script()

    # -- called by the protocol --------------------------------------------------------------------

    @property
    def is_busy(self) -> bool:
        """Whether a slow script is running, or has ended and is not in the chain yet."""
        return self._slow_script is not None

    def prepare(self, request: Command) -> None:
        """Parse the large script *request* in advance. The request caches the result."""
        decode_script_request(request)

    def is_held(self, update: Update) -> bool:
        """
        Return whether *update* must wait before it is proposed.

        Any update may have to wait for a slow script. In addition, after scripts have held up the
        event loop, further scripts must wait for a moment.
        """
        slow = self._slow_script
        request_id = update.request_id
        if slow is not None and (slow.has_ended or request_id == slow.update.request_id):
            return not (slow.has_ended and request_id == slow.update.request_id)
        if slow is not None and (
            request_id in slow.blocked or not self._may_overtake(slow, update)
        ):
            slow.block(request_id)
            return True
        return self._pause_iterations > 0 and update.command[0] == SCRIPT

    def note_held(self, request_ids: Sequence[RequestID]) -> None:
        """Exempt these blocked requests from the in-flight limits, after the current event."""
        self._server.reactor.callLater(
            0, partial(self._server.requests.mark_blocked_by_script, request_ids)
        )

    def evaluate(
        self, requests: Sequence[Update], before: Snapshot, time: int, is_unwritten: IsUnwritten
    ) -> list[EvaluatedRequest]:
        """
        Run the scripts in *requests* in order, and return the writes and replies of those that end.

        The server waits for them only briefly, so the result may cover just the first few.

        *before* is the state that the next log entry will be applied to. *time* is that entry's
        timestamp, which the scripts see as the current time. *is_unwritten* tells whether the keys
        of a WATCH are unchanged.
        """
        scripts = [*filterfalse(self.is_held, requests)]
        slow = self._slow_script
        if not scripts:
            return []
        script_requests = _truncate_at_next_watch(
            [decode_script_request(script.command) for script in scripts]
        )
        watch = script_requests[0].watch()
        if watch and not is_unwritten(*watch):
            return [effects_without_writes(scripts[0], ScriptResult(None, []))]
        if slow is None or not slow.has_ended:
            if self._attempts:
                exhausted = next(filter(self._is_out_of_attempts, scripts), None)
                if exhausted:
                    return [effects_without_writes(exhausted, AbortReason.INTERRUPTED.to_result())]
            return self._run_batch(scripts, script_requests, before, time, previous_attempt=None)
        if evaluated := self._finish_slow_script(slow, before, time):
            return [evaluated]
        self._slow_script = None
        return self._run_batch(scripts, script_requests, before, time, previous_attempt=slow)

    # -- running -----------------------------------------------------------------------------------

    def _record_completion(self, execution: ScriptExecution) -> None:
        self._cache.add_compiled(execution.request, execution.replies)
        error = execution.unknown_command_error
        if error and not any(
            reply.startswith(f"-{error}".encode()) for reply in execution.replies or ()
        ):
            self.on_ignored_error(execution.request.rights or ALL_RIGHTS, error)

    def _run_batch(
        self,
        scripts: Sequence[Update],
        script_requests: Sequence[ScriptRequest],
        before: Snapshot,
        time: int,
        *,
        previous_attempt: SlowScript | None,
    ) -> list[EvaluatedRequest]:
        """
        Run *script_requests* in order, and return the effects of those that end quickly.

        *scripts* are the updates that they were parsed from. A script that does not end quickly
        becomes ``_slow_script``, unless there is already a slow script.

        *previous_attempt* is None, unless the first script runs again because its data has changed.
        """
        server = self._server
        sized_state = before.tally()  # The state, together with its size in bytes.
        machine = server.replica.machine
        began_at = server.driver.clock.seconds()
        admission = server.requests.admission
        effects_builder = EffectsBuilder(
            machine,
            quota_mib=quota_mib_of(before.charter),
            memory_limit=admission.headroom.limit(sized_state.bytes),
            # Database 0 may grow to this size, however large the other databases are.
            protected_bytes=admission.protected_bytes(),
        )
        batch = ScriptBatch(
            [
                ScriptExecution(script_request, self._cache.sources_of(script_request))
                for script_request in script_requests
            ],
            cast("KeyedMachine", unwrap_machine(machine).at(time)),
            sized_state,
            effects_builder.add_execution,
        )
        self._threads.run(batch)
        self._waited_seconds += server.driver.clock.seconds() - began_at
        evaluated = []
        for script, execution in zip(scripts, batch.started, strict=False):
            slow = self._slow_script
            if slow is None and not execution.is_done:
                attempts, deadline = self._count_attempt(script.request_id, began_at)
                blocked_keys: set[str] | None = set()
                if previous_attempt:
                    blocked_keys = _keys_to_block(previous_attempt)
                if attempts >= ATTEMPTS_MAX:
                    blocked_keys = None  # The last attempt blocks all writes.
                self._slow_script = SlowScript(
                    script,
                    execution,
                    effects_builder,
                    began_at,
                    deadline,
                    attempts,
                    blocked_keys,
                )
                self._slow_script.newly_blocked.append(script.request_id)
            elif slow is None or (
                execution.is_done and self._avoids_script_keys(slow, execution.workspace.writes)
            ):
                self._record_completion(execution)
                evaluated.append(EvaluatedRequest(script, *effects_builder.effects[execution]))
            else:
                # This script was to be proposed ahead of the slow script. But it writes to the slow
                # script's keys, or is slow itself, so it must wait. Drop the later runs of the
                # batch too, because they have seen its writes.
                batch.started[-1].stop_reason = AbortReason.TIME
                slow.block(script.request_id)
                break
        if self._waited_seconds > INLINE_SECONDS_MAX / 2 or self._threads.are_busy():
            self._waited_seconds = 0.0
            self._pause_iterations = PAUSE_ITERATIONS
        if self._slow_script or self._pause_iterations:
            self._poll_timer.set(server.reactor, 0, self._poll_slow_script)
        return evaluated

    # -- slow scripts ------------------------------------------------------------------------------

    def _count_attempt(self, request_id: RequestID, now: float) -> tuple[int, float]:
        """Count another attempt of a slow script; return the count and the script's deadline."""
        attempts, deadline = self._attempts.pop(request_id, (0, now + WAIT_SECONDS_MAX))
        if len(self._attempts) >= TRACKED_SCRIPTS_MAX:
            oldest_id = next(iter(self._attempts))
            del self._attempts[oldest_id]
        return self._attempts.setdefault(request_id, (attempts + 1, deadline))

    def _is_out_of_attempts(self, script: Update) -> bool:
        attempts, _ = self._attempts.get(script.request_id, (0, 0))
        return attempts >= ATTEMPTS_MAX

    def _may_overtake(self, slow: SlowScript, update: Update) -> bool:
        """Return whether *update* may be proposed while the script *slow* is still running."""
        workspace = slow.execution.workspace
        command = update.command
        # A write that is proposed ahead of the script advances the log's clock. A key that the
        # script has read may then expire, which forces the script to run again.
        #
        # During the first run we take that risk, so that clients can renew their locks. During
        # later runs, writes must wait as soon as such a key is due to expire. Otherwise the script
        # might never succeed.
        time = workspace.time
        if slow.attempts > 1:
            elapsed_seconds = self._server.driver.clock.seconds() - slow.began_at
            time += int(elapsed_seconds * SECOND)
        if slow.earlier_keys is None or not workspace.is_valid_at(time):
            return False
        if self._server.replica.machine.is_read(command):
            return True
        if update.characters > SMALL_REQUEST_CHARACTERS or command[0] == MULTIPAXOS:
            return False  # A large write or a change of the cluster's configuration must wait.
        if command[0] == SCRIPT:
            return not any(map(slow.has_used, decode_script_request(command).keys()))
        return self._avoids_script_keys(slow, [command])

    def _avoids_script_keys(self, slow: SlowScript, writes: Sequence[Command]) -> bool:
        """Return whether *writes* leave alone all keys that the script *slow* has used so far."""
        keys = self._server.replica.machine.keys_of_all(writes)
        return keys is not None and not any(map(slow.has_used, keys))

    def _finish_slow_script(
        self, slow: SlowScript, before: Snapshot, time: int
    ) -> EvaluatedRequest | None:
        """
        Return the writes and the reply of a slow script that has ended, for the next log entry.

        *before* is the state that this entry will be applied to. Return None if the script must
        run again, because the data that it has read has changed.
        """
        execution = slow.execution
        workspace = slow.execution.workspace
        # Give the script's link the timestamp that the script has seen. But timestamps never go
        # back, so if the previous link has a later one, use that.
        time = min(time, max(workspace.time, before.time))
        if execution.stop_reason is None and not workspace.has_same_reads(
            before.value, time, changed_keys
        ):
            if slow.attempts < ATTEMPTS_MAX:
                return None
            execution.stop_reason = AbortReason.CONTESTED
        if execution.stop_reason is not None:
            return effects_without_writes(slow.update, execution.stop_reason.to_result())
        self._record_completion(execution)
        effects, result, apply_outcome = slow.effects_builder.effects[execution]
        sized_state = before.tally()
        is_current = sized_state is workspace.before and time == workspace.time
        # The precomputed result of applying the effects holds only for the same state and time.
        valid_outcome = apply_outcome if is_current else None
        return EvaluatedRequest(slow.update, effects, result, valid_outcome, time)

    def _poll_slow_script(self) -> None:
        """
        Check on the slow script, and count down the pause during which no script may start.

        Then propose the queued requests that no longer have to wait.
        """
        replica = self._server.replica
        driver = self._server.driver  # It runs the replica's event handlers, and does their I/O.
        slow = self._slow_script
        if driver.halted:
            return
        # Ask may_propose() even if another server is the master: if that master has failed, every
        # server proposes its own requests.
        is_proposer = replica.leader() in (None, replica.uid) or replica.may_propose()
        are_threads_busy = self._threads.are_busy()
        self._pause_iterations = max(self._pause_iterations - 1, int(are_threads_busy))
        if slow is not None and not (is_proposer and slow.update.request_id in replica.queue):
            self._drop_slow_script()
            # Start no script for a moment, so that the writes that have waited are proposed first.
            self._pause_iterations = PAUSE_ITERATIONS
        elif slow is not None:
            if not slow.execution.is_done and driver.clock.seconds() > slow.deadline:
                slow.execution.stop_reason = AbortReason.TIME
            # The script may have to run again, so its end is reported only once a thread is free.
            has_ended = slow.execution.stop_reason is not None or (
                slow.execution.is_done and not are_threads_busy
            )
            if has_ended and not slow.has_ended:
                refresh_queued_timestamps(replica, slow.blocked)
            slow.has_ended = has_ended
            self._report_blocked(slow)
        if self._slow_script or self._pause_iterations:
            seconds: float = 0
            if self._slow_script or are_threads_busy:
                seconds = POLL_SECONDS
            self._poll_timer.set(self._server.reactor, seconds, self._poll_slow_script)
        if is_proposer and not replica.links_in_flight():
            driver.run(replica.propose_next)

    def _report_blocked(self, slow: SlowScript) -> None:
        """
        Report the newly blocked requests to the protocol, including the script's own request.

        A request that may combine several clients' commands is replaced by a placeholder that
        fails. The commands are then resubmitted one by one, so that only commands on the script's
        keys wait. The placeholder keeps the request's id, so no duplicate can be applied as well.
        """
        replica = self._server.replica
        waiting = []
        for update in filter(None, map(replica.queue.get, slow.newly_blocked)):
            if update.request_id in slow.blocked and _may_be_coalesced(update):
                replica.queue[update.request_id] = replace(update, command=PLACEHOLDER_COMMAND)
                slow.blocked.remove(update.request_id)
            else:
                waiting.append(update.request_id)
        slow.newly_blocked = []
        if waiting:
            self._server.driver.run(replica.mark_held, waiting)

    def _drop_slow_script(self) -> None:
        slow, self._slow_script = self._slow_script, None
        if slow is not None:
            slow.execution.stop_reason = slow.execution.stop_reason or AbortReason.TIME


def _may_be_coalesced(update: Update) -> bool:
    """Return whether a server or a proxy may have formed *update* from many clients' commands."""
    if update.characters > SMALL_REQUEST_CHARACTERS:
        return False
    if update.command[0] == SCRIPT:
        return decode_script_request(update.command).is_coalesced
    coalescing_prefixes = (COALESCED_ID_PREFIX, PROXY_CLIENT_PREFIX)
    return update.command[0] == PIPELINE and update.client.startswith(coalescing_prefixes)


def _keys_to_block(outdated: SlowScript) -> set[str] | None:
    """Return the keys that no write may change while the script runs again; None means all keys."""
    workspace = outdated.execution.workspace
    # A run that has read the clock or the whole keyspace is not even valid at its own time.
    if outdated.earlier_keys is None or not workspace.is_valid_at(workspace.time):
        return None
    return outdated.earlier_keys | workspace.keys_used()


def _truncate_at_next_watch(script_requests: Sequence[ScriptRequest]) -> list[ScriptRequest]:
    """
    Return the first request, and the following requests up to the next that has a WATCH.

    Watched keys are checked only against earlier links, so a request with a WATCH must come first
    in its link.
    """
    without_watch = takewhile(lambda request: request.watch() is None, script_requests[1:])
    return [script_requests[0], *without_watch]
