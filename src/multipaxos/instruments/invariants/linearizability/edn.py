"""
Writes histories in EDN, for Jepsen and for Porcupine, with one invocation or completion per line.

    {:process 0, :type :invoke, :f :write, :value "x", :time 0, :index 0}
    {:process 0, :type :ok, :f :write, :value "x", :time 1500000, :index 1}

Jepsen's times are nanoseconds since the history began. A process whose call ended with
``:info`` (nobody knows whether it happened) makes no further call. A compare-and-set that met
another value ends with ``:fail``, as every call that changed nothing. What is asked of one key is,
as in Jepsen's ``independent``, a pair of the key and what belongs there.

Jepsen's models know reads, writes and compare-and-sets of one key. Every other command goes under
its own name, with its arguments as a vector and its result at the end; so all can be written, and a
checker needs a model of its own for them.
"""

import json
import math
from collections.abc import Iterator
from dataclasses import replace

from multipaxos.instruments.invariants.linearizability.interchange import (
    Asked,
    HistoryEntry,
    asked,
    entries,
)
from multipaxos.instruments.invariants.linearizability.operation import (
    UNTOLD,
    History,
    Operation,
    Status,
)
from multipaxos.machines.state_machine import Failure, StateMachine

OTHER_VALUE = ":met-another-value"
"""The ``:error`` of a compare-and-set that was done, and changed nothing."""

PORCUPINE_NAMES = {"read": "get", "write": "put", "delete": "put", "append": "append"}


def edn_lines(history: History, machine: StateMachine) -> Iterator[str]:
    """Yield the *history* of *machine* in Jepsen's format, as lines without newlines."""
    told = entries([_as_told(operation, machine) for operation in history])
    # A trace that begins in the midst of a call does not know its beginning.
    start = next((entry.at for entry in told if entry.at > -math.inf), 0.0)
    for index, entry in enumerate(told):
        time = round((max(entry.at, start) - start) * 1e9)
        what = asked(entry.operation.command, machine)
        ending, error = _ending(entry, what)
        value = _value(entry, what)
        if what.key is not None:
            value = f"[{_edn(what.key)} {value}]"
        yield (
            f"{{:process {entry.process}, :type :{ending}, :f :{what.function}, :value {value}, "
            f":time {time}, :index {index}{error}}}"
        )


def _as_told(operation: Operation, machine: StateMachine) -> Operation:
    """Return *operation* as one of unknown outcome if an ``:ok`` would claim a result."""
    is_claimed = asked(operation.command, machine).function in ("read", "cas")
    if is_claimed and operation.status is Status.OK and operation.result is UNTOLD:
        return replace(operation, status=Status.UNKNOWN)
    return operation


def _ending(entry: HistoryEntry, what: Asked) -> tuple[str, str]:
    operation = entry.operation
    if not entry.is_return:
        return "invoke", ""
    if operation.status is Status.OK:
        if what.function == "cas" and operation.result is False:
            return "fail", f", :error {OTHER_VALUE}"
        return "ok", ""
    return ("fail" if operation.status is Status.REFUSED else "info"), ""


def _value(entry: HistoryEntry, what: Asked) -> str:
    operation = entry.operation
    told = entry.is_return and operation.status is Status.OK
    # A completion carries the result; a write has none, so it repeats its value.
    if told and what.function not in ("write", "cas"):
        return _edn(None if operation.result is UNTOLD else operation.result)
    return _edn(what.value)


def _edn(value: object) -> str:
    match value:
        case None:
            return "nil"
        case Failure(text=text):
            return f"{{:error {json.dumps(text)}}}"
        case list() | tuple():
            return f"[{' '.join(map(_edn, value))}]"
        case _:
            # Texts, numbers and truth values look in EDN as they do in JSON.
            return json.dumps(value)


class NotExpressibleError(ValueError):
    """The format cannot express a command; the message says which."""


def porcupine_lines(history: History, machine: StateMachine) -> Iterator[str]:
    """
    Yield the *history* of *machine* in Porcupine's format, as lines without newlines.

        {:process 4, :type :invoke, :f :put, :key "0", :value "x 0 0 y"}
        {:process 4, :type :ok, :f :put, :key "0", :value "x 0 0 y"}

    The order of the lines is time. The form knows ``get``, ``put`` and ``append`` of one key, and
    no result of the last two; an absent value is the empty one, so a deletion is written as a
    ``put`` of that. A ``put`` or ``append`` of unknown outcome begins and has no end; a ``get``
    without a result, and what was refused or failed, are left out. Nothing else can be written: no
    condition, no number to add to, no command on several keys.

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
            f":f :{PORCUPINE_NAMES[what.function]}, :key {_text(what.key)}, "
            f":value {'nil' if is_begin and what.function == 'read' else _text(value)}}}"
        )


def _is_told(operation: Operation, machine: StateMachine) -> bool:
    function = asked(operation.command, machine).function
    if function not in PORCUPINE_NAMES:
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
