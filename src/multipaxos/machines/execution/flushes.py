"""Finds the databases that requests flush, and the keys that they leave there."""

from collections.abc import Iterable, Sequence
from itertools import chain
from typing import cast

from multipaxos.machines.execution.pipelined import inner
from multipaxos.machines.keyed import KeyedMachine
from multipaxos.machines.keyspace.databases import (
    Flushed,
    only,
    split_name,
    stored_name,
)
from multipaxos.machines.keyspace.quota import (
    SizedState,
)
from multipaxos.machines.keyspace.revocation import survivors
from multipaxos.machines.pipelines import (
    commands_of,
    knows_databases,
)
from multipaxos.machines.state_machine import Command, StateMachine


def cleared_by(machine: StateMachine, requests: Iterable[Command]) -> frozenset[int]:
    """Return the numbers of the databases that *requests* flush. *machine* must be built in."""
    keyed = cast("KeyedMachine", inner(machine))
    commands = chain.from_iterable(map(commands_of, requests))
    return frozenset(chain.from_iterable(map(keyed.cleared_by, commands)))


def flushed_by(
    machine: StateMachine, requests: Sequence[Command], after: SizedState
) -> Flushed | None:
    """
    Return the databases flushed by *requests*, and the keys that the requests may have written.

    *after* is the state once the requests have run. Return None if *machine* does not support
    multiple databases.
    """
    keyed = inner(machine)
    if not (knows_databases(machine) and isinstance(keyed, KeyedMachine)):
        return None
    commands, cleared = chain.from_iterable(map(commands_of, requests)), cleared_by(keyed, requests)
    names = {*chain.from_iterable(map(keyed.keys, commands))}
    if not keyed.coding.spares_valkeys:
        names = {name for name in names if split_name(name)[0] not in cleared}
    for number in cleared:
        entries = only(after.state, number)
        left: Iterable[str] = entries
        if keyed.coding.spares_valkeys:
            # A Valkey's keys are unchanged, and too many to list. Only locks have survived besides.
            left = dict(survivors(0, entries, after.notable_of(number).keys))
        names.update(stored_name(number, key) for key in left)
    return Flushed(cleared, tuple(sorted(names)))
