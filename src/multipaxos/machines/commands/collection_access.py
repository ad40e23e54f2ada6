"""
Shared code for Redis commands that select from a collection: by index, at random, or by scan.

Commands report their cost and memory to the keyspace, which limits both.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from hashlib import blake2b
from itertools import compress
from typing import Any, TypeVar

from multipaxos.machines.collections.data_types import (
    ELEMENT_COST,
    Collection,
    Hash,
    Set,
    SortedSet,
)
from multipaxos.machines.commands.all_keys import SCAN_COUNT_DEFAULT
from multipaxos.machines.commands.object_encoding import items_if_compact
from multipaxos.machines.declaring.command_parser import SYNTAX_ERROR, int_at_least, parse_int
from multipaxos.machines.keyspace.cost import OBJECT_BYTES
from multipaxos.machines.keyspace.entries import INTEGER_MAX
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.state_machine import CommandFailedError, Result
from multipaxos.machines.texts.patterns import cost_to_compile, cost_to_match, matcher

T = TypeVar("T")
Item = TypeVar("Item", bound=str | tuple[Any, ...])

RANDOM_PICK_COST = 5000
"""The cost, in estimated nanoseconds, of choosing one random position."""
parse_nonnegative_count = int_at_least(0, "ERR value is out of range, must be positive")
"""The parser for the count argument of LPOP and similar commands. It rejects a negative count."""
parse_positive_count = int_at_least(1, "ERR count should be greater than 0")
"""The parser for the COUNT option of LMPOP and similar commands. It rejects a count below 1."""
parse_limit = int_at_least(0, "ERR LIMIT can't be negative")
"""The parser for the LIMIT option of SINTERCARD and ZINTERCARD. A limit of 0 means no limit."""
_SIGNED_RANGE_ERROR = (
    f"ERR value is out of range, value must between {-INTEGER_MAX} and {INTEGER_MAX}"
)
parse_signed_count = int_at_least(-INTEGER_MAX, _SIGNED_RANGE_ERROR, parse_int)
"""
The parser for a count that may be negative, as in LREM. Both the count and its negation must fit
into a signed 64-bit integer.
"""
COLLECTED_ITEM_BYTES = 250
"""The memory of a member that a search has found, apart from its characters."""
READ_BATCH_SIZE = 256
REBUILD_DIVISOR = 4
"""
The threshold for rebuilding a collection: if a removal keeps less than 1/REBUILD_DIVISOR of the
elements, the key is deleted and the remaining elements are added again.

That is quicker than removing the others, because deleting a whole key takes constant time.
"""
SCAN_USAGE = "key cursor [MATCH pattern] [COUNT count]"
"""The part of the usage line that HSCAN, SSCAN and ZSCAN share."""


def slice_bounds(start: int, stop: int, length: int) -> tuple[int, int]:
    """
    Convert Redis' indices, where *stop* is included and -1 is the last, to a slice's bounds.

    >>> slice_bounds(1, -1, 5), slice_bounds(-9, 9, 5), slice_bounds(3, 1, 5)
    ((1, 5), (0, 5), (3, 3))
    """
    if start < 0:
        start += length
    if stop < 0:
        stop += length
    begin = min(length, max(0, start))
    end = max(begin, min(length, stop + 1))
    return begin, end


def iter_items(collection: Collection[T], positions: range | None = None) -> Iterator[T]:
    """
    Yield all elements, or only the elements at *positions*.

    They are read in batches, so a caller that stops early saves the cost of the rest. Their memory
    is not tracked. A caller that keeps them must track it, as :func:`collect_items` does.
    """
    if positions is None:
        positions = range(len(collection))
    for begin in positions[::READ_BATCH_SIZE]:
        yield from collection.range_without_memory_charge(
            begin, min(positions.stop, begin + READ_BATCH_SIZE)
        )


def collect_items(keyspace: Keyspace, items: Iterable[Item]) -> list[Item]:
    """Return a list of *items* (members, or tuples with the member first); track their memory."""
    collected = []
    for item in items:
        member = item if isinstance(item, str) else item[0]
        keyspace.charge_memory(COLLECTED_ITEM_BYTES + len(member))
        collected.append(item)
    return collected


def random_sample(
    keyspace: Keyspace, collection: Collection[T], count: int, seed: int | None
) -> list[T]:
    """
    Return up to *count* distinct random elements.

    If *count* is negative, return exactly ``-count`` elements, which may repeat. The choice depends
    only on the *seed*, so it is the same on every server and in every version of Python.
    """
    length = len(collection)
    if count >= length or not length:
        return collection.range(0, length)
    keyspace.add_command_cost((RANDOM_PICK_COST + ELEMENT_COST) * abs(count))
    keyspace.charge_memory(OBJECT_BYTES * abs(count))
    sample: list[T] = []
    swapped: dict[int, int] = {}
    for step in range(abs(count)):
        digest = blake2b(b"%d %d" % (seed or 0, step), digest_size=8).digest()
        number = int.from_bytes(digest)
        if count < 0:
            position = number % length
        else:
            # Avoid repeats by running only the first *count* steps of a Fisher-Yates shuffle.
            other = step + number % (length - step)
            position = swapped.get(other, other)
            swapped[other] = swapped.get(step, step)
        sample += collection.range(position, position + 1)
    return sample


def remove_batch(
    collection_class: type[Set | Hash | SortedSet],
    keyspace: Keyspace,
    key: str,
    batch: list[Sequence[str]],
) -> list[int]:
    """Run a *batch* of SREM, HDEL or ZREM on a collection of the class *collection_class*."""
    return collection_class(keyspace, key).remove_batch(batch)


def random_pairs_reply(
    collection_class: type[Collection[tuple[str, T]]],
    format_value: Callable[[T], str],
    keyspace: Keyspace,
    key: str,
    count: int | None = None,
    with_values: str | None = None,
    seed: int | None = None,
) -> Result:
    """
    Run HRANDFIELD or ZRANDMEMBER, on a collection of the class *collection_class*.

    *format_value* converts a value or a score for the reply.
    """
    if with_values and count is None:
        raise CommandFailedError(SYNTAX_ERROR)
    if with_values and abs(count or 0) > INTEGER_MAX // 2:
        raise CommandFailedError("ERR value is out of range")
    sample_size = 1 if count is None else count
    pairs = random_sample(keyspace, collection_class(keyspace, key), sample_size, seed)
    if count is None:
        return pairs[0][0] if pairs else None
    if with_values:
        return tuple([string for name, value in pairs for string in (name, format_value(value))])
    return tuple([name for name, _ in pairs])


def scan_reply(
    keyspace: Keyspace,
    collection: Set | Hash | SortedSet,
    format_item: Callable[[Any], Iterable[str]],
    cursor: int,
    pattern: str | None = None,
    count: int | None = None,
) -> Result:
    """
    Return the reply to one call of HSCAN, SSCAN or ZSCAN.

    *format_item* converts an item into its strings for the reply. An item is returned only if the
    first of its strings matches *pattern*.
    """
    items = None if cursor else items_if_compact(keyspace, collection)
    scanned_items: Iterable[Any]
    if items:
        # Like Redis, return a small collection in a single call. The cursor stays 0.
        scanned_items = items
    else:
        cursor, scanned_items = collection.scan(cursor, count or SCAN_COUNT_DEFAULT)
    rows = [(*format_item(item),) for item in scanned_items]
    if pattern is not None:
        # Match byte by byte, as Redis does: in Latin-1, each byte is one character.
        pattern = keyspace.features.as_latin1(pattern)
        members = keyspace.as_latin1([row[0] for row in rows])
        per_name, per_character = cost_to_match(pattern)
        cost = per_name * len(members) + per_character * sum(map(len, members))
        keyspace.add_command_cost(cost_to_compile(pattern) + cost)
        rows = [*compress(rows, map(matcher(pattern), members))]
    return str(cursor), tuple([string for row in rows for string in row])
