"""
Checks each action against its client's rights, before anything is done.

For a command on the stored data, such as SET, :mod:`multipaxos.front_end.rights` derives the needed
rights from the keys that the command reads and writes. For any other command, such as INFO or
WATCH, the command table lists the needed rights, and this module checks the keys that it names.
"""

import re
from collections.abc import Iterable
from dataclasses import replace
from functools import lru_cache
from hashlib import blake2b
from typing import assert_never

from multipaxos.chain.links import RequestID
from multipaxos.configuration.users import DEFAULT_USER
from multipaxos.front_end.commands.actions import (
    Action,
    Ask,
    Become,
    Block,
    Evaluate,
    InterpretLong,
    LogIn,
    NameKind,
    Propose,
    Quit,
    ReadStale,
    RefusedError,
    Relayed,
    Subscribe,
    Watch,
    WatchKeys,
)
from multipaxos.front_end.commands.command_table import require
from multipaxos.front_end.commands.script_tasks import ScriptCall
from multipaxos.front_end.rights import ALL_RIGHTS, EVERY_KEY, LIMITING, Rights
from multipaxos.machines import pipelines
from multipaxos.machines.keyspace.databases import stored_name
from multipaxos.machines.state_machine import StateMachine

OF_A_USER = "user:"
"""The prefix that marks a client id as belonging to a user other than the default user."""

_OF_SENTINEL_CLIENTS = re.compile(r"\[?[-+]|switch-master$|\*$")
"""
Matches the channels and patterns that Sentinel's clients subscribe to. Any user may subscribe to
them.
"""


def permitted(  # noqa: C901 - a case for each action
    action: Action, rights: Rights, machine: StateMachine
) -> Action:
    """Return *action*, adapted to *rights* if necessary; raise RefusedError if it is forbidden."""
    if rights is ALL_RIGHTS:
        return action
    match action:
        case Propose():
            return _proposal(action, rights, machine)
        case ReadStale(command=command) | Block(Propose(command=command)):
            require(rights.refusal(command, machine))
        case WatchKeys(keys=keys):
            require(rights.refusal_of_names(keys, reads=True))
        case Watch(key=str(key)):
            require(rights.refusal_of_names([stored_name(action.database, key)], reads=True))
        case Watch(prefix=prefix):
            require(rights.refusal_of_databases([action.database]))
            require(rights.refusal_of_prefix(prefix, reads=True))
            return replace(action, hides_keyless=EVERY_KEY not in rights.read)
        case Evaluate(step=step):
            # Only the declared keys are checked here. Each command that the script calls is checked
            # when it runs.
            declared = step.names() if isinstance(step, ScriptCall) else ()
            require(rights.refusal_of_names(declared, reads=True))
        case Subscribe(names=names, kind=kind, ends=False):
            _listening(names, rights, "pattern" if kind is NameKind.PATTERN else "channel")
        case Ask("PUBSUB|NUMSUB" | "PUBSUB|SHARDNUMSUB", names):
            require(rights.refusal_of_keys(names, reads=True))
        case (
            Subscribe()
            | bytes()
            | Ask()
            | Become()
            | LogIn()
            | Quit()
            | Relayed()
            | InterpretLong()
        ):
            # These name no keys. The contents of a transaction or of a proxy's messages are checked
            # separately.
            pass
        case _:
            assert_never(action)
    return action


def _listening(names: Iterable[str], rights: Rights, kind: str) -> None:
    """
    Check the right to subscribe to *names*.

    Each message is checked again when it is delivered.
    """
    for name in names:
        if not _OF_SENTINEL_CLIENTS.match(name):
            require(rights.refusal_of_prefix(LIMITING[kind](name), reads=True))


def _proposal(propose: Propose, rights: Rights, machine: StateMachine) -> Propose:
    request_id, command, encoding, since, is_packed = propose
    command = rights.narrowed(command, machine)
    refusal = rights.refusal(command, machine)
    if refusal is not None and command[0] in (pipelines.PIPELINE, pipelines.READS):
        # Our client library has batched the commands of several threads in this request. Replace
        # each forbidden command by a placeholder that fails. The library then resends the forbidden
        # command in a separate request, and gets the permission error.
        left_out = pipelines.LEFT_OUT
        kept = [
            left_out if rights.refusal(one, machine) else one for one in pipelines.unpack(command)
        ]
        if {*kept} != {left_out} and left_out[0] not in machine.forms:
            command, refusal = pipelines.pack(kept, reads=False), None
    require(refusal)
    if request_id is not None:
        request_id = RequestID(_client_of(rights.user, request_id.client), request_id.sequence)
    return Propose(request_id, command, encoding, since, is_packed)


@lru_cache(maxsize=4096)
def _client_of(user: str, client: str) -> str:
    """
    Return the client id that the servers use when *user* sends the client id *client*.

    The servers answer a repeated request id with the result that they remember. So two users must
    never share an id, or one could read the other's results. The id does not depend on the user's
    rights: otherwise a change of rights between two attempts would make the servers apply the
    request twice.
    """
    if user != DEFAULT_USER:
        return OF_A_USER + blake2b(f"{user} {client}".encode(), digest_size=16).hexdigest()
    if client.startswith(OF_A_USER):
        raise RefusedError(f"NOPERM user {user} lacks the right to a name that begins {OF_A_USER}")
    return client
