"""
The parts of a history that can be checked one by one: those that share no key.

A history is linearizable exactly if its part for each object is (Herlihy and Wing, Linearizability,
1990). Keys are objects of their own as long as no command is about two of them.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from multipaxos.instruments.invariants.linearizability.operation import Operation
from multipaxos.machines.state_machine import StateMachine


@dataclass(frozen=True, slots=True)
class Subhistory:
    """The *operations* on some *keys*, which no other part has; none: on the state as a whole."""

    keys: tuple[str, ...]
    operations: tuple[Operation, ...]


def split_by_keys(operations: Sequence[Operation], machine: StateMachine) -> list[Subhistory]:
    """
    Cut *operations* into parts, in the order of their keys.

    A command on several keys joins their parts; a command without keys joins all parts.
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
