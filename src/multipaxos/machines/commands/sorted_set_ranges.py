"""Redis's commands on ranges of sorted sets: by rank, by score, or by the members' bytes."""

from bisect import bisect_left, bisect_right
from collections.abc import Callable
from functools import partial
from typing import Any, TypeAlias

from multipaxos.machines.collections.data_types import SortedSet
from multipaxos.machines.commands.collection_access import REBUILD_DIVISOR, slice_bounds
from multipaxos.machines.commands.numbers import parse_double
from multipaxos.machines.commands.sorted_sets import (
    WITH_SCORES,
    ScoredMember,
    members_reply,
    store_sorted_set,
)
from multipaxos.machines.declaring.command_parser import parse_int
from multipaxos.machines.declaring.declarations import DeclarationTable
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.state_machine import CommandFailedError, Result
from multipaxos.machines.texts import bytes_of

Limit: TypeAlias = tuple[int, int] | None
"""
The (offset, count) of a LIMIT option, or None if no LIMIT was given. A negative count selects all
members from the offset on.
"""
_RangeBound: TypeAlias = Callable[[SortedSet], int]
"""A function that returns the rank at which a range begins or ends in a sorted set."""

COMMANDS = DeclarationTable()
reads = COMMANDS.reads
writes = COMMANDS.writes

# ------------------------------------------------------------------------------------ finding ranks


def _parse_score_bound(argument: str, *, is_upper: bool) -> _RangeBound:
    """Parse one end of a range of scores. A ``(`` before the score excludes it from the range."""
    number = argument.removeprefix("(").lstrip(" ") or "0"
    score = parse_double(number, "ERR min or max is not a float", allows_out_of_range=True)
    counts_equal_scores = is_upper != argument.startswith("(")
    return lambda members: members.count_below(score, inclusive=counts_equal_scores)


def _parse_lex_bound(argument: str, *, is_upper: bool) -> _RangeBound:
    """
    Parse one end of a BYLEX range: ``-``, ``+``, ``[member`` or ``(member``.

    As in Redis, the search assumes that the members are in the order of their bytes.
    """
    if argument == "-":
        return lambda _: 0
    if argument == "+":
        return len
    if not argument.startswith(("(", "[")):
        raise CommandFailedError("ERR min or max not valid string range item")
    search = bisect_right if is_upper != argument.startswith("(") else bisect_left

    def rank_in(members: SortedSet) -> int:
        def member_at(rank: int) -> bytes:
            member, _ = members.range(rank, rank + 1)[0]
            return bytes_of(member)

        return search(range(len(members)), bytes_of(argument)[1:], key=member_at)

    return rank_in


def _open_rank_range(
    range_type: str | None, keyspace: Keyspace, key: str, low: str, high: str
) -> tuple[SortedSet, range]:
    """
    Open the sorted set at *key*, and return it with the ranks from *low* to *high*.

    *range_type* says what *low* and *high* are: scores for BYSCORE, members for BYLEX, and indices
    for None.
    """
    if range_type is None:
        start = parse_int(low)
        stop = parse_int(high)
        members = SortedSet(keyspace, key)
        return members, range(*slice_bounds(start, stop, len(members)))
    parse = _parse_score_bound if range_type == "BYSCORE" else _parse_lex_bound
    begin = parse(low, is_upper=False)
    end = parse(high, is_upper=True)
    members = SortedSet(keyspace, key)
    return members, range(begin(members), end(members))


def _select(
    keyspace: Keyspace,
    key: str,
    start: str,
    stop: str,
    range_type: str | None = None,
    backwards: str | None = None,
    limit: Limit = None,
) -> list[ScoredMember]:
    offset, count = limit or (0, -1)
    if range_type is None and count != -1:
        raise CommandFailedError(
            "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX"
        )
    if range_type and backwards:
        start, stop = stop, start
    members, ranks = _open_rank_range(range_type, keyspace, key, start, stop)
    step = -1 if backwards else 1
    if range_type is None:
        ranks = range(len(members))[::step][ranks.start : ranks.stop]
    else:
        ranks = ranks[::step][offset:]
        if count >= 0:
            ranks = ranks[:count]
    if not ranks or (range_type and offset < 0):
        return []
    lowest = min(ranks[0], ranks[-1])
    return members.range(lowest, lowest + len(ranks))[:: ranks.step]


# ----------------------------------------------------------------------------------------- commands

REMOVAL_BATCH_SIZE = 2**17
"""
The most members that are removed at once. Freeing the copies of more would stall a server.

Old versions of the state machine (``has_legacy_cost_limits``) must not remove in batches: the set's
B+ tree would differ from the tree that they built when the command was first applied.
"""
_CONVERTERS = {"start": str, "stop": str, "offset": parse_int, "count": parse_int}
_LIMIT = "[LIMIT offset count]"
_RANGE = f"start stop [BYSCORE | BYLEX] [REV] {_LIMIT}"


@reads(
    f"ZRANGE key {_RANGE} [WITHSCORES]", converters=_CONVERTERS, reply_shape_by_option=WITH_SCORES
)
def _range(
    keyspace: Keyspace,
    key: str,
    start: str,
    stop: str,
    range_type: str | None = None,
    backwards: str | None = None,
    limit: Limit = None,
    with_scores: str | None = None,
) -> Result:
    if with_scores and range_type == "BYLEX":
        raise CommandFailedError(
            "ERR syntax error, WITHSCORES not supported in combination with BYLEX"
        )
    pairs = _select(keyspace, key, start, stop, range_type, backwards, limit)
    return members_reply(pairs, with_scores)


def _range_by(
    range_type: str | None, backwards: str | None, keyspace: Keyspace, *arguments: Any
) -> Result:
    key, start, stop, *options = arguments
    return _range(keyspace, key, start, stop, range_type, backwards, *options)


for _usage, _by, _backwards in (
    ("ZREVRANGE key start stop", None, "REV"),
    ("ZRANGEBYSCORE key min max", "BYSCORE", None),
    ("ZREVRANGEBYSCORE key max min", "BYSCORE", "REV"),
    ("ZRANGEBYLEX key min max", "BYLEX", None),
    ("ZREVRANGEBYLEX key max min", "BYLEX", "REV"),
):
    _declare = reads(
        f"{_usage} {_LIMIT} [WITHSCORES]", converters=_CONVERTERS, reply_shape_by_option=WITH_SCORES
    )
    _declare(partial(_range_by, _by, _backwards))


@writes(f"ZRANGESTORE destinationkey sourcekey {_RANGE}", converters=_CONVERTERS)
def _store(keyspace: Keyspace, destination: str, *arguments: Any) -> Result:
    return store_sorted_set(keyspace, destination, _select(keyspace, *arguments))


def _count(range_type: str, keyspace: Keyspace, key: str, low: str, high: str) -> Result:
    _, ranks = _open_rank_range(range_type, keyspace, key, low, high)
    return len(ranks)


def _remove(range_type: str | None, keyspace: Keyspace, key: str, low: str, high: str) -> Result:
    members, ranks = _open_rank_range(range_type, keyspace, key, low, high)
    if len(members) - len(ranks) < len(members) // REBUILD_DIVISOR:
        # Clearing takes constant time, so rebuilding is quicker if few members remain.
        survivors = members.range(0, ranks.start) + members.range(ranks.stop, len(members))
        members.clear()
        members.update(survivors)
    elif len(ranks) <= REMOVAL_BATCH_SIZE or keyspace.features.has_legacy_cost_limits:
        members.remove(members_reply(members.range(ranks.start, ranks.stop), None))
    else:
        for remaining in range(len(ranks), 0, -REMOVAL_BATCH_SIZE):
            end = ranks.start + min(remaining, REMOVAL_BATCH_SIZE)
            members.remove(members_reply(members.range(ranks.start, end), None))
    return len(ranks)


# A cheap command neither copies a value nor visits all keys.
reads("ZCOUNT key min max", is_cheap=True)(partial(_count, "BYSCORE"))
reads("ZLEXCOUNT key min max", is_cheap=True)(partial(_count, "BYLEX"))
writes("ZREMRANGEBYRANK key start stop", converters=_CONVERTERS)(partial(_remove, None))
writes("ZREMRANGEBYSCORE key min max")(partial(_remove, "BYSCORE"))
writes("ZREMRANGEBYLEX key min max")(partial(_remove, "BYLEX"))
