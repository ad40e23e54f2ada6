"""Tests the state machine interface, its JSON encoding, and the wrapper for users' machines."""

from collections.abc import Callable
from enum import StrEnum
from typing import Any, ClassVar, NamedTuple

import pytest
from typing_extensions import override

from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.guard import GuardedMachine
from multipaxos.machines.json_values import (
    freeze,
    is_same,
    result_from_json,
    result_to_json,
    to_json_value,
)
from multipaxos.machines.maps import Map
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import (
    Change,
    Command,
    CommandForm,
    Failure,
    Result,
    State,
    StateMachine,
    apply_safely,
)


class Divider(StateMachine):
    """Divides its state by a number, and lets ZeroDivisionError escape."""

    kind = "divider"
    forms: ClassVar = {"BY": CommandForm(usage="BY number", arguments_min=1, arguments_max=1)}
    error: ClassVar[type[Exception] | None] = None

    @override
    def initial(self) -> State:
        return 100

    @override
    def apply(self, state: State, command: Command) -> tuple[State, Result]:
        if self.error is not None:
            raise self.error
        quotient = state // int(command[1])
        return quotient, quotient


def test_an_exception_in_apply_becomes_a_failure_result() -> None:
    """A chosen command cannot be taken back; a server that stopped at it would stop for ever."""
    state, result = apply_safely(GuardedMachine(Divider()), 100, ("BY", "0"))

    assert state == 100
    assert result == Failure("ERR the state machine fails: ZeroDivisionError")


def test_an_exception_is_logged_once_with_its_text_and_traceback() -> None:
    """Control characters from a client must not reach the operator's terminal."""

    class FailingSummary(Divider):
        @override
        def summary(self, state: State) -> str:
            raise ValueError(f"no summary of {state}")

    logged: list[str] = []
    guarded = GuardedMachine(FailingSummary(), logged.append)

    for _ in range(2):
        apply_safely(guarded, 100, ("BY", "0"))
        guarded.summary("\x1b[2J")

    apply_log, summary_log = logged
    assert "quotient = state // int(command[1])" in apply_log
    assert "by zero" in apply_log
    assert summary_log.endswith("ValueError: no summary of \\x1b[2J")


def test_the_part_of_a_state_that_cannot_be_stored_is_logged() -> None:
    class ListInState(Divider):
        @override
        def apply(self, state: State, command: Command) -> tuple[State, Result]:
            return Map(a=1, b=(2, [3])), None

    logged: list[str] = []

    apply_safely(GuardedMachine(ListInState(), logged.append), 100, ("BY", "1"))

    assert logged[0].endswith("because of this list in it")


def test_a_memory_error_stops_the_server_instead_of_becoming_a_result(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Servers must not disagree on a result because one of them lacks memory."""
    monkeypatch.setattr(Divider, "error", MemoryError)

    with pytest.raises(MemoryError):
        apply_safely(GuardedMachine(Divider()), 100, ("BY", "1"))


def test_a_machine_without_keys_changes_as_a_whole() -> None:
    assert Divider().changes(100, 50, ("BY", "2")) == ((None, 50),)
    assert Divider().changes(0, 0, ("BY", "2")) == ()
    assert Divider().keys(("BY", "2")) == ()
    assert Divider().keys(("SING",)) == ()


@pytest.mark.parametrize(
    "state, summary", [(None, None), ("x", "x"), (7, "7"), (("a", "b"), "('a', 'b')")]
)
def test_a_state_has_a_short_summary(state: State, summary: str | None) -> None:
    assert Divider().summary(state) == summary


@pytest.mark.parametrize(
    "form, keys",
    [
        (CommandForm(usage="A k v", first_key=0), ("a",)),
        (CommandForm(usage="A k k", first_key=0, last_key=1), ("a", "b")),
        (CommandForm(usage="A k ...", first_key=0, last_key=-1), ("a", "b", "c")),
        (CommandForm(usage="A v k ...", first_key=1, last_key=-1), ("b", "c")),
        (CommandForm(usage="A k v ...", first_key=0, last_key=-2, key_step=2), ("a", "c")),
        (CommandForm(usage="A v"), ()),
    ],
)
def test_a_command_form_says_which_arguments_are_keys(
    form: CommandForm, keys: tuple[str, ...]
) -> None:
    assert form.keys(("X", "a", "b", "c", "a")[: 4 if form.key_step == 1 else 5]) == keys


@pytest.mark.parametrize(
    "result, json_value",
    [
        (None, None),
        (True, True),
        (7, 7),
        ("x", "x"),
        (Failure("ERR no"), {"error": "ERR no"}),
        (("a", None, 1, True), ["a", None, 1, True]),
        (("a", None, (1, Failure("E"))), ["a", None, [1, {"error": "E"}]]),
    ],
)
def test_a_result_round_trips_through_json(result: Result, json_value: Any) -> None:
    assert result_to_json(result) == json_value
    assert result_from_json(json_value) == result


INVALID_RESULTS: tuple[object, ...] = (
    1.5,
    {},
    {"error": 7},
    {"error": "x", "more": 1},
    [1.5],
    object(),
)


@pytest.mark.parametrize("json_value", INVALID_RESULTS)
def test_other_json_values_are_not_valid_results(json_value: object) -> None:
    with pytest.raises(ValueError, match="is not a valid result"):
        result_from_json(json_value)


def test_a_state_round_trips_through_json() -> None:
    json_value = {"a": [1, {"b": None}], "c": "x"}

    frozen = freeze(json_value)

    assert frozen == Map({"a": (1, Map({"b": None})), "c": "x"})
    assert to_json_value(frozen) == json_value


@pytest.mark.parametrize(
    "before, command, after, result",
    [
        (None, ("GET",), None, None),
        (None, ("CAS", "x"), "x", True),
        ("y", ("CAS", "x"), "y", False),
        ("y", ("CAS", "y", "x"), "x", True),
        ("y", ("CAS", "z", "x"), "y", False),
        (None, ("CAS", "", "x"), None, False),
    ],
)
def test_a_register_compares_and_sets(
    before: str | None, command: Command, after: str | None, result: Result
) -> None:
    assert Register().apply(before, command) == (after, result)


class StubMachine(Divider):
    """Returns whatever the test wants."""

    state: ClassVar[object] = None
    result: ClassVar[object] = None

    @override
    def apply(self, state: State, command: Command) -> tuple[State, Result]:
        return self.state, self.result  # type: ignore[return-value]


def is_refused(outcome: tuple[State, Result], part: str) -> bool:
    """Return whether the state is unchanged, and the error blames *part*: "state" or "result"."""
    state, result = outcome
    return (
        state == "old"
        and isinstance(result, Failure)
        and result.text.startswith(
            f"ERR the state machine returns a {part} that cannot be kept: its type is "
        )
    )


DEEP_TUPLE: tuple[Any, ...] = ()
for _ in range(70):
    DEEP_TUPLE = (DEEP_TUPLE,)


@pytest.mark.parametrize(
    "state",
    [
        *({"a": 1}, [1], {1}, object(), b"x", 2**63, -(2**63) - 1, float("nan"), float("inf")),
        *("\ud800", Map({"\ud800": 1}), Map({1: 2}), Map({"a": [1]}), (1, {2}), DEEP_TUPLE),
    ],
)
def test_an_unstorable_state_changes_nothing(
    state: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Every server would stop when it tried to save or send such a state."""
    monkeypatch.setattr(StubMachine, "state", state)

    assert is_refused(apply_safely(GuardedMachine(StubMachine()), "old", ("BY", "1")), "state")


@pytest.mark.parametrize(
    "state", [None, True, 2**63 - 1, -(2**63), 1.5, "x", (1, ("y",)), Map({"a": Map({"b": ()})})]
)
def test_a_storable_state_is_accepted(state: object, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(StubMachine, "state", state)

    assert apply_safely(GuardedMachine(StubMachine()), "old", ("BY", "1")) == (state, None)


@pytest.mark.parametrize(
    "answer, proposed",
    [
        (("BY", "1", "100"), ("BY", "1", "100")),
        (("BY", 100), ("BY", "1")),
        (["BY", "1", "100"], ("BY", "1")),
        ((), ("BY", "1")),
        (None, ("BY", "1")),
    ],
)
def test_a_machine_may_limit_the_size_that_a_command_produces(
    answer: object, proposed: Command, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(StubMachine, "bounded", lambda *_: answer)

    assert GuardedMachine(StubMachine()).bounded(("BY", "1"), 100) == proposed
    assert Divider().bounded(("BY", "1"), 100) == ("BY", "1")


@pytest.mark.parametrize("divisor, can_wait", [("1", True), ("2", False), ("0", False)])
def test_a_command_may_be_delayed_only_if_the_machine_says_so(
    divisor: str, monkeypatch: pytest.MonkeyPatch, *, can_wait: bool
) -> None:
    monkeypatch.setattr(StubMachine, "can_wait", lambda _, state, command: state // int(command[1]))

    assert GuardedMachine(StubMachine()).can_wait(1, ("BY", divisor)) is can_wait


@pytest.mark.parametrize(
    "result", [1.5, [1.5], {"a": 1}, b"x", 2**63, "\ud800", Failure("\ud800"), (1, {2}), DEEP_TUPLE]
)
def test_an_unsendable_result_changes_nothing(
    result: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(StubMachine, "state", "new")
    monkeypatch.setattr(StubMachine, "result", result)

    assert is_refused(apply_safely(GuardedMachine(StubMachine()), "old", ("BY", "1")), "result")


class Named(NamedTuple):
    """A tuple subclass, which would be loaded from disk as a plain tuple."""

    votes: int


class Colour(StrEnum):
    """A string subclass, which would be loaded from disk as a plain string."""

    RED = "red"


@pytest.mark.parametrize("state", [Named(1), Colour.RED, (Named(1),)])
def test_a_state_that_would_not_round_trip_is_refused(
    state: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A server that was restarted would differ from the others."""
    monkeypatch.setattr(StubMachine, "state", state)

    assert is_refused(apply_safely(GuardedMachine(StubMachine()), "old", ("BY", "1")), "state")


class Failing(Divider):
    """Raises an exception in each method other than ``apply`` that the tests call."""

    @override
    def refusal(self, command: Command) -> str | None:
        raise LookupError

    @override
    def changes(self, before: State, after: State, command: Command) -> tuple[Change, ...]:
        raise LookupError

    @override
    def summary(self, state: State) -> str | None:
        raise LookupError


def test_an_exception_in_another_method_does_not_stop_the_server() -> None:
    guarded = GuardedMachine(Failing())

    error = guarded.refusal(("BY", "2"))
    assert error is not None
    assert error.startswith("ERR the state machine fails to say")
    assert guarded.refusal(("SING",)) == "ERR unknown command 'SING'"
    assert guarded.changes(1, 2, ("BY", "2")) == ((None, 2),)
    assert guarded.summary(1) == "divider"
    assert not guarded.is_read(("BY", "2"))


@pytest.mark.parametrize("changes", [7, [1], [("k",)], [(1, 2)], [("k", {1})], [("\ud800", 1)]])
def test_invalid_changes_are_reported_as_one_whole_change(
    changes: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Divider, "changes", lambda *_: changes)

    assert GuardedMachine(Divider()).changes(1, 2, ("BY", "2")) == ((None, 2),)


def test_a_guarded_machine_does_what_the_machine_does() -> None:
    guarded = GuardedMachine(Dictionary())
    state, result = guarded.apply(guarded.initial(), ("SET", "k", "v"))

    assert (state, result) == (Map({"k": "v"}), True)
    assert guarded.apply(state, ("GET", "k")) == (state, "v")
    assert guarded.changes(Map(), state, ("SET", "k", "v")) == (("k", "v"),)
    assert guarded.refusal(("SET", "k", "v", "SING")) == "ERR syntax error"
    assert guarded.summary(state) == "1 key"
    assert guarded.keys(("SET", "k", "v")) == ("k",)
    assert guarded.is_read(("GET", "k"))


def test_a_memory_error_in_another_method_also_stops_the_server(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def fail(*_: object) -> None:
        raise MemoryError

    monkeypatch.setattr(Divider, "summary", fail)

    with pytest.raises(MemoryError):
        GuardedMachine(Divider()).summary(1)


def test_an_unstorable_initial_state_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Divider, "initial", lambda _: {1})

    with pytest.raises(ValueError, match="the first state of divider cannot be saved"):
        GuardedMachine(Divider()).initial()


class KeyedStub(StateMachine):
    """A keyed machine that returns the state that the test has set."""

    kind = "shelves"
    is_keyed = True
    forms: ClassVar = {
        "PUT": CommandForm(usage="PUT key", arguments_min=1, arguments_max=1, first_key=0)
    }
    state: ClassVar[object] = None

    @override
    def initial(self) -> State:
        return Map()

    @override
    def apply(self, state: State, command: Command) -> tuple[State, Result]:
        return self.state, None


@pytest.mark.parametrize(
    "after",
    [
        *(Map({"a": "1"}), Map({"a": "1", "b": 2}), Map({"a": "1", "b": True, "k": "v"})),
        *(Map({"a": "1", "b": 1, "c": 1}), (), None),
    ],
)
def test_a_keyed_machine_may_not_change_other_keys(
    after: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The change would not be saved, so a restarted server would diverge."""
    monkeypatch.setattr(KeyedStub, "state", after)
    before = Map({"a": "1", "b": 1})

    assert apply_safely(GuardedMachine(KeyedStub()), before, ("PUT", "k")) == (
        before,
        Failure("ERR the state machine changes what the command does not name"),
    )


@pytest.mark.parametrize(
    "after", [Map({"a": "1", "b": 1}), Map({"a": "1", "b": 1, "k": "v"}), Map({"b": 1, "a": "1"})]
)
def test_a_keyed_machine_may_change_the_keys_it_names(
    after: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(KeyedStub, "state", after)
    before = Map({"a": "1", "b": 1, "k": "w"})

    guarded = GuardedMachine(KeyedStub())

    assert guarded.is_keyed
    assert apply_safely(guarded, before, ("PUT", "k")) == (after, None)


def test_the_first_state_of_a_keyed_machine_is_a_map(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(KeyedStub, "initial", lambda _: ())

    with pytest.raises(ValueError, match="shelves is keyed, so its first state must be a Map"):
        GuardedMachine(KeyedStub()).initial()


@pytest.mark.parametrize(
    "first, second",
    [
        *((1, True), (1, 1.0), (0.0, -0.0), ("1", 1), (None, False), ((1,), (True,))),
        *((Map({"a": 1}), Map({"a": 1.0})), (Map({"a": 1}), Map({"b": 1})), ((1,), (1, 2))),
    ],
)
def test_states_with_different_encodings_differ(first: State, second: State) -> None:
    """Python considers many of these pairs equal."""
    assert not is_same(first, second)
    assert is_same(first, first)
    assert not is_same((first,), (second,))


@pytest.mark.parametrize(
    "make",
    [lambda: "ab" * 9, lambda: (1, "a" * 9), lambda: Map({"a": (0.5,)}), lambda: int("9" * 9)],
)
def test_states_with_equal_encodings_are_the_same(make: Callable[[], State]) -> None:
    assert is_same(make(), make())


def test_a_list_is_as_good_as_a_tuple_in_a_result(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(StubMachine, "state", "new")
    monkeypatch.setattr(StubMachine, "result", ["a", [1, None]])

    assert apply_safely(GuardedMachine(StubMachine()), "old", ("BY", "1")) == (
        "new",
        ("a", (1, None)),
    )


class ReturnsNoPair(Divider):
    """Returns no pair."""

    returned: ClassVar[object] = None

    @override
    def apply(self, state: State, command: Command) -> tuple[State, Result]:
        if self.returned is SystemExit:
            raise SystemExit
        return self.returned  # type: ignore[return-value]


@pytest.mark.parametrize("returned", [None, "ab", (1,), (1, 2, 3), [1, 2], SystemExit])
def test_apply_must_return_a_pair(returned: object, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ReturnsNoPair, "returned", returned)

    state, result = apply_safely(GuardedMachine(ReturnsNoPair()), "old", ("BY", "1"))

    assert state == "old"
    assert isinstance(result, Failure)
