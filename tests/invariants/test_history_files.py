"""The linearizability checker reads histories as JSON lines, and in Jepsen's EDN."""

import json
import math
from contextlib import suppress
from typing import ClassVar

import pytest
from hypothesis import given
from hypothesis import strategies as st
from typing_extensions import override

from multipaxos.instruments.invariants.linearizability import (
    UNTOLD,
    BadHistoryError,
    Operation,
    Status,
    edn_lines,
    find_violation,
    history_lines,
    read_history,
)
from multipaxos.machines.declaring.command_parser import NOT_AN_INTEGER
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import Command, CommandForm, Result

HISTORY = [
    Operation(name="a/1", command=("SET", "k", "ü"), result=True, called_at=0.5, returned_at=1.0),
    Operation(
        name="b/1", command=("INCR", "k"), result=NOT_AN_INTEGER, called_at=2.0, returned_at=3.0
    ),
    Operation(
        name="b/2", command=("MGET", "k", "l"), result=("ü", None), called_at=4, returned_at=5
    ),
    Operation(name="c/1", command=("SET", "k", "y"), status=Status.UNKNOWN, called_at=-math.inf),
    Operation(name="c/2", command=("DEL", "k"), called_at=6, returned_at=7, link=9),
]

KNOSSOS = """
; A history as Knossos' examples have them: without times.
{:process 0, :type :invoke, :f :write, :value 3}
{:process 1, :type :invoke, :f :read, :value nil}
{:process 0, :type :ok, :f :write, :value 3}
{:process :nemesis, :type :info, :f :start, :value nil}
{:process 1, :type :ok, :f :read, :value 3}
{:process 2, :type :invoke, :f :cas, :value [3 4]}
{:process 2, :type :info, :f :cas, :value [3 4], :error :timeout}
{:process 1, :type :invoke, :f :cas, :value [7 8]}
{:process 1, :type :fail, :f :cas, :value [7 8]}
{:process 1, :type :invoke, :f :read, :value nil}
{:process 1, :type :ok, :f :read, :value %s}
"""


def test_a_history_is_read_as_it_was_written() -> None:
    history, machine = read_history("\n".join(history_lines(HISTORY)) + "\n")

    assert history == HISTORY
    assert machine.kind == "dictionary"


def test_a_history_may_contain_administrative_commands() -> None:
    removal = ("MULTIPAXOS", "MEMBERS", "REMOVE", "0", "C")
    written = [*HISTORY, Operation(name="admin/1", command=removal, called_at=8, returned_at=9)]

    history, machine = read_history("\n".join(history_lines(written)))

    assert history == written
    assert machine.kind == "dictionary"
    assert find_violation(history, machine) == ()


@pytest.mark.parametrize(
    "value, is_linearizable", [("3", True), ("4", True), ("8", False), ("nil", False)]
)
def test_a_history_of_knossos_is_checked(value: str, is_linearizable: bool) -> None:
    """The compare-and-set that timed out may or may not have taken effect."""
    history, machine = read_history(KNOSSOS % value)

    assert machine.kind == "register"
    assert (find_violation(history, machine) == ()) is is_linearizable


def test_a_history_in_one_vector_with_tags_and_keys_is_checked() -> None:
    """Newer versions of Jepsen print this form. The pairs are those of jepsen.independent."""
    text = """[#jepsen.history.Op{:time 1, :type :invoke, :process 0, :f :write, :value [1 2]}
              #jepsen.history.Op{:time 2, :type :ok, :process 0, :f :write, :value [1 2]}
              {:type :invoke, :process 0, :f :read, :value [1 nil]}
              {:type :ok, :process 0, :f :read, :value [1 5]}]"""

    history, machine = read_history(text)

    assert [o.command for o in history] == [("SET", "1", "2"), ("GET", "1")]
    assert find_violation(history, machine) == (history[1],)


@pytest.mark.parametrize("value, is_linearizable", [(3, True), (4, False)])
def test_the_value_in_the_invocation_of_a_read_is_ignored(
    value: int, is_linearizable: bool
) -> None:
    """Knossos copies a read's result into its invocation."""
    text = f"""({{:process 0, :type :invoke, :f :write, :value 3}}
               {{:process 0, :type :ok, :f :write, :value 3}}
               {{:process 1, :type :invoke, :f :read, :value {value}}}
               {{:process 1, :type :ok, :f :read, :value {value}}}
               {{:process 2, :type :invoke, :f :read, :value 7}})"""

    history, machine = read_history(text)

    assert (find_violation(history, machine) == ()) is is_linearizable


def test_clients_may_have_names_and_the_nemesis_is_ignored() -> None:
    """A process that never invokes is not a client. In EDN, ``#_`` discards the next form."""
    text = """{:process :nemesis, :type :invoke, :f :cut}
              {:process :clock, :type :info, :f :skew}
              {:process :a, :type :invoke, :f :write, :value true}
              #_ {:process :a, :type :fail, :f :write, :value #{#_ 1 2}}
              {:process :a, :type :ok, :f :write, :value true}
              {:process "b", :type :invoke, :f :read}
              {:process "b", :type :ok, :f :read, :value true}"""

    history, machine = read_history(text)

    assert [o.command for o in history] == [("SET", "true"), ("GET",)]
    assert find_violation(history, machine) == ()


@pytest.mark.parametrize("key", ["nil", "[7 nil]"])
@pytest.mark.parametrize("ending, is_linearizable", [("fail", True), ("info", True), ("ok", False)])
def test_a_lock_has_one_holder(key: str, ending: str, is_linearizable: bool) -> None:
    """The history follows Knossos' mutex model."""
    text = """{:process 1, :type :invoke, :f :release, :value KEY}
              {:process 1, :type :fail, :f :release, :value KEY, :error :not-held}
              {:process 1, :type :invoke, :f :acquire, :value KEY}
              {:process 1, :type :ok, :f :acquire, :value KEY}
              {:process 1, :type :invoke, :f :release, :value KEY}
              {:process 1, :type :ok, :f :release, :value KEY}
              {:process 2, :type :invoke, :f :acquire, :value KEY}
              {:process 2, :type :ok, :f :acquire, :value KEY}
              {:process 1, :type :invoke, :f :acquire, :value KEY}
              {:process 1, :type :ENDING, :f :acquire, :value KEY}"""

    history, machine = read_history(text.replace("KEY", key).replace("ENDING", ending))

    assert (find_violation(history, machine) == ()) is is_linearizable


class Transactions(Register):
    """Transactions as in Knossos' multi-register, reduced to reads that return zero."""

    # The command table.
    forms: ClassVar = {"TXN": CommandForm(usage="TXN step ...", arguments_max=None)}

    @override
    def apply(self, state: str | None, command: Command) -> tuple[str | None, Result]:
        steps = [json.loads(argument) for argument in command[1:]]
        return state, tuple((name, key, 0) for name, key, _ in steps)


@pytest.mark.parametrize("value, is_linearizable", [(0, True), (1, False)])
def test_transactions_are_checked_with_a_custom_state_machine(
    value: int, is_linearizable: bool
) -> None:
    text = f"""{{:process 0, :type :invoke, :f :txn, :value [[:read :x nil] [:read :y nil]]}}
               {{:process 0, :type :ok, :f :txn, :value [[:read :x 0] [:read :y {value}]]}}"""

    history, machine = read_history(text, Transactions())

    assert (find_violation(history, machine) == ()) is is_linearizable


def test_our_own_edn_is_read_back() -> None:
    calls = [
        Operation(name="a/1", command=("SET", 'x "1"'), result=True, called_at=0, returned_at=1),
        Operation(name="a/2", command=("CAS", "y", "z"), result=False, called_at=2, returned_at=3),
        Operation(name="a/3", command=("CAS", "new"), result=False, called_at=4, returned_at=5),
        Operation(name="a/4", command=("GET",), result='x "1"', called_at=6, returned_at=7),
        Operation(name="a/5", command=("SET", "z"), status=Status.REFUSED, called_at=8),
    ]

    history, _ = read_history("\n".join(edn_lines(calls, Register())))

    parsed = [(o.command, o.status, o.result) for o in history]
    assert parsed == [
        (o.command, o.status, UNTOLD if o.command[0] == "SET" else o.result) for o in calls
    ]


@pytest.mark.parametrize(
    "text, error",
    [
        ("", "it is empty"),
        ("hello", "line 1 is not an operation"),
        ("{:process 0", "line 1: { is never closed"),
        ("\n]", "line 2: ] closes nothing"),
        ('{:process "0', "line 1: a string is never closed"),
        ("{:process 0, :type}", "line 1: a map has a key without a value"),
        ("[" * 100_000, "more than 50 brackets are open"),
        ("{:process 0, :type :invoke, :f [:read]}", "line 1 is not an operation"),
        ("{:process [0], :type :invoke, :f :read}", "line 1 is not an operation"),
        ("{:process 0, :type :ok, :f :read}", "line 1: process 0 has no matching open call"),
        (
            "{:process 0, :type :invoke, :f :read}\n" * 2,
            "line 2: process 0 has a call open already",
        ),
        (
            "{:process 0, :type :invoke, :f :lunch, :value 7}",
            "0/0 is not a command of the dictionary",
        ),
        (
            "{:process 0, :type :invoke, :f :mget}\n{:process 0, :type :ok, :f :mget, :value {}}",
            "line 2: a result that is a map must be an error",
        ),
        ('{"name": "a/1"}', "line 1: an operation without its 'command'"),
        ('{"name": "a/1", "command": "GET"}', "line 1 is not an operation"),
        ('{"name": "a/1", "command": ["GET"], "status": "good"}', "line 1 is not an operation"),
        ('{"name": "a/1", "command": ["GET"]\n', "line 1 is not an operation"),
    ],
)
def test_an_invalid_history_gives_a_clear_error(text: str, error: str) -> None:
    with pytest.raises(BadHistoryError, match=error.replace("{", r"\{").replace("]", r"\]")):
        read_history(text)


@given(st.text(alphabet='{}[]()"\\:; \n#ab1,', max_size=40))
def test_arbitrary_text_is_read_or_refused(text: str) -> None:
    with suppress(BadHistoryError):
        read_history(text)


VALUES = st.recursive(
    st.sampled_from(["nil", "1", "true", ":k", '"a b"', "{}"]),
    lambda inner: st.lists(inner, max_size=3).map(lambda items: f"[{' '.join(items)}]"),
    max_leaves=4,
)
EVENTS = st.builds(
    "{{:process {}, :type :{}, :f :{}, :value {}}}".format,
    st.sampled_from(["0", "1", ":a", ":nemesis"]),
    st.sampled_from(["invoke", "invoke", "ok", "fail", "info"]),
    st.sampled_from(["read", "write", "cas", "delete", "increment", "append", "acquire", "mget"]),
    VALUES,
)


@given(st.lists(EVENTS, min_size=1, max_size=4))
def test_arbitrary_calls_are_checked_or_refused(events: list[str]) -> None:
    with suppress(BadHistoryError):
        history, machine = read_history("\n".join(events))
        find_violation(history, machine)


@pytest.mark.parametrize(
    "fields, cause",
    [
        ('"status": "OK"', "status must be one of ok, refused, unknown, not 'OK'"),
        ('"status": "ok", "called_at": null', "times must be finite numbers, not None"),
        ('"status": "ok", "called_at": "n/a"', "times must be finite numbers, not 'n/a'"),
    ],
)
def test_an_edited_history_is_refused_with_the_cause(fields: str, cause: str) -> None:
    line = f'{{"name": "a/1", "command": ["GET"], {fields}}}'

    with pytest.raises(BadHistoryError, match=cause):
        read_history(line)
    with pytest.raises(BadHistoryError, match="it is a JSON array"):
        read_history(f"[\n  {line}\n]")
