"""The visited states, and the path back from each to an initial state."""

import gc
import sys
from array import array
from collections.abc import Collection, Hashable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import islice, pairwise
from typing import Generic

from multipaxos.instruments.exploration.model import Action, Model, State

SAMPLE, SAMPLE_QUICK = 5_000, 100
"""Sample sizes for estimating memory: for the result, and for progress reports."""

NO_PARENT = 2**64 - 1

OBJECTS_PER_COLLECTION = 1_000_000


class Store(Generic[State]):
    """
    An exact set of states in the order of their discovery, with the parent of each.

    A dictionary without values provides both the set and the order. The parent of state *i* is
    ``parents[i]``, which costs eight bytes. Whole states are stored because a collision of
    fingerprints would skip a state, and in Python a fingerprint is hardly smaller.
    """

    def __init__(self) -> None:
        """Begin empty."""
        self.index: dict[State, None] = {}
        self.parents = array("Q")

    def add(self, state: State, parent: int) -> None:
        """Store a new *state*, discovered from the state with the index *parent*."""
        self.index[state] = None
        self.parents.append(parent)

    def states_to(self, position: int) -> tuple[State, ...]:
        """Return the path from an initial state to the state at *position*."""
        positions = [position]
        while self.parents[positions[-1]] != NO_PARENT:
            positions.append(self.parents[positions[-1]])
        found = self.states_at(positions)
        return tuple(found[at] for at in reversed(positions))

    def states_at(self, positions: Collection[int]) -> dict[int, State]:
        """Return the states at *positions*. Slow: it scans all states."""
        wanted = set(positions)
        return {at: state for at, state in enumerate(self.index) if at in wanted}

    def memory_bytes(self, newest: Sequence[State] = ()) -> int:
        """
        Estimate the memory of the states and their parents from a sample, erring high.

        If *newest* is given, the sample comes from there, which avoids a full scan.
        """
        containers = sys.getsizeof(self.index) + sys.getsizeof(self.parents)
        count = len(self.index)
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


def path_through(model: Model[State, Action], states: Sequence[State]) -> tuple[Action, ...]:
    """Return the actions that lead from each of *states* to the next."""
    return tuple(
        next(action for action, successor in model.successors(before) if successor == after)
        for before, after in pairwise(states)
    )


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
