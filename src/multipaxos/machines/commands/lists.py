"""The replicated state machine's implementation of Redis's commands on lists."""

from collections.abc import Iterator, Sequence
from functools import partial
from itertools import accumulate, chain, groupby, islice

from multipaxos.machines.collections.data_types import List
from multipaxos.machines.commands.collection_access import (
    READ_BATCH_SIZE,
    REBUILD_DIVISOR,
    parse_nonnegative_count,
    parse_positive_count,
    parse_signed_count,
    slice_bounds,
)
from multipaxos.machines.declaring.command_parser import int_at_least, parse_int
from multipaxos.machines.declaring.declarations import DeclarationTable
from multipaxos.machines.declaring.reply_shapes import ARRAY
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.state_machine import CommandFailedError, Result

POSITION_BYTES = 40
"""The memory of a position that a search has found."""

# ``reads`` and ``writes`` register a command by its syntax. ``is_cheap`` skips the estimate of its
# running time.
# ``run_batch`` executes several such commands on one key at once.
COMMANDS = DeclarationTable()
reads = COMMANDS.reads
writes = COMMANDS.writes

# ----------------------------------------------------------------------------------------- the ends


def _push_elements(items: List, side: str, elements: tuple[str, ...]) -> int:
    length = len(items)
    if side == "LEFT":
        items.splice(0, 0, elements[::-1])
    else:
        items.splice(length, length, elements)
    return length + len(elements)


def _pop_elements(items: List, side: str, count: int) -> tuple[str, ...]:
    length = len(items)
    if side == "LEFT":
        return tuple(items.pop_range(0, min(count, length)))
    return tuple(reversed(items.pop_range(max(0, length - count), length)))


def pop(keyspace: Keyspace, key: str, side: str, count: int) -> tuple[str, ...]:
    """Remove up to *count* elements from the LEFT or RIGHT *side* of a list, and return them."""
    return _pop_elements(List(keyspace, key), side, count)


def _push(side: str, keyspace: Keyspace, key: str, *elements: str) -> Result:
    return _push_elements(List(keyspace, key), side, elements)


def _push_batch(side: str, keyspace: Keyspace, key: str, batch: list[Sequence[str]]) -> list[int]:
    items = List(keyspace, key)
    lengths = [*accumulate(map(len, batch), initial=len(items))]
    _push_elements(items, side, tuple(chain.from_iterable(batch)))
    return lengths[1:]


def _push_if_exists(side: str, keyspace: Keyspace, key: str, *elements: str) -> Result:
    items = List(keyspace, key)
    return _push_elements(items, side, elements) if items else 0


def _pop(side: str, keyspace: Keyspace, key: str, count: int | None = None) -> Result:
    items = List(keyspace, key)
    if not items:
        return None
    if count is None:
        return _pop_elements(items, side, 1)[0]
    return _pop_elements(items, side, count)


for _side in ("LEFT", "RIGHT"):
    _push_name = f"{_side[0]}PUSH"
    _pop_usage = f"{_side[0]}POP key [count]"
    writes(
        f"{_push_name} key element [element ...]",
        is_cheap=True,
        run_batch=partial(_push_batch, _side),
    )(partial(_push, _side))
    _declare = writes(f"{_push_name}X key element [element ...]", is_cheap=True)
    _declare(partial(_push_if_exists, _side))
    writes(
        _pop_usage,
        converters={"count": parse_nonnegative_count},
        reply_shape_by_option={"count": ARRAY},
        keeps_long_result_for_retry=True,
    )(partial(_pop, _side))


@writes(
    "LMPOP numkeys key [key ...] LEFT|RIGHT [COUNT count]",
    converters={"count": parse_positive_count},
    reply_shape=ARRAY,
    keeps_long_result_for_retry=True,
)
def pop_first_nonempty(
    keyspace: Keyspace, key_names: tuple[str, ...], side: str, count: int | None
) -> Result:
    """Pop from the first non-empty list in *key_names*; return its key and the popped elements."""
    for key in key_names:
        if popped := pop(keyspace, key, side, count or 1):
            return key, popped
    return None


@writes(
    "LMOVE sourcekey destinationkey LEFT|RIGHT LEFT|RIGHT",
    "RPOPLPUSH sourcekey destinationkey",
    keeps_long_result_for_retry=True,
)
def move(
    keyspace: Keyspace,
    source: str,
    destination: str,
    from_side: str = "RIGHT",
    to_side: str = "LEFT",
) -> Result:
    """
    Move an element from one end of *source* to one end of *destination*, and return it.

    Both may be the same list.
    """
    items = List(keyspace, source)
    if not items:
        return None
    destination_items = items if destination == source else List(keyspace, destination)
    moved = _pop_elements(items, from_side, 1)
    _push_elements(destination_items, to_side, moved)
    return moved[0]


# ----------------------------------------------------------------------------------------- by index


@reads("LLEN key", is_cheap=True)
def _length(keyspace: Keyspace, key: str) -> Result:
    return len(List(keyspace, key))


@reads("LRANGE key start stop")
def _range(keyspace: Keyspace, key: str, start: int, stop: int) -> Result:
    items = List(keyspace, key)
    return tuple(items.range(*slice_bounds(start, stop, len(items))))


def _parse_index(items: List, argument: str) -> int | None:
    index = parse_int(argument)
    return index % len(items) if -len(items) <= index < len(items) else None


@reads("LINDEX key index", is_cheap=True)
def _get(keyspace: Keyspace, key: str, index: str) -> Result:
    items = List(keyspace, key)
    position = _parse_index(items, index) if items else None
    return None if position is None else items.range(position, position + 1)[0]


@writes("LSET key index element", is_cheap=True)
def _set(keyspace: Keyspace, key: str, index: str, element: str) -> Result:
    items = List(keyspace, key)
    if not items:
        raise CommandFailedError("ERR no such key")
    position = _parse_index(items, index)
    if position is None:
        raise CommandFailedError("ERR index out of range")
    items.splice(position, position + 1, (element,))
    return True


@writes("LTRIM key start stop")
def _trim(keyspace: Keyspace, key: str, start: int, stop: int) -> Result:
    items = List(keyspace, key)
    begin, end = slice_bounds(start, stop, len(items))
    if items:
        keyspace.touch(key)  # As in Redis, this aborts a WATCH even if no element is removed.
    if end - begin < len(items) // REBUILD_DIVISOR:
        # Clearing takes constant time, so rebuilding is quicker if few elements remain.
        remaining = items.range(begin, end)
        items.clear()
        items.splice(0, 0, remaining)
    else:
        items.splice(end, len(items))
        items.splice(0, begin)
    return True


# --------------------------------------------------------------------------------------- by element


def _find_positions(
    keyspace: Keyspace, items: List, element: str, *, backwards: bool, comparisons_max: int = 0
) -> Iterator[int]:
    """Yield the positions of *element*. A *comparisons_max* of 0 means no limit."""
    step = -1 if backwards else 1
    positions = range(len(items))[::step][: comparisons_max or None]
    candidates = reversed(items) if backwards else items
    for position, item in zip(positions, candidates, strict=False):
        if item == element:
            keyspace.charge_memory(POSITION_BYTES)
            yield position


@writes("LINSERT key BEFORE|AFTER pivot element")
def _insert(keyspace: Keyspace, key: str, where: str, pivot: str, element: str) -> Result:
    items = List(keyspace, key)
    position = next(_find_positions(keyspace, items, pivot, backwards=False), None)
    if position is None:
        return -1 if items else 0
    if where == "AFTER":
        position += 1
    items.splice(position, position, (element,))
    return len(items)


@writes("LREM key count element", converters={"count": parse_signed_count})
def _remove(keyspace: Keyspace, key: str, count: int, element: str) -> Result:
    items = List(keyspace, key)
    matches = _find_positions(keyspace, items, element, backwards=count < 0)
    positions = sorted(islice(matches, abs(count) or None))
    # Remove from the end, so that the remaining positions stay valid.
    for _, group in groupby(reversed(positions), lambda position: position // READ_BATCH_SIZE):
        nearby = [*group]
        first = nearby[-1]
        last = nearby[0]
        others = [
            item for item in items.range_without_memory_charge(first, last + 1) if item != element
        ]
        items.splice(first, last + 1, others)
    return len(positions)


def _parse_rank(argument: str) -> int:
    if not parse_signed_count(argument):
        raise CommandFailedError(
            "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... "
            "or use negative to start from the end of the list"
        )
    return int(argument)


@reads(
    "LPOS key element [RANK rank] [COUNT count] [MAXLEN length]",
    converters={
        "rank": _parse_rank,
        "count": int_at_least(0, "ERR COUNT can't be negative"),
        "length": int_at_least(0, "ERR MAXLEN can't be negative"),
    },
)
def _find(
    keyspace: Keyspace,
    key: str,
    element: str,
    rank: int | None = None,
    count: int | None = None,
    comparisons_max: int | None = None,
) -> Result:
    rank = rank or 1
    positions = _find_positions(
        keyspace,
        List(keyspace, key),
        element,
        backwards=rank < 0,
        comparisons_max=comparisons_max or 0,
    )
    matches = islice(positions, abs(rank) - 1, None)
    if count is None:
        return next(matches, None)
    return tuple(islice(matches, count or None))
