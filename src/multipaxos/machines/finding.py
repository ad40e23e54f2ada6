"""Finds a state machine by its name: a built-in one, or a class in another package."""

import re
from collections.abc import Callable, Mapping

from multipaxos.errors import MultipaxosError
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.pipelined import Pipelined
from multipaxos.machines.guard import GuardedMachine
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import CommandForm, StateMachine
from multipaxos.named_class import ClassNotFoundError, import_class, is_class_name

MACHINES: dict[str, type[StateMachine]] = {
    machine.kind: machine for machine in (Register, Dictionary)
}
"""The classes of the built-in state machines, by name (their ``kind`` attribute)."""


class UnknownMachineError(MultipaxosError, ValueError):
    """A name does not refer to a valid state machine. The message says why."""


def find_machine(name: str, tell: Callable[[str], None] | None = None) -> StateMachine:
    """
    Return the state machine called *name*: a built-in name, or ``package.module:Class``.

    >>> find_machine("register").kind
    'register'

    *tell* is a callback for machines written by users. It receives the traceback if such a machine
    later raises an exception, for example while it applies a command.

    Raises UnknownMachineError if *name* does not refer to a valid machine. If the module could not
    be imported, that exception has the original error as its ``__cause__``.
    """
    built_in = MACHINES.get(name)
    return Pipelined(_make(name, tell) if built_in is None else built_in())


def _make(name: str, tell: Callable[[str], None] | None) -> StateMachine:
    found = _import_machine(name)
    fault = _class_fault(found)
    if fault is not None:
        raise UnknownMachineError(f"the class {name} is not a valid state machine: {fault}")
    try:
        machine = GuardedMachine(found(), tell)
        machine.initial()
    except Exception as error:
        raise UnknownMachineError(
            f"the class {name} is not a valid state machine: {error}"
        ) from error
    return machine


def _import_machine(name: str) -> type[StateMachine]:
    if not is_class_name(name):
        kinds = " or ".join(MACHINES)
        raise UnknownMachineError(
            f"there is no state machine {name!r}: use {kinds}, or a class of your own, written "
            "as package.module:Class"
        )
    try:
        found = import_class(name)
    except ClassNotFoundError as error:
        raise UnknownMachineError(str(error)) from error.__cause__
    if not (isinstance(found, type) and issubclass(found, StateMachine)):
        raise UnknownMachineError(f"the object {name} is not a subclass of multipaxos.StateMachine")
    missing = [each for each in ("kind", "forms") if not hasattr(found, each)]
    missing += sorted(found.__abstractmethods__)
    if missing:
        raise UnknownMachineError(f"the class {name} does not define {', '.join(missing)}")
    return found


def _class_fault(machine: type[StateMachine]) -> str | None:
    kind: object = machine.kind
    if not isinstance(kind, str) or not re.fullmatch(r"[A-Za-z0-9_.:-]{1,32}", kind):
        return f"its kind must be 1 to 32 letters, digits, '_', '.', ':' or '-', not {kind!r}"
    if kind in MACHINES:
        return f"its kind {kind!r} is the name of a built-in machine"
    is_keyed: object = machine.is_keyed
    if not isinstance(is_keyed, bool):
        return f"its is_keyed must be True or False, not {is_keyed!r}"
    forms: object = machine.forms
    if not isinstance(forms, Mapping) or not all(
        isinstance(form, CommandForm) for form in forms.values()
    ):
        return "its forms must be a dict of CommandForms by name"
    for command in forms:
        if not isinstance(command, str) or not command or command != command.upper():
            return f"a command's name must be written in capitals, not {command!r}"
    return None
