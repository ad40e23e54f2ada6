"""Computes a transaction's notifications to waiting clients, such as a lock's next holder."""

from collections.abc import Iterator, Sequence
from itertools import dropwhile
from operator import itemgetter

from multipaxos.machines.commands.locks import is_related_key
from multipaxos.machines.execution.running import transaction_time
from multipaxos.machines.keyed_machine import (
    INDIRECT_READ_COMMANDS,
    NOTIFYING_COMMANDS,
    KeyedMachine,
)
from multipaxos.machines.pipelines import (
    split_request,
)
from multipaxos.machines.state_machine import Change, Command, State


def transaction_notifications(
    machine: KeyedMachine, state: State, transaction: Command
) -> Iterator[Change]:
    """
    Yield the notifications that *transaction* sends to clients, apart from changes of values.

    For example, releasing a lock notifies its next holder. The notifications depend on the state
    after each command, so the commands that lead to them are applied again, one by one.
    """
    conditions, commands = split_request(transaction)
    if not NOTIFYING_COMMANDS.isdisjoint(map(itemgetter(0), commands)):
        # Set the state machine's clock to the time at which the transaction runs.
        machine = machine.at(transaction_time(conditions, machine.time))
        for command in _commands_to_replay(machine, commands):
            before = state
            state, _ = machine.apply(state, command)
            yield from machine.notifications(before, state, command)


def _commands_to_replay(machine: KeyedMachine, commands: Sequence[Command]) -> list[Command]:
    """Return the *commands* that notify, and the earlier commands on which they depend."""
    needed_keys: set[str] = set()
    to_replay: list[Command] = []
    backwards = dropwhile(lambda command: command[0] not in NOTIFYING_COMMANDS, reversed(commands))
    for command in backwards:
        key_names = machine.keys_of_all([command])  # None if it may use any key.
        if (
            key_names is None
            or command[0] in NOTIFYING_COMMANDS
            # Related keys are the lock's own key, its fencing counter and its queue entries.
            or any(is_related_key(key, needed_keys) for key in key_names)
        ):
            to_replay.append(command)
            needed_keys.update(key_names or ())
            if key_names is None or command[0] in INDIRECT_READ_COMMANDS:
                to_replay += backwards  # It may read keys that it does not name.
    return to_replay[::-1]
