"""Tests the generator of random commands for simulated clients."""

from collections import Counter
from random import Random

import pytest

from multipaxos.instruments.simulation.workloads.commands import (
    STRING_COMMANDS,
    NoCommandError,
    command_generator_for,
)
from multipaxos.machines import find_machine
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import Command, Failure, StateMachine

MACHINE_NAMES = ("register", "dictionary", "tests.simulation.machines:Bids")


def generate_commands(machine: StateMachine, count: int, *, seed: int = 1) -> list[Command]:
    """Generate *count* commands, alternating between reads and writes."""
    commands = command_generator_for(machine, Random(seed))
    return [commands.generate(number, is_read=number % 2 == 0) for number in range(count)]


@pytest.mark.parametrize("machine_name", MACHINE_NAMES)
def test_every_command_is_generated_and_none_is_refused(machine_name: str) -> None:
    machine = find_machine(machine_name)
    commands = generate_commands(machine, 6000)

    names = {"register": {"GET", "SET", "CAS"}, "dictionary": set(STRING_COMMANDS)}.get(
        machine_name
    )
    # Commands that depend on time have their own tests.
    names = names or set(machine.forms)
    assert {command[0] for command in commands} == names
    assert [machine.refusal(command) for command in commands] == [None] * 6000
    assert [machine.is_read(command) for command in commands] == [True, False] * 3000
    assert generate_commands(machine, 6000) == commands
    assert generate_commands(machine, 6000, seed=2) != commands


@pytest.mark.parametrize("machine_name", MACHINE_NAMES[:2])
def test_conditional_writes_sometimes_succeed_and_sometimes_fail(machine_name: str) -> None:
    machine = find_machine(machine_name)
    value = machine.initial()
    results: Counter[bool] = Counter()
    for command in generate_commands(machine, 600):
        value, result = machine.apply(value, command)
        if isinstance(result, bool):
            results[result] += 1

    assert results[True] > 50
    assert results[False] > 10


def test_register_values_identify_their_writer() -> None:
    written = [command[-1] for command in generate_commands(Register(), 600) if command[0] != "GET"]

    assert len(set(written)) == len(written) == 300


def test_some_dictionary_commands_increment_a_non_numeric_string() -> None:
    machine = Dictionary()
    value = machine.initial()
    failures = 0
    for command in generate_commands(machine, 600):
        value, result = machine.apply(value, command)
        failures += isinstance(result, Failure)

    assert 5 < failures < 100


def test_a_machine_that_refuses_every_command_is_an_error() -> None:
    with pytest.raises(NoCommandError, match="the state machine mute refuses"):
        command_generator_for(find_machine("tests.simulation.machines:Mute"), Random(1))
