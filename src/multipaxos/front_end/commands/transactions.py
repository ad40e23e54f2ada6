"""
Transactions: MULTI, EXEC, DISCARD and WATCH.

Commands between MULTI and EXEC are queued, and are then submitted to the cluster as one request.
:mod:`multipaxos.chain.watches` explains how WATCH works.
"""

from dataclasses import replace
from itertools import filterfalse
from sys import getsizeof

from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import (
    Action,
    ConnectionState,
    InvalidCommandError,
    LocalCommand,
    LogIn,
    Propose,
    QueuedActions,
    Quit,
    ReadStale,
    RunScript,
    ServeProxyMessages,
    SetClientState,
    StreamKeyChanges,
    Subscribe,
    WatchKeys,
)
from multipaxos.front_end.commands.command_table import (
    CommandRequest,
    CommandTable,
    decode_arguments,
    local_command,
)
from multipaxos.front_end.rights import ANY_USER
from multipaxos.machines.keyspace.databases import qualify_key
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts.sizes import COMMAND_BYTES_MAX
from multipaxos.system.memory import STRING_OVERHEAD_BYTES

ABORTING_ERRORS = ("ERR unknown", "ERR wrong number", "REFUSED", "NOPERM")
"""
The prefixes of the errors that abort a transaction while its commands are being queued. Any other
error is queued, and appears in EXEC's reply as the result of the command that caused it.
"""
NEVER_QUEUED = frozenset({"MULTI", "EXEC", "DISCARD", "WATCH", "QUIT", "RESET"})
"""Commands that are never queued."""

WATCHED_KEYS_MAX = 16 * 1024
"""
The most keys that one connection may watch. The limit exists because the master serves no other
client while it checks them.
"""
COMMAND_OVERHEAD_BYTES = 200
"""Roughly how many bytes of memory a queued command takes in addition to its name and arguments."""
COPIES_PER_COMMAND = 2
"""The number of copies of a queued command that are assumed when its memory use is estimated."""
ARGUMENTS_IN_OVERHEAD = 8
"""
The number of arguments, including the name, that COMMAND_OVERHEAD_BYTES covers. If a command has
more, a fixed amount is added for each argument.
"""

QUEUED = resp.simple("QUEUED")
TOO_MUCH_QUEUED = resp.error(
    f"REFUSED the transaction is too large: at most {COMMAND_BYTES_MAX} bytes fit, so EXEC will "
    "do nothing"
)

_FORBIDDEN_ACTIONS = LogIn, Subscribe, StreamKeyChanges, Quit, ServeProxyMessages
"""
The actions that are not allowed in a transaction, such as a login, a subscription to channels or to
key changes, or a batch of requests from our Redis proxy.
"""
_FORBIDDEN_COMMANDS = {f"MULTIPAXOS|{word}" for word in ("HELLO", "BACKUP", "RECOVER", "HANDOVER")}
"""Our own subcommands for a handshake, a backup, recovery from quorum loss, and a new master."""

COMMANDS = CommandTable()


def queue_in_transaction(action: Action, client_state: ConnectionState) -> Action:
    """
    Handle an *action* that the client has requested between MULTI and EXEC.

    Return a state change for the connection: it either queues *action* or aborts the transaction.
    """
    if isinstance(action, SetClientState):
        state_after_exec = action.client_state.without_transaction()._replace(queued=())
        action = replace(action, client_state=state_after_exec)
        client_state = client_state._replace(state_after_exec=state_after_exec)
    error = _aborting_error(action)
    size = client_state.transaction_bytes + _action_bytes(action)
    if type(action) is Propose:
        extra_bytes = COPIES_PER_COMMAND * _memory_beyond_json(action.command)
        if extra_bytes:
            overhead_bytes = client_state.overhead_bytes + extra_bytes
            client_state = client_state._replace(overhead_bytes=overhead_bytes)
            size += extra_bytes
    if size - client_state.overhead_bytes > COMMAND_BYTES_MAX:
        error = TOO_MUCH_QUEUED
    if error is not None or client_state.is_aborted:
        return SetClientState(client_state=abort_transaction(client_state), reply=error or QUEUED)
    assert client_state.queued is not None, "a transaction has begun"
    queued: QueuedActions = (client_state.queued, action)
    new_state = client_state._replace(queued=queued, transaction_bytes=size)
    return SetClientState(client_state=new_state, reply=QUEUED)


def abort_transaction(client_state: ConnectionState) -> ConnectionState:
    """Return a copy of *client_state* whose transaction is aborted and has no queued commands."""
    return client_state.without_transaction()._replace(queued=(), is_aborted=True)


def _aborting_error(action: Action) -> resp.Reply | None:
    """Return the error with which *action* aborts a transaction, or None if it may be queued."""
    if isinstance(action, Propose) and action.encoding is not None:
        return None
    if isinstance(action, bytes) and action.startswith(b"-"):
        return action if action[1:].decode().startswith(ABORTING_ERRORS) else None
    if isinstance(action, LocalCommand):
        is_members_check = action.name == "MULTIPAXOS|MEMBERS" and bool(action.arguments)
        is_forbidden = action.name in _FORBIDDEN_COMMANDS or is_members_check
    else:
        # A Propose without a RESP encoding has its own request id, or reconfigures the cluster.
        is_forbidden = isinstance(action, (*_FORBIDDEN_ACTIONS, Propose))
    return resp.error("ERR this is not allowed in a transaction") if is_forbidden else None


def size_in_transaction(command: Command) -> int:
    """Return how many bytes *command* counts towards the size limit of a transaction."""
    return COMMAND_OVERHEAD_BYTES + resp.json_size(command)


def _memory_beyond_json(command: Command) -> int:
    """
    Estimate by how many bytes the memory use of *command* exceeds its size as JSON.

    Two things are counted. One is the overhead of each argument: in memory, a short string takes
    about ten times its length. The other is non-ASCII text: a string that contains an emoji takes
    about five times its length.
    """
    extra_bytes = sum(map(getsizeof, filterfalse(str.isascii, command)))
    if len(command) > ARGUMENTS_IN_OVERHEAD:
        extra_bytes += STRING_OVERHEAD_BYTES * len(command)
    return extra_bytes


def _action_bytes(action: Action) -> int:
    match action:
        case Propose(command=command) | ReadStale(command=command):
            return size_in_transaction(command)
        case RunScript():
            return COMMAND_OVERHEAD_BYTES + action.size_bytes
        case bytes():
            return COMMAND_OVERHEAD_BYTES + len(action)
        case _:
            return COMMAND_OVERHEAD_BYTES + len(ascii(action))


def queued_in_order(queued: QueuedActions | None) -> tuple[Action, ...]:
    """Return the *queued* actions, oldest first."""
    newest_first = []
    while queued:
        queued, action = queued
        newest_first.append(action)
    return tuple(reversed(newest_first))


# ----------------------------------------------------------------------------------------- commands


@COMMANDS.register("MULTI", needs=ANY_USER)
def _multi(request: CommandRequest) -> Action:
    if request.client_state.queued is not None:
        raise InvalidCommandError("ERR MULTI calls can not be nested")
    return SetClientState(client_state=request.client_state._replace(queued=()), reply=resp.OK)


@COMMANDS.register("EXEC", needs=ANY_USER, allows_extra_arguments=True)
def _exec(request: CommandRequest) -> Action:
    client_state = request.client_state
    if request.arguments:
        why = "a wrong number of arguments for 'exec' command."
    elif client_state.queued is None:
        raise InvalidCommandError("ERR EXEC without MULTI")
    elif client_state.is_aborted:
        why = "previous errors."
    elif client_state.state_after_exec and _mixes_protocols_with_scripts(client_state):
        why = "a script beside a HELLO that switches the protocol."
    else:
        return local_command(request)
    reply = resp.error(f"EXECABORT Transaction discarded because of {why}")
    return SetClientState(client_state=client_state.without_transaction(), reply=reply)


def _mixes_protocols_with_scripts(client_state: ConnectionState) -> bool:
    # A transaction with a script cannot switch protocols, because all its replies are encoded
    # together, in one protocol version.
    actions = queued_in_order(client_state.queued)
    has_script = any(isinstance(action, RunScript) for action in actions)
    return has_script and any(
        isinstance(action, SetClientState) and action.client_state.encoding != client_state.encoding
        for action in actions
    )


@COMMANDS.register("DISCARD", needs=ANY_USER)
def _discard(request: CommandRequest) -> Action:
    if request.client_state.queued is None:
        raise InvalidCommandError("ERR DISCARD without MULTI")
    return SetClientState(client_state=request.client_state.without_transaction(), reply=resp.OK)


@COMMANDS.register("WATCH key [key ...]", needs=ANY_USER)
def _watch(request: CommandRequest) -> Action:
    if request.client_state.queued is not None:
        raise InvalidCommandError("ERR WATCH inside MULTI is not allowed")
    if not request.config.machine.is_built_in:
        raise InvalidCommandError("ERR this state machine has no keys to watch")
    client_keys = decode_arguments(request.arguments, request.config)
    keys = tuple([qualify_key(request.client_state.database, key) for key in client_keys])
    watched = request.client_state.watched
    if len(watched) + len({key for key in keys if key not in watched}) > WATCHED_KEYS_MAX:
        raise InvalidCommandError(f"REFUSED a connection watches at most {WATCHED_KEYS_MAX} keys")
    return WatchKeys(keys=keys)


@COMMANDS.register("UNWATCH", needs=ANY_USER)
def _unwatch(request: CommandRequest) -> Action:
    if request.client_state.queued is not None:
        return resp.OK
    return SetClientState(client_state=request.client_state.without_transaction(), reply=resp.OK)
