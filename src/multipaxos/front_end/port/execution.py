"""
Serves EXEC: submits the commands that a client has queued since MULTI, and builds the reply.

The queuing itself is done in ``commands.transactions``. In this module, *caller* is the state of
the client's connection, which holds the queued commands.

The *state machine* is the code that applies commands to the data. It has numbered versions.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple, TypeAlias, cast

from multipaxos.chain.links import Chosen, Outcome
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import (
    Action,
    Become,
    ConnectionState,
    Evaluate,
    Propose,
    Question,
)
from multipaxos.front_end.commands.transactions import in_order
from multipaxos.front_end.port.context import PortContext
from multipaxos.front_end.port.evaluation import error_of, job_of
from multipaxos.front_end.port.proposals import Proposals
from multipaxos.front_end.port.replies import reply_at_once
from multipaxos.front_end.requests.errors import not_done
from multipaxos.front_end.requests.script_jobs import ScriptJob
from multipaxos.machines import pipelines
from multipaxos.machines.state_machine import Command, Result, StateMachine
from multipaxos.system.clock import wall_milliseconds

NextReply: TypeAlias = Callable[[Propose | Evaluate], Iterable[bytes]]
"""Returns the reply to the next command or script of a transaction that has been applied."""


class Packed(NamedTuple):
    """A client's transaction, ready to be submitted."""

    caller: ConnectionState
    actions: Sequence[Action]
    """All that was queued, including the commands that are answered without the cluster."""
    command: Command | None = None
    """
    The request that holds the transaction's commands; None if the transaction has scripts, or has
    nothing to submit.
    """
    job: ScriptJob | None = None
    """
    The request that runs the transaction's scripts together with its commands; None if it has no
    scripts.
    """


def pack_queued(proposals: Proposals, caller: ConnectionState, machine: StateMachine) -> Packed:
    """Pack the commands that *caller* has queued into one request. This may run in a thread."""
    actions = in_order(caller.queued)
    if Evaluate in map(type, actions):
        steps = [each for each in actions if isinstance(each, Propose | Evaluate)]
        return Packed(caller, actions, job=job_of(steps, caller, caller.conditions))
    # All commands of a transaction get the same time of day: that of EXEC.
    dated, now = proposals.port.rules.machine.dated, wall_milliseconds()
    commands = [dated(action.command, now) for action in actions if isinstance(action, Propose)]
    # Submit the commands as a pipeline where possible, because that is cheaper than a transaction.
    # Use a transaction in two cases:
    # - There are conditions to check, such as those of WATCH.
    # - There are writes, and the cluster's version of the state machine is new enough. When memory
    #   is full, a transaction is refused as a whole, whereas a pipeline might have only some of its
    #   writes refused.
    may_exceed = pipelines.knows_fingerprints(machine) and not all(map(machine.is_read, commands))
    if caller.conditions or may_exceed:
        command = pipelines.pack_conditional(caller.conditions, commands)
    elif commands:
        command = proposals.pack(commands)
    else:
        return Packed(caller, actions)
    return Packed(caller, actions, pipelines.measured(command, machine))


def execute(proposals: Proposals, packed: Packed | None = None) -> None:
    """
    Submit the queued commands as one request, and reply to EXEC.

    Pass *packed* if a thread has already built the request.
    """
    port = proposals.port
    caller, actions, command, job = packed or pack_queued(
        proposals, proposals.intake.caller, port.back_end.machine
    )
    proposals.intake.become(caller.without_transaction())

    def reply_with(result: Result) -> resp.Reply | resp.Pieces:
        if isinstance(result, tuple):
            results = iter(result)
            return _executed(proposals, caller, actions, lambda one: _pieces_of(one, next(results)))
        return no_array(caller) if result is None else caller.encoding.result(result)

    def reply_to(outcome: Outcome) -> resp.Reply | resp.Pieces:
        if not isinstance(outcome, Chosen):
            return not_done(outcome)
        if command is not None and isinstance(outcome.result, tuple):
            port.statistics.add_request(caller, command, outcome, proposals.seconds_taken)
        return reply_with(outcome.result)

    if job is not None:
        _execute_scripts(proposals, job, actions, caller)
    elif command is None:
        proposals.on_reply(reply_with(()), None)
    else:
        proposals.submit(command, reply_to)


def _execute_scripts(
    proposals: Proposals, job: ScriptJob, actions: Sequence[Action], caller: ConnectionState
) -> None:
    """Submit a transaction that has scripts. *job* holds both its scripts and its commands."""

    def reply_to(outcome: Outcome) -> resp.Reply | resp.Pieces:
        error = error_of(outcome)
        if error is not None or job.replies is None:
            proposals.intake.count_if_error(error or b"")
            return error or no_array(caller)
        steps = [each for each in actions if isinstance(each, Propose | Evaluate)]
        proposals.port.statistics.add_scripts(caller, steps, job.replies, proposals.seconds_taken)
        replies = iter(job.replies)
        return _executed(proposals, caller, actions, lambda _: [next(replies)])

    proposals.run(job, reply_to)


def no_array(caller: ConnectionState) -> resp.Reply:
    """Return the nil reply for an aborted EXEC, or for a blocking command that has timed out."""
    return resp.NO_ARRAY if caller.encoding.version < resp.NEWER_VERSION else resp.NOTHING


def _executed(
    proposals: Proposals, caller: ConnectionState, actions: Sequence[Action], next_reply: NextReply
) -> resp.Pieces:
    """Apply any queued SELECT or HELLO to the connection, and return the transaction's replies."""
    if caller.at_exec is not None:
        proposals.intake.become(caller.at_exec.without_transaction())
    return _replies(proposals.port, caller, actions, next_reply)


def _replies(
    port: PortContext, caller: ConnectionState, actions: Sequence[Action], next_reply: NextReply
) -> resp.Pieces:
    yield resp.array_header(len(actions))
    for action in actions:
        if isinstance(action, Propose | Evaluate):
            yield from next_reply(action)
        elif isinstance(action, Become):
            caller = action.caller
            yield cast("resp.Reply", reply_at_once(action.reply, port, caller))
        else:
            reply = reply_at_once(cast("Question", action), port, caller)
            yield from [reply] if isinstance(reply, bytes) else reply
            if not isinstance(action, bytes):
                # Computing this reply may have taken long. Yielding empty bytes makes the writer
                # pause, so that other clients can be served.
                yield b""


def _pieces_of(action: Propose | Evaluate, result: Result) -> resp.Pieces:
    assert isinstance(action, Propose), "a transaction with scripts is run as a task"
    assert action.encoding is not None, "only requests without an id are queued"
    return action.encoding.pieces(result)
