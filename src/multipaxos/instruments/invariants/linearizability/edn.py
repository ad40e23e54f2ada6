"""
Writes histories in EDN, for Jepsen and for Porcupine, with one invocation or completion per line.

    {:process 0, :type :invoke, :f :write, :value "x", :time 0, :index 0}
    {:process 0, :type :ok, :f :write, :value "x", :time 1500000, :index 1}

Jepsen's times are nanoseconds since the history began. A process whose call ended with ``:info``
(unknown outcome) makes no further call. A compare-and-set that found another value ends with
``:fail``, like every call that had no effect. An operation on one key has a pair of key and value,
as in Jepsen's ``independent``.

Jepsen's models support reads, writes and compare-and-sets of one key. Any other command is written
under its own name, with its arguments as a vector in the invocation and its result in the
completion. So every history can be exported, but such commands need a custom model.
"""

import json
import math
from collections.abc import Iterator
from dataclasses import replace

from multipaxos.instruments.invariants.linearizability.jepsen_model import (
    HistoryEntry,
    Invocation,
    history_entries,
    to_invocation,
)
from multipaxos.instruments.invariants.linearizability.operation import (
    UNTOLD,
    History,
    Operation,
    Status,
)
from multipaxos.machines.state_machine import Failure, StateMachine

CAS_MISMATCH_ERROR = ":met-another-value"
"""The ``:error`` of a compare-and-set that was executed, but whose comparison failed."""

PORCUPINE_NAMES = {"read": "get", "write": "put", "delete": "put", "append": "append"}


def edn_lines(history: History, machine: StateMachine) -> Iterator[str]:
    """Yield the *history* of a state *machine* in Jepsen's format, as lines without newlines."""
    ordered_entries = history_entries(
        [_unknown_if_result_missing(operation, machine) for operation in history]
    )
    # A call that was in flight when the trace began has the start time -inf.
    start = next((entry.at for entry in ordered_entries if entry.at > -math.inf), 0.0)
    for index, entry in enumerate(ordered_entries):
        time_ns = round((max(entry.at, start) - start) * 1e9)
        invocation = to_invocation(entry.operation.command, machine)
        entry_type, error = _type_and_error(entry, invocation)
        value = _format_value(entry, invocation)
        if invocation.key is not None:
            value = f"[{_to_edn(invocation.key)} {value}]"
        yield (
            f"{{:process {entry.process}, :type :{entry_type}, :f :{invocation.function}, "
            f":value {value}, :time {time_ns}, :index {index}{error}}}"
        )


def _unknown_if_result_missing(operation: Operation, machine: StateMachine) -> Operation:
    """Make the outcome unknown if ``:ok`` needs a result, but none was recorded (UNTOLD)."""
    needs_result = to_invocation(operation.command, machine).function in ("read", "cas")
    if needs_result and operation.status is Status.OK and operation.result is UNTOLD:
        return replace(operation, status=Status.UNKNOWN)
    return operation


def _type_and_error(entry: HistoryEntry, invocation: Invocation) -> tuple[str, str]:
    operation = entry.operation
    if not entry.is_return:
        return "invoke", ""
    if operation.status is Status.OK:
        if invocation.function == "cas" and operation.result is False:
            return "fail", f", :error {CAS_MISMATCH_ERROR}"
        return "ok", ""
    if operation.status is Status.REFUSED:  # It was certainly not executed.
        return "fail", ""
    return "info", ""


def _format_value(entry: HistoryEntry, invocation: Invocation) -> str:
    operation = entry.operation
    has_result = entry.is_return and operation.status is Status.OK
    # A completion carries the result; a write has none, so it repeats its value.
    if has_result and invocation.function not in ("write", "cas"):
        result = None if operation.result is UNTOLD else operation.result
        return _to_edn(result)
    return _to_edn(invocation.value)


def _to_edn(value: object) -> str:
    match value:
        case None:
            return "nil"
        case Failure(text=text):
            return f"{{:error {json.dumps(text)}}}"
        case list() | tuple():
            return f"[{' '.join(map(_to_edn, value))}]"
        case _:
            # Strings, numbers and booleans look the same in EDN and JSON.
            return json.dumps(value)


class NotExpressibleError(ValueError):
    """The format cannot express a command; the message says which."""


def porcupine_lines(history: History, machine: StateMachine) -> Iterator[str]:
    """
    Yield the *history* of *machine* in Porcupine's format, as lines without newlines.

        {:process 4, :type :invoke, :f :put, :key "0", :value "x 0 0 y"}
        {:process 4, :type :ok, :f :put, :key "0", :value "x 0 0 y"}

    The lines are in chronological order. The format supports ``get``, ``put`` and ``append`` of
    one key, and only ``get`` has a result. A missing value is the empty string, so a deletion is
    written as a ``put`` of "". A ``put`` or ``append`` of unknown outcome has no completion.
    Refused and failed operations are omitted, as is a ``get`` without a result.

    Raises NotExpressibleError for anything else: conditions, increments, or multi-key commands.
    """
    for entry in history_entries([op for op in history if _belongs_in_porcupine_log(op, machine)]):
        operation = entry.operation
        invocation = to_invocation(operation.command, machine)
        if entry.is_return and operation.status is not Status.OK:
            continue
        if invocation.function != "read":
            value = _quote(invocation.value)
        elif entry.is_return:
            value = _quote(operation.result)
        else:
            value = "nil"
        entry_type = "ok" if entry.is_return else "invoke"
        yield (
            f"{{:process {entry.process}, :type :{entry_type}, "
            f":f :{PORCUPINE_NAMES[invocation.function]}, :key {_quote(invocation.key)}, "
            f":value {value}}}"
        )


def _belongs_in_porcupine_log(operation: Operation, machine: StateMachine) -> bool:
    function = to_invocation(operation.command, machine).function
    if function not in PORCUPINE_NAMES:
        raise NotExpressibleError(
            f"Porcupine's key-value logs know get, put and append of one key only, and "
            f"{operation.name} is {operation.command[0]}"
        )
    if function == "read":
        return operation.status is Status.OK and operation.result is not UNTOLD
    # An append that failed because the string would be too long has changed nothing.
    return operation.status is not Status.REFUSED and not isinstance(operation.result, Failure)


def _quote(value: object) -> str:
    text = "" if value is None else str(value)
    return json.dumps(text)
