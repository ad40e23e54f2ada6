"""
The replicated state machine's implementation of Redis's commands on sorted sets.

The commands on ranges are in ``sorted_set_ranges.py``.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from math import isnan
from typing import Any, NamedTuple, TypeAlias

from multipaxos.machines.chunking import sorted_in_chunks
from multipaxos.machines.collections.data_types import Set, SortedSet
from multipaxos.machines.commands.all_keys import SCAN_CONVERTERS
from multipaxos.machines.commands.collection_access import (
    SCAN_USAGE,
    collect_items,
    iter_items,
    parse_limit,
    parse_nonnegative_count,
    parse_positive_count,
    parse_signed_count,
    random_pairs_reply,
    remove_batch,
    scan_reply,
)
from multipaxos.machines.commands.numbers import format_double, parse_double
from multipaxos.machines.declaring.command_parser import NUMKEYS, int_at_least, parse_int
from multipaxos.machines.declaring.declarations import DeclarationTable
from multipaxos.machines.declaring.reply_shapes import (
    DOUBLE,
    MEMBER_AND_SCORE,
    PLAIN,
    SCORED_PAIRS,
    array,
)
from multipaxos.machines.keyspace.cost import OBJECT_BYTES
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.state_machine import CommandFailedError, Result

ScoredMember: TypeAlias = tuple[str, float]
"""A member and its score."""

SORT_COST = 2000
"""The cost, in estimated nanoseconds, of sorting one member of a reply."""
WITH_SCORES = {"WITHSCORES": SCORED_PAIRS}

# In a declaration, a "shape" gives the reply's RESP3 types. `is_cheap` skips the dry run that
# estimates the running time. `run_batch` executes several such commands on one key at once.
COMMANDS = DeclarationTable()
reads = COMMANDS.reads
writes = COMMANDS.writes


def members_reply(
    pairs: Iterable[ScoredMember], with_scores: str | None = "WITHSCORES"
) -> tuple[str, ...]:
    """Return the members of *pairs* as a result, each followed by its score if that is wanted."""
    if not with_scores:
        return tuple([member for member, _ in pairs])
    return tuple([item for member, score in pairs for item in (member, format_double(score))])


def store_sorted_set(keyspace: Keyspace, key: str, pairs: Sequence[ScoredMember]) -> int:
    """Replace whatever *key* holds with a sorted set of *pairs*; return its size."""
    keyspace.delete(key)
    return SortedSet(keyspace, key).update(pairs)


# ------------------------------------------------------------------------------------ named members


class AddConditions(NamedTuple):
    """
    The options NX, XX, GT and LT of ZADD.

    Each field is that keyword if it was given, or None.
    """

    only_new: str | None = None
    only_existing: str | None = None
    only_greater: str | None = None
    only_less: str | None = None

    def check(self) -> None:
        """Raise CommandFailedError if the options contradict each other."""
        if self.only_new and self.only_existing:
            raise CommandFailedError("ERR XX and NX options at the same time are not compatible")
        if sum(map(bool, (self.only_new, self.only_greater, self.only_less))) > 1:
            raise CommandFailedError(
                "ERR GT, LT, and/or NX options at the same time are not compatible"
            )

    def allow(self, old: float | None, new: float) -> bool:
        """Return whether a member with the *old* score, if any, may get the *new* one."""
        if old is None:
            return not self.only_existing
        return not (
            self.only_new or (self.only_greater and new <= old) or (self.only_less and new >= old)
        )


# ZADD's parsed arguments are its six options, and then alternating scores and members.
_OPTIONS = slice(6)
_SCORES = slice(6, None, 2)
_MEMBERS = slice(7, None, 2)


def _add_batch(keyspace: Keyspace, key: str, batch: list[Sequence[Any]]) -> list[int] | None:
    if any(any(arguments[_OPTIONS]) for arguments in batch):
        return None  # With options, each command depends on the scores that the others have set.
    pairs_per_command = (
        zip(arguments[_MEMBERS], arguments[_SCORES], strict=True) for arguments in batch
    )
    return SortedSet(keyspace, key).update_batch(pairs_per_command)


@writes(
    "ZADD key [NX] [XX] [GT] [LT] [CH] [INCR] score member [score member ...]",
    converters={"score": parse_double},
    reply_shape_by_option={"INCR": DOUBLE},
    is_cheap=True,
    run_batch=_add_batch,
)
def _add(keyspace: Keyspace, key: str, *arguments: Any) -> Result:
    if not any(arguments[_OPTIONS]):
        return SortedSet(keyspace, key).update(
            zip(arguments[_MEMBERS], arguments[_SCORES], strict=True)
        )
    *condition_options, counts_changes, increments = arguments[_OPTIONS]
    conditions = AddConditions(*condition_options)
    conditions.check()
    scored = zip(arguments[_SCORES], arguments[_MEMBERS], strict=True)
    if increments:
        (increment, member), *further_pairs = scored
        if further_pairs:
            raise CommandFailedError("ERR INCR option supports a single increment-element pair")
        return _increment(keyspace, key, increment, member, conditions)
    added, changed = add_conditionally(SortedSet(keyspace, key), scored, conditions)
    return changed if counts_changes else added


def add_conditionally(
    members: SortedSet, pairs: Iterable[tuple[float, str]], conditions: AddConditions
) -> tuple[int, int]:
    """
    Store each (score, member) pair in *pairs* if the *conditions* allow it.

    Return how many members were added, and how many were added or changed.
    """
    scores: dict[str, float] = {}
    changed = 0
    for score, member in pairs:
        old = scores[member] if member in scores else members.score(member)
        if score != old and conditions.allow(old, score):
            scores[member] = score
            changed += 1
    return members.update([*scores.items()]), changed


@writes(
    "ZINCRBY key increment member",
    converters={"increment": parse_double},
    reply_shape=DOUBLE,
    is_cheap=True,
)
def _increment(
    keyspace: Keyspace,
    key: str,
    increment: float,
    member: str,
    conditions: AddConditions | None = None,
) -> Result:
    members = SortedSet(keyspace, key)
    old = members.score(member)
    score = (old or 0.0) + increment
    if conditions and not conditions.allow(old, score):
        return None
    if isnan(score):
        raise CommandFailedError("ERR resulting score is not a number (NaN)")
    members.update([(member, score)])
    return format_double(score)


@writes("ZREM key member [member ...]", is_cheap=True, run_batch=partial(remove_batch, SortedSet))
def _remove(keyspace: Keyspace, key: str, *members: str) -> Result:
    return SortedSet(keyspace, key).remove(members)


@reads("ZMSCORE key member [member ...]", reply_shape=array(DOUBLE), is_cheap=True)
def _scores(keyspace: Keyspace, key: str, *members: str) -> tuple[str | None, ...]:
    scores = map(SortedSet(keyspace, key).score, members)
    return tuple([None if score is None else format_double(score) for score in scores])


@reads("ZSCORE key member", reply_shape=DOUBLE, is_cheap=True)
def _score(keyspace: Keyspace, key: str, member: str) -> Result:
    return _scores(keyspace, key, member)[0]


def _rank(side: str, keyspace: Keyspace, key: str, member: str, with_score: str = "") -> Result:
    members = SortedSet(keyspace, key)
    rank = members.rank(member)
    if rank is None:
        return None
    if side != "MIN":
        rank = len(members) - 1 - rank
    if with_score:
        return rank, _score(keyspace, key, member)
    return rank


for _name, _side in {"ZRANK": "MIN", "ZREVRANK": "MAX"}.items():
    reads(
        f"{_name} key member [WITHSCORE]",
        reply_shape_by_option={"WITHSCORE": MEMBER_AND_SCORE},
        is_cheap=True,
    )(partial(_rank, _side))


# -------------------------------------------------------------------------------------- any members


@reads("ZCARD key", is_cheap=True)
def _size(keyspace: Keyspace, key: str) -> Result:
    return len(SortedSet(keyspace, key))


def pop(keyspace: Keyspace, key: str, side: str, count: int) -> tuple[str, ...]:
    """Remove up to *count* members from the MIN or MAX *side*; return them with their scores."""
    members = SortedSet(keyspace, key)
    if side == "MIN":
        pairs = members.range(0, count)
    else:
        pairs = members.range(max(0, len(members) - count), len(members))[::-1]
    members.remove(members_reply(pairs, with_scores=None))
    return members_reply(pairs)


def _pop(side: str, keyspace: Keyspace, key: str, count: int = 1) -> Result:
    return pop(keyspace, key, side, count)


for _side in ("MIN", "MAX"):
    writes(
        f"ZPOP{_side} key [count]",
        converters={"count": parse_nonnegative_count},
        reply_shape=MEMBER_AND_SCORE,
        reply_shape_by_option={"count": SCORED_PAIRS},
        keeps_long_result_for_retry=True,
    )(partial(_pop, _side))


@writes(
    "ZMPOP numkeys key [key ...] MIN|MAX [COUNT count]",
    converters={"count": parse_positive_count},
    reply_shape=array(PLAIN, array(MEMBER_AND_SCORE)),
    keeps_long_result_for_retry=True,
)
def pop_first_nonempty(
    keyspace: Keyspace, key_names: tuple[str, ...], side: str, count: int | None
) -> Result:
    """
    Pop from the first key in *key_names* whose sorted set is not empty.

    Return that key, and the popped members with their scores.
    """
    for key in key_names:
        if popped := pop(keyspace, key, side, count or 1):
            return key, tuple(zip(popped[::2], popped[1::2], strict=True))
    return None


@reads(
    "ZRANDMEMBER key [count] [WITHSCORES] [DRAW draw]",
    converters={"count": parse_signed_count},
    reply_shape_by_option=WITH_SCORES,
)
def _random_members(keyspace: Keyspace, *arguments: Any) -> Result:
    return random_pairs_reply(SortedSet, format_double, keyspace, *arguments)


@reads(f"ZSCAN {SCAN_USAGE}", converters=SCAN_CONVERTERS)
def _scan(keyspace: Keyspace, key: str, *arguments: Any) -> Result:
    members = SortedSet(keyspace, key)
    return scan_reply(keyspace, members, lambda pair: members_reply([pair]), *arguments)


# ------------------------------------------------------------------------------ several sorted sets


class _Operand:
    """
    An input of ZUNION, ZINTER or ZDIFF, whose scores are multiplied by a *weight*.

    It is a sorted set, or a set whose members all count as having the score 1.
    """

    def __init__(self, keyspace: Keyspace, key: str, weight: float) -> None:
        self.members: Set | SortedSet
        if keyspace.type_name(key) == "set":
            self.members = Set(keyspace, key)
        else:
            self.members = SortedSet(keyspace, key)
        self.keyspace = keyspace
        self.weight = weight

    def __len__(self) -> int:
        return len(self.members)

    def __iter__(self) -> Iterator[ScoredMember]:
        if isinstance(self.members, Set):
            return ((member, self.weight) for member in iter_items(self.members))
        pairs = iter_items(self.members)
        return ((member, _nan_to_zero(self.weight * score)) for member, score in pairs)

    def score(self, member: str) -> float | None:
        if isinstance(self.members, Set):
            return self.weight if member in self.members else None
        score = self.members.score(member)
        return None if score is None else self.weight * score


def _nan_to_zero(score: float) -> float:
    return 0.0 if isnan(score) else score


_Aggregate: TypeAlias = Callable[[float, float], float]
_AGGREGATES: dict[str, _Aggregate] = {
    "SUM": lambda total, score: _nan_to_zero(total + score),
    "MIN": min,
    "MAX": max,
}


def _union(operands: Sequence[_Operand], aggregate: _Aggregate) -> Iterable[ScoredMember]:
    totals: dict[str, float] = {}
    # Begin with the smallest set, as Redis does, because the order of the terms affects how a sum
    # is rounded.
    for operand in sorted(operands, key=len):
        for member, score in operand:
            if member in totals:
                totals[member] = aggregate(totals[member], score)
            else:
                operand.keyspace.charge_memory(OBJECT_BYTES + len(member))
                totals[member] = score
    return totals.items()


def _intersection(operands: Sequence[_Operand], aggregate: _Aggregate) -> Iterator[ScoredMember]:
    smallest, *others = sorted(operands, key=len)
    for member, first in smallest:
        total = first
        for operand in others:
            if (score := operand.score(member)) is None:
                break
            total = aggregate(total, score)
        else:
            yield member, total


def _difference(operands: Sequence[_Operand], _: _Aggregate) -> Iterator[ScoredMember]:
    first, *others = operands
    return (
        (member, score)
        for member, score in first
        if all(other.score(member) is None for other in others)
    )


_Combine: TypeAlias = Callable[[Sequence[_Operand], _Aggregate], Iterable[ScoredMember]]


def _combine_sets(
    combine: _Combine,
    keyspace: Keyspace,
    key_names: tuple[str, ...],
    weights: tuple[float, ...] | None = None,
    aggregate: str | None = None,
) -> Iterable[ScoredMember]:
    weighted = zip(key_names, weights or [1.0] * len(key_names), strict=True)
    operands = [_Operand(keyspace, key, weight) for key, weight in weighted]
    return combine(operands, _AGGREGATES[aggregate or "SUM"])


def _combined_reply(combine: _Combine, keyspace: Keyspace, *arguments: Any) -> Result:
    *set_arguments, with_scores = arguments
    pairs = collect_items(keyspace, _combine_sets(combine, keyspace, *set_arguments))
    order = keyspace.as_latin1([member for member, _ in pairs])  # Ties are sorted bytewise.
    keyspace.add_command_cost(SORT_COST * len(pairs))
    scores = [score for _, score in pairs]
    ranked = sorted_in_chunks([*zip(scores, order, pairs, strict=True)])
    return members_reply([pair for _, _, pair in ranked], with_scores)


def _store(combine: _Combine, keyspace: Keyspace, destination: str, *arguments: Any) -> Result:
    pairs = collect_items(keyspace, _combine_sets(combine, keyspace, *arguments))
    return store_sorted_set(keyspace, destination, pairs)


def _converters_for(name: str) -> dict[str, Callable[[str], Any]]:
    weight = partial(parse_double, error="ERR weight value is not a float")
    no_key = f"ERR at least 1 input key is needed for '{name.lower()}' command"
    return {NUMKEYS: int_at_least(1, no_key, parse_int), "weight": weight, "limit": parse_limit}


_WEIGHTED_USAGE = f"{NUMKEYS} [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX]"
for _name, _combine, _usage in (
    ("ZUNION", _union, _WEIGHTED_USAGE),
    ("ZINTER", _intersection, _WEIGHTED_USAGE),
    ("ZDIFF", _difference, NUMKEYS),
):
    reads(
        f"{_name} {_usage} [WITHSCORES]",
        converters=_converters_for(_name),
        reply_shape_by_option=WITH_SCORES,
    )(partial(_combined_reply, _combine))
    _declare = writes(
        f"{_name}STORE destinationkey {_usage}", converters=_converters_for(f"{_name}STORE")
    )
    _declare(partial(_store, _combine))


@reads("ZINTERCARD numkeys key [key ...] [LIMIT limit]", converters=_converters_for("ZINTERCARD"))
def _intersection_size(keyspace: Keyspace, key_names: tuple[str, ...], limit: int | None) -> Result:
    return sum(1 for _ in islice(_combine_sets(_intersection, keyspace, key_names), limit or None))
