"""
Transactions: MULTI, EXEC, DISCARD and WATCH.

Commands between MULTI and EXEC are queued, and are then submitted to the cluster as one request.
:mod:`multipaxos.chain.watches` tells how WATCH works.
"""

from dataclasses import replace
from itertools import filterfalse
from sys import getsizeof

from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import (
    Action,
    Ask,
    Become,
    ConnectionState,
    Evaluate,
    LogIn,
    Propose,
    Queued,
    Quit,
    ReadStale,
    RefusedError,
    Relayed,
    Subscribe,
    Watch,
    WatchKeys,
)
from multipaxos.front_end.commands.command_table import Request, Table, ask, values
from multipaxos.front_end.rights import LOGIN
from multipaxos.machines import pipelines
from multipaxos.machines.keyspace.databases import stored_name
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts.sizes import COMMAND_BYTES_MAX
from multipaxos.system.memory import WORD_BYTES

ABORTING = ("ERR unknown", "ERR wrong number", "REFUSED", "NOPERM")
"""
The prefixes of the errors that abort a transaction while its commands are being queued. Any other
error is queued, and appears in EXEC's reply as the result of the command that caused it.
"""
AT_ONCE = frozenset({"MULTI", "EXEC", "DISCARD", "WATCH", "QUIT", "RESET"})
"""Commands that are never queued."""

WATCHED_KEYS_MAX = 16 * 1024
"""
The most keys that one connection may watch. The limit exists because the master (the elected
leader) serves nobody else while it checks them.
"""
COMMAND_OVERHEAD_BYTES = 200
"""Roughly how many bytes of memory a queued command takes in addition to its name and arguments."""
COPIES = 2
"""The number of copies of a queued command that are assumed when its memory use is estimated."""
FEW_WORDS = 8
"""
The number of words (name and arguments) up to which COMMAND_OVERHEAD_BYTES covers all of a
command's memory overhead. If a command has more words, a fixed amount is added for each word.
"""

QUEUED = resp.simple("QUEUED")
TOO_MUCH_QUEUED = resp.error(
    f"REFUSED the transaction is too large: at most {COMMAND_BYTES_MAX} bytes fit, so EXEC will "
    "do nothing"
)

_ALONE = LogIn, Subscribe, Watch, Quit, Relayed
"""The actions that are not allowed in a transaction, such as a login or a subscription."""
_ASKED_ALONE = {f"MULTIPAXOS|{word}" for word in ("HELLO", "BACKUP", "RECOVER", "HANDOVER")}

COMMANDS = Table()


def queue(action: Action, caller: ConnectionState) -> Action:
    """
    Handle an *action* that the client has requested between MULTI and EXEC.

    Return a state change for the connection: it either queues *action* or aborts the transaction.
    """
    if isinstance(action, Become):
        at_exec = action.caller.without_transaction()._replace(queued=())
        action, caller = replace(action, caller=at_exec), caller._replace(at_exec=at_exec)
    fault = _fault_of(action)
    size = caller.transaction_bytes + _size_of(action)
    if type(action) is Propose and (more := COPIES * _memory_beyond_json(action.command)):
        caller, size = caller._replace(overhead_bytes=caller.overhead_bytes + more), size + more
    if size - caller.overhead_bytes > COMMAND_BYTES_MAX:
        fault = TOO_MUCH_QUEUED
    if fault is not None or caller.is_aborted:
        return Become(caller=in_aborted_transaction(caller), reply=fault or QUEUED)
    assert caller.queued is not None, "a transaction has begun"
    queued: Queued = (caller.queued, action)
    return Become(caller=caller._replace(queued=queued, transaction_bytes=size), reply=QUEUED)


def in_aborted_transaction(caller: ConnectionState) -> ConnectionState:
    """Return a copy of *caller* whose transaction is aborted and has no queued commands."""
    return caller.without_transaction()._replace(queued=(), is_aborted=True)


def _fault_of(action: Action) -> resp.Reply | None:
    """Return the error with which *action* aborts a transaction, or None if it may be queued."""
    if isinstance(action, Propose) and action.encoding is not None:
        return None
    if isinstance(action, bytes) and action.startswith(b"-"):
        return action if action[1:].decode().startswith(ABORTING) else None
    is_alone = isinstance(action, (*_ALONE, Propose)) or (
        isinstance(action, Ask)
        and (action.name in _ASKED_ALONE or (action.name == "MULTIPAXOS|MEMBERS" and action.words))
    )
    return resp.error("ERR this is not allowed in a transaction") if is_alone else None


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
    wide = sum(map(getsizeof, filterfalse(str.isascii, command)))
    return wide + (WORD_BYTES * len(command) if len(command) > FEW_WORDS else 0)


def _size_of(action: Action) -> int:
    match action:
        case Propose(command=command) | ReadStale(command=command):
            return size_in_transaction(command)
        case Evaluate():
            return COMMAND_OVERHEAD_BYTES + action.size
        case bytes():
            return COMMAND_OVERHEAD_BYTES + len(action)
        case _:
            return COMMAND_OVERHEAD_BYTES + len(ascii(action))


def in_order(queued: Queued | None) -> tuple[Action, ...]:
    """Return the *queued* actions, oldest first."""
    newest_first = []
    while queued:
        queued, action = queued
        newest_first.append(action)
    return tuple(reversed(newest_first))


# ----------------------------------------------------------------------------------------- commands


@COMMANDS.serves("MULTI", needs=LOGIN)
def _multi(request: Request) -> Action:
    if request.caller.queued is not None:
        raise RefusedError("ERR MULTI calls can not be nested")
    return Become(caller=request.caller._replace(queued=()), reply=resp.OK)


@COMMANDS.serves("EXEC", needs=LOGIN, is_open=True)
def _exec(request: Request) -> Action:
    caller = request.caller
    if request.arguments:
        why = "a wrong number of arguments for 'exec' command."
    elif caller.queued is None:
        raise RefusedError("ERR EXEC without MULTI")
    elif caller.is_aborted:
        why = "previous errors."
    elif caller.at_exec and _mixes_protocols_with_scripts(caller):
        why = "a script beside a HELLO that switches the protocol."
    else:
        return ask(request)
    reply = resp.error(f"EXECABORT Transaction discarded because of {why}")
    return Become(caller=caller.without_transaction(), reply=reply)


def _mixes_protocols_with_scripts(caller: ConnectionState) -> bool:
    # A transaction with a script cannot switch protocols, because all its replies are encoded
    # together, in one protocol version.
    actions = in_order(caller.queued)
    return any(isinstance(one, Evaluate) for one in actions) and any(
        isinstance(one, Become) and one.caller.encoding != caller.encoding for one in actions
    )


@COMMANDS.serves("DISCARD", needs=LOGIN)
def _discard(request: Request) -> Action:
    if request.caller.queued is None:
        raise RefusedError("ERR DISCARD without MULTI")
    return Become(caller=request.caller.without_transaction(), reply=resp.OK)


@COMMANDS.serves("WATCH key [key ...]", needs=LOGIN)
def _watch(request: Request) -> Action:
    if request.caller.queued is not None:
        raise RefusedError("ERR WATCH inside MULTI is not allowed")
    if not pipelines.knows_transactions(request.rules.machine):
        raise RefusedError("ERR this state machine has no keys to watch")
    named = values(request.arguments, request.rules)
    keys = tuple([stored_name(request.caller.database, key) for key in named])
    watched = request.caller.watched
    if len(watched) + len({key for key in keys if key not in watched}) > WATCHED_KEYS_MAX:
        raise RefusedError(f"REFUSED a connection watches at most {WATCHED_KEYS_MAX} keys")
    return WatchKeys(keys=keys)


@COMMANDS.serves("UNWATCH", needs=LOGIN)
def _unwatch(request: Request) -> Action:
    if request.caller.queued is not None:
        return resp.OK
    return Become(caller=request.caller.without_transaction(), reply=resp.OK)
