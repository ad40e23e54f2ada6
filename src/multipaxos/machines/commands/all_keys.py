"""
The commands that concern all keys of a database, such as KEYS, SCAN and FLUSHDB.

Commands that visit the keys are generators that yield after each batch of keys, so that the server
can serve other clients in between.
"""

from collections.abc import Iterable, Iterator
from zlib import crc32

from multipaxos.machines.declaring.command_parser import (
    KEY_CHARACTERS_MAX,
    SYNTAX_ERROR,
    int_at_least,
    parse_int,
)
from multipaxos.machines.declaring.declarations import DeclarationTable
from multipaxos.machines.keyspace.databases import FLUSHALL
from multipaxos.machines.keyspace.incremental_scan import KEYS_PER_STEP, Steps, sort_incrementally
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.pages import STRING
from multipaxos.machines.state_machine import CommandFailedError, Result
from multipaxos.machines.texts.patterns import escape_pattern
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


def _sort_keys(keyspace: Keyspace, batches: Iterable[list[str]]) -> Steps[tuple[str, ...]]:
    """Return the keys in *batches*, in the order of their bytes."""
    unsorted: list[str] = []
    originals: dict[str, str] = {}
    for batch in batches:
        latin1_keys = keyspace.as_latin1(batch)  # One character per byte.
        unsorted += latin1_keys
        if latin1_keys is not batch:
            originals.update(zip(latin1_keys, batch, strict=True))
        yield
    ordered = yield from sort_incrementally(unsorted)
    if not originals:
        return tuple(ordered)
    for begin in range(0, len(ordered), KEYS_PER_STEP):
        batch = ordered[begin : begin + KEYS_PER_STEP]
        ordered[begin : begin + KEYS_PER_STEP] = map(originals.pop, batch, batch)
        yield
    return tuple(ordered)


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
    return (yield from _sort_keys(keyspace, keyspace.matching_keys(pattern)))


@reads("GETPREFIX prefix")
def _get_prefix(keyspace: Keyspace, prefix: str) -> Steps[Result]:
    """
    Return each key that begins with *prefix* and holds a string, followed by its value.

    The keys are sorted.
    """
    # The escaped form has a special character for each byte that is not valid UTF-8. A prefix that
    # is longer than any key can be cut short, because no key matches it either way.
    escaped_prefix = keyspace.features.as_escaped(prefix)[: KEY_CHARACTERS_MAX + 1]
    pattern = escape_pattern(escaped_prefix) + "*"
    batches = keyspace.matching_keys(keyspace.features.from_escaped(pattern))
    key_names = yield from _sort_keys(keyspace, _filter_by_type(keyspace, STRING, batches))
    reply: list[str] = []
    characters_left = REPLY_CHARACTERS_MAX
    for begin in range(0, len(key_names), KEYS_PER_STEP):
        batch = key_names[begin : begin + KEYS_PER_STEP]
        pairs = [item for key in batch for item in (key, keyspace.get(key) or "")]
        reply += pairs
        characters_left -= sum(map(len, pairs))
        yield
    return tuple(reply) if characters_left >= 0 else REPLY_TOO_LONG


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
    key_names = yield from _sort_keys(keyspace, batches)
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
