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

from multipaxos.valkey import results
from multipaxos.valkey.control import SILENCE_SECONDS_MAX
from multipaxos.valkey.login import LOGINS, Login
from multipaxos.valkey.room import NO_EVICTION
from multipaxos.valkey.settings import FIXED, REASONS, SOCKET, USER

LOOKAHEAD_BYTES = 64 * 1024
"""How much of a command is held to judge it. Valkey has the same limit for an inline command."""

_REPLICATES = "multipaxos does the replication"
REFUSED = {
    (b"REPLICAOF",): _REPLICATES,
    (b"SLAVEOF",): _REPLICATES,
    (b"FAILOVER",): "to hand over, stop the primary's multipaxos valkey",
    (b"SHUTDOWN",): "stop multipaxos valkey instead",
    (b"MIGRATE",): "it would send data before that is safe; use DUMP and RESTORE",
    (b"CONFIG", b"REWRITE"): "change the file on each host instead",
    (b"ACL", b"SAVE"): "change the file on each host instead",
    (b"ACL", b"LOAD"): "restart each multipaxos valkey instead",
}
"""The reason for each command that is refused whatever its arguments are."""

GREETINGS = {
    *((name,) for name in (b"AUTH", b"HELLO", b"SELECT", b"COMMAND")),
    *((b"CLIENT", name) for name in (b"SETINFO", b"SETNAME", b"CAPA", b"MAINT_NOTIFICATIONS")),
    (b"SCRIPT", b"KILL"),
    (b"FUNCTION", b"KILL"),
}
"""What a client sends to connect and to stop a script. The replies show no data."""

_WITH_SUBCOMMANDS = {b"ACL", b"CLIENT", b"CONFIG", b"FUNCTION", b"SCRIPT"}
_JUDGED = _WITH_SUBCOMMANDS | LOGINS | {b"REPLCONF", results.SORT} | {name for name, *_ in REFUSED}
_SCRIPTS = (b"EVAL", b"EVALSHA", b"FCALL")
_OF_REPLICAS = (b"listening-port", b"rdb-only")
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
        self.has_only_greeted = True
        """Whether all commands so far are GREETINGS."""
        self.host = "127.0.0.1"
        """The client's address."""
        self.is_full = self.stops_scripts = False
        """The state of the room when the last request was passed on."""
        self.login = Login()
        self.rights: results.Rights = {}
        self.waiting: bytes | None = None
        """The name of a command that waits for the reply to a login, or for its user's right."""
        self._rest = b""
        """What has arrived, and cannot be judged yet."""
        self._words_left = 0
        """How many words of the present command have yet to begin."""
        self._bytes_left = 0
        """How much of the present word has yet to arrive."""
        self._is_broken = False

    def filter(
        self, received: bytes, *, is_full: bool = False, stops_scripts: bool = False
    ) -> bytes:
        """Take the bytes that were *received*, and return those to send to Valkey."""
        if self._is_broken:
            return b""
        text, self.is_full, self.stops_scripts = self._rest + received, is_full, stops_scripts
        passed, start, at, self.waiting = [], 0, self._bytes_left, None
        try:
            while at < len(text):
                if self._words_left:
                    size, at = _header(_BULK, text, at)
                    at += size + 2
                    self._words_left -= 1
                    continue
                end, replacement = self._begin_command(text, at)
                if replacement:
                    passed += [text[start:at], replacement]
                    start = end
                at = end
        except _IncompleteError:
            pass
        except _MalformedError as error:
            # Valkey answers this line with its own error, and closes the connection.
            self._is_broken, at = True, error.end
        self._rest, self._bytes_left = text[at:], max(0, at - len(text))
        return b"".join([*passed, text[start:at]])

    def _begin_command(self, text: bytes, at: int) -> tuple[int, bytes]:
        """Judge the command *at* that place. Return where its name ends, and what replaces that."""
        if text[at] != ord("*"):
            return self._take_inline(text, at)
        count, at = _header(_ARRAY, text, at)
        if count <= 0:
            return at, b""
        size, name_at = _header(_BULK, text, at)
        end, refusal = name_at + size + 2, b""
        if end > len(text) and size < LOOKAHEAD_BYTES:
            raise _IncompleteError
        name = text[name_at : name_at + size].upper()
        words = [name]
        if name in _JUDGED:
            words = _first_words(text, at, count)
            refusal = self._judge(words, is_whole=len(words) == count)
            if name == b"REPLCONF" and b"".join(words[1:2]).lower() in _OF_REPLICAS:
                # Otherwise INFO would give the path of Valkey's socket as the replica's address.
                self._words_left = count - 1
                return end, _begun(count + 2, name, b"ip-address", self.host.encode())
        elif self.has_only_greeted:
            self._judge(words, is_whole=False)
        needs_script = not refusal and name in results.REMEDIES and self._needs_script(words, count)
        self._words_left = count - 1
        if self.stops_scripts and name in _SCRIPTS:
            return end, _begun(count, name + b"_RO")
        if needs_script:
            return end, _begun(
                count + 2, b"EVAL", results.SCRIPTS[name], results.REMEDIES[name].keys
            )
        return end, refusal and _begun(count, refusal)

    def _take_inline(self, text: bytes, at: int) -> tuple[int, bytes]:
        """Judge a command on one line. Return where that ends, and what replaces it."""
        end = _line_end(text, at)
        words = _inline_words(line := text[at:end])
        if refusal := self._judge(words, is_whole=True):
            return end, _begun(1, refusal)
        if words and self._needs_script(words, len(words)):
            name = words[0].upper()
            script = results.SCRIPTS[name].replace(b"\n", rb"\n")
            begun = b'EVAL "%b" %b' % (script, results.REMEDIES[name].keys)
            return end, begun + _INLINE_NAME.sub(b"", line, count=1)
        return end, b""

    def _wait(self, name: bytes) -> NoReturn:
        self.waiting = name
        raise _IncompleteError

    def _may_use_script(self, name: bytes) -> bool | None:
        """Tell whether the user may run the script of *name*; None if not even the command."""
        if self.login.tried is not None or (self.login.user, name) not in self.rights:
            self._wait(name)
        return self.rights[self.login.user, name]

    def _needs_script(self, words: Sequence[bytes], count: int) -> bool:
        """Tell whether a script is to run the command of *count* words that begins with *words*."""
        name = words[0].upper()
        if name not in results.REMEDIES or count < results.REMEDIES[name].words_min:
            return False
        is_known = name == results.SORT and len(words) == count
        is_unsafe = not is_known or results.has_ties(words) or results.stores_fields(words)
        return is_unsafe and bool(self._may_use_script(name))

    def _judge(self, words: Sequence[bytes], *, is_whole: bool) -> bytes:
        """Return the name that refuses the command with these first *words*; empty to allow it."""
        if not words:
            return b""
        length = 2 if words[0].upper() in _WITH_SUBCOMMANDS else 1
        command = tuple(word.upper() for word in words[:length])
        self.has_only_greeted &= command in GREETINGS
        arguments = [word.decode(errors="replace").lower() for word in words[length:]]
        if command[0] in LOGINS:
            if self.login.tried is not None:
                self._wait(command[0])
            self.login.send(words)
        if command[0] == results.SORT:
            is_unsafe = results.has_ties(words) and self._may_use_script(results.SORT) is False
            reason = results.NO_SORT * is_unsafe
        elif command != (b"CONFIG", b"SET"):
            reason = _why_refused(command, arguments)
        elif not (reason := _why_not_set(arguments, is_full=self.is_full)) and not is_whole:
            reason = "it is too long to be checked"
        return b"%b is refused: %b" % (b" ".join(command), reason.encode()) if reason else b""


def _why_not_set(words: Sequence[str], *, is_full: bool) -> str:
    for name, value in zip(words[::2], words[1::2], strict=False):
        if name in REASONS and value != FIXED.get(name):
            return f"{name} is fixed, because {REASONS[name]}"
        if name == "client-output-buffer-limit" and re.search("replica|slave", value):
            return f"the limit for replicas is fixed, because {_REPLICATES}"
        if is_full and name in NO_EVICTION:
            return (
                f"{name} is fixed while the cluster is full; first delete keys, or raise its quota"
            )
    return ""


def _why_refused(command: tuple[bytes, ...], words: Sequence[str]) -> str:
    """Return why *command* with these first arguments is refused; empty if it is allowed."""
    match command:
        case (b"CLIENT", b"KILL") if {"replica", "slave", USER} & {*words}:
            return "multipaxos needs that connection"
        case (b"CLIENT", b"KILL") if _kills_any_kind(words):
            return "it could end the connections of multipaxos; name an ID, a USER or a TYPE"
        case (b"CLIENT", b"PAUSE") if _pauses_too_long(words):
            return (
                f"a Valkey that is silent for {SILENCE_SECONDS_MAX} s is replaced; pause with WRITE"
            )
        case (b"SCRIPT", b"DEBUG") if "sync" in words:
            return "no reply could pass while the script waits; use SCRIPT DEBUG YES"
        case (b"ACL", b"SETUSER" | b"DELUSER") if USER in words:
            return "multipaxos needs that user"
    return REFUSED.get(command, "")


def _kills_any_kind(words: Sequence[str]) -> bool:
    """Tell whether the filters of CLIENT KILL may match the keeper. All share one address."""
    filters = {*words[::2]}
    if filters & {"id", "user", "type", "name", "lib-name", "lib-ver", "capa"}:
        return False
    is_by_address = len(words) <= 1 or bool(filters & {"addr", "laddr"})
    return not is_by_address or any(SOCKET in word for word in words)


def _pauses_too_long(words: Sequence[str]) -> bool:
    is_number = bool(words) and re.fullmatch(r"[0-9]{1,19}", words[0]) is not None
    return is_number and "write" not in words and int(words[0]) >= 1000 * SILENCE_SECONDS_MAX


def _begun(count: int, *words: bytes) -> bytes:
    """Return the beginning of a command that has *count* words in all."""
    return b"*%d\r\n" % count + b"".join(b"$%d\r\n%b\r\n" % (len(one), one) for one in words)


def _header(pattern: re.Pattern[bytes], text: bytes, at: int) -> tuple[int, int]:
    """Return the number in the line *at* that place, and where the line ends."""
    if found := pattern.match(text, at):
        return int(found[1]), found.end()
    raise _MalformedError(_line_end(text, at))


def _line_end(text: bytes, at: int) -> int:
    if end := text.find(b"\n", at) + 1:
        return end
    raise _MalformedError(len(text)) if len(text) - at > LOOKAHEAD_BYTES else _IncompleteError


def _first_words(text: bytes, at: int, count: int) -> list[bytes]:
    """Return those of *count* words that end within LOOKAHEAD_BYTES, and at least the first."""
    words: list[bytes] = []
    limit = at + LOOKAHEAD_BYTES
    while len(words) < count:
        size, at = _header(_BULK, text, at)
        if at + size > limit:
            break
        if at + size + 2 > len(text):
            raise _IncompleteError
        words.append(text[at : at + size])
        at += size + 2
    return words


def _inline_words(line: bytes) -> list[bytes]:
    """Split a command that was typed as one line. Quoted spaces split too, which is harmless."""
    plain = re.sub(rb"\\x([0-9a-fA-F]{2})", lambda found: bytes([int(found[1], 16)]), line)
    return plain.translate(None, b"\"'\\").split()
