"""Redis's commands on ranges of sorted sets: by rank, by score, or by the members' bytes."""

from bisect import bisect_left, bisect_right
from collections.abc import Callable
from functools import partial
from typing import Any, TypeAlias

from multipaxos.machines.collections.kinds import SortedSet
from multipaxos.machines.commands.numbers import double
from multipaxos.machines.commands.selections import FEW, between
from multipaxos.machines.commands.sorted_sets import WITH_SCORES, Scored, listed, replace
from multipaxos.machines.declaring.declarations import Table
from multipaxos.machines.declaring.syntax import whole
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.state_machine import FailedError, Result
from multipaxos.machines.texts import bytes_of

Limit: TypeAlias = tuple[int, int] | None
"""
The (offset, count) of a LIMIT option, or None if no LIMIT was given. A negative count selects all
members from the offset on.
"""
_End: TypeAlias = Callable[[SortedSet], int]
"""A function that returns the rank at which a range begins or ends in a sorted set."""

COMMANDS = Table()
reads, writes = COMMANDS.reads, COMMANDS.writes

# ------------------------------------------------------------------------------------ finding ranks


def _by_score(word: str, *, is_upper: bool) -> _End:
    """Parse one end of a range of scores. A ``(`` before the score excludes it from the range."""
    number = word.removeprefix("(").lstrip(" ") or "0"
    score = double(number, "ERR min or max is not a float", may_round_off=True)
    return lambda members: members.below(score, inclusive=is_upper != word.startswith("("))


def _by_bytes(word: str, *, is_upper: bool) -> _End:
    """
    Parse one end of a BYLEX range: ``-``, ``+``, ``[member`` or ``(member``.

    As in Redis, the search assumes that the members are in the order of their bytes.
    """
    if word in ("-", "+"):
        return len if word == "+" else lambda _: 0
    if not word.startswith(("(", "[")):
        raise FailedError("ERR min or max not valid string range item")
    search = bisect_right if is_upper != word.startswith("(") else bisect_left

    def rank_in(members: SortedSet) -> int:
        def member_at(rank: int) -> bytes:
            return bytes_of(members.range(rank, rank + 1)[0][0])

        return search(range(len(members)), bytes_of(word)[1:], key=member_at)

    return rank_in


def _ranks(
    by: str | None, keys: Keyspace, key: str, low: str, high: str
) -> tuple[SortedSet, range]:
    """
    Open the sorted set at *key*, and return it with the ranks from *low* to *high*.

    *by* says what *low* and *high* are: scores for BYSCORE, members for BYLEX, and indices for
    None.
    """
    if by is None:
        start, stop, members = whole(low), whole(high), SortedSet(keys, key)
        return members, range(*between(start, stop, len(members)))
    parse = _by_score if by == "BYSCORE" else _by_bytes
    begin, end = parse(low, is_upper=False), parse(high, is_upper=True)
    members = SortedSet(keys, key)
    return members, range(begin(members), end(members))


def _select(
    keys: Keyspace,
    key: str,
    start: str,
    stop: str,
    by: str | None = None,
    backwards: str | None = None,
    limit: Limit = None,
) -> list[Scored]:
    offset, count = limit or (0, -1)
    if by is None and count != -1:
        raise FailedError(
            "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX"
        )
    members, ranks = _ranks(by, keys, key, *((stop, start) if by and backwards else (start, stop)))
    if by is None:
        ranks = range(len(members))[:: -1 if backwards else 1][ranks.start : ranks.stop]
    else:
        ranks = ranks[:: -1 if backwards else 1][offset:][: None if count < 0 else count]
    if not ranks or (by and offset < 0):
        return []
    lowest = min(ranks[0], ranks[-1])
    return members.range(lowest, lowest + len(ranks))[:: ranks.step]


# ----------------------------------------------------------------------------------------- commands

REMOVED_TOGETHER = 2**17
"""
More members are removed in parts, because freeing their copies at once would stall a server.

Versions with allowances must not do that, since it leaves other pages than they have logged.
"""
_KINDS = {"start": str, "stop": str, "offset": whole, "count": whole}
_LIMIT = "[LIMIT offset count]"
_RANGE = f"start stop [BYSCORE | BYLEX] [REV] {_LIMIT}"


@reads(f"ZRANGE key {_RANGE} [WITHSCORES]", kinds=_KINDS, shape_with=WITH_SCORES)
def _range(
    keys: Keyspace,
    key: str,
    start: str,
    stop: str,
    by: str | None = None,
    backwards: str | None = None,
    limit: Limit = None,
    with_scores: str | None = None,
) -> Result:
    if with_scores and by == "BYLEX":
        raise FailedError("ERR syntax error, WITHSCORES not supported in combination with BYLEX")
    return listed(_select(keys, key, start, stop, by, backwards, limit), with_scores)


def _range_by(by: str | None, backwards: str | None, keys: Keyspace, *arguments: Any) -> Result:
    key, start, stop, *options = arguments
    return _range(keys, key, start, stop, by, backwards, *options)


for _usage, _by, _backwards in (
    ("ZREVRANGE key start stop", None, "REV"),
    ("ZRANGEBYSCORE key min max", "BYSCORE", None),
    ("ZREVRANGEBYSCORE key max min", "BYSCORE", "REV"),
    ("ZRANGEBYLEX key min max", "BYLEX", None),
    ("ZREVRANGEBYLEX key max min", "BYLEX", "REV"),
):
    reads(f"{_usage} {_LIMIT} [WITHSCORES]", kinds=_KINDS, shape_with=WITH_SCORES)(
        partial(_range_by, _by, _backwards)
    )


@writes(f"ZRANGESTORE destinationkey sourcekey {_RANGE}", kinds=_KINDS)
def _store(keys: Keyspace, destination: str, *arguments: Any) -> Result:
    return replace(keys, destination, _select(keys, *arguments))


def _count(by: str, keys: Keyspace, key: str, low: str, high: str) -> Result:
    return len(_ranks(by, keys, key, low, high)[1])


def _remove(by: str | None, keys: Keyspace, key: str, low: str, high: str) -> Result:
    members, ranks = _ranks(by, keys, key, low, high)
    if len(members) - len(ranks) < len(members) // FEW:
        kept = members.range(0, ranks.start) + members.range(ranks.stop, len(members))
        members.clear()
        members.update(kept)
    elif len(ranks) <= REMOVED_TOGETHER or keys.coding.has_allowances:
        members.remove(listed(members.range(ranks.start, ranks.stop), None))
    else:
        for left in range(len(ranks), 0, -REMOVED_TOGETHER):
            end = ranks.start + min(left, REMOVED_TOGETHER)
            members.remove(listed(members.range(ranks.start, end), None))
    return len(ranks)


reads("ZCOUNT key min max", is_light=True)(partial(_count, "BYSCORE"))
reads("ZLEXCOUNT key min max", is_light=True)(partial(_count, "BYLEX"))
writes("ZREMRANGEBYRANK key start stop", kinds=_KINDS)(partial(_remove, None))
writes("ZREMRANGEBYSCORE key min max")(partial(_remove, "BYSCORE"))
writes("ZREMRANGEBYLEX key min max")(partial(_remove, "BYLEX"))
