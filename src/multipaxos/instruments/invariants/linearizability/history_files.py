"""
Reads client histories for the linearizability check: our JSON, or the EDN of Jepsen and Knossos.

    {"name": "a/1", "command": ["SET", "x"], "status": "ok", "called_at": 0.0, "returned_at": 1.5}

Each line holds one operation. ``result``, ``returned_at``, ``called_at`` and ``link`` (its position
in the log) are omitted if unknown; an omitted result is read as the sentinel ``UNTOLD``. An error
is ``{"error": "ERR ..."}``.
"""

import json
import math
import re
from collections.abc import Iterator
from difflib import get_close_matches
from typing import Any

from multipaxos.instruments.invariants.linearizability.edn import CAS_MISMATCH_ERROR
from multipaxos.instruments.invariants.linearizability.edn_parser import Keyword, parse_edn
from multipaxos.instruments.invariants.linearizability.jepsen_model import JEPSEN_FUNCTIONS
from multipaxos.instruments.invariants.linearizability.operation import (
    UNTOLD,
    BadHistoryError,
    History,
    Operation,
    Status,
)
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import Command, Failure, StateMachine

COMMAND_BY_FUNCTION = {function: name for (name, _), function in JEPSEN_FUNCTIONS.items()}
"""Our command for each of Jepsen's single-key functions."""

OPTIONAL_FIELDS = ("result", "called_at", "returned_at")

NEMESIS = "nemesis"
"""The process that injects Jepsen's faults; it is not a client."""


def history_lines(history: History) -> Iterator[str]:
    """Yield *history* in our JSON format, as lines without newlines."""
    for operation in history:
        fields: dict[str, object] = {
            "name": operation.name,
            "command": operation.command,
            "status": operation.status,
        }
        if operation.result is not UNTOLD:
            fields["result"] = _result_to_json(operation.result)
        for name in ("called_at", "returned_at"):
            if math.isfinite(getattr(operation, name)):
                fields[name] = getattr(operation, name)
        if operation.link is not None:
            fields["link"] = operation.link
        yield json.dumps(fields)


def read_history(
    text: str, machine: StateMachine | None = None
) -> tuple[list[Operation], StateMachine]:
    """
    Return the history in *text*, and its state machine.

    Without a given *machine*, the commands decide: a key-value dictionary if they have keys, or
    else a single register. The machine is wrapped to accept Redis pipelines and transactions too.
    Raises BadHistoryError.
    """
    if re.match(r'\s*\[\s*\{\s*"', text):
        raise BadHistoryError("it is a JSON array: write one operation per line instead")
    if text.lstrip().startswith('{"'):
        lines = enumerate(text.split("\n"), start=1)
        history = [_parse_operation(line, number) for number, line in lines if line.strip()]
        dictionary = PipelinedMachine(Dictionary())
        has_keys = all(dictionary.refusal(op.command) is None for op in _data_operations(history))
    else:
        events = _parse_client_events(text)
        if machine is None:
            events = [(line, _mutex_event_as_key_event(event)) for line, event in events]
            has_keys = any(_is_keyed(event) for _, event in events)
        else:
            has_keys = not isinstance(machine, Register)
        history = _pair_calls_with_returns(events, has_keys=has_keys)
    if not history:
        raise BadHistoryError("it is empty: nobody called anything")
    if not machine:
        machine = Dictionary() if has_keys else Register()
    for operation in _data_operations(history):
        syntax_error = PipelinedMachine(machine).refusal(operation.command)
        if syntax_error is not None:
            raise BadHistoryError(
                f"{operation.name} is not a command of the {machine.kind}: {syntax_error}"
            )
    return history, PipelinedMachine(machine)


def _data_operations(history: History) -> list[Operation]:
    """Leave out the administrative operations, which change only the members or the settings."""
    return [operation for operation in history if operation.command[:1] != (MULTIPAXOS,)]


# -- JSON ------------------------------------------------------------------------------------------


def _parse_operation(line: str, number: int) -> Operation:
    try:
        fields = json.loads(line)
        _refuse_misspelled(fields)
        called_at, returned_at = _parse_interval(fields)
        return Operation(
            name=_parse_strings([fields["name"]])[0],
            command=_parse_strings(fields["command"]),
            status=_parse_status(fields["status"]),
            result=_result_from_json(fields["result"]) if "result" in fields else UNTOLD,
            called_at=called_at,
            returned_at=returned_at,
            link=_parse_link(fields.get("link")),
        )
    except KeyError as error:
        raise BadHistoryError(f"line {number}: an operation without its {error}") from error
    except (ValueError, TypeError, AttributeError, OverflowError, RecursionError) as error:
        raise BadHistoryError(f"line {number} is not an operation: {error}") from error


def _refuse_misspelled(fields: dict[str, Any]) -> None:
    """Reject a misspelled optional field: without that field, more histories would pass."""
    unknown_fields = fields.keys() - {"name", "command", "status", "link", *OPTIONAL_FIELDS}
    if not unknown_fields:
        return
    missing_fields = [name for name in OPTIONAL_FIELDS if name not in fields]
    for missing in missing_fields:
        for misspelled in get_close_matches(missing, unknown_fields, n=1, cutoff=0.75):
            raise ValueError(f"it has {misspelled!r}, but no {missing!r}")


def _parse_interval(fields: dict[str, Any]) -> tuple[float, float]:
    start = fields.get("called_at", -math.inf)
    end = fields.get("returned_at", math.inf)
    try:
        called_at = float(start)
        returned_at = float(end)
    except (TypeError, ValueError):
        called_at = returned_at = math.nan
    # NaN fails every comparison.
    if not (called_at < math.inf and returned_at > -math.inf):
        raise ValueError(f"its times must be finite numbers, not {start!r} and {end!r}")
    if returned_at < called_at:
        raise ValueError("it returned before it was called")
    return called_at, returned_at


def _parse_status(status: Any) -> Status:
    if status not in tuple(Status):
        raise ValueError(f"its status must be one of {', '.join(Status)}, not {status!r}")
    return Status(status)


def _parse_link(link: object) -> int | None:
    if link is None or type(link) is int:
        return link
    raise TypeError("its link must be a whole number")


def _parse_strings(strings: Any) -> tuple[str, ...]:
    if (
        not isinstance(strings, list)
        or not strings
        or not all(isinstance(item, str) for item in strings)
    ):
        raise TypeError("its name is a text, and its command a list of texts")
    return tuple(strings)


def _result_to_json(result: object) -> object:
    if isinstance(result, tuple):
        return [_result_to_json(item) for item in result]
    return {"error": result.text} if isinstance(result, Failure) else result


def _result_from_json(result: Any) -> Any:
    if isinstance(result, list):
        return tuple(_result_from_json(item) for item in result)
    if isinstance(result, dict):
        if "error" not in result:
            raise ValueError("a result that is a map must be an error")
        return Failure(str(result["error"]))
    return result


# -- EDN -------------------------------------------------------------------------------------------


def _parse_client_events(text: str) -> list[tuple[int, dict[str, Any]]]:
    """Return the clients' invocations and completions, each with its line number."""
    events = []
    for line, value in parse_edn(text):
        for event in _as_list(value):
            if not _is_event(event):
                raise BadHistoryError(
                    f"line {line} is not an operation: it needs a :process, a :type and an :f"
                )
            events.append((line, event))
    callers = {event["process"] for _, event in events if event["type"] == "invoke"} - {NEMESIS}
    return [
        (line, event)
        for line, event in events
        if isinstance(event["process"], int) or event["process"] in callers
    ]


def _as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def _is_event(event: Any) -> bool:
    if not isinstance(event, dict):
        return False
    kinds = {"process": int | str, "type": str, "f": str}
    return all(isinstance(event.get(name), kind) for name, kind in kinds.items())


def _mutex_event_as_key_event(event: dict[str, Any]) -> dict[str, Any]:
    """Return *event*, translating Knossos' mutex into a key that exists while it is held."""
    value = event.get("value")
    key = value[:1] if isinstance(value, list) else ["lock"]
    match event["f"], event["type"]:
        case "acquire", "ok":
            return {**event, "f": "set", "value": True}
        case "acquire", _:
            return {**event, "f": "set", "value": [*key, "held", "NX"]}
        case "release", "ok":
            return {**event, "f": "del", "value": 1}
        case "release", _:
            return {**event, "f": "del", "value": key}
        case _:
            return event


def _is_keyed(event: dict[str, Any]) -> bool:
    """Return whether *event* names a key, as in the pair ``[key value]``."""
    function = event["f"]
    value = event.get("value")
    if function == "cas":
        return isinstance(value, list) and any(isinstance(item, list) for item in value)
    return isinstance(value, list) or function not in COMMAND_BY_FUNCTION


def _pair_calls_with_returns(
    events: list[tuple[int, dict[str, Any]]], *, has_keys: bool
) -> list[Operation]:
    """Match invocations with completions. An event's position in *events* serves as its time."""
    open_calls: dict[int | str, dict[str, Any]] = {}
    calls: list[dict[str, Any]] = []
    for time, (line, event) in enumerate(events):
        process = event["process"]
        kind = event["type"]
        function = event["f"]
        if kind == "invoke":
            if process in open_calls:
                raise BadHistoryError(f"line {line}: process {process} has a call open already")
            open_calls[process] = {
                "name": f"{process}/{time}",
                "command": _parse_command(function, event.get("value"), line, has_keys=has_keys),
                "status": Status.UNKNOWN,
                "called_at": float(time),
            }
            calls.append(open_calls[process])
            continue
        if process not in open_calls or kind not in ("ok", "fail", "info"):
            raise BadHistoryError(f"line {line}: process {process} has no matching open call")
        if kind != "info":
            call = open_calls.pop(process)
            try:
                call.update(_completion_fields(event, has_keys=has_keys), returned_at=float(time))
            except ValueError as error:
                raise BadHistoryError(f"line {line}: {error}") from error
    return [Operation(**fields) for fields in calls]


def _parse_command(function: str, value: Any, line: int, *, has_keys: bool) -> Command:
    if function not in COMMAND_BY_FUNCTION:
        arguments = [] if value is None else _as_list(value)
        return (function.upper(), *map(_to_string, arguments))
    key: list[Any] = []
    if has_keys:
        if not isinstance(value, list) or not value:
            raise BadHistoryError(f"line {line}: a :{function} has no key, and others have one")
        key = value[:1]
        value = value[1] if len(value) > 1 else None
    # Some histories include a read's result in its invocation.
    arguments = [] if function == "read" else _as_list(value)
    strings = [_to_string(argument) for argument in (*key, *arguments) if argument is not None]
    return (COMMAND_BY_FUNCTION[function], *strings)


def _to_string(value: Any) -> str:
    return value if isinstance(value, str) else json.dumps(value, ensure_ascii=False)


def _completion_fields(event: dict[str, Any], *, has_keys: bool) -> dict[str, Any]:
    function = event["f"]
    value = event.get("value")
    if event["type"] == "fail":
        is_cas_mismatch = event.get("error") == Keyword(CAS_MISMATCH_ERROR.removeprefix(":"))
        if is_cas_mismatch:
            return {"status": Status.OK, "result": False}
        return {"status": Status.REFUSED}
    if function == "cas":
        return {"status": Status.OK, "result": True}
    if has_keys and function in COMMAND_BY_FUNCTION and isinstance(value, list):
        value = value[1] if len(value) > 1 else None
    if function == "read":
        result = None if value is None else _to_string(value)
        return {"status": Status.OK, "result": result}
    if function == "write" or value is None:
        return {"status": Status.OK}
    return {"status": Status.OK, "result": _result_from_json(value)}
