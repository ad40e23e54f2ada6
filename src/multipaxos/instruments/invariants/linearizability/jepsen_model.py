"""Converts a client history to Jepsen's model: numbered processes, each with one call at a time."""

import math
from dataclasses import dataclass
from typing import TypeAlias

from multipaxos.instruments.invariants.linearizability.operation import History, Operation, Status
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.pipelined import unwrap_machine
from multipaxos.machines.register import Register, is_keyless, without_key
from multipaxos.machines.state_machine import Command, StateMachine

Value: TypeAlias = str | int | tuple[str | None, ...] | None


@dataclass(frozen=True, slots=True)
class Invocation:
    """
    A call of *function* with *value*, on one *key* (None: on the whole state).

    ``read``, ``write`` and ``cas`` are named as in Jepsen's models. ``delete``, ``increment`` and
    ``append`` also concern one key. Any other function is the command's name in lower case, with
    all arguments as its value.
    """

    function: str
    key: str | None
    value: Value


JEPSEN_FUNCTIONS = {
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
"""The function for each single-key command, by name and number of arguments after the key."""


def to_invocation(command: Command, machine: StateMachine) -> Invocation:
    """Translate a *command* of *machine* into Jepsen's terms."""
    machine = unwrap_machine(machine)  # Without the wrapper that runs pipelines.
    if isinstance(machine, Register):
        command = without_key(command)
    name, *arguments = command
    key = None
    # Both built-in state machines have Redis's keys. A Register also has one value without a key,
    # which GET, SET and CAS use if they omit the key.
    has_key = isinstance(machine, Dictionary) or not is_keyless(command)
    if has_key and arguments and isinstance(machine, Register | Dictionary):
        key, *arguments = arguments
    function = JEPSEN_FUNCTIONS.get((name, len(arguments)))
    if function is None or not isinstance(machine, Register | Dictionary):
        return Invocation(name.lower(), None, command[1:])
    return Invocation(function, key, _invocation_value(function, arguments))


def _invocation_value(function: str, arguments: list[str]) -> Value:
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


def history_entries(history: History) -> list[HistoryEntry]:
    """
    Return the calls and returns of all operations in chronological order.

    A client keeps its process number as long as each of its calls ends before the next begins.
    Otherwise, and after a call of unknown outcome, it continues as another process. At equal times,
    calls precede returns, so that the operations count as concurrent, as they do in our checker.
    """
    idle_since: list[float] = []
    processes_by_client: dict[str, list[int]] = {}
    unsorted = []
    for operation in sorted(history, key=lambda op: (op.called_at, op.returned_at, op.name)):
        client_processes = processes_by_client.setdefault(operation.client, [])
        for process in client_processes:
            if idle_since[process] < operation.called_at:
                break
        else:
            process = len(idle_since)
            idle_since.append(math.inf)
            client_processes.append(process)
        unsorted.append(HistoryEntry(operation.called_at, process, operation, is_return=False))
        idle_since[process] = _ended_at(operation)
        if operation.status is Status.UNKNOWN or idle_since[process] == math.inf:
            client_processes.remove(process)
        if idle_since[process] < math.inf:
            unsorted.append(HistoryEntry(idle_since[process], process, operation, is_return=True))
    return sorted(unsorted, key=lambda entry: (entry.at, entry.is_return, entry.process))


def _ended_at(operation: Operation) -> float:
    """Return when *operation* ended. A refused call needs an end, or it counts as indeterminate."""
    if operation.status is Status.REFUSED and operation.returned_at == math.inf:
        return operation.called_at
    return operation.returned_at
