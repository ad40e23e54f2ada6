"""Finds a state machine by its name: a built-in one, or a class in another package."""

import re
from collections.abc import Callable, Mapping

from multipaxos.class_import import ClassNotFoundError, import_class, is_class_name
from multipaxos.errors import MultipaxosError
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.guard import GuardedMachine
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import CommandForm, StateMachine

MACHINES: dict[str, type[StateMachine]] = {
    machine.kind: machine for machine in (Register, Dictionary)
}
"""
The classes of the built-in state machines, by name (their ``kind`` attribute).

Both are Redis-like key-value stores. Register also accepts commands without a key, such as GET.
"""


class UnknownMachineError(MultipaxosError, ValueError):
    """A name does not refer to a valid state machine. The message says why."""


def find_machine(name: str, report_error: Callable[[str], None] | None = None) -> StateMachine:
    """
    Return the state machine called *name*: a built-in name, or ``package.module:Class``.

    >>> find_machine("register").kind
    'register'

    *report_error* is a callback for machines written by users. It receives the traceback if such a
    machine later raises an exception, for example while it applies a command.

    Raises UnknownMachineError if *name* does not refer to a valid machine. If the module could not
    be imported, that exception has the original error as its ``__cause__``.
    """
    # PipelinedMachine adds Redis pipelines and transactions to any state machine.
    built_in = MACHINES.get(name)
    if built_in is not None:
        return PipelinedMachine(built_in())
    return PipelinedMachine(_load_user_machine(name, report_error))


def is_built_in_kind(kind: str) -> bool:
    """Return whether *kind* names a built-in machine. No user's machine may have such a kind."""
    return kind in MACHINES


def _load_user_machine(name: str, report_error: Callable[[str], None] | None) -> StateMachine:
    machine_class = _import_machine(name)
    problem = _class_problem(machine_class)
    if problem is not None:
        raise UnknownMachineError(f"the class {name} is not a valid state machine: {problem}")
    try:
        # The guard validates what the user's code returns, and catches its exceptions.
        machine = GuardedMachine(machine_class(), report_error)
        machine.initial()
    except Exception as error:
        raise UnknownMachineError(
            f"the class {name} is not a valid state machine: {error}"
        ) from error
    return machine


def _import_machine(name: str) -> type[StateMachine]:
    if not is_class_name(name):
        built_in_names = " or ".join(MACHINES)
        raise UnknownMachineError(
            f"there is no state machine {name!r}: use {built_in_names}, or a class of your own, "
            "written as package.module:Class"
        )
    try:
        machine_class = import_class(name)
    except ClassNotFoundError as error:
        raise UnknownMachineError(str(error)) from error.__cause__
    if not (isinstance(machine_class, type) and issubclass(machine_class, StateMachine)):
        raise UnknownMachineError(f"the object {name} is not a subclass of multipaxos.StateMachine")
    missing = [
        attribute for attribute in ("kind", "forms") if not hasattr(machine_class, attribute)
    ]
    missing += sorted(machine_class.__abstractmethods__)
    if missing:
        raise UnknownMachineError(f"the class {name} does not define {', '.join(missing)}")
    return machine_class


def _class_problem(machine: type[StateMachine]) -> str | None:
    kind: object = machine.kind
    if not isinstance(kind, str) or not re.fullmatch(r"[A-Za-z0-9_.:-]{1,32}", kind):
        return f"its kind must be 1 to 32 letters, digits, '_', '.', ':' or '-', not {kind!r}"
    if is_built_in_kind(kind):
        return f"its kind {kind!r} is the name of a built-in machine"
    is_keyed: object = machine.is_keyed
    if not isinstance(is_keyed, bool):
        return f"its is_keyed must be True or False, not {is_keyed!r}"
    forms: object = machine.forms  # The syntax of each command, by its name.
    if not isinstance(forms, Mapping) or not all(
        isinstance(form, CommandForm) for form in forms.values()
    ):
        return "its forms must be a dict of CommandForms by name"
    for command in forms:
        if not isinstance(command, str) or not command or command != command.upper():
            return f"a command's name must be written in capitals, not {command!r}"
    return None
