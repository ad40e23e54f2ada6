"""
Finds out whether a user's state machine behaves the same in every process.

Each process of Python hashes strings with a random seed of its own, which sets the order of a set
and of a ``Map``. All servers of a simulation share one process, so they would agree on
a result that depends on that order. Here, the same commands are applied under several seeds.
"""

import os
import pickle
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import redirect_stdout
from random import Random
from typing import NamedTuple

from multipaxos.instruments.simulation.workloads.commands import command_generator_for
from multipaxos.machines import find_machine
from multipaxos.machines.state_machine import Command, apply_safely, digest_after

HASH_SEEDS = range(1, 9)
"""With eight seeds, a dependence on the order of two keys is missed once in 128 times."""
COMMAND_COUNT = 300
READ_FRACTION = 0.3

_CHILD_PROGRAM = (
    "import pickle, sys; sys.path[:] = pickle.load(sys.stdin.buffer); "
    f"from {__name__} import serve; serve()"
)


class Observation(NamedTuple):
    """What servers must agree on after a command."""

    result: object
    state: int
    """A checksum."""
    changes: list[object]
    """The changed keys that are reported to watchers, in order."""


class Difference(NamedTuple):
    """Processes disagree on this *aspect* of a *command*, which is empty for the initial state."""

    command: Command
    aspect: str
    observations: tuple[Observation, Observation]


def first_difference(machine_name: str, seed: int) -> Difference | None:
    """
    Apply random commands to a state machine under each hash seed; return the first difference.

    Raises CalledProcessError if a process fails.
    """
    rng = Random(seed)
    generator = command_generator_for(find_machine(machine_name), rng)
    commands = [
        generator.generate(n, is_read=rng.random() < READ_FRACTION) for n in range(COMMAND_COUNT)
    ]
    runs = [_observe_in_subprocess(machine_name, commands, hash_seed) for hash_seed in HASH_SEEDS]
    observations_by_command = zip(*runs, strict=True)
    # The first observation is of the initial state, which has no command.
    for command, (first, *others) in zip([(), *commands], observations_by_command, strict=True):
        for other in others:
            comparisons = zip(Observation._fields, first, other, strict=True)
            for aspect, first_value, other_value in comparisons:
                if first_value != other_value:
                    return Difference(command, aspect, (first, other))
    return None


def _observe_in_subprocess(
    machine_name: str, commands: Sequence[Command], hash_seed: int
) -> list[Observation]:
    child = subprocess.run(  # noqa: S603 - this Python, and our own program
        [sys.executable, "-c", _CHILD_PROGRAM],
        input=pickle.dumps(sys.path) + pickle.dumps((machine_name, commands)),
        env=os.environ | {"PYTHONHASHSEED": str(hash_seed)},
        capture_output=True,
        check=True,
    )
    return [*pickle.loads(child.stdout)]  # noqa: S301 - from our own child


def serve() -> None:
    """Apply the commands on standard input, and write what was observed to standard output."""
    machine_name, commands = pickle.load(sys.stdin.buffer)  # noqa: S301 - from our own parent
    with redirect_stdout(sys.stderr):  # The machine may print.
        observations = [*_apply_and_observe(machine_name, commands)]
    pickle.dump(observations, sys.stdout.buffer)


def _apply_and_observe(machine_name: str, commands: Sequence[Command]) -> Iterator[Observation]:
    machine = find_machine(machine_name)
    state = machine.initial()
    yield Observation(None, digest_after(0, state, named_keys=None, machine=machine), [])
    for command in commands:
        before = state
        state, result = apply_safely(machine, state, command)
        keys: list[object] = [key for key, _ in machine.changes(before, state, command)]
        command_keys = machine.keys_of_all([command])
        checksum = digest_after(digest=0, state=state, named_keys=command_keys, machine=machine)
        yield Observation(result, checksum, keys)
