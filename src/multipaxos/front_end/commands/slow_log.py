"""Implements SLOWLOG, the list of the most recent slow commands."""

from collections import deque
from collections.abc import Sequence
from dataclasses import replace
from itertools import count, islice
from typing import NamedTuple

from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import ConnectionState, InvalidCommandError, LocalCommand
from multipaxos.front_end.rights import Rights
from multipaxos.machines.declaring.command_parser import try_parse_int
from multipaxos.machines.keyspace.injected_arguments import split_injected
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts import bytes_of
from multipaxos.system.clock import wall_milliseconds

SLOW_SECONDS = 0.05
"""
The duration above which a command is logged as slow. It is higher than Redis' default of 0.01,
because here a command's time includes a write to disk and a round trip between servers.
"""
ENTRIES_MAX = 128
SHOWN_ARGUMENTS_MAX = 32
"""The maximum number of arguments in an entry, as in Redis."""
SHOWN_BYTES_MAX = 128
"""The length to which each argument is truncated, as in Redis."""
DEFAULT_COUNT = 10

_HELP = (
    "SLOWLOG GET [count]: the newest slow commands, 10 by default, or all with -1.",
    "SLOWLOG LEN: how many slow commands are kept.",
    "SLOWLOG RESET: forget them.",
    "SLOWLOG HELP: this list.",
)


class _Entry(NamedTuple):
    entry_id: int
    unix_seconds: int
    microseconds: int
    arguments: list[bytes]
    address: str
    client_name: str
    rights: Rights
    """The ACL permissions of the client that has sent the command."""


class SlowLog:
    """The slow commands of the clients of one process: a server, or our Redis proxy."""

    def __init__(self) -> None:
        self._entries: deque[_Entry] = deque(maxlen=ENTRIES_MAX)
        """The logged commands, newest first."""
        self._entry_ids = count()

    def add(
        self, client_state: ConnectionState, arguments: Sequence[bytes], seconds: float
    ) -> None:
        """Log a command that took *seconds*. The first of *arguments* is its name."""
        leading = arguments
        if len(arguments) > SHOWN_ARGUMENTS_MAX:
            leading = arguments[: SHOWN_ARGUMENTS_MAX - 1]
        shown = [*map(_truncate, leading)]
        if len(leading) < len(arguments):
            shown.append(b"... (%d more arguments)" % (len(arguments) - len(leading)))
        entry = _Entry(
            entry_id=next(self._entry_ids),
            unix_seconds=wall_milliseconds() // 1000,
            microseconds=round(seconds * 10**6),
            arguments=shown,
            address=client_state.peer_address,
            client_name=client_state.name,
            rights=client_state.login.rights,
        )
        self._entries.appendleft(entry)

    def answer(self, command: LocalCommand, client_state: ConnectionState) -> resp.Reply:
        """Return the reply to a subcommand of SLOWLOG, or raise InvalidCommandError."""
        match command.name:
            case "SLOWLOG|LEN":
                return resp.integer(len(self._entries))
            case "SLOWLOG|RESET":
                self._entries.clear()
                return resp.OK
            case "SLOWLOG|HELP":
                return resp.array([*map(resp.simple, _HELP)])
        entry_count = try_parse_int(command.arguments[0]) if command.arguments else DEFAULT_COUNT
        if entry_count is None or entry_count < -1:
            raise InvalidCommandError("ERR count should be greater than or equal to -1")
        limit = None if entry_count == -1 else entry_count
        entries = islice(self._entries, limit)
        return resp.array([_encode_entry(entry, client_state.login.rights) for entry in entries])


def slow_log_arguments(command: Command) -> list[bytes]:
    """
    Return the name and arguments of *command* as the client sent them.

    Only the first SHOWN_ARGUMENTS_MAX keep their content. The rest are replaced by empty bytes,
    because the slow log shows only how many there are.
    """
    original, _added_by_server = split_injected(command)
    shown = [*map(bytes_of, original[:SHOWN_ARGUMENTS_MAX])]
    omitted_count = len(original) - len(shown)
    return shown + [b""] * omitted_count


def _truncate(argument: bytes) -> bytes:
    excess = len(argument) - SHOWN_BYTES_MAX
    if excess <= 0:
        return argument
    return b"%b... (%d more bytes)" % (argument[:SHOWN_BYTES_MAX], excess)


def _encode_entry(entry: _Entry, reader_rights: Rights) -> resp.Reply:
    """
    Encode *entry* for SLOWLOG GET. *reader_rights* holds the access rights of the client that asks.

    The logged command's arguments are shown only if the asking client may read everything that the
    command's sender could read.
    """
    sender_read_rights = replace(entry.rights, write=(), admin=False)
    permission_error = reader_rights.refusal_of_rights(sender_read_rights)
    arguments = entry.arguments[:1] if permission_error else entry.arguments
    return resp.array(
        [
            *map(resp.integer, (entry.entry_id, entry.unix_seconds, entry.microseconds)),
            resp.array([*map(resp.bulk, arguments)]),
            resp.bulk(entry.address),
            resp.bulk(entry.client_name),
        ]
    )
