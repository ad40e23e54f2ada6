"""
The commands that concern all keys of a database, such as KEYS, SCAN and FLUSHDB.

Those that visit the keys are generators that yield after each batch of keys, so that the server can
serve other clients in between.
"""

from collections.abc import Iterable, Iterator
from zlib import crc32

from multipaxos.machines.declaring.declarations import Table
from multipaxos.machines.declaring.syntax import KEY_CHARACTERS_MAX, SYNTAX, at_least, whole
from multipaxos.machines.keyspace.databases import FLUSHALL
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.keyspace.pages import STRING
from multipaxos.machines.keyspace.steps import KEYS_TOGETHER, Steps, in_order
from multipaxos.machines.state_machine import FailedError, Result
from multipaxos.machines.texts.patterns import literal
from multipaxos.machines.texts.sizes import REPLY_CHARACTERS_MAX, TOO_LONG

SCAN_COUNT = 10
"""The approximate number of keys that a SCAN returns by default."""
SCAN_STEPS_MAX = 64
"""
The maximum number of calls that a full SCAN takes.

The number is limited because every single call may have to visit all keys.
"""
CURSORS = 2**32
"""
The number of possible cursors. SCAN visits keys in the order of their checksums, and a cursor is
the checksum at which it continues.
"""

COMMANDS = Table()
reads, writes = COMMANDS.reads, COMMANDS.writes


def _sorted(keys: Keyspace, groups: Iterable[list[str]]) -> Steps[tuple[str, ...]]:
    """Return the keys in *groups*, in the order of their bytes."""
    found: list[str] = []
    unspelled: dict[str, str] = {}
    for some in groups:
        spelled = keys.spelled(some)
        found += spelled
        unspelled.update(() if spelled is some else zip(spelled, some, strict=True))
        yield
    ordered = yield from in_order(found)
    for begin in range(0, len(ordered) if unspelled else 0, KEYS_TOGETHER):
        some = ordered[begin : begin + KEYS_TOGETHER]
        ordered[begin : begin + KEYS_TOGETHER] = map(unspelled.pop, some, some)
        yield
    return tuple(ordered)


def _of_kind(keys: Keyspace, kind: str, groups: Iterator[list[str]]) -> Iterator[list[str]]:
    if not keys.coding.heads:
        # The cluster runs an old version of the commands, in which every value is a string. A
        # search for any other type finds nothing, so it need not visit the keys.
        return groups if kind == STRING else iter(())
    return ([key for key in some if keys.kind(key) == kind] for some in groups)


@reads("KEYS pattern")
def _keys(keys: Keyspace, pattern: str) -> Steps[Result]:
    return (yield from _sorted(keys, keys.matching(pattern)))


@reads("GETPREFIX prefix")
def _get_prefix(keys: Keyspace, prefix: str) -> Steps[Result]:
    """
    Return each key that begins with *prefix* and holds a string, followed by its value.

    The keys are sorted.
    """
    pattern = literal(keys.coding.as_escaped(prefix)[: KEY_CHARACTERS_MAX + 1]) + "*"
    groups = keys.matching(keys.coding.from_escaped(pattern))
    names = yield from _sorted(keys, _of_kind(keys, STRING, groups))
    found: list[str] = []
    characters_left = REPLY_CHARACTERS_MAX
    for begin in range(0, len(names), KEYS_TOGETHER):
        some = names[begin : begin + KEYS_TOGETHER]
        pairs = [part for key in some for part in (key, keys.get(key) or "")]
        found += pairs
        characters_left -= sum(map(len, pairs))
        yield
    return tuple(found) if characters_left >= 0 else TOO_LONG


def _cursor(word: str) -> int:
    is_number = word.isascii() and word.isdigit() and len(word) <= len(str(CURSORS))
    if not is_number or int(word) >= CURSORS:
        raise FailedError("ERR invalid cursor")
    return int(word)


SCAN_KINDS = {"cursor": _cursor, "count": at_least(1, SYNTAX, whole)}


@reads("SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]", kinds=SCAN_KINDS)
def _scan(
    keys: Keyspace,
    cursor: int,
    pattern: str | None = None,
    count: int | None = None,
    kind: str | None = None,
) -> Steps[Result]:
    calls = min(SCAN_STEPS_MAX, max(1, keys.count() // (count or SCAN_COUNT)))
    part = range(cursor, min(CURSORS, cursor + CURSORS // calls))
    groups = keys.matching("*" if pattern is None else pattern, part)
    if kind is not None:
        groups = _of_kind(keys, kind.lower() if kind.isascii() else kind, groups)
    return str(part.stop % CURSORS), (yield from _sorted(keys, groups))


@reads("RANDOMKEY [draw]")
def _any_key(keys: Keyspace, draw: int = 0) -> Steps[Result]:
    """
    Return a random key; None if the database is empty.

    The random number *draw* is part of the replicated command, so all servers pick the same key.
    """
    nearest: list[tuple[int, str]] = []
    for some in keys.matching("*"):
        nearest += [(crc32(key.encode()) ^ draw, key) for key in some]
        nearest = [min(nearest)] if nearest else []
        yield
    return nearest[0][1] if nearest else None


@reads("DBSIZE", is_light=True)
def _size(keys: Keyspace) -> Result:
    return keys.count()


@writes("FLUSHDB [ASYNC | SYNC]", is_light=True)
def _clear(keys: Keyspace, _: str | None = None) -> Result:
    keys.clear()
    return True


@writes(f"{FLUSHALL} [ASYNC | SYNC]", is_light=True)
def _clear_all(keys: Keyspace, _: str | None = None) -> Result:
    keys.clear_all()
    return True
