"""
Serves EXEC: submits the commands that a client has queued since MULTI, and builds the reply.

``commands.transactions`` has queued them as actions. ``Propose`` (a data command) and ``RunScript``
actions go to the cluster, and all others are answered locally.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple, TypeAlias, cast

from multipaxos.chain.links import Chosen, Outcome
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import (
    Action,
    ConnectionState,
    LocalAction,
    Propose,
    RunScript,
    SetClientState,
)
from multipaxos.front_end.commands.transactions import queued_in_order
from multipaxos.front_end.port.context import PortContext
from multipaxos.front_end.port.local_replies import local_reply
from multipaxos.front_end.port.script_submission import build_pending_script, script_error_reply
from multipaxos.front_end.port.submitter import RequestSubmitter
from multipaxos.front_end.requests.errors import failure_reply
from multipaxos.front_end.requests.pending_scripts import PendingScript
from multipaxos.machines import pipelines
from multipaxos.machines.state_machine import Command, Result, StateMachine
from multipaxos.system.clock import wall_milliseconds

NextReply: TypeAlias = Callable[[Propose | RunScript], Iterable[bytes]]
"""Returns the reply to the next command or script of a transaction that has been applied."""


class PreparedTransaction(NamedTuple):
    """A client's transaction, ready to be submitted."""

    client_state: ConnectionState
    actions: Sequence[Action]
    """All that was queued, including the commands that are answered without the cluster."""
    command: Command | None = None
    """
    The request that holds the transaction's commands; None if the transaction has scripts, or has
    nothing to submit.
    """
    pending_script: PendingScript | None = None
    """
    The request that runs the transaction's scripts together with its commands; None if it has no
    scripts.
    """


def prepare_transaction(
    submitter: RequestSubmitter, client_state: ConnectionState, machine: StateMachine
) -> PreparedTransaction:
    """Pack the client's queued commands into one request. This may run in a thread."""
    actions = queued_in_order(client_state.queued)
    if RunScript in map(type, actions):
        steps = [action for action in actions if isinstance(action, Propose | RunScript)]
        pending_script = build_pending_script(steps, client_state, client_state.conditions)
        return PreparedTransaction(client_state, actions, pending_script=pending_script)
    # All commands of a transaction get the same time of day: that of EXEC.
    add_timestamp = submitter.port.command_config.machine.dated
    now_ms = wall_milliseconds()
    commands = [
        add_timestamp(action.command, now_ms) for action in actions if isinstance(action, Propose)
    ]
    # Submit the commands as a pipeline where possible, because that is cheaper than a transaction.
    # Use a transaction in two cases:
    # - There are conditions to check, such as those of WATCH.
    # - There are writes to a built-in state machine. When memory is full, a transaction is refused
    #   as a whole, whereas a pipeline might have only some of its writes refused.
    may_exceed_quota = machine.is_built_in and not all(map(machine.is_read, commands))
    if client_state.conditions or may_exceed_quota:
        command = pipelines.pack_conditional_transaction(client_state.conditions, commands)
    elif commands:
        command = submitter.pack_pipeline(commands)
    else:
        return PreparedTransaction(client_state, actions)
    command = pipelines.measure_if_large(command, machine)  # A large request caches its size.
    return PreparedTransaction(client_state, actions, command)


def execute_transaction(
    submitter: RequestSubmitter, prepared: PreparedTransaction | None = None
) -> None:
    """
    Submit the queued commands as one request, and reply to EXEC.

    Pass *prepared* if a thread has already built the request.
    """
    port = submitter.port  # The state that all connections of the client port share.
    if prepared is None:
        client_state = submitter.request_input.client_state
        prepared = prepare_transaction(submitter, client_state, port.back_end.machine)
    client_state, actions, command, pending_script = prepared
    submitter.request_input.set_client_state(client_state.without_transaction())

    def encode_result(result: Result) -> resp.Reply | resp.Chunks:
        if isinstance(result, tuple):
            results = iter(result)
            return _finish_transaction(
                submitter,
                client_state,
                actions,
                lambda action: _result_chunks(action, next(results)),
            )
        if result is None:
            return null_array(client_state)
        return client_state.encoding.result(result)

    def build_reply(outcome: Outcome) -> resp.Reply | resp.Chunks:
        if not isinstance(outcome, Chosen):  # It was refused, or its outcome is unknown.
            return failure_reply(outcome)
        if command is not None and isinstance(outcome.result, tuple):
            port.statistics.add_request(client_state, command, outcome, submitter.elapsed_seconds)
        return encode_result(outcome.result)

    if pending_script is not None:
        _execute_scripts(submitter, pending_script, actions, client_state)
    elif command is None:
        submitter.on_reply(encode_result(()), None)
    else:
        submitter.submit(command, build_reply)


def _execute_scripts(
    submitter: RequestSubmitter,
    pending_script: PendingScript,
    actions: Sequence[Action],
    client_state: ConnectionState,
) -> None:
    """Submit a transaction that has scripts. *pending_script* also holds its other commands."""

    def build_reply(outcome: Outcome) -> resp.Reply | resp.Chunks:
        error = script_error_reply(outcome)
        if error is not None or pending_script.replies is None:
            submitter.request_input.count_if_error(error or b"")
            return error or null_array(client_state)
        steps = [action for action in actions if isinstance(action, Propose | RunScript)]
        submitter.port.statistics.add_scripts(
            client_state, steps, pending_script.replies, submitter.elapsed_seconds
        )
        replies = iter(pending_script.replies)
        return _finish_transaction(submitter, client_state, actions, lambda _: [next(replies)])

    submitter.submit_script(pending_script, build_reply)


def null_array(client_state: ConnectionState) -> resp.Reply:
    """Return the nil reply for an aborted EXEC, or for a blocking command that has timed out."""
    return resp.RESP2_NULL_ARRAY if client_state.encoding.version < resp.RESP3 else resp.RESP3_NULL


def _finish_transaction(
    submitter: RequestSubmitter,
    client_state: ConnectionState,
    actions: Sequence[Action],
    next_reply: NextReply,
) -> resp.Chunks:
    """Apply any queued SELECT or HELLO to the connection, and return the transaction's replies."""
    if client_state.state_after_exec is not None:
        new_state = client_state.state_after_exec.without_transaction()
        submitter.request_input.set_client_state(new_state)
    return _replies(submitter.port, client_state, actions, next_reply)


def _replies(
    port: PortContext,
    client_state: ConnectionState,
    actions: Sequence[Action],
    next_reply: NextReply,
) -> resp.Chunks:
    yield resp.array_header(len(actions))
    for action in actions:
        if isinstance(action, Propose | RunScript):
            yield from next_reply(action)
        elif isinstance(action, SetClientState):
            client_state = action.client_state
            yield cast("resp.Reply", local_reply(action.reply, port, client_state))
        else:
            reply = local_reply(cast("LocalAction", action), port, client_state)
            if isinstance(reply, bytes):
                yield reply
            else:
                yield from reply
            if not isinstance(action, bytes):
                # Computing this reply may have taken long. Yielding empty bytes makes the writer
                # pause, so that other clients can be served.
                yield b""


def _result_chunks(action: Propose | RunScript, result: Result) -> resp.Chunks:
    assert isinstance(action, Propose), "a transaction with scripts is run as a script request"
    # Only our own client library supplies request ids. Plain Redis commands have a reply encoding.
    assert action.encoding is not None, "only requests without an id are queued"
    return action.encoding.chunks(result)
