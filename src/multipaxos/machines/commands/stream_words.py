"""Parses the ids and other arguments of the commands on streams, and formats their entries."""

import re
from collections.abc import Iterable, Mapping

from multipaxos.machines.collections.streams import ID_MAX, SEQUENCES, StreamEntry
from multipaxos.machines.declaring.grammar import UNBALANCED
from multipaxos.machines.declaring.syntax import (
    KEY_CHARACTERS_MAX,
    Kind,
    at_least,
    integer,
    short,
    whole,
)
from multipaxos.machines.keyspace.entries import TIME_MAX
from multipaxos.machines.state_machine import FailedError, Result

LAST = "$"
"""The special id that stands for the last id of the stream."""
NEW = ">"
"""The special id with which XREADGROUP asks for entries that its group has not delivered yet."""
NO_SUCH_KEY = "ERR no such key"
INVALID_ID = "ERR Invalid stream ID specified as stream command argument"

_ID = re.compile(r"([0-9]{1,63})(?:-([0-9]{1,63}))?")
_ENDS = {"-": 0, "+": ID_MAX}


def id_in(word: str, sequence: int = 0) -> int:
    """Parse an id. If it has only milliseconds, it gets this *sequence* number."""
    if found := _ID.fullmatch(word):
        milliseconds, sequence = int(found[1]), int(found[2] or sequence)
        if milliseconds < SEQUENCES and sequence < SEQUENCES:
            return milliseconds * SEQUENCES + sequence
    raise FailedError(INVALID_ID)


def id_text(entry_id: int) -> str:
    """
    Format a stream id, which is stored as one integer, as ``milliseconds-sequence``.

    >>> id_text(id_in("5") - 1)
    '4-18446744073709551615'
    """
    return f"{entry_id // SEQUENCES}-{entry_id % SEQUENCES}"


def id_or_end(word: str, sequence: int = 0) -> int:
    """Parse an id. ``-`` stands for the lowest possible id, and ``+`` for the highest."""
    return _ENDS[word] if word in _ENDS else id_in(word, sequence)


def shown(entries: Iterable[StreamEntry]) -> tuple[Result, ...]:
    """Return *entries* in the form that they have in a reply."""
    return tuple([(id_text(entry_id), fields) for entry_id, fields in entries])


def _start(word: str) -> int:
    start = id_in(word[1:]) + 1 if word.startswith("(") else id_or_end(word)
    if start > ID_MAX:
        raise FailedError("ERR invalid start ID for the interval")
    return start


def _end(word: str) -> int:
    last = SEQUENCES - 1
    end = id_in(word[1:], last) - 1 if word.startswith("(") else id_or_end(word, last)
    if end < 0:
        raise FailedError("ERR invalid end ID for the interval")
    return end


def _timeout(word: str) -> int:
    milliseconds = integer(word)
    if milliseconds is None:
        raise FailedError("ERR timeout is not an integer or out of range")
    if not 0 <= milliseconds <= TIME_MAX:
        raise FailedError(f"ERR timeout is {'negative' if milliseconds < 0 else 'out of range'}")
    return milliseconds


def _unbalanced(name: str) -> str:
    return (
        f"ERR Unbalanced '{name.lower()}' list of streams: for each stream key an ID or "
        f"'{LAST if name == 'XREAD' else NEW}' must be specified."
    )


STREAM_KINDS: Mapping[str, Kind] = {
    **dict.fromkeys(("id", "last-id", "deleted-id"), id_in),
    **dict.fromkeys(("count", "min-idle"), lambda word: max(0, whole(word))),
    **dict.fromkeys(("group", "consumer"), short("name", KEY_CHARACTERS_MAX)),
    "start": _start,
    "end": _end,
    "timeout": _timeout,
    "now": at_least(0, "ERR the time of day is out of range"),
    UNBALANCED: _unbalanced,
}
