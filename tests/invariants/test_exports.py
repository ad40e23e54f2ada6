"""
Client histories are exported for the linearizability checkers of Jepsen and Porcupine.

Independent parsers in this file read the exports back.
"""

import json
import math
import re
from collections.abc import Iterable
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from tests.runtime import generators
from typing_extensions import override

from multipaxos.instruments.invariants.linearizability import (
    UNTOLD,
    NotExpressibleError,
    Operation,
    Status,
    edn_lines,
    find_violation,
    porcupine_lines,
)
from multipaxos.machines.declaring.command_parser import NOT_AN_INTEGER
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import Command

REGISTER = Register()  # The state machine with a single value, which needs no key.
DICTIONARY = Dictionary()  # The key-value state machine.


def call(name: str, *command: str, at: tuple[float, float], **rest: Any) -> Operation:
    return Operation(name=name, command=command, called_at=at[0], returned_at=at[1], **rest)


def test_a_register_history_is_exported_in_jepsens_format() -> None:
    history = [
        call("a/1", "SET", 'x "1"', at=(5.0, 5.25), result=True),
        call("b/1", "GET", at=(5.1, 5.2), result=None),
        call("b/2", "GET", at=(5.3, 5.4), result='x "1"'),
    ]

    assert list(edn_lines(history, REGISTER)) == [
        r'{:process 0, :type :invoke, :f :write, :value "x \"1\"", :time 0, :index 0}',
        r"{:process 1, :type :invoke, :f :read, :value nil, :time 100000000, :index 1}",
        r"{:process 1, :type :ok, :f :read, :value nil, :time 200000000, :index 2}",
        r'{:process 0, :type :ok, :f :write, :value "x \"1\"", :time 250000000, :index 3}',
        r"{:process 1, :type :invoke, :f :read, :value nil, :time 300000000, :index 4}",
        r'{:process 1, :type :ok, :f :read, :value "x \"1\"", :time 400000000, :index 5}',
    ]


def test_a_client_becomes_a_new_process_after_an_unknown_outcome() -> None:
    """In Jepsen's histories, a process ends with its first :info."""
    history = [
        call("a/1", "SET", "x", at=(0, 1), status=Status.UNKNOWN),
        call("a/2", "SET", "y", at=(2, 3), status=Status.REFUSED),
        call("a/3", "SET", "z", at=(4, math.inf), status=Status.UNKNOWN),
        call("a/4", "CAS", "y", at=(5, 6), result=False),
    ]

    matches = [
        re.findall(r":process (\d)|:type :(\w+)", line) for line in edn_lines(history, REGISTER)
    ]

    assert [(int(process[0]), kind[1]) for process, kind in matches] == [
        (0, "invoke"),
        (0, "info"),
        (1, "invoke"),
        (1, "fail"),
        (1, "invoke"),
        (2, "invoke"),
        (2, "fail"),
    ]


def test_a_dictionary_history_is_exported_with_key_value_pairs_for_jepsen() -> None:
    """The pairs follow jepsen.independent. Commands that Jepsen's models lack keep their names."""
    history = [
        call("a/1", "INCRBY", "k", "2", at=(0, 1), result=2),
        call("a/2", "CAS", "k", "2", "5", at=(2, 3), result=True),
        call("a/3", "CAS", "l", "5", "6", at=(4, 5), result=False),
        call("a/4", "MGET", "k", "m", at=(6, 7), result=("5", None)),
        call("a/5", "SET", "k", "x", "NX", at=(8, 9), result=False),
        call("a/6", "INCR", "k", at=(10, 11), result=NOT_AN_INTEGER),
        call("a/7", "DBSIZE", at=(12, 13), result=2),
    ]

    lines = list(edn_lines(history, DICTIONARY))

    assert ':f :increment, :value ["k" 2]' in lines[0]
    assert ':f :cas, :value ["k" ["2" "5"]]' in lines[2]
    assert ':f :cas, :value ["l" ["5" "6"]]' in lines[4]
    assert ':f :mget, :value ["k" "m"]' in lines[6]
    assert ':f :mget, :value ["5" nil]' in lines[7]
    assert ':f :set, :value ["k" "x" "NX"]' in lines[8]
    assert ":f :set, :value false" in lines[9]
    assert f':value ["k" {{:error "{NOT_AN_INTEGER.text}"}}]' in lines[11]
    assert ":f :dbsize, :value []" in lines[12]


def test_a_dictionary_history_is_exported_in_porcupines_format() -> None:
    history = [
        call("a/1", "SET", "k", "x", at=(0, 2), result=True),
        call("b/1", "APPEND", "k", "y", at=(1, 3), status=Status.UNKNOWN),
        call("b/2", "GET", "k", at=(4, 5), result="xy"),
        call("b/3", "DEL", "k", at=(6, 7), result=1),
        call("b/4", "GET", "k", at=(8, 9), result=None),
        call("c/1", "GET", "k", at=(8, 9), status=Status.UNKNOWN),
        call("c/2", "SET", "k", "z", at=(10, 11), status=Status.REFUSED),
    ]

    assert list(porcupine_lines(history, DICTIONARY)) == [
        '{:process 0, :type :invoke, :f :put, :key "k", :value "x"}',
        '{:process 1, :type :invoke, :f :append, :key "k", :value "y"}',
        '{:process 0, :type :ok, :f :put, :key "k", :value "x"}',
        '{:process 2, :type :invoke, :f :get, :key "k", :value nil}',
        '{:process 2, :type :ok, :f :get, :key "k", :value "xy"}',
        '{:process 2, :type :invoke, :f :put, :key "k", :value ""}',
        '{:process 2, :type :ok, :f :put, :key "k", :value ""}',
        '{:process 2, :type :invoke, :f :get, :key "k", :value nil}',
        '{:process 2, :type :ok, :f :get, :key "k", :value ""}',
    ]


@pytest.mark.parametrize(
    "command",
    [("INCR", "k"), ("CAS", "k", "1", "2"), ("MSET", "k", "1"), ("DEL", "k", "l"), ("KEYS", "*")],
)
def test_calls_that_porcupine_cannot_express_are_refused(command: Command) -> None:
    with pytest.raises(NotExpressibleError, match=f"of one key only, and a/1 is {command[0]}"):
        list(porcupine_lines([call("a/1", *command, at=(0, 1))], DICTIONARY))


# ------------------------------------------------------------------------------------ round trips

EDN_LINE = re.compile(
    r"\{:process (\d+), :type :(invoke|ok|fail|info), :f :([\w-]+), :value (.*), "
    r":time (\d+), :index (\d+)(?:, :error (:[\w-]+))?\}"
)
SINGLE_KEY_FUNCTIONS = ("read", "write", "cas", "delete", "increment", "append")

EDN_TOKEN = re.compile(r'\s*("(?:[^"\\]|\\.)*"|\[|\]|[^\s\[\]]+)')


def parse_edn_value(text: str) -> Any:
    """Parse an EDN value: a string, a number, a boolean, nil, or a vector of these."""
    nested: list[list[Any]] = [[]]
    for token in EDN_TOKEN.findall(text):
        if token == "[":
            nested.append([])
        elif token == "]":
            vector = nested.pop()
            nested[-1].append(vector)
        else:
            nested[-1].append(None if token == "nil" else json.loads(token))
    ((value,),) = nested
    return value


def parse_edn(lines: Iterable[str]) -> list[Operation]:
    """Read a history in Jepsen's form; every process becomes a client."""
    open_calls: dict[int, dict[str, Any]] = {}
    history: list[dict[str, Any]] = []
    for line_index, line in enumerate(lines):
        match = EDN_LINE.fullmatch(line)
        assert match is not None, line
        process, kind, name, value, time, index, error = match.groups()
        assert int(index) == line_index
        key = ""
        operand = parse_edn_value(value)
        if name in SINGLE_KEY_FUNCTIONS:
            key, operand = operand
        if kind == "invoke":
            assert int(process) not in open_calls, "a process has one call at a time"
            open_calls[int(process)] = {
                "name": f"{process}/{line_index}",
                "command": command_of(name, key, operand),
                "status": Status.UNKNOWN,
                "called_at": int(time) / 1e9,
            }
            history.append(open_calls[int(process)])
            continue
        ended = open_calls[int(process)]
        ended["returned_at"] = int(time) / 1e9
        if kind == "info":
            continue  # The process stays open: it may not call again.
        del open_calls[int(process)]
        ended["status"] = Status.REFUSED if kind == "fail" and error is None else Status.OK
        if name == "cas":
            ended["result"] = error is None if ended["status"] is Status.OK else UNTOLD
        elif kind == "ok" and name != "write" and (operand is not None or name == "read"):
            ended["result"] = tuple(operand) if isinstance(operand, list) else operand
    return [Operation(**fields) for fields in history]


def command_of(name: str, key: str, operand: Any) -> Command:
    """Return the command of the dictionary that an :invoke stands for."""
    if name == "cas":
        return ("CAS", key, *operand)
    if name == "increment":
        return ("INCRBY", key, str(operand))
    if name in SINGLE_KEY_FUNCTIONS:
        names = {"read": "GET", "write": "SET", "delete": "DEL", "append": "APPEND"}
        return (names[name], key, *(() if operand is None else (operand,)))
    return (name.upper(), *operand)


PORCUPINE_LINE = re.compile(
    r'\{:process (\d+), :type :(invoke|ok), :f :(get|put|append), :key "(.*)", :value (nil|".*")\}'
)


def parse_porcupine(lines: Iterable[str]) -> list[Operation]:
    """Read a history in Porcupine's form; the number of a line is its time."""
    open_calls: dict[str, dict[str, Any]] = {}
    history = []
    commands = {"get": "GET", "put": "SET", "append": "APPEND"}
    for time, line in enumerate(lines):
        match = PORCUPINE_LINE.fullmatch(line)
        assert match is not None, line
        process, kind, name, key, value = match.groups()
        operand = None if value == "nil" else json.loads(value)
        if kind == "invoke":
            arguments = (key,) if name == "get" else (key, operand)
            open_calls[process] = {
                "name": f"{process}/{time}",
                "command": (commands[name], *arguments),
                "status": Status.UNKNOWN,
                "called_at": time,
            }
            history.append(open_calls[process])
            continue
        ended = open_calls.pop(process)
        ended.update(status=Status.OK, returned_at=time)
        if name == "get":
            ended["result"] = operand
    return [Operation(**fields) for fields in history]


STRINGS = st.sampled_from(("", "x", 'a "b', "back\\slash", "nil", "[1 2]")) | generators.strings


ONE_KEY_COMMANDS = ("GET", "SET", "APPEND", "DEL", "INCRBY", "CAS")
SEVERAL_KEYS_COMMANDS = ("MGET", "MSET")


@st.composite
def calls(draw: st.DrawFn, names: tuple[str, ...]) -> Operation:
    """Generate a call of one of the commands *names*."""
    name = draw(st.sampled_from(names))
    key = draw(st.sampled_from(("k", "l")))
    arguments: tuple[str, ...] = ()
    result: Any = True
    match name:
        case "GET":
            result = draw(st.one_of(st.none(), STRINGS))
        case "SET" | "APPEND":
            arguments = (draw(STRINGS),)
            result = True if name == "SET" else draw(st.integers(0, 9))
        case "CAS":
            arguments = draw(st.tuples(STRINGS, STRINGS))
            result = draw(st.booleans())
        case "INCRBY":
            arguments = (str(draw(st.integers(-2, 2))),)
            result = draw(st.integers(-9, 9))
        case "DEL":
            result = draw(st.integers(0, 1))
        case "MGET":
            arguments = ("m",)
            result = (draw(st.one_of(st.none(), STRINGS)), None)
        case "MSET":
            arguments = (draw(STRINGS), "m", draw(STRINGS))
    start = draw(st.integers(0, 20))
    status = draw(st.sampled_from(Status))
    durations = (0.0, 1.0, 2.0, 5.0) if status is Status.OK else (0.0, 3.0, math.inf)
    return Operation(
        name=f"{draw(st.sampled_from('abc'))}/{draw(st.integers(1, 99))}",
        command=(name, key, *arguments),
        result=draw(st.sampled_from((result, UNTOLD))),
        status=status,
        called_at=float(start),
        returned_at=start + draw(st.sampled_from(durations)),
    )


SIMULTANEOUS_CALLS = [
    call("a/1", "GET", "k", at=(0, 0), result=None),
    call("a/2", "GET", "l", at=(0, 1), result=None),
    call("a/3", "SET", "l", "x", at=(0, 0), result=True),
]
"""One client's calls begin at the same instant, so their order is unknown."""

ONE_AFTER_THE_OTHER = [
    call("a/1", "SET", "k", "x", at=(0, 1), result=True),
    call("a/2", "GET", "k", at=(1, 2), result=None),
]
"""The second call begins in the instant in which the first one ends."""

UNKNOWN_OUTCOME = [
    call("a/1", "APPEND", "k", "x", at=(0, 1), status=Status.UNKNOWN),
    call("a/2", "GET", "k", at=(1, 1), result=None),
    call("a/3", "GET", "k", at=(2, 3), result="x"),
]
"""The client continues after an unknown outcome, which a Jepsen process may not do."""

REFUSED_WITHOUT_RETURN_TIME = [
    call("a/1", "SET", "k", "x", at=(0, math.inf), status=Status.REFUSED),
    call("a/2", "GET", "k", at=(1, 2), result="x"),
]
"""A refused call has no effect, even if the time of the refusal was not recorded."""

RESULT_NOT_RECORDED = [
    call("a/1", "SET", "k", "x", at=(0, 1), result=True),
    call("a/2", "GET", "k", at=(2, 3)),
    call("a/3", "CAS", "k", "y", "z", at=(4, 5)),
    call("a/4", "DEL", "k", at=(6, 7)),
    call("a/5", "APPEND", "k", "12", at=(8, 9)),
    call("a/6", "INCRBY", "k", "2", at=(10, 11), result=14),
]
"""A result that was not recorded must be exported neither as nil nor as the arguments."""


@given(st.lists(calls((*ONE_KEY_COMMANDS, *SEVERAL_KEYS_COMMANDS)), min_size=1, max_size=6))
@example(SIMULTANEOUS_CALLS)
@example(ONE_AFTER_THE_OTHER)
@example(UNKNOWN_OUTCOME)
@example(REFUSED_WITHOUT_RETURN_TIME)
@example(RESULT_NOT_RECORDED)
def test_a_round_trip_through_jepsens_format_keeps_the_verdict(history: list[Operation]) -> None:
    parsed = parse_edn(edn_lines(history, DICTIONARY))

    assert (find_violation(parsed, DICTIONARY) == ()) == (find_violation(history, DICTIONARY) == ())
    start = min(operation.called_at for operation in history)
    assert sorted(map(exported_fields, parsed), key=repr) == sorted(
        (exported_fields(operation, since=start) for operation in history), key=repr
    )


def exported_fields(operation: Operation, since: float = 0.0) -> tuple[Any, ...]:
    """Return the parts of *operation* that Jepsen's format preserves."""
    name, status, returned_at = operation.command[0], operation.status, operation.returned_at
    if status is Status.OK and operation.result is UNTOLD and name in ("GET", "CAS"):
        status = Status.UNKNOWN
    if status is Status.REFUSED and returned_at == math.inf:
        returned_at = operation.called_at
    return (
        operation.command,
        status,
        operation.result if status is Status.OK and name != "SET" else None,
        round(operation.called_at - since, 9),
        round(returned_at - since, 9),
    )


class EmptyStringDictionary(Dictionary):
    """A dictionary like Porcupine's model, in which a missing key reads as the empty string."""

    @override
    def apply(self, state: Any, command: Command) -> Any:
        after, result = super().apply(state, command)
        if command[0] == "GET":
            return after, result or ""
        return after, result


@given(st.lists(calls(("GET", "SET", "APPEND")), min_size=1, max_size=6))
@example(SIMULTANEOUS_CALLS)
@example(ONE_AFTER_THE_OTHER)
@example(UNKNOWN_OUTCOME)
@example(REFUSED_WITHOUT_RETURN_TIME)
def test_a_round_trip_through_porcupines_format_keeps_the_verdict(history: list[Operation]) -> None:
    machine = EmptyStringDictionary()
    history = [in_porcupines_terms(operation) for operation in history]
    parsed = parse_porcupine(porcupine_lines(history, machine))

    assert (find_violation(parsed, machine) == ()) == (find_violation(history, machine) == ())


def in_porcupines_terms(operation: Operation) -> Operation:
    """Return *operation* with "" as the result of a missing key, and no result for a write."""
    is_get = operation.command[0] == "GET"
    return replace(operation, result=(operation.result or "") if is_get else UNTOLD)
