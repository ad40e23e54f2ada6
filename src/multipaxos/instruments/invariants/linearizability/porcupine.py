"""
Histories in the form of Porcupine's logs of a key-value store: the order of the lines is time.

    {:process 4, :type :invoke, :f :put, :key "0", :value "x 0 0 y"}
    {:process 4, :type :ok, :f :put, :key "0", :value "x 0 0 y"}

The form knows ``get``, ``put`` and ``append`` of one key, and no result of the last two; an absent
value is the empty one, so a deletion is written as a ``put`` of that. A ``put`` or ``append`` of
unknown outcome begins and has no end; a ``get`` without a result, and what was refused or failed,
are left out. Nothing else can be written: no condition, no number to add to, no command on several
keys.
"""

import json
from collections.abc import Iterator

from multipaxos.instruments.invariants.linearizability.interchange import asked, entries
from multipaxos.instruments.invariants.linearizability.operation import (
    UNTOLD,
    History,
    Operation,
    Status,
)
from multipaxos.machines.state_machine import Failure, StateMachine

NAMES = {"read": "get", "write": "put", "delete": "put", "append": "append"}


class NotExpressibleError(ValueError):
    """The format cannot express a command; the message says which."""


def porcupine_lines(history: History, machine: StateMachine) -> Iterator[str]:
    """
    Yield the *history* of *machine* in Porcupine's format, as lines without newlines.

    Raises NotExpressibleError at a command that the form does not know.
    """
    for entry in entries([o for o in history if _is_told(o, machine)]):
        operation = entry.operation
        what = asked(operation.command, machine)
        if entry.is_return and operation.status is not Status.OK:
            continue
        value: object = what.value
        if what.function == "read":
            value = operation.result if entry.is_return else None
        is_begin = not entry.is_return
        yield (
            f"{{:process {entry.process}, :type :{'invoke' if is_begin else 'ok'}, "
            f":f :{NAMES[what.function]}, :key {_text(what.key)}, "
            f":value {'nil' if is_begin and what.function == 'read' else _text(value)}}}"
        )


def _is_told(operation: Operation, machine: StateMachine) -> bool:
    function = asked(operation.command, machine).function
    if function not in NAMES:
        raise NotExpressibleError(
            f"Porcupine's key-value logs know get, put and append of one key only, and "
            f"{operation.name} is {operation.command[0]}"
        )
    if function == "read":
        return operation.status is Status.OK and operation.result is not UNTOLD
    # An append that would have made too long a text has changed nothing.
    return operation.status is not Status.REFUSED and not isinstance(operation.result, Failure)


def _text(value: object) -> str:
    return json.dumps("" if value is None else str(value))
