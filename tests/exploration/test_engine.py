"""
The model checker's breadth-first search, on models small enough to count by hand.

The names of the invariants are arbitrary here.
"""

import multiprocessing
import os
from collections.abc import Iterable, Iterator

import pytest
from typing_extensions import override

from multipaxos.instruments.exploration import engine
from multipaxos.instruments.exploration.engine import explore
from multipaxos.instruments.exploration.model import Model
from multipaxos.instruments.exploration.result import Progress
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.campaigns.workers import WorkerLostError


class Grid(Model[int, str]):
    """
    A walk right or up from a corner of a square grid. Reaching the cell *forbidden* is a violation.

    There are ``side**2`` states and ``2 * side * (side - 1)`` transitions. The depth is ``2 * side
    - 1``.
    """

    def __init__(
        self, side: int = 5, forbidden: int | None = None, *, forbids_dead_ends: bool = False
    ) -> None:
        self.side = side
        self.forbidden = forbidden
        self.forbids_dead_ends = forbids_dead_ends
        self.sometimes = {"far": self.is_last_cell, "beyond": self.is_outside}

    def is_last_cell(self, state: int) -> bool:
        return state == self.side**2 - 1

    def is_outside(self, state: int) -> bool:
        return state >= self.side**2

    @override
    def initial(self) -> Iterable[int]:
        return [0]

    @override
    def successors(self, state: int) -> Iterator[tuple[str, int]]:
        row, column = divmod(state, self.side)
        if column + 1 < self.side:
            yield "right", state + 1
        if row + 1 < self.side:
            yield "up", state + self.side

    @override
    def violation(self, state: int) -> InvariantViolation | None:
        if state == self.forbidden:
            return InvariantViolation("I1 Agreement", None, f"field {state} is taken")
        return None

    @override
    def dead_end(self, state: int) -> InvariantViolation | None:
        if self.forbids_dead_ends:
            return InvariantViolation("I12 Progress", None, f"stuck at {state}")
        return None


class InterruptedGrid(Grid):
    """A grid that simulates Ctrl+C at cell 7."""

    @override
    def violation(self, state: int) -> InvariantViolation | None:
        if state == 7:
            raise KeyboardInterrupt
        return None


@pytest.mark.parametrize("jobs", [1, 2, 3])
def test_all_states_and_transitions_are_counted_once(jobs: int) -> None:
    result = explore(Grid(), jobs=jobs)

    assert (result.states, result.transitions, result.depth) == (25, 40, 9)
    assert result.complete
    assert not result.interrupted
    assert result.violation is None
    assert result.path == ()


@pytest.mark.parametrize("jobs", [1, 2])
def test_the_path_to_a_violation_is_a_shortest_one(jobs: int) -> None:
    """Cell 13 is two rows up and three columns to the right."""
    model = Grid(forbidden=13)

    result = explore(model, jobs=jobs)

    assert result.violation is not None
    assert result.violation.explanation == "field 13 is taken"
    assert not result.complete
    assert sorted(result.path) == ["right"] * 3 + ["up"] * 2
    assert (result.states_on_path[0], result.states_on_path[-1]) == (0, 13)
    state = 0
    for action, after in zip(result.path, result.states_on_path[1:], strict=True):
        state = dict(model.successors(state))[action]
        assert state == after


@pytest.mark.parametrize("jobs", [1, 2])
def test_a_dead_end_is_checked(jobs: int) -> None:
    result = explore(Grid(side=3, forbids_dead_ends=True), jobs=jobs)

    assert result.violation is not None
    assert result.violation.name == "I12 Progress"
    assert len(result.path) == 4


@pytest.mark.parametrize("jobs", [1, 2])
def test_the_initial_state_is_checked(jobs: int) -> None:
    result = explore(Grid(forbidden=0), jobs=jobs)

    assert result.violation is not None
    assert result.path == ()
    assert result.depth == 1


@pytest.mark.parametrize("jobs", [1, 2])
def test_unreached_sometimes_properties_are_listed(jobs: int) -> None:
    """A search that finds nothing wrong proves little if nothing interesting happened in it."""
    assert explore(Grid(), jobs=jobs).missing == ("beyond",)


@pytest.mark.parametrize("jobs", [1, 2])
def test_a_search_stops_at_the_number_of_states_given(jobs: int) -> None:
    result = explore(Grid(side=100), jobs=jobs, states_max=300)

    assert not result.complete
    assert result.violation is None
    assert 300 <= result.states < 10_000


def test_an_interruption_returns_what_was_covered() -> None:
    result = explore(InterruptedGrid(side=3))

    assert result.interrupted
    assert not result.complete
    assert result.states == 8


def test_progress_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    reports: list[Progress] = []
    monkeypatch.setattr(engine, "PROGRESS_SECONDS", 0)

    explore(Grid(side=50), on_progress=reports.append)

    assert reports
    assert [p.states for p in reports] == sorted(p.states for p in reports)
    assert all(p.memory_bytes > 8 * p.states and p.states_per_second > 0 for p in reports)


def test_a_state_takes_few_bytes() -> None:
    result = explore(Grid(side=150))

    assert 28 < result.bytes_per_state < 150


class WorkerKillingGrid(Grid):
    """A grid that kills the worker process that checks cell 12."""

    @override
    def violation(self, state: int) -> InvariantViolation | None:
        if state == 12 and multiprocessing.parent_process() is not None:
            os._exit(3)
        return None


def test_a_dead_worker_gives_a_clear_error() -> None:
    """The OOM killer may end a worker, and the other processes must not wait forever."""
    with pytest.raises(WorkerLostError, match=r"a process of the search ended after [0-9]+ states"):
        explore(WorkerKillingGrid(), jobs=2)
