"""Finds what a transaction tells waiting clients, such as a lock's next holder."""

from collections.abc import Iterator, Sequence
from itertools import dropwhile
from operator import itemgetter

from multipaxos.machines.commands.locks import concerns
from multipaxos.machines.execution.running import time_of
from multipaxos.machines.keyed import ANNOUNCING, READING_MORE, KeyedMachine
from multipaxos.machines.pipelines import (
    parts_of,
)
from multipaxos.machines.state_machine import Change, Command, State


def announced(machine: KeyedMachine, state: State, transaction: Command) -> Iterator[Change]:
    """
    Yield the notifications that *transaction* sends to clients, apart from changes of values.

    For example, releasing a lock notifies its next holder. The notifications depend on the state
    after each command, so the commands that lead to them are applied again, one by one.
    """
    conditions, commands = parts_of(transaction)
    if not ANNOUNCING.isdisjoint(map(itemgetter(0), commands)):
        machine = machine.at(time_of(conditions, machine.time))
        for command in _leading_to_announcements(machine, commands):
            before, (state, _) = state, machine.apply(state, command)
            yield from machine.announcements(before, state, command)


def _leading_to_announcements(machine: KeyedMachine, commands: Sequence[Command]) -> list[Command]:
    """Return those *commands* that notify, and the earlier ones on which they depend."""
    needed: set[str] = set()
    found: list[Command] = []
    backwards = dropwhile(lambda command: command[0] not in ANNOUNCING, reversed(commands))
    for command in backwards:
        names = machine.keys_of_all([command])
        if names is None or command[0] in ANNOUNCING or any(concerns(one, needed) for one in names):
            found.append(command)
            needed.update(names or ())
            if names is None or command[0] in READING_MORE:
                found += backwards  # It may depend on any key.
    return found[::-1]
