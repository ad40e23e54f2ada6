"""
Finds the commands in what a client sends, and refuses those that are the keeper's business.

Requests pass on as they arrive, however long they are. To refuse a command, its name is replaced by
the reason. Valkey then answers in the right order that it knows no such command, quotes the reason,
and aborts a transaction. In the same way, ``EVAL`` and a script replace the name of a command that
would be unsafe to replay; see ``results``.

This protects against mistakes, and rights are Valkey's own. If a client does make Valkey leave its
role or drop the replication link, the term ends and nothing is lost.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NoReturn

from multipaxos.valkey import deterministic_writes
from multipaxos.valkey.control import UNRESPONSIVE_SECONDS_MAX
from multipaxos.valkey.login import LOGIN_COMMANDS, LoginTracker
from multipaxos.valkey.quota_guard import NO_EVICTION
from multipaxos.valkey.settings import FIXED_REASONS, FIXED_VALUES, KEEPER_USER, SOCKET_NAME

LOOKAHEAD_BYTES = 64 * 1024
"""How much of a command is held to judge it. Valkey has the same limit for an inline command."""

_REPLICATION_REASON = "multipaxos does the replication"
REFUSED = {
    (b"REPLICAOF",): _REPLICATION_REASON,
    (b"SLAVEOF",): _REPLICATION_REASON,
    (b"FAILOVER",): "to hand over, stop the primary's multipaxos valkey",
    (b"SHUTDOWN",): "stop multipaxos valkey instead",
    (b"MIGRATE",): "it would send data before that is safe; use DUMP and RESTORE",
    (b"CONFIG", b"REWRITE"): "change the file on each host instead",
    (b"ACL", b"SAVE"): "change the file on each host instead",
    (b"ACL", b"LOAD"): "restart each multipaxos valkey instead",
}
"""The reason for each command that is refused whatever its arguments are."""

HANDSHAKE_COMMANDS = {
    *((name,) for name in (b"AUTH", b"HELLO", b"SELECT", b"COMMAND")),
    *((b"CLIENT", name) for name in (b"SETINFO", b"SETNAME", b"CAPA", b"MAINT_NOTIFICATIONS")),
    (b"SCRIPT", b"KILL"),
    (b"FUNCTION", b"KILL"),
}
"""What a client sends to connect and to stop a script. The replies show no data."""

_WITH_SUBCOMMANDS = {b"ACL", b"CLIENT", b"CONFIG", b"FUNCTION", b"SCRIPT"}
_INSPECTED_COMMANDS = (
    _WITH_SUBCOMMANDS
    | LOGIN_COMMANDS
    | {b"REPLCONF", deterministic_writes.SORT}
    | {name for name, *_ in REFUSED}
)
_SCRIPT_COMMANDS = (b"EVAL", b"EVALSHA", b"FCALL")
_REPLICA_OPTIONS = (b"listening-port", b"rdb-only")
"""With one of these options of REPLCONF, a client begins to be a replica."""
_INLINE_NAME = re.compile(rb"\s*\S+")
_ARRAY = re.compile(rb"\*(-?\d{1,18})\r\n")
_BULK = re.compile(rb"\$(\d{1,18})\r\n")


class _IncompleteError(Exception):
    """More bytes, or an answer from Valkey, must arrive before these bytes can be passed on."""


@dataclass
class _MalformedError(Exception):
    """The line that has this *end* is no part of a request."""

    end: int


class RequestFilter:
    """The requests of one connection."""

    def __init__(self) -> None:
        self.is_in_handshake = True
        """Whether all commands so far are GREETINGS."""
        self.host = "127.0.0.1"
        """The client's address."""
        self.is_full = self.scripts_are_read_only = False
        """The state of the room when the last request was passed on."""
        self.login = LoginTracker()
        self.script_permissions: deterministic_writes.ScriptPermissions = {}
        self.waiting_command: bytes | None = None
        """The name of a command that waits for the reply to a login, or for its user's right."""
        self._unparsed = b""
        """What has arrived, and cannot be judged yet."""
        self._arguments_left = 0
        """How many words of the present command have yet to begin."""
        self._bytes_left = 0
        """How much of the present word has yet to arrive."""
        self._is_broken = False

    def filter(
        self, received: bytes, *, is_full: bool = False, scripts_are_read_only: bool = False
    ) -> bytes:
        """Take the bytes that were *received*, and return those to send to Valkey."""
        if self._is_broken:
            return b""
        buffer, self.is_full, self.scripts_are_read_only = (
            self._unparsed + received,
            is_full,
            scripts_are_read_only,
        )
        output, start, offset, self.waiting_command = [], 0, self._bytes_left, None
        try:
            while offset < len(buffer):
                if self._arguments_left:
                    size, offset = _parse_header(_BULK, buffer, offset)
                    offset += size + 2
                    self._arguments_left -= 1
                    continue
                end, replacement = self._begin_command(buffer, offset)
                if replacement:
                    output += [buffer[start:offset], replacement]
                    start = end
                offset = end
        except _IncompleteError:
            pass
        except _MalformedError as error:
            # Valkey answers this line with its own error, and closes the connection.
            self._is_broken, offset = True, error.end
        self._unparsed, self._bytes_left = buffer[offset:], max(0, offset - len(buffer))
        return b"".join([*output, buffer[start:offset]])

    def _begin_command(self, buffer: bytes, offset: int) -> tuple[int, bytes]:
        """Judge the command *offset* that place. Return where its name ends, and what replaces that."""
        if buffer[offset] != ord("*"):
            return self._parse_inline(buffer, offset)
        count, offset = _parse_header(_ARRAY, buffer, offset)
        if count <= 0:
            return offset, b""
        size, name_offset = _parse_header(_BULK, buffer, offset)
        end, refusal = name_offset + size + 2, b""
        if end > len(buffer) and size < LOOKAHEAD_BYTES:
            raise _IncompleteError
        name = buffer[name_offset : name_offset + size].upper()
        arguments = [name]
        if name in _INSPECTED_COMMANDS:
            arguments = _first_arguments(buffer, offset, count)
            refusal = self._check_command(arguments, is_complete=len(arguments) == count)
            if name == b"REPLCONF" and b"".join(arguments[1:2]).lower() in _REPLICA_OPTIONS:
                # Otherwise INFO would give the path of Valkey's socket as the replica's address.
                self._arguments_left = count - 1
                return end, _command_prefix(count + 2, name, b"ip-address", self.host.encode())
        elif self.is_in_handshake:
            self._check_command(arguments, is_complete=False)
        needs_script = (
            not refusal
            and name in deterministic_writes.WRAPPERS
            and self._needs_script(arguments, count)
        )
        self._arguments_left = count - 1
        if self.scripts_are_read_only and name in _SCRIPT_COMMANDS:
            return end, _command_prefix(count, name + b"_RO")
        if needs_script:
            return end, _command_prefix(
                count + 2,
                b"EVAL",
                deterministic_writes.SCRIPTS[name],
                deterministic_writes.WRAPPERS[name].key_count,
            )
        return end, refusal and _command_prefix(count, refusal)

    def _parse_inline(self, buffer: bytes, offset: int) -> tuple[int, bytes]:
        """Judge a command on one line. Return where that ends, and what replaces it."""
        end = _line_end(buffer, offset)
        arguments = _split_inline(line := buffer[offset:end])
        if refusal := self._check_command(arguments, is_complete=True):
            return end, _command_prefix(1, refusal)
        if arguments and self._needs_script(arguments, len(arguments)):
            name = arguments[0].upper()
            script = deterministic_writes.SCRIPTS[name].replace(b"\n", rb"\n")
            prefix = b'EVAL "%b" %b' % (script, deterministic_writes.WRAPPERS[name].key_count)
            return end, prefix + _INLINE_NAME.sub(b"", line, count=1)
        return end, b""

    def _wait(self, name: bytes) -> NoReturn:
        self.waiting_command = name
        raise _IncompleteError

    def _may_use_script(self, name: bytes) -> bool | None:
        """Tell whether the user may run the script of *name*; None if not even the command."""
        if (
            self.login.pending_user is not None
            or (self.login.user, name) not in self.script_permissions
        ):
            self._wait(name)
        return self.script_permissions[self.login.user, name]

    def _needs_script(self, arguments: Sequence[bytes], count: int) -> bool:
        """Tell whether a script is to run the command of *count* words that begins with *arguments*."""
        name = arguments[0].upper()
        if (
            name not in deterministic_writes.WRAPPERS
            or count < deterministic_writes.WRAPPERS[name].arguments_min
        ):
            return False
        is_complete_sort = name == deterministic_writes.SORT and len(arguments) == count
        is_unsafe = (
            not is_complete_sort
            or deterministic_writes.has_ties(arguments)
            or deterministic_writes.stores_fields(arguments)
        )
        return is_unsafe and bool(self._may_use_script(name))

    def _check_command(self, arguments: Sequence[bytes], *, is_complete: bool) -> bytes:
        """Return the name that refuses the command with these first *arguments*; empty to allow it."""
        if not arguments:
            return b""
        length = 2 if arguments[0].upper() in _WITH_SUBCOMMANDS else 1
        command = tuple(argument.upper() for argument in arguments[:length])
        self.is_in_handshake &= command in HANDSHAKE_COMMANDS
        operands = [argument.decode(errors="replace").lower() for argument in arguments[length:]]
        if command[0] in LOGIN_COMMANDS:
            if self.login.pending_user is not None:
                self._wait(command[0])
            self.login.on_request(arguments)
        if command[0] == deterministic_writes.SORT:
            is_unsafe = (
                deterministic_writes.has_ties(arguments)
                and self._may_use_script(deterministic_writes.SORT) is False
            )
            reason = deterministic_writes.SORT_REFUSAL * is_unsafe
        elif command != (b"CONFIG", b"SET"):
            reason = _why_refused(command, operands)
        elif (
            not (reason := _why_config_set_refused(operands, is_full=self.is_full))
            and not is_complete
        ):
            reason = "it is too long to be checked"
        return b"%b is refused: %b" % (b" ".join(command), reason.encode()) if reason else b""


def _why_config_set_refused(arguments: Sequence[str], *, is_full: bool) -> str:
    for name, value in zip(arguments[::2], arguments[1::2], strict=False):
        if name in FIXED_REASONS and value != FIXED_VALUES.get(name):
            return f"{name} is fixed, because {FIXED_REASONS[name]}"
        if name == "client-output-buffer-limit" and re.search("replica|slave", value):
            return f"the limit for replicas is fixed, because {_REPLICATION_REASON}"
        if is_full and name in NO_EVICTION:
            return (
                f"{name} is fixed while the cluster is full; first delete keys, or raise its quota"
            )
    return ""


def _why_refused(command: tuple[bytes, ...], arguments: Sequence[str]) -> str:
    """Return why *command* with these first arguments is refused; empty if it is allowed."""
    match command:
        case (b"CLIENT", b"KILL") if {"replica", "slave", KEEPER_USER} & {*arguments}:
            return "multipaxos needs that connection"
        case (b"CLIENT", b"KILL") if _may_kill_keeper(arguments):
            return "it could end the connections of multipaxos; name an ID, a USER or a TYPE"
        case (b"CLIENT", b"PAUSE") if _pauses_too_long(arguments):
            return f"a Valkey that is silent for {UNRESPONSIVE_SECONDS_MAX} s is replaced; pause with WRITE"
        case (b"SCRIPT", b"DEBUG") if "sync" in arguments:
            return "no reply could pass while the script waits; use SCRIPT DEBUG YES"
        case (b"ACL", b"SETUSER" | b"DELUSER") if KEEPER_USER in arguments:
            return "multipaxos needs that user"
    return REFUSED.get(command, "")


def _may_kill_keeper(arguments: Sequence[str]) -> bool:
    """Tell whether the filters of CLIENT KILL may match the keeper. All share one address."""
    filters = {*arguments[::2]}
    if filters & {"id", "user", "type", "name", "lib-name", "lib-ver", "capa"}:
        return False
    is_by_address = len(arguments) <= 1 or bool(filters & {"addr", "laddr"})
    return not is_by_address or any(SOCKET_NAME in argument for argument in arguments)


def _pauses_too_long(arguments: Sequence[str]) -> bool:
    is_number = bool(arguments) and re.fullmatch(r"[0-9]{1,19}", arguments[0]) is not None
    return (
        is_number
        and "write" not in arguments
        and int(arguments[0]) >= 1000 * UNRESPONSIVE_SECONDS_MAX
    )


def _command_prefix(count: int, *arguments: bytes) -> bytes:
    """Return the beginning of a command that has *count* words in all."""
    return b"*%d\r\n" % count + b"".join(
        b"$%d\r\n%b\r\n" % (len(argument), argument) for argument in arguments
    )


def _parse_header(pattern: re.Pattern[bytes], buffer: bytes, offset: int) -> tuple[int, int]:
    """Return the number in the line *offset* that place, and where the line ends."""
    if match := pattern.match(buffer, offset):
        return int(match[1]), match.end()
    raise _MalformedError(_line_end(buffer, offset))


def _line_end(buffer: bytes, offset: int) -> int:
    if end := buffer.find(b"\n", offset) + 1:
        return end
    raise (
        _MalformedError(len(buffer)) if len(buffer) - offset > LOOKAHEAD_BYTES else _IncompleteError
    )


def _first_arguments(buffer: bytes, offset: int, count: int) -> list[bytes]:
    """Return those of *count* words that end within LOOKAHEAD_BYTES, and at least the first."""
    arguments: list[bytes] = []
    limit = offset + LOOKAHEAD_BYTES
    while len(arguments) < count:
        size, offset = _parse_header(_BULK, buffer, offset)
        if offset + size > limit:
            break
        if offset + size + 2 > len(buffer):
            raise _IncompleteError
        arguments.append(buffer[offset : offset + size])
        offset += size + 2
    return arguments


def _split_inline(line: bytes) -> list[bytes]:
    """Split a command that was typed as one line. Quoted spaces split too, which is harmless."""
    unescaped = re.sub(rb"\\x([0-9a-fA-F]{2})", lambda match: bytes([int(match[1], 16)]), line)
    return unescaped.translate(None, b"\"'\\").split()
