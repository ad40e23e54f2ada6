"""Takes WATCH and EXEC through the chain. :mod:`transactions` reads and queues the commands."""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import NamedTuple, TypeAlias, cast

from immutables import Map

from multipaxos.chain.links import Chosen, Outcome
from multipaxos.machines import pipelines
from multipaxos.machines.commands import locks
from multipaxos.machines.keyed import COMMANDS, READING_MORE
from multipaxos.machines.state_machine import Command, Failure, Result, StateMachine
from multipaxos.machines.texts.sizes import characters_of
from multipaxos.runtime.redis.commands import resp
from multipaxos.runtime.redis.commands.actions import (
    Action,
    Ask,
    Become,
    ConnectionState,
    Evaluate,
    Propose,
    Question,
)
from multipaxos.runtime.redis.commands.transactions import in_order, size_in_transaction
from multipaxos.runtime.redis.port.context import PortContext
from multipaxos.runtime.redis.port.evaluation import count_subscribers, error_of, job_of
from multipaxos.runtime.redis.port.proposals import Proposals, replies_to
from multipaxos.runtime.redis.port.replies import not_done, reply_at_once
from multipaxos.runtime.redis.scripting.jobs import Job
from multipaxos.system.clock import wall_milliseconds

NextReply: TypeAlias = Callable[[Propose | Evaluate], Iterable[bytes]]
"""Returns the reply to the next action of a transaction that went through the chain."""

PREMISES = 16
PREMISE_CHARACTERS = 16 * 1024
"""So many reads after WATCH, each up to this size, are checked again: see :mod:`watched_keys`."""

_REPEATABLE = frozenset(
    name for name, one in COMMANDS.items() if one.reads and one.is_light and not one.tells_time
)
_SEEING_MORE = frozenset({*locks.COMMANDS, *pipelines.NAMES, *READING_MORE})
"""The commands that name keys, but may read others too."""

# ------------------------------------------------------------------------------------- watched keys


def watch_keys(proposals: Proposals, keys: Sequence[str]) -> None:
    """Look at *keys*, and record the conditions that they are unchanged."""
    caller, look = proposals.intake.caller, _look_at(proposals, keys)

    def reply_to(outcome: Outcome) -> resp.Reply:
        if not isinstance(outcome, Chosen):
            return not_done(outcome)
        if isinstance(outcome.result, Failure):
            return caller.encoding.result(outcome.result)
        links = caller.watched_at.update(
            {key: outcome.link for key in keys if key not in caller.watched_at}
        )
        proposals.intake.become(_noted(caller._replace(watched_at=links), look, outcome.result))
        return resp.OK

    proposals.port.watched_keys.add(keys, proposals.port.service.change_log)
    proposals.submit(look, reply_to)


def propose_beside_watch(proposals: Proposals, propose: Propose) -> None:
    """Propose one request, and check in the same step whether a watched key that it sees is new."""
    caller, machine = proposals.intake.caller, proposals.port.rules.machine
    watched, named = caller.watched or Map(), machine.keys(propose.command)
    sees_all = not named or propose.command[0] in _SEEING_MORE
    keys = [key for key in (watched if sees_all else named) if key in watched]
    if not keys:
        proposals.submit(propose.command, partial(_reply_as_premise, proposals, propose))
        return
    look = _look_at(proposals, keys)
    # A pop shows what was there before it, and may leave the key as it was at WATCH.
    before = [] if machine.is_read(propose.command) else [look]

    def reply_to(outcome: Outcome) -> resp.Reply | resp.Pieces:
        seen = None
        if isinstance(outcome, Chosen) and isinstance(outcome.result, tuple):
            *earlier, result, later = outcome.result
            seen = later if earlier in ([], [later]) else None
            outcome = Chosen(link=outcome.link, result=result)
        proposals.intake.become(_noted(caller, look, seen))
        return replies_to([propose], outcome)

    proposals.submit(proposals.pack([*before, propose.command, look]), reply_to)


def _reply_as_premise(
    proposals: Proposals, propose: Propose, outcome: Outcome
) -> resp.Reply | resp.Pieces:
    caller, command = proposals.intake.caller, propose.command
    if (
        isinstance(outcome, Chosen)
        and command[0] in _REPEATABLE
        and len(caller.premises) < PREMISES
        and not isinstance(outcome.result, Failure)
        and characters_of(command) + characters_of(outcome.result) <= PREMISE_CHARACTERS
        and pipelines.knows_databases(proposals.port.service.replica.machine)
    ):
        premises = (*caller.premises, pipelines.expect(command, outcome.result))
        size = caller.transaction_bytes + size_in_transaction(premises[-1])
        proposals.intake.become(caller._replace(premises=premises, transaction_bytes=size))
    return replies_to([propose], outcome)


def note_pop(proposals: Proposals, keys: Sequence[str], *, were_empty: bool) -> None:
    """Record what a blocking pop has shown of those of its *keys* that are watched."""
    caller = proposals.intake.caller
    if watched := {key for key in keys if key in (caller.watched or ())}:
        seen = (None,) * len(watched) if were_empty else None
        proposals.intake.become(_noted(caller, _look_at(proposals, [*watched]), seen))


def _look_at(proposals: Proposals, keys: Sequence[str]) -> Command:
    """Return the command that looks at *keys*."""
    # Until all members are upgraded, the chain can only compare values.
    machine = proposals.port.service.replica.machine
    name = "FINGERPRINT" if pipelines.knows_fingerprints(machine) else "MGET"
    return (name, *dict.fromkeys(keys))


def _noted(caller: ConnectionState, look: Command, seen: Result) -> ConnectionState:
    """Return *caller* updated with what a *look* has *seen*; an error spoils the watch."""
    if caller.watched is not None and isinstance(seen, tuple):
        found = zip(look[1:], seen, strict=True)
        now, before = {key: _condition(look[0], key, one) for key, one in found}, caller.watched
        if all(before.get(key, condition) == condition for key, condition in now.items()):
            added = sum(size_in_transaction(one) for key, one in now.items() if key not in before)
            size = caller.transaction_bytes + added
            return caller._replace(watched=before.update(now), transaction_bytes=size)
    return caller._replace(watched=None, watched_at=Map(), transaction_bytes=0)


def _condition(name: str, key: str, result: Result) -> Command:
    if name == "FINGERPRINT":
        return pipelines.expect((name, key), (result,))
    return pipelines.expect_value(key, result if isinstance(result, str) else None)


# --------------------------------------------------------------------------------------------- EXEC


class Packed(NamedTuple):
    """The transaction of *caller*: its *actions*, and a *command*, or a *job* if it has scripts."""

    caller: ConnectionState
    actions: Sequence[Action]
    command: Command | None = None
    job: Job | None = None


def pack_queued(proposals: Proposals, caller: ConnectionState, machine: StateMachine) -> Packed:
    """Pack what *caller* has queued for the chain's *machine*. Any thread may do so."""
    actions = in_order(caller.queued)
    if caller.watched is None:
        return Packed(caller, actions)
    if Evaluate in map(type, actions):
        steps = [each for each in actions if isinstance(each, Propose | Evaluate)]
        return Packed(caller, actions, job=job_of(steps, caller))
    # Time stands still in a transaction, and that time is now.
    dated, now = proposals.port.rules.machine.dated, wall_milliseconds()
    commands = [dated(action.command, now) for action in actions if isinstance(action, Propose)]
    # At the quota, a pipeline may be applied in part, but a transaction never is.
    may_exceed = pipelines.knows_fingerprints(machine) and not all(map(machine.is_read, commands))
    if caller.watched or may_exceed:
        conditions = *caller.watched.values(), *caller.premises
        command = pipelines.pack_conditional(conditions, commands)
    elif commands:
        command = proposals.pack(commands)
    else:
        return Packed(caller, actions)
    return Packed(caller, actions, pipelines.measured(command, machine))


def execute(proposals: Proposals, packed: Packed | None = None) -> None:
    """Propose the queued commands as one, and reply to EXEC. They may be *packed* already."""
    port = proposals.port
    caller, actions, command, job = packed or pack_queued(
        proposals, proposals.intake.caller, port.service.replica.machine
    )
    proposals.intake.become(caller.without_transaction())
    port.requests += len(actions)

    def reply_with(result: Result) -> resp.Reply | resp.Pieces:
        if isinstance(result, tuple):
            results = iter(result)
            return _executed(proposals, caller, actions, lambda one: _pieces_of(one, next(results)))
        return no_array(caller) if result is None else caller.encoding.result(result)

    def reply_to(outcome: Outcome) -> resp.Reply | resp.Pieces:
        if caller.premises and isinstance(outcome, Chosen) and outcome.result is None:
            proposals.intake.become(caller._replace(premises=()))
            proposals.intake.put_back([Ask("EXEC", ())])
            return b""
        return reply_with(outcome.result) if isinstance(outcome, Chosen) else not_done(outcome)

    if caller.watched is None or port.watched_keys.may_have_changed(caller.watched_at):
        proposals.on_reply(no_array(caller), None)
    elif job is not None:
        _execute_scripts(proposals, job, actions, caller)
    elif command is None:
        proposals.on_reply(reply_with(()), None)
    else:
        proposals.submit(command, reply_to)


def _execute_scripts(
    proposals: Proposals, job: Job, actions: Sequence[Action], caller: ConnectionState
) -> None:
    """Have a transaction that holds scripts run as one task, with its other commands."""
    count_subscribers(job.task, proposals.port.channels)

    def reply_to(outcome: Outcome) -> resp.Reply | resp.Pieces:
        error = error_of(outcome)
        if error is not None or job.replies is None:
            return error or no_array(caller)
        replies = iter(job.replies)
        return _executed(proposals, caller, actions, lambda _: [next(replies)])

    proposals.run(job, reply_to)


def no_array(caller: ConnectionState) -> resp.Reply:
    """Return the reply of a transaction that was aborted, or of a wait that has timed out."""
    return resp.NO_ARRAY if caller.encoding.version < resp.NEWER_VERSION else resp.NOTHING


def _executed(
    proposals: Proposals, caller: ConnectionState, actions: Sequence[Action], next_reply: NextReply
) -> resp.Pieces:
    """Let the transaction of *caller* take effect on the connection, and return its replies."""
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
                yield b""  # It may have taken a while.


def _pieces_of(action: Propose | Evaluate, result: Result) -> resp.Pieces:
    assert isinstance(action, Propose), "a transaction with scripts is run as a task"
    assert action.encoding is not None, "only requests without an id are queued"
    return action.encoding.pieces(result)
