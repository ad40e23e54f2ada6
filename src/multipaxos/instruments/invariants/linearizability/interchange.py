"""A history in the terms of other checkers: numbered processes, each with one call at a time."""

import math
from dataclasses import dataclass
from typing import TypeAlias

from multipaxos.instruments.invariants.linearizability.operation import History, Operation, Status
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.pipelined import inner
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


FUNCTIONS = {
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
    function = FUNCTIONS.get((name, len(arguments)))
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


@dataclass(frozen=True, slots=True)
class HistoryEntry:
    """One line of a history: the call or the return of *operation*, by *process*, *at* a time."""

    at: float
    process: int
    operation: Operation
    is_return: bool


def entries(history: History) -> list[HistoryEntry]:
    """
    Return the beginnings and ends of all calls in the order of time.

    A client is a process as long as each of its calls ends before the next one begins. Otherwise,
    and after a call of unknown outcome, it goes on as another process. Of equal times beginnings go
    first, so that the calls count as concurrent, as they do here.
    """
    idle_since: list[float] = []
    of_client: dict[str, list[int]] = {}
    found = []
    for operation in sorted(history, key=lambda o: (o.called_at, o.returned_at, o.name)):
        own = of_client.setdefault(operation.client, [])
        process = next((one for one in own if idle_since[one] < operation.called_at), None)
        if process is None:
            process = len(idle_since)
            idle_since.append(math.inf)
            own.append(process)
        found.append(HistoryEntry(operation.called_at, process, operation, is_return=False))
        idle_since[process] = _ended_at(operation)
        if operation.status is Status.UNKNOWN or idle_since[process] == math.inf:
            own.remove(process)
        if idle_since[process] < math.inf:
            found.append(HistoryEntry(idle_since[process], process, operation, is_return=True))
    return sorted(found, key=lambda entry: (entry.at, entry.is_return, entry.process))


def _ended_at(operation: Operation) -> float:
    """Return when *operation* ended. A refusal must end: what has no end may have happened."""
    if operation.status is Status.REFUSED and operation.returned_at == math.inf:
        return operation.called_at
    return operation.returned_at
