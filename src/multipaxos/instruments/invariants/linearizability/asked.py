"""What a command asks for, in the words that other checkers use."""

from dataclasses import dataclass
from typing import TypeAlias

from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.pipelines import inner
from multipaxos.machines.register import Register, is_bare
from multipaxos.machines.state_machine import Command, StateMachine

Value: TypeAlias = str | int | tuple[str | None, ...] | None


@dataclass(frozen=True, slots=True)
class Asked:
    """
    A *function*, of one *key* (None: of the state as a whole), with a *value*.

    ``read``, ``write`` and ``cas`` are named as in Jepsen's models. ``delete``, ``increment`` and
    ``append`` also concern one key. Any other function is the command's name in lower case, with
    all arguments as its value.
    """

    function: str
    key: str | None
    value: Value


NAMES = {
    ("GET", 0): "read",
    ("SET", 1): "write",
    ("CAS", 1): "cas",
    ("CAS", 2): "cas",
    ("DEL", 0): "delete",
    ("INCR", 0): "increment",
    ("INCRBY", 1): "increment",
    ("APPEND", 1): "append",
    ("APPEND", 2): "append",
}
"""What a command of one key is called, by its name and how many arguments follow the key."""


def asked(command: Command, machine: StateMachine) -> Asked:
    """Return what *command* asks the *machine* for."""
    name, *arguments = command
    machine = inner(machine)
    key = None
    has_key = isinstance(machine, Dictionary) or not is_bare(command)
    if has_key and arguments and isinstance(machine, Register | Dictionary):
        key, *arguments = arguments
    function = NAMES.get((name, len(arguments)))
    if function is None or not isinstance(machine, Register | Dictionary):
        return Asked(name.lower(), None, command[1:])
    return Asked(function, key, _value(function, arguments))


def _value(function: str, arguments: list[str]) -> Value:
    match function, arguments:
        case "cas", [new]:
            return (None, new)
        case "cas", [expected, new]:
            return (expected, new)
        case "increment", _:
            return int(arguments[0]) if arguments else 1
        case _, [value, *_]:
            return value
        case _:
            return None
