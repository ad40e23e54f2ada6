"""
Checks each action against its client's access rights, before it is performed.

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
    BlockOnKeys,
    InterpretInThread,
    InvalidCommandError,
    LocalCommand,
    LogIn,
    Propose,
    Quit,
    ReadStale,
    RunScript,
    ServeProxyMessages,
    SetClientState,
    StreamKeyChanges,
    Subscribe,
    SubscriptionKind,
    WatchKeys,
)
from multipaxos.front_end.commands.command_table import raise_if_refused
from multipaxos.front_end.commands.script_protocol import ScriptCall
from multipaxos.front_end.rights import ALL_RIGHTS, EVERY_KEY, PREFIX_EXTRACTORS, Rights
from multipaxos.machines import pipelines
from multipaxos.machines.keyspace.databases import qualify_key
from multipaxos.machines.state_machine import Command, StateMachine

USER_ID_PREFIX = "user:"
"""The prefix that marks a client id as belonging to a user other than the default user."""

_SENTINEL_SUBSCRIPTIONS = re.compile(r"\[?[-+]|switch-master$|\*$")
"""
Matches the channels and patterns that Sentinel's clients subscribe to. Any user may subscribe to
them.
"""


def authorize(  # noqa: C901 - a case for each action
    action: Action, rights: Rights, machine: StateMachine
) -> Action:
    """Return *action*, adapted to *rights*; raise InvalidCommandError if it is forbidden."""
    if rights is ALL_RIGHTS:
        return action
    match action:
        case Propose():
            return _authorize_proposal(action, rights, machine)
        case ReadStale(command=command) | BlockOnKeys(Propose(command=command)):
            raise_if_refused(rights.refusal(command, machine))
        case WatchKeys(keys=keys):
            raise_if_refused(rights.refusal_of_stored_keys(keys, reads=True))
        case StreamKeyChanges(key=str(key)):
            # A key is stored with a prefix that identifies its database.
            stored_key = qualify_key(action.database, key)
            raise_if_refused(rights.refusal_of_stored_keys([stored_key], reads=True))
        case StreamKeyChanges(prefix=prefix):
            raise_if_refused(rights.refusal_of_databases([action.database]))
            raise_if_refused(rights.refusal_of_prefix(prefix, reads=True))
            # A change that is not tied to one key is shown only to users who may read all keys.
            return replace(action, hides_keyless_changes=EVERY_KEY not in rights.read)
        case RunScript(step=step):
            # Only the declared keys are checked here. Each command that the script calls is checked
            # when it runs.
            declared_keys = step.stored_keys() if isinstance(step, ScriptCall) else ()
            raise_if_refused(rights.refusal_of_stored_keys(declared_keys, reads=True))
        case Subscribe(names=names, kind=kind, is_unsubscribe=False):
            name_type = "pattern" if kind is SubscriptionKind.PATTERN else "channel"
            _authorize_subscription(names, rights, name_type)
        case LocalCommand("PUBSUB|NUMSUB" | "PUBSUB|SHARDNUMSUB", names):
            raise_if_refused(rights.refusal_of_keys(names, reads=True))
        case (
            Subscribe()
            | bytes()
            | LocalCommand()
            | SetClientState()
            | LogIn()
            | Quit()
            | ServeProxyMessages()
            | InterpretInThread()
        ):
            # These name no keys. The contents of a transaction, or of the messages from our Redis
            # proxy, are checked separately.
            pass
        case _:
            assert_never(action)
    return action


def _authorize_subscription(names: Iterable[str], rights: Rights, kind: str) -> None:
    """
    Check the right to subscribe to *names*.

    Each message is checked again when it is delivered.
    """
    for name in names:
        if not _SENTINEL_SUBSCRIPTIONS.match(name):
            raise_if_refused(rights.refusal_of_prefix(PREFIX_EXTRACTORS[kind](name), reads=True))


def _authorize_proposal(propose: Propose, rights: Rights, machine: StateMachine) -> Propose:
    request_id, command, encoding, earliest_link, accepts_base64 = propose
    command = rights.restrict_flushall(command, machine)
    refusal = rights.refusal(command, machine)
    if refusal is not None and command[0] in (pipelines.PIPELINE, pipelines.READ_PIPELINE):
        # Our client library has batched the commands of several threads in this request. Replace
        # each forbidden command by a placeholder that fails. The library then resends the forbidden
        # command in a separate request, and gets the permission error.
        placeholder = pipelines.PLACEHOLDER_COMMAND
        allowed: list[Command] = []
        for batched_command in pipelines.unpack(command):
            if rights.refusal(batched_command, machine):
                allowed.append(placeholder)
            else:
                allowed.append(batched_command)
        # A custom state machine may have a real command with the placeholder's name.
        command_signatures = machine.forms
        if {*allowed} != {placeholder} and placeholder[0] not in command_signatures:
            command = pipelines.pack_pipeline(allowed, reads=False)
            refusal = None
    raise_if_refused(refusal)
    if request_id is not None:
        client_id = _user_scoped_client_id(rights.user, request_id.client)
        request_id = RequestID(client_id, request_id.sequence)
    return Propose(request_id, command, encoding, earliest_link, accepts_base64)


@lru_cache(maxsize=4096)
def _user_scoped_client_id(user: str, client: str) -> str:
    """
    Return the client id that the servers use when *user* sends the client id *client*.

    The servers answer a repeated request id with the result that they remember. So two users must
    never share an id, or one could read the other's results. The id does not depend on the user's
    rights: otherwise a change of rights between two attempts would make the servers apply the
    request twice.
    """
    if user != DEFAULT_USER:
        return USER_ID_PREFIX + blake2b(f"{user} {client}".encode(), digest_size=16).hexdigest()
    if client.startswith(USER_ID_PREFIX):
        raise InvalidCommandError(
            f"NOPERM user {user} lacks the right to a name that begins {USER_ID_PREFIX}"
        )
    return client
