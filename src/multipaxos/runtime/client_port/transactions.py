"""
Transactions: MULTI, EXEC, DISCARD and WATCH.

Commands between MULTI and EXEC are queued, and go through the chain as one. WATCH records the
fingerprints of keys, never their values. They are read again atomically with each later command of
the client, so the transaction fails if the client could have seen a different value, however
briefly.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace

from multipaxos.chain.links import Chosen, Outcome
from multipaxos.machines import pipelines
from multipaxos.machines.state_machine import Command, CommandForm, Failure, Result, StateMachine
from multipaxos.runtime.client_port import resp
from multipaxos.runtime.client_port.actions import (
    Action,
    Become,
    Execute,
    Follow,
    GoOnAlone,
    Greet,
    Propose,
    Queued,
    Quit,
    RefusedError,
    Rules,
    Say,
    Session,
    TellBackup,
    TellMembers,
    Watch,
    WatchKeys,
    Welcome,
)
from multipaxos.runtime.client_port.command_table import Entry, Request, Table, values
from multipaxos.runtime.codec import COMMAND_BYTES_MAX, value_bytes

SPOILING = ("ERR unknown", "ERR wrong number", "REFUSED")
"""Prefixes of the errors that abort a transaction; other errors become their command's reply."""
AT_ONCE = frozenset({"MULTI", "EXEC", "DISCARD", "WATCH", "QUIT", "RESET"})
"""Commands that are never queued."""


_ALONE = (
    Become,
    Welcome,
    Greet,
    Watch,
    Follow,
    Quit,
    Execute,
    WatchKeys,
    GoOnAlone,
    TellBackup,
)
"""Actions not allowed in a transaction: they change the connection or use the protocol directly."""


def queue(action: Action, session: Session) -> Action:
    """Return the action that queues *action* in the transaction of *session*, or rejects it."""
    fault = None
    if isinstance(action, Say) and action.reply.startswith(b"-"):
        fault = action.reply if action.reply[1:].decode().startswith(SPOILING) else None
    elif (
        isinstance(action, _ALONE)
        or (isinstance(action, Propose) and action.encoding is None)
        or (isinstance(action, TellMembers) and action.asks_around)
    ):
        fault = resp.error("ERR this is not allowed in a transaction")
    if fault is not None:
        return Become(session=replace(session, is_spoilt=True), reply=fault)
    assert session.queued is not None, "a transaction has begun"
    queued: Queued = (session.queued, action)
    return Become(session=replace(session, queued=queued), reply=resp.simple("QUEUED"))


def _actions(queued: Queued) -> tuple[Action, ...]:
    newest_first = []
    while queued:
        queued, action = queued
        newest_first.append(action)
    return tuple(reversed(newest_first))


# -------------------------------------------------------------------------------------- the replies


def command_of(execute: Execute, session: Session, rules: Rules) -> Command | None:
    """Return the command to propose for *execute*, or None if there is none."""
    commands = [action.command for action in execute.actions if isinstance(action, Propose)]
    if session.watched:
        return pipelines.pack_conditional(session.watched.values(), commands)
    if not commands:
        return None
    return pipelines.pack(commands, reads=all(map(rules.machine.is_read, commands)))


def reply_to(
    execute: Execute,
    result: Result,
    session: Session,
    reply_at_once: Callable[[Action], resp.Reply],
) -> resp.Reply:
    """Return the reply to EXEC, given the *result* of its commands."""
    if isinstance(result, Failure):
        return resp.error(result.text)
    if not isinstance(result, tuple):
        return resp.NO_ARRAY if session.encoding.version < resp.NEWER_VERSION else resp.NOTHING
    return resp.array([*_replies(execute.actions, iter(result), reply_at_once)])


def _replies(
    actions: Sequence[Action],
    results: Iterator[Result],
    reply_at_once: Callable[[Action], resp.Reply],
) -> Iterator[resp.Reply]:
    for action in actions:
        if isinstance(action, Propose):
            assert action.encoding is not None, "only requests without an id are queued"
            yield action.encoding.result(next(results))
        else:
            yield reply_at_once(action)


# ------------------------------------------------------------------------------------- watched keys


def watching(session: Session, keys: Sequence[str], machine: StateMachine) -> Command:
    """Return the command that looks at *keys* and at all keys that are already watched."""
    # Until all members are upgraded, the chain can only compare values.
    name = "FINGERPRINT" if pipelines.knows_fingerprints(machine) else "MGET"
    return (name, *dict.fromkeys((*(session.watched or {}), *keys)))


def noted(session: Session, command: Command, outcome: Outcome) -> Session:
    """Return *session* updated with the *outcome* of a *command* from :func:`watching`."""
    held: Mapping[str, Command] | None = None
    if isinstance(outcome, Chosen) and isinstance(outcome.result, tuple):
        found = zip(command[1:], outcome.result, strict=True)
        held = {key: _condition(command[0], key, result) for key, result in found}
    before = session.watched
    is_same = held is not None and before is not None and before.items() <= held.items()
    return replace(session, watched=held if is_same else None)


def _condition(name: str, key: str, result: Result) -> Command:
    if name == "FINGERPRINT":
        return pipelines.expect((name, key), (result,))
    return pipelines.expect_value(key, result if isinstance(result, str) else None)


# ----------------------------------------------------------------------------------------- commands


def _multi(request: Request) -> Action:
    if request.session.queued is not None:
        raise RefusedError("ERR MULTI calls can not be nested")
    return Become(session=replace(request.session, queued=()), reply=resp.OK)


def _exec(request: Request) -> Action:
    session = request.session
    if session.queued is None:
        raise RefusedError("ERR EXEC without MULTI")
    actions = _actions(session.queued)
    proposed = [action.command for action in actions if isinstance(action, Propose)]
    if session.is_spoilt:
        reply = resp.error("EXECABORT Transaction discarded because of previous errors.")
    elif sum(value_bytes(word) for command in proposed for word in command) > COMMAND_BYTES_MAX:
        reply = resp.error("REFUSED the transaction is too large: nothing was done")
    else:
        return Execute(actions=actions)
    return Become(session=session.without_transaction(), reply=reply)


def _discard(request: Request) -> Action:
    if request.session.queued is None:
        raise RefusedError("ERR DISCARD without MULTI")
    return Become(session=request.session.without_transaction(), reply=resp.OK)


def _watch(request: Request) -> Action:
    if request.session.queued is not None:
        raise RefusedError("ERR WATCH inside MULTI is not allowed")
    if not pipelines.knows_transactions(request.rules.machine):
        raise RefusedError("ERR this state machine has no keys to watch")
    return WatchKeys(keys=values(request.arguments, request.rules.value_bytes_max))


def _unwatch(request: Request) -> Action:
    if request.session.queued is not None:
        return Say(reply=resp.OK)
    return Become(session=replace(request.session, watched={}), reply=resp.OK)


TRANSACTION_COMMANDS: Table = {
    "DISCARD": Entry(CommandForm(usage="DISCARD"), _discard),
    "EXEC": Entry(CommandForm(usage="EXEC"), _exec),
    "MULTI": Entry(CommandForm(usage="MULTI"), _multi),
    "UNWATCH": Entry(CommandForm(usage="UNWATCH"), _unwatch),
    "WATCH": Entry(
        CommandForm(usage="WATCH key [key ...]", arguments_min=1, arguments_max=None), _watch
    ),
}
