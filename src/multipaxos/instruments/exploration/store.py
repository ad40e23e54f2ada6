"""The visited states, level by level, and the path back from each to an initial state."""

import gc
import sys
from array import array
from collections import deque
from collections.abc import Collection, Hashable, Iterable, Iterator
from contextlib import contextmanager
from itertools import islice
from typing import Generic, NamedTuple

from multipaxos.instruments.exploration.model import Action, Model, State
from multipaxos.instruments.invariants.violation import InvariantViolation

SAMPLE, SAMPLE_QUICK = 5_000, 100
"""Sample sizes for estimating memory: for the result, and for progress reports."""

NO_PARENT = 2**64 - 1

OBJECTS_PER_COLLECTION = 1_000_000


class Standing(NamedTuple):
    """
    How far the search of one Store has come.

    *unexpanded* counts the rest of its level, and *discovered* the next level. *missing* names the
    "sometimes" properties that none of its states has.
    """

    states: int = 0
    transitions: int = 0
    unexpanded: int = 0
    discovered: int = 0
    found: tuple[InvariantViolation, int] | None = None
    missing: tuple[str, ...] = ()


class Store(Generic[State, Action]):
    """
    An exact set of states in the order of their discovery, with the parent of each.

    A dictionary without values provides both the set and the order. The parent of state *i* is
    ``parents[i]``, which costs eight bytes. Whole states are stored because a collision of
    fingerprints would skip a state, and in Python a fingerprint is hardly smaller.

    *level* holds the states still to expand, and *frontier* the next level. *found* is the first
    violation, with the index of its state.
    """

    def __init__(self, model: Model[State, Action]) -> None:
        """Begin without any state of *model*."""
        self.model = model
        self.index: dict[State, None] = {}
        self.parents = array("Q")
        self.level: deque[State] = deque()
        self.frontier: list[State] = []
        self.transitions = 0
        self.found: tuple[InvariantViolation, int] | None = None
        self.missing = list(model.sometimes)

    def add(self, state: State, parent: int) -> None:
        """Store and check a new *state*, discovered from the state with the index *parent*."""
        self.index[state] = None
        self.parents.append(parent)
        self.frontier.append(state)
        self.note(self.model.violation(state), len(self.parents) - 1)
        if self.missing:
            self.missing = [name for name in self.missing if not self.model.sometimes[name](state)]

    def note(self, violation: InvariantViolation | None, position: int) -> None:
        """Keep *violation*, by the state at *position*, if it is the first."""
        if violation is not None and self.found is None:
            self.found = (violation, position)

    def begin_level(self) -> None:
        """Make the frontier the current level."""
        self.level, self.frontier = deque(self.frontier), []

    def take(self, count: int) -> Iterator[tuple[int, State]]:
        """Remove up to *count* states from the level; return each after its position."""
        first = len(self.index) - len(self.frontier) - len(self.level)
        return enumerate([self.level.popleft() for _ in range(min(count, len(self.level)))], first)

    def standing(self) -> Standing:
        """Return how far its search has come."""
        sizes = len(self.index), self.transitions, len(self.level), len(self.frontier)
        return Standing(*sizes, self.found, tuple(self.missing))

    def states_at(self, positions: Collection[int]) -> dict[int, State]:
        """Return the states at *positions*. Slow: it scans all states."""
        wanted = set(positions)
        return {at: state for at, state in enumerate(self.index) if at in wanted}

    def memory_bytes(self) -> int:
        """
        Estimate the memory of the states and their parents from a sample, erring high.

        If there is a frontier, the sample comes from there, which avoids a full scan.
        """
        containers = sys.getsizeof(self.index) + sys.getsizeof(self.parents)
        containers += 8 * (len(self.frontier) + len(self.level))
        count, newest = len(self.index), self.frontier
        if newest:
            sample = list(newest[:: -(-len(newest) // SAMPLE_QUICK)])
        else:
            sample = list(islice(self.index, 0, None, -(-count // SAMPLE) or 1))
        return containers + sum(_sizes(sample)) * count // max(1, len(sample))


@contextmanager
def rare_collections() -> Iterator[None]:
    """Run the garbage collector rarely: a search keeps nearly all that it would scan."""
    thresholds = gc.get_threshold()
    gc.set_threshold(OBJECTS_PER_COLLECTION, *thresholds[1:])
    try:
        yield
    finally:
        gc.set_threshold(*thresholds)


def _sizes(states: Iterable[Hashable]) -> Iterator[int]:
    # Objects shared within the sample count once. Sharing with other states goes unnoticed, so the
    # sum errs high.
    known: set[int] = set()
    stack: list[object] = list(states)
    while stack:
        part = stack.pop()
        if id(part) in known:
            continue
        known.add(id(part))
        yield sys.getsizeof(part)
        if isinstance(part, tuple | frozenset):
            stack.extend(part)
