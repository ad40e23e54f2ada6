"""Parses the ids and other arguments of the commands on streams, and formats their entries."""

import re
from collections.abc import Iterable, Mapping

from multipaxos.machines.collections.streams import ID_MAX, IDS_PER_MILLISECOND, StreamEntry
from multipaxos.machines.declaring.command_parser import (
    KEY_CHARACTERS_MAX,
    Converter,
    int_at_least,
    length_limited,
    parse_int,
    try_parse_int,
)
from multipaxos.machines.declaring.grammar_parser import UNBALANCED_ERROR
from multipaxos.machines.keyspace.entries import TTL_MICROSECONDS_MAX
from multipaxos.machines.state_machine import CommandFailedError, Result

LAST_ID = "$"
"""The special id that stands for the last id of the stream."""
UNDELIVERED_ID = ">"
"""The special id with which XREADGROUP asks for entries that its group has not delivered yet."""
NO_SUCH_KEY = "ERR no such key"
INVALID_ID = "ERR Invalid stream ID specified as stream command argument"

_ID = re.compile(r"([0-9]{1,63})(?:-([0-9]{1,63}))?")
_EXTREME_IDS = {"-": 0, "+": ID_MAX}


def parse_id(argument: str, sequence: int = 0) -> int:
    """Parse an id. If it has only milliseconds, it gets this *sequence* number."""
    if match := _ID.fullmatch(argument):
        milliseconds = int(match[1])
        sequence = int(match[2] or sequence)
        if milliseconds < IDS_PER_MILLISECOND and sequence < IDS_PER_MILLISECOND:
            return milliseconds * IDS_PER_MILLISECOND + sequence
    raise CommandFailedError(INVALID_ID)


def format_id(entry_id: int) -> str:
    """
    Format a stream id, which is stored as one integer, as ``milliseconds-sequence``.

    >>> format_id(parse_id("5") - 1)
    '4-18446744073709551615'
    """
    return f"{entry_id // IDS_PER_MILLISECOND}-{entry_id % IDS_PER_MILLISECOND}"


def parse_range_id(argument: str, sequence: int = 0) -> int:
    """Parse an id. ``-`` stands for the lowest possible id, and ``+`` for the highest."""
    return _EXTREME_IDS[argument] if argument in _EXTREME_IDS else parse_id(argument, sequence)


def format_entries(entries: Iterable[StreamEntry]) -> tuple[Result, ...]:
    """Return *entries* in the form that they have in a reply."""
    return tuple([(format_id(entry_id), fields) for entry_id, fields in entries])


def _parse_start(argument: str) -> int:
    start = parse_id(argument[1:]) + 1 if argument.startswith("(") else parse_range_id(argument)
    if start > ID_MAX:
        raise CommandFailedError("ERR invalid start ID for the interval")
    return start


def _parse_end(argument: str) -> int:
    sequence_max = IDS_PER_MILLISECOND - 1
    if argument.startswith("("):
        end = parse_id(argument[1:], sequence_max) - 1
    else:
        end = parse_range_id(argument, sequence_max)
    if end < 0:
        raise CommandFailedError("ERR invalid end ID for the interval")
    return end


def _parse_timeout(argument: str) -> int:
    milliseconds = try_parse_int(argument)
    if milliseconds is None:
        raise CommandFailedError("ERR timeout is not an integer or out of range")
    if not 0 <= milliseconds <= TTL_MICROSECONDS_MAX:
        problem = "negative" if milliseconds < 0 else "out of range"
        raise CommandFailedError(f"ERR timeout is {problem}")
    return milliseconds


def _unbalanced_error(name: str) -> str:
    special_id = LAST_ID if name == "XREAD" else UNDELIVERED_ID
    return (
        f"ERR Unbalanced '{name.lower()}' list of streams: for each stream key an ID or "
        f"'{special_id}' must be specified."
    )


STREAM_CONVERTERS: Mapping[str, Converter] = {
    **dict.fromkeys(("id", "last-id", "deleted-id"), parse_id),
    **dict.fromkeys(("count", "min-idle"), lambda argument: max(0, parse_int(argument))),
    **dict.fromkeys(("group", "consumer"), length_limited("name", KEY_CHARACTERS_MAX)),
    "start": _parse_start,
    "end": _parse_end,
    "timeout": _parse_timeout,
    # The Unix time, which the receiving server appends to the command.
    "now": int_at_least(0, "ERR the time of day is out of range"),
    # Not an argument: it builds the error for unequal numbers of keys and ids.
    UNBALANCED_ERROR: _unbalanced_error,
}
"""The parser of each argument, by the argument's name in a command's usage line."""
