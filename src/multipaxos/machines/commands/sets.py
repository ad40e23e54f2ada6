"""The replicated state machine's implementation of Redis's commands on sets."""

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import chain, filterfalse, islice
from typing import Any, NoReturn, TypeAlias

from multipaxos.machines.collections.data_types import Set
from multipaxos.machines.commands.all_keys import SCAN_CONVERTERS
from multipaxos.machines.commands.collection_access import (
    SCAN_USAGE,
    collect_items,
    iter_items,
    parse_limit,
    parse_nonnegative_count,
    parse_signed_count,
    random_sample,
    remove_batch,
    scan_reply,
)
from multipaxos.machines.commands.object_encoding import sort_if_intset
from multipaxos.machines.declaring.command_parser import MISSING_KEYS
from multipaxos.machines.declaring.declarations import DeclarationTable
from multipaxos.machines.declaring.reply_shapes import SET
from multipaxos.machines.keyspace.keyspace import Keyspace
from multipaxos.machines.state_machine import CommandFailedError, Result

COMMANDS = DeclarationTable()
reads = COMMANDS.reads
writes = COMMANDS.writes

# ------------------------------------------------------------------------------------------ one set


def _add_batch(keyspace: Keyspace, key: str, batch: list[Sequence[str]]) -> list[int]:
    return Set(keyspace, key).update_batch(batch)


@writes("SADD key member [member ...]", is_cheap=True, run_batch=_add_batch)
def _add(keyspace: Keyspace, key: str, *members: str) -> Result:
    return Set(keyspace, key).update(members)


@writes("SREM key member [member ...]", is_cheap=True, run_batch=partial(remove_batch, Set))
def _remove(keyspace: Keyspace, key: str, *members: str) -> Result:
    return Set(keyspace, key).remove(members)


@reads("SISMEMBER key member", is_cheap=True)
def _is_member(keyspace: Keyspace, key: str, member: str) -> Result:
    return int(member in Set(keyspace, key))


@reads("SMISMEMBER key member [member ...]", is_cheap=True)
def _are_members(keyspace: Keyspace, key: str, *members: str) -> Result:
    collection = Set(keyspace, key)
    return tuple([int(member in collection) for member in members])


@reads("SCARD key", is_cheap=True)
def _size(keyspace: Keyspace, key: str) -> Result:
    return len(Set(keyspace, key))


@reads("SMEMBERS key", reply_shape=SET)
def _members(keyspace: Keyspace, key: str) -> Result:
    return _members_reply(keyspace, Set(keyspace, key).all())


def _members_reply(keyspace: Keyspace, members: list[str]) -> tuple[str, ...]:
    """Return *members* as a result. As in Redis, a small set of integers is sorted by value."""
    return tuple(sort_if_intset(keyspace, members) or members)


def _sample_reply(keyspace: Keyspace, members: list[str], count: int | None, size: int) -> Result:
    """Return the reply for *members* that were chosen at random from a set of this *size*."""
    if count is None:
        return next(iter(members), None)
    return _members_reply(keyspace, members) if count >= size else tuple(members)


@reads("SRANDMEMBER key [count] [DRAW draw]", converters={"count": parse_signed_count})
def _random_members(
    keyspace: Keyspace, key: str, count: int | None = None, seed: int | None = None
) -> Result:
    collection = Set(keyspace, key)
    sample_size = 1 if count is None else count
    members = random_sample(keyspace, collection, sample_size, seed)
    return _sample_reply(keyspace, members, count, len(collection))


@writes(
    "SPOP key [count] [DRAW draw]",
    converters={"count": parse_nonnegative_count},
    reply_shape_by_option={"count": SET},
    keeps_long_result_for_retry=True,
)
def _pop(keyspace: Keyspace, key: str, count: int | None = None, seed: int | None = None) -> Result:
    collection = Set(keyspace, key)
    sample_size = 1 if count is None else count
    members = random_sample(keyspace, collection, sample_size, seed)
    result = _sample_reply(keyspace, members, count, len(collection))
    collection.remove(members)
    return result


@reads(f"SSCAN {SCAN_USAGE}", converters=SCAN_CONVERTERS)
def _scan(keyspace: Keyspace, key: str, *arguments: Any) -> Result:
    return scan_reply(keyspace, Set(keyspace, key), lambda member: (member,), *arguments)


# ------------------------------------------------------------------------------------- several sets


@writes("SMOVE sourcekey destinationkey member", is_cheap=True)
def _move(keyspace: Keyspace, source: str, destination: str, member: str) -> Result:
    members = Set(keyspace, source)
    if not members:
        return 0
    destination_members = Set(keyspace, destination)
    if source == destination or member not in members:
        return int(member in members)
    members.remove((member,))
    destination_members.update((member,))
    return 1


def _union(sets: Sequence[Set]) -> Iterator[str]:
    seen = set[str]()
    for member in filterfalse(seen.__contains__, chain.from_iterable(map(iter_items, sets))):
        seen.add(member)
        yield member


def _intersection(sets: Sequence[Set]) -> Iterator[str]:
    smallest, *others = sorted(sets, key=len)
    return (member for member in iter_items(smallest) if all(member in other for other in others))


def _difference(sets: Sequence[Set]) -> Iterator[str]:
    first, *others = sets
    return (member for member in iter_items(first) if not any(member in other for other in others))


_Combine: TypeAlias = Callable[[Sequence[Set]], Iterable[str]]


def _combine_sets(combine: _Combine, keyspace: Keyspace, *key_names: str) -> list[str]:
    return collect_items(keyspace, combine([Set(keyspace, key) for key in key_names]))


def _combined_reply(combine: _Combine, keyspace: Keyspace, *key_names: str) -> Result:
    return _members_reply(keyspace, _combine_sets(combine, keyspace, *key_names))


def _store(combine: _Combine, keyspace: Keyspace, destination: str, *key_names: str) -> Result:
    members = _combine_sets(combine, keyspace, *key_names)
    keyspace.delete(destination)
    return Set(keyspace, destination).update(members)


for _name, _combine in {"SUNION": _union, "SINTER": _intersection, "SDIFF": _difference}.items():
    reads(f"{_name} key [key ...]", reply_shape=SET)(partial(_combined_reply, _combine))
    writes(f"{_name}STORE destinationkey key [key ...]")(partial(_store, _combine))


def _refuse_missing_keys(_: str) -> NoReturn:
    raise CommandFailedError("ERR Number of keys can't be greater than number of args")


@reads(
    "SINTERCARD numkeys key [key ...] [LIMIT limit]",
    converters={"limit": parse_limit, MISSING_KEYS: _refuse_missing_keys},
)
def _intersection_size(keyspace: Keyspace, key_names: tuple[str, ...], limit: int | None) -> Result:
    members = _intersection([Set(keyspace, key) for key in key_names])
    return sum(1 for _ in islice(members, limit or None))
