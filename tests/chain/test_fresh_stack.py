"""
Tests that a stack overflow in a user's state machine has the same outcome on every server.

Servers call the machine at different stack depths, so the wrapper ``GuardedMachine`` retries an
overflowing call on the fresh stack of a new thread.
"""

import json
import sys
import threading
from collections.abc import Callable
from typing import Any, ClassVar

import pytest
from typing_extensions import override

from multipaxos.machines.guard import GuardedMachine
from multipaxos.machines.state_machine import (
    Command,
    CommandForm,
    Failure,
    Result,
    State,
    StateMachine,
)

OVERFLOW = Failure("ERR the state machine fails: RecursionError")


def descend(depth: int, then: Callable[[], Any] = int) -> Any:
    """Call *then* with *depth* more frames on the stack."""
    return descend(depth - 1, then) if depth else then()


class RecursiveMachine(StateMachine):
    """Recurses to a given depth. WRAP turns the overflow into another exception."""

    kind = "deep"
    forms: ClassVar = {
        name: CommandForm(usage=f"{name} text", arguments_min=1, arguments_max=1)
        for name in ("DESCEND", "WRAP", "PARSE")
    }

    @override
    def initial(self) -> State:
        return 0

    @override
    def apply(self, state: Any, command: Command) -> tuple[State, Result]:
        name, text = command
        try:
            if name == "PARSE":
                json.loads(text)
            else:
                descend(int(text))
        except RecursionError:
            if name == "WRAP":
                raise ValueError("too deep") from None
            raise
        return state + 1, True

    @override
    def summary(self, state: Any) -> str:
        return descend(state, lambda: "fine")

    @override
    def upgraded(self, state: Any) -> State:
        """Stand in for converting a state from the machine's previous version."""
        return descend(state)


def test_deeply_nested_json_fails_only_its_command() -> None:
    logged: list[str] = []
    machine = GuardedMachine(RecursiveMachine(), logged.append)

    assert machine.apply(0, ("PARSE", "[" * 10**6 + "]" * 10**6)) == (0, OVERFLOW)
    assert machine.apply(0, ("PARSE", "[]")) == (1, True)
    assert "RecursionError" in logged[0]


@pytest.mark.parametrize("name", ["DESCEND", "WRAP"])
def test_the_outcome_does_not_depend_on_the_depth_of_the_caller(name: str) -> None:
    machine = GuardedMachine(RecursiveMachine())
    limit = sys.getrecursionlimit()
    commands = [(name, str(depth)) for depth in (limit // 2, *range(limit - 12, limit))]

    def outcomes() -> list[bool]:
        return [machine.apply(0, command)[1] is True for command in commands]

    assert outcomes() == descend(limit - 300, outcomes)
    assert {*outcomes()[1:]} == {True, False}


def test_the_other_methods_get_the_same_stack_depth() -> None:
    machine = GuardedMachine(RecursiveMachine())
    limit = sys.getrecursionlimit()

    assert descend(limit - 300, lambda: machine.summary(limit - 50)) == "fine"
    assert descend(limit - 300, lambda: machine.upgraded(limit - 50)) == 0
    assert machine.summary(limit) == "deep"  # A failed summary falls back on the machine's kind.


def test_a_server_that_cannot_retry_on_a_fresh_stack_stops(monkeypatch: pytest.MonkeyPatch) -> None:
    """Other servers may get a result, so this one must not decide that the command fails."""

    def refuse(_: object) -> None:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", refuse)

    with pytest.raises(MemoryError):
        GuardedMachine(RecursiveMachine()).apply(0, ("DESCEND", "100000"))
