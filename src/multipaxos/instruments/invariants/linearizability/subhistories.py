"""
Splits a history into subhistories that share no key, and can thus be checked separately.

A history is linearizable if and only if each object's subhistory is (Herlihy and Wing,
Linearizability, 1990). Keys are separate objects as long as no command uses two of them.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from multipaxos.instruments.invariants.linearizability.operation import Operation
from multipaxos.machines.state_machine import StateMachine


@dataclass(frozen=True, slots=True)
class Subhistory:
    """The *operations* on a group of *keys*. Empty *keys* means the whole state."""

    keys: tuple[str, ...]
    operations: tuple[Operation, ...]


def split_by_keys(operations: Sequence[Operation], machine: StateMachine) -> list[Subhistory]:
    """
    Split *operations* into subhistories, sorted by their keys.

    A command on several keys merges their subhistories; a command without keys merges all.
    """
    keys = [machine.keys(operation.command) for operation in operations]
    if not all(keys):
        return [Subhistory((), tuple(operations))]
    groups = connected_keys(keys)
    operations_by_group: dict[int, list[Operation]] = {}
    for operation, (first, *_) in zip(operations, keys, strict=True):
        operations_by_group.setdefault(id(groups[first]), []).append(operation)
    keys_by_group = {id(group): tuple(sorted(group)) for group in groups.values()}
    return [
        Subhistory(keys_by_group[group], tuple(operations_by_group[group]))
        for group in sorted(operations_by_group, key=keys_by_group.__getitem__)
    ]


def connected_keys(key_tuples: Iterable[tuple[str, ...]]) -> dict[str, set[str]]:
    """Return, for each key, the set of keys connected to it."""
    groups: dict[str, set[str]] = {}
    for keys in key_tuples:
        joined = set(keys).union(*(groups.get(key, ()) for key in keys))
        groups.update(dict.fromkeys(joined, joined))
    return groups
