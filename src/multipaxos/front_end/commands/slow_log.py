"""Implements SLOWLOG, the list of the most recent slow commands."""

from collections import deque
from collections.abc import Sequence
from dataclasses import replace
from itertools import count, islice
from typing import NamedTuple

from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import Ask, ConnectionState, RefusedError
from multipaxos.front_end.rights import Rights
from multipaxos.machines.declaring.syntax import integer
from multipaxos.machines.keyspace.additions import split_additions
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts import bytes_of
from multipaxos.system.clock import wall_milliseconds

SLOW_SECONDS = 0.05
"""
The duration above which a command is logged as slow. It is higher than Redis' default of 0.01,
because here a command's time includes a write to disk and a round trip between servers.
"""
ENTRIES_MAX = 128
SHOWN_WORDS, SHOWN_BYTES = 32, 128
"""As in Redis, an entry shows this many words of a command, and this many bytes of each word."""
DEFAULT_COUNT = 10

_HELP = (
    "SLOWLOG GET [count]: the newest slow commands, 10 by default, or all with -1.",
    "SLOWLOG LEN: how many slow commands are kept.",
    "SLOWLOG RESET: forget them.",
    "SLOWLOG HELP: this list.",
)


class _Entry(NamedTuple):
    number: int
    unix_seconds: int
    microseconds: int
    words: list[bytes]
    address: str
    client_name: str
    rights: Rights
    """The rights of the client that has sent the command."""


class SlowLog:
    """The slow commands of one server's or one proxy's clients."""

    def __init__(self) -> None:
        """Begin empty."""
        self._entries: deque[_Entry] = deque(maxlen=ENTRIES_MAX)
        """The logged commands, newest first."""
        self._numbers = count()

    def add(self, caller: ConnectionState, words: Sequence[bytes], seconds: float) -> None:
        """Log a slow command. *words* are its name and arguments, and *seconds* is its duration."""
        kept = words if len(words) <= SHOWN_WORDS else words[: SHOWN_WORDS - 1]
        shown = [*map(_shortened, kept)]
        if len(kept) < len(words):
            shown.append(b"... (%d more arguments)" % (len(words) - len(kept)))
        times = wall_milliseconds() // 1000, round(seconds * 10**6)
        self._entries.appendleft(
            _Entry(
                next(self._numbers), *times, shown, caller.peer, caller.name, caller.login.rights
            )
        )

    def answer(self, question: Ask, caller: ConnectionState) -> resp.Reply:
        """Return the reply to a subcommand of SLOWLOG, or raise RefusedError."""
        match question.name:
            case "SLOWLOG|LEN":
                return resp.integer(len(self._entries))
            case "SLOWLOG|RESET":
                self._entries.clear()
                return resp.OK
            case "SLOWLOG|HELP":
                return resp.array([*map(resp.simple, _HELP)])
        wanted = integer(question.words[0]) if question.words else DEFAULT_COUNT
        if wanted is None or wanted < -1:
            raise RefusedError("ERR count should be greater than or equal to -1")
        entries = islice(self._entries, None if wanted == -1 else wanted)
        return resp.array([_reply_of(entry, caller.login.rights) for entry in entries])


def words_of(command: Command) -> list[bytes]:
    """
    Return the name and arguments of *command* as the client sent them.

    Only the first SHOWN_WORDS keep their content. The rest are replaced by empty bytes, because the
    slow log shows only how many there are.
    """
    bare, _ = split_additions(command)
    return [*map(bytes_of, bare[:SHOWN_WORDS]), *[b""] * (len(bare) - SHOWN_WORDS)]


def _shortened(word: bytes) -> bytes:
    excess = len(word) - SHOWN_BYTES
    return word if excess <= 0 else b"%b... (%d more bytes)" % (word[:SHOWN_BYTES], excess)


def _reply_of(entry: _Entry, reader: Rights) -> resp.Reply:
    """
    Encode *entry* for SLOWLOG GET. *reader* holds the access rights of the client that asks.

    The logged command's arguments are shown only if the asking client may read everything that the
    command's sender could read.
    """
    is_hidden = reader.refusal_of_any(replace(entry.rights, write=(), admin=False))
    words = entry.words[:1] if is_hidden else entry.words
    return resp.array(
        [
            *map(resp.integer, (entry.number, entry.unix_seconds, entry.microseconds)),
            resp.array([*map(resp.bulk, words)]),
            resp.bulk(entry.address),
            resp.bulk(entry.client_name),
        ]
    )
