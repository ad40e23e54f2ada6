"""
The commands that concern all keys of a database, such as KEYS, SCAN and FLUSHDB.

Commands that visit the keys are generators that yield after each batch of keys, so that the server
can serve other clients in between. A *listing* is such a command for the keys with one prefix. It
visits only those keys if the server passes it an index, a ``KeyOrder``.
"""

from collections.abc import Iterator, Sequence
from zlib import crc32

from multipaxos.machines.declaring.command_parser import (
    KEY_CHARACTERS_MAX,
    SYNTAX_ERROR,
    int_at_least,
    parse_int,
)
from multipaxos.machines.declaring.declarations import DeclarationTable
from multipaxos.machines.keyspace.databases import FLUSHALL
from multipaxos.machines.keyspace.incremental_scan import KEYS_PER_STEP, Steps
from multipaxos.machines.keyspace.key_order import is_reservation
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.pages import STRING
from multipaxos.machines.state_machine import Command, CommandFailedError, Result
from multipaxos.machines.texts.patterns import fixed_start, prefix_pattern
from multipaxos.machines.texts.sizes import REPLY_CHARACTERS_MAX, REPLY_TOO_LONG

SCAN_COUNT_DEFAULT = 10
"""The approximate number of keys that a SCAN returns by default."""
SCAN_STEPS_MAX = 64
"""
The maximum number of calls that a full SCAN takes.

The number is limited because every single call may have to visit all keys.
"""
CURSOR_COUNT = 2**32
"""
The number of possible cursors. SCAN visits keys in the order of their checksums, and a cursor is
the checksum at which it continues.
"""

COMMANDS = DeclarationTable()
reads = COMMANDS.reads
writes = COMMANDS.writes


def _filter_by_type(
    keyspace: Keyspace, type_name: str, batches: Iterator[list[str]]
) -> Iterator[list[str]]:
    if not keyspace.features.header_prefixes:
        # No prefix marks a value as a collection, so this is an old version in which every value is
        # a string. A search for any other type finds nothing, so it need not visit the keys.
        return batches if type_name == STRING else iter(())
    return ([key for key in batch if keyspace.type_name(key) == type_name] for batch in batches)


@reads("KEYS pattern")
def _keys(keyspace: Keyspace, pattern: str) -> Steps[Result]:
    return (yield from keyspace.sort_keys(keyspace.matching_keys(pattern)))


@reads("GETPREFIX prefix")
def _get_prefix(keyspace: Keyspace, prefix: str) -> Steps[Result]:
    """
    Return each key that begins with *prefix* and holds a string, followed by its value.

    The keys are sorted.
    """
    batches = keyspace.matching_keys(_pattern_of(keyspace, prefix))
    key_names = yield from keyspace.sort_keys(_filter_by_type(keyspace, STRING, batches))
    return (yield from _with_values(keyspace, key_names))


@reads("COUNTPREFIX prefix", is_local=True)
def _count_prefix(keyspace: Keyspace, prefix: str) -> Steps[Result]:
    """Return how many keys begin with *prefix*, without the reservations of atomic functions."""
    return (yield from keyspace.count_keys(_pattern_of(keyspace, prefix)))


@reads(
    "KEYPAGE pattern count [AFTER last] [REV] [WITHVALUES]",
    converters={"count": int_at_least(1, "ERR count should be greater than 0")},
    is_local=True,
)
def _key_page(
    keyspace: Keyspace,
    pattern: str,
    count: int,
    after: str | None = None,
    reverse: str | None = None,
    with_values: str | None = None,
) -> Steps[Result]:
    """
    Return the first *count* keys that match *pattern* and follow *after*, in order.

    With *with_values*, return a dict's items: each key that holds a string, followed by its value.
    """

    def accepts(key: str) -> bool:
        return not with_values or (keyspace.type_name(key) == STRING and not is_reservation(key))

    page = yield from keyspace.key_page(
        pattern, count, after=after, reverse=bool(reverse), accepts=accepts
    )
    return (yield from _with_values(keyspace, page)) if with_values else tuple(page)


def _pattern_of(keyspace: Keyspace, prefix: str) -> str:
    # The escaped form has a special character for each byte that is not valid UTF-8. A prefix that
    # is longer than any key can be cut short, because no key matches it either way.
    escaped_prefix = keyspace.features.as_escaped(prefix)[: KEY_CHARACTERS_MAX + 1]
    return keyspace.features.from_escaped(prefix_pattern(escaped_prefix))


def _with_values(keyspace: Keyspace, key_names: Sequence[str]) -> Steps[Result]:
    reply: list[str] = []
    characters_left = REPLY_CHARACTERS_MAX
    for begin in range(0, len(key_names), KEYS_PER_STEP):
        batch = key_names[begin : begin + KEYS_PER_STEP]
        pairs = [item for key in batch for item in (key, keyspace.get(key) or "")]
        reply += pairs
        characters_left -= sum(map(len, pairs))
        yield
    return tuple(reply) if characters_left >= 0 else REPLY_TOO_LONG


def is_listing(command: Command) -> bool:
    """Return whether *command* asks for a part of the keys, which an index finds quickly."""
    match command:
        case ("KEYS", pattern, *_):
            return bool(fixed_start(pattern))
        case ("GETPREFIX", prefix, *_):
            return bool(prefix)
        case _:
            return command[0] in ("COUNTPREFIX", "KEYPAGE")


def _parse_cursor(argument: str) -> int:
    digits_max = len(str(CURSOR_COUNT))
    is_number = argument.isascii() and argument.isdigit() and len(argument) <= digits_max
    if not is_number or int(argument) >= CURSOR_COUNT:
        raise CommandFailedError("ERR invalid cursor")
    return int(argument)


SCAN_CONVERTERS = {"cursor": _parse_cursor, "count": int_at_least(1, SYNTAX_ERROR, parse_int)}


@reads("SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]", converters=SCAN_CONVERTERS)
def _scan(
    keyspace: Keyspace,
    cursor: int,
    pattern: str | None = None,
    count: int | None = None,
    type_name: str | None = None,
) -> Steps[Result]:
    calls = min(SCAN_STEPS_MAX, max(1, keyspace.count() // (count or SCAN_COUNT_DEFAULT)))
    checksum_range = range(cursor, min(CURSOR_COUNT, cursor + CURSOR_COUNT // calls))
    if pattern is None:
        pattern = "*"
    batches = keyspace.matching_keys(pattern, checksum_range)
    if type_name is not None:
        type_name = type_name.lower() if type_name.isascii() else type_name
        batches = _filter_by_type(keyspace, type_name, batches)
    next_cursor = checksum_range.stop % CURSOR_COUNT
    key_names = yield from keyspace.sort_keys(batches)
    return str(next_cursor), key_names


@reads("RANDOMKEY [draw]")
def _random_key(keyspace: Keyspace, seed: int = 0) -> Steps[Result]:
    """
    Return a random key; None if the database is empty.

    The receiving server appends *seed* (``draw`` in the syntax), so all servers pick the same key.
    """
    nearest: list[tuple[int, str]] = []
    for batch in keyspace.matching_keys("*"):
        nearest += [(crc32(key.encode()) ^ seed, key) for key in batch]
        nearest = [min(nearest)] if nearest else []
        yield
    return nearest[0][1] if nearest else None


# A cheap command neither copies a value nor visits all keys.
@reads("DBSIZE", is_cheap=True)
def _size(keyspace: Keyspace) -> Result:
    return keyspace.count()


@writes("FLUSHDB [ASYNC | SYNC]", is_cheap=True)
def _clear(keyspace: Keyspace, _: str | None = None) -> Result:
    keyspace.clear()
    return True


@writes(f"{FLUSHALL} [ASYNC | SYNC]", is_cheap=True)
def _clear_all(keyspace: Keyspace, _: str | None = None) -> Result:
    keyspace.clear_all()
    return True
