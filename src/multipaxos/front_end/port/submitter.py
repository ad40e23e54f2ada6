"""
Submits a connection's requests to the back end, one at a time, so that replies stay in order.

Each command arrives as a ``Propose`` action.
"""

from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain
from math import inf
from typing import TypeAlias, TypeVar

from multipaxos.chain.links import Chosen, Outcome, Refused, RequestID, Unknown
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import Propose
from multipaxos.front_end.commands.multipaxos_commands import limit_batch_results
from multipaxos.front_end.port.audit_log import ADMIN_COMMANDS, MAY_HOLD_ADMIN_COMMANDS
from multipaxos.front_end.port.context import PortContext
from multipaxos.front_end.request_input import RequestInput
from multipaxos.front_end.requests.coalescing import split_results
from multipaxos.front_end.requests.errors import failure_reply
from multipaxos.front_end.requests.ids import new_client_id
from multipaxos.front_end.requests.interface import ClientKind, must_split_pipeline
from multipaxos.front_end.requests.pending_scripts import PendingScript
from multipaxos.machines import pipelines
from multipaxos.machines.keyed_machine import SCANNING_COMMANDS
from multipaxos.machines.pipelines import (
    PIPELINE_COMMANDS_MAX,
    LargeRequest,
    possible_command_names,
)
from multipaxos.machines.state_machine import Command, Result

T = TypeVar("T")
ReplyBuilder: TypeAlias = Callable[[Outcome], resp.Reply | resp.Chunks]
"""Builds the reply to a request from its outcome."""
OnReply: TypeAlias = Callable[[resp.Reply | resp.Chunks, Result], None]
"""
A callback that sends a reply to the client. Its second argument is the result from which the reply
is encoded, or None. That result is used to count the memory that a long reply holds.
"""

SCRIPT_METRICS_COMMAND: Command = ("EVALSHA",)
"""The command under which scripts are counted in the metrics."""


@dataclass(frozen=True, slots=True)
class PendingRequest:
    """A request that was submitted, and waits for its outcome."""

    request_id: RequestID
    command: Command
    """What was submitted: one command, or a pipeline of several."""
    actions: Sequence[Propose]
    """The client's individual commands in this request. Each gets its own reply."""
    build_reply: ReplyBuilder | None
    """
    If set, this builds the reply in place of the usual encoding of the results. EXEC and WATCH use
    it.
    """
    pending_script: PendingScript | None
    """The scripts to run in place of *command*, if any."""
    record_outcome: Callable[[Outcome], None] | None
    """Gives the outcome to the metrics and the audit log, if either of them is enabled."""


class RequestSubmitter:
    """Submits one client's commands, and turns their outcomes into replies."""

    def __init__(
        self,
        port: PortContext,
        request_input: RequestInput,
        on_reply: OnReply,
        on_error: Callable[[Exception], None],
    ) -> None:
        """
        Submit the requests from *request_input*. *port* is the state that all connections share.

        *on_reply* gets each reply. *on_error* gets any exception that is raised while an outcome is
        turned into a reply.
        """
        self.pending: PendingRequest | None = None
        self.received_at = inf
        """When the client's newest bytes arrived."""
        self._submitted_at = 0.0
        self._pipeline_max = PIPELINE_COMMANDS_MAX
        """
        How many pipelined commands may be submitted as one request. It is halved each time that the
        back end rejects a pipeline as a whole.
        """
        self.port = port
        self.request_input = request_input
        self.on_reply = on_reply
        self._on_error = on_error
        # A request id is a client id and a sequence number. This connection has only one request
        # in flight at a time, so all its requests can use the same client id.
        self._client_id = new_client_id("tcp")
        self._sequence = 0

    @property
    def elapsed_seconds(self) -> float:
        """The time since the newest request was submitted."""
        return self.port.clock.seconds() - self._submitted_at

    def catch_errors(self, callback: Callable[[T], object]) -> Callable[[T], None]:
        """Wrap *callback*, so that an exception in it only closes this connection."""

        def guarded(argument: T) -> None:
            try:
                callback(argument)
            except Exception as error:  # noqa: BLE001 - only this connection fails
                self._on_error(error)

        return guarded

    def pack_pipeline(self, commands: Sequence[Command]) -> Command:
        """Return *commands* as one pipeline."""
        is_read = self.port.command_config.machine.is_read
        return pipelines.pack_pipeline(commands, reads=all(map(is_read, commands)))

    def submit_pipeline(self, first: Propose) -> None:
        """Submit the command *first* and those pipelined after it as one request. Reply to each."""
        if not (len(self.request_input) or self.request_input.read_ahead):
            actions = [first]
            self._pipeline_max = PIPELINE_COMMANDS_MAX
        else:
            actions = self.request_input.gather_pipeline(first, self._pipeline_max)
        if actions[1:]:
            command = self.pack_pipeline([action.command for action in actions])
        else:
            command = first.command
        self._submit(command, actions, None)

    def submit(self, command: Command, build_reply: ReplyBuilder) -> None:
        """Submit *command*. When its outcome arrives, send the client ``build_reply(outcome)``."""
        actions = [Propose(request_id=None, command=command, encoding=None)]
        self._submit(command, actions, build_reply)

    def submit_script(self, pending_script: PendingScript, build_reply: ReplyBuilder) -> None:
        """Submit *pending_script*. When it has ended, send the client ``build_reply(outcome)``."""
        client_state = self.request_input.client_state
        audit_log = self.port.audit_log
        pending_script.request.is_audited = audit_log.is_auditing
        pending_script.on_writes = partial(audit_log.record_script_writes, client_state)
        actions = [Propose(None, SCRIPT_METRICS_COMMAND, None)]
        self._submit(SCRIPT_METRICS_COMMAND, actions, build_reply, pending_script)

    def fail(self, reason: str) -> None:
        """
        Fail the waiting request, because a majority of the servers cannot be reached.

        For a write, the error is UNKNOWN: other servers may already have the write, and may apply
        it once the cluster has recovered. A read can safely be refused.

        If the client has attached its own id to the request, do nothing. That client can safely
        retry at another server.
        """
        pending = self.pending
        if pending is not None and pending.actions[0].request_id is None:
            self._withdraw(pending)
            commands = pipelines.commands_of(pending.command)
            is_read = all(map(self.port.command_config.machine.is_read, commands))
            outcome = Refused(reason=reason) if is_read else Unknown(reason=reason)
            self._on_outcome(outcome)

    def abandon_request(self) -> None:
        """Stop waiting. A request that was already sent to other servers may still take effect."""
        pending = self.pending
        self.pending = None
        if pending is None:
            return
        self._withdraw(pending)
        if pending.record_outcome is not None:
            pending.record_outcome(Unknown(reason="the connection closed before the answer came"))

    def _submit(
        self,
        command: Command,
        actions: Sequence[Propose],
        build_reply: ReplyBuilder | None,
        pending_script: PendingScript | None = None,
    ) -> None:
        request_id, _, _, earliest_link, _ = actions[0]
        has_client_id = request_id is not None
        if request_id is None:
            self._sequence += 1
            request_id = RequestID(self._client_id, self._sequence)
        port = self.port
        record_outcome = None
        self._submitted_at = port.clock.seconds()
        if port.on_served is not None or port.audit_log.is_auditing:
            record_outcome = port.track_request(
                self.request_input.client_state, command, is_script=pending_script is not None
            )
        pending = self.pending = PendingRequest(
            request_id, command, actions, build_reply, pending_script, record_outcome
        )
        if command[0] in MAY_HOLD_ADMIN_COMMANDS:
            names = possible_command_names(command)
            if not ADMIN_COMMANDS.isdisjoint(names):
                commands = pipelines.commands_of(command)
                port.audit_log.log_admin_commands_in(self.request_input.client_state, commands)
        back_end = port.back_end
        if not has_client_id and (reason := back_end.why_unavailable(self.received_at)):
            self._on_outcome(Refused(reason=reason))
        elif pending_script is not None:
            back_end.scripts.run(pending_script, self._on_outcome)
        elif self._is_coalesced(pending):
            port.coalescer.add({self._on_outcome: command})
            port.coalescer.flush_soon()
        else:
            back_end.requests.submit(
                request_id,
                command,
                self._on_outcome,
                since=earliest_link,  # No link before it can hold a previous attempt.
                is_divisible=len(actions) > 1,
                client_kind=ClientKind.STORE if has_client_id else ClientKind.REDIS_CLIENT,
            )

    def _is_coalesced(self, pending: PendingRequest) -> bool:
        """
        Return whether the request *pending* is batched with the commands of other clients.

        Only a single command is batched, and only if its client supplied no request id. A large
        command, or one that reads all keys, is submitted alone, because it would delay the batch.
        """
        return (
            self.port.is_coalescing
            and pending.actions[0].request_id is None
            and pending.build_reply is None
            and len(pending.actions) == 1
            and pending.command[0] not in SCANNING_COMMANDS
            and type(pending.command) is not LargeRequest
        )

    def _on_outcome(self, outcome: Outcome) -> None:
        pending = self.pending
        self.pending = None
        assert pending is not None, "every answer has a request"
        try:
            if len(pending.actions) > 1 and must_split_pipeline(outcome):
                self._retry_in_halves(pending.actions)
                return
            if pending.record_outcome is not None:
                pending.record_outcome(outcome)
            if pending.build_reply is None:
                statistics = self.port.statistics
                client_state = self.request_input.client_state
                statistics.add_request(client_state, pending.command, outcome, self.elapsed_seconds)
            if not isinstance(outcome, Chosen):
                self.on_reply(self._build_reply(pending, outcome), None)
            elif receiver_counter := self.port.back_end.count_receivers(pending.command, outcome):
                reply = self._reply_after_counting_receivers(receiver_counter, pending)
                self.on_reply(reply, outcome.result)
            else:
                self.on_reply(self._build_reply(pending, outcome), outcome.result)
        except Exception as error:  # noqa: BLE001 - only this connection fails
            self._on_error(error)

    def _retry_in_halves(self, actions: Sequence[Propose]) -> None:
        """Have the commands of a rejected pipeline served again, half as many at a time."""
        self._pipeline_max = len(actions) // 2
        self.request_input.put_back(actions)
        # The empty reply sends nothing, but makes the connection serve its next request.
        self.on_reply(b"", None)

    def _build_reply(self, pending: PendingRequest, outcome: Outcome) -> resp.Reply | resp.Chunks:
        if pending.build_reply is not None:
            reply = pending.build_reply(outcome)
            if pending.pending_script is None:
                self.request_input.count_if_error(reply)
            return reply
        if isinstance(outcome, Chosen) or pending.actions[0].request_id is None:
            return encode_replies(pending.actions, outcome)
        return failure_reply(outcome, with_code=self.request_input.client_state.wants_error_codes)

    def _reply_after_counting_receivers(
        self, receiver_counter: Generator[bytes, None, Chosen], pending: PendingRequest
    ) -> resp.Chunks:
        """
        Yield the reply to a request that has published messages, once their receivers are counted.

        *receiver_counter* counts them, and returns the outcome with the counts added.
        """
        outcome = yield from receiver_counter
        reply = self._build_reply(pending, outcome)
        if isinstance(reply, bytes):
            yield reply
        else:
            yield from reply

    def _withdraw(self, pending: PendingRequest) -> None:
        requests = self.port.back_end.requests
        if pending.pending_script is not None:
            self.port.back_end.scripts.cancel(pending.pending_script)
        elif self._is_coalesced(pending):
            self.port.coalescer.remove_caller(self._on_outcome)
        else:
            requests.remove_callback(pending.request_id, self._on_outcome)
            if pending.actions[0].request_id is None:
                # The client did not supply this request's id, so it cannot retry the request under
                # that id. Nobody will ask for the result, so cancel the request if possible.
                requests.withdraw(pending.request_id)


def encode_replies(actions: Sequence[Propose], outcome: Outcome) -> resp.Reply | resp.Chunks:
    """Return the replies to the commands in *actions*, which were submitted as one request."""
    if not isinstance(outcome, Chosen):
        return failure_reply(outcome) * len(actions)
    _, command, encoding, _, accepts_base64 = actions[0]
    if encoding is None:
        # The client has attached its own id to this request, so the request was submitted alone.
        # The reply has two parts: the request's position in the replicated log, and the result.
        result = limit_batch_results(command, outcome.result)
        return resp.link_and_chunked_result(outcome.link, result, accepts_base64=accepts_base64)
    if len(actions) == 1:
        if resp.fits_one_chunk(outcome.result):
            return encoding.result(outcome.result)
        return encoding.chunks(outcome.result)
    encodings_and_results: list[tuple[resp.Encoding, Result]] = [
        (propose.encoding or encoding, result)
        for propose, result in zip(actions, split_results(outcome, len(actions)), strict=True)
    ]
    if resp.fits_one_chunk(outcome.result):
        return b"".join(
            [reply_encoding.result(result) for reply_encoding, result in encodings_and_results]
        )
    return chain.from_iterable(
        reply_encoding.chunks(result) for reply_encoding, result in encodings_and_results
    )
