"""The visited states, level by level, and the path back from each to an initial state."""

import pickle
import sys
from array import array
from collections import deque
from collections.abc import Hashable, Iterable, Iterator
from itertools import islice
from operator import methodcaller
from typing import Any, Generic, NamedTuple

from multipaxos.instruments.exploration.model import Action, Model, State
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.gc_tuning import collecting_seldom

FINAL_SAMPLE_SIZE, PROGRESS_SAMPLE_SIZE = 1_000, 20
"""Sample sizes for estimating memory: for the result, and for progress reports."""

NO_PARENT = 2**64 - 1

EXPANSIONS_PER_CHECK = 256
"""States to expand between checks of the clock and the state limit."""
EXPANSIONS_PER_ROUND = 4_000
"""The same for one of several processes. This keeps batches at a few megabytes."""

HASH_MULTIPLIER = 0x9E3779B97F4A7C15
"""An odd number with well spread bits: neighbouring fingerprints go to different processes."""


class StoreStatus(NamedTuple):
    """
    How far the search of one Store has come.

    *unexpanded* counts the rest of its level, and *discovered* the next level. *missing* names the
    "sometimes" properties that none of its states has.
    """

    states: int
    transitions: int
    unexpanded: int
    discovered: int
    memory_bytes: int
    first_violation: tuple[InvariantViolation, int] | None
    missing: tuple[str, ...]


class StateStore(Generic[State, Action]):
    """
    An exact set of states in the order of their discovery, with the parent of each.

    A dictionary without values provides both the set and the order. Whole states are stored because
    a collision of fingerprints would skip a state, and in Python a fingerprint is hardly smaller.

    It is the store with this *number*, one of *jobs*. Its state *i* has the *place*
    ``i * jobs + number``, and ``parents[i]`` is the place of its parent, which costs eight bytes.
    *level* holds the states still to expand, and *frontier* the next level. *found* is the first
    violation, with the place of its state.
    """

    def __init__(self, model: Model[State, Action], *, jobs: int) -> None:
        """Begin without any state of *model*."""
        self.model = model
        self.jobs = jobs
        self.shard = 0
        self.visited: dict[State, None] = {}
        self.parents = array("Q")
        self.level: deque[State] = deque()
        self.frontier: list[State] = []
        self.transitions = 0
        self.first_violation: tuple[InvariantViolation, int] | None = None
        self.missing = list(model.sometimes)

    @collecting_seldom()
    def __call__(self, call: methodcaller) -> Any:
        """Do what the search asks."""
        return call(self)

    def begin(self, shard: int) -> StoreStatus:
        """Store this one's share of the initial states."""
        self.shard = shard
        self._add_new(
            (state, NO_PARENT)
            for state in self.model.initial()
            if self._owning_shard(state) == shard
        )
        return self.status()

    def begin_level(self) -> StoreStatus:
        """Make the frontier the current level."""
        self.level, self.frontier = deque(self.frontier), []
        return self.status()

    def expand(self) -> list[bytes]:
        """Expand the next states of the level; return a batch of successors for each store."""
        batches: list[dict[State, int]] = [{} for _ in range(self.jobs)]
        count = EXPANSIONS_PER_CHECK if self.jobs == 1 else EXPANSIONS_PER_ROUND
        for _ in range(min(count, len(self.level))):
            if self.first_violation is None:
                self._expand_next(batches)
        portable = self.model.portable
        return [
            pickle.dumps((portable(list(batch)), array("Q", batch.values()))) if batch else b""
            for batch in batches
        ]

    def receive(self, batches: Iterable[bytes]) -> StoreStatus:
        """Store the new states of the *batches*."""
        for batch in filter(None, batches):
            portable, parents = pickle.loads(batch)  # noqa: S301 - written by our own processes
            self._add_new(zip(self.model.resident(portable), parents, strict=True))
        return self.status()

    def status(self) -> StoreStatus:
        """Return how far its search has come."""
        sizes = len(self.visited), self.transitions, len(self.level), len(self.frontier)
        return StoreStatus(*sizes, self._memory_bytes(), self.first_violation, tuple(self.missing))

    def state_at(self, state_id: int) -> tuple[Any, int] | None:
        """Return the state at *state_id*, if it is here, and its parent's place. Slow: it scans."""
        position, shard = divmod(state_id, self.jobs)
        if shard != self.shard:
            return None
        states = list(islice(self.visited, position, position + 1))
        return self.model.portable(states) if self.jobs > 1 else states, self.parents[position]

    def _expand_next(self, batches: list[dict[State, int]]) -> None:
        visited, has_successor = self.visited, False
        state_id = self._state_id(len(visited) - len(self.frontier) - len(self.level))
        state = self.level.popleft()
        for _, successor in self.model.successors(state):
            self.transitions += 1
            has_successor = has_successor or successor != state
            if successor in visited:
                continue
            if (owner := self._owning_shard(successor)) != self.shard:
                batches[owner].setdefault(successor, state_id)
                continue
            self._add(successor, state_id)
            if self.first_violation is not None:
                return
        if not has_successor and (violation := self.model.dead_end(state)) is not None:
            self.first_violation = violation, state_id

    def _add_new(self, states: Iterable[tuple[State, int]]) -> None:
        for state, parent in states:
            if state not in self.visited:
                self._add(state, parent)

    def _add(self, state: State, parent: int) -> None:
        """Store and check a new *state*, discovered from the one at the place *parent*."""
        self.visited[state] = None
        self.parents.append(parent)
        self.frontier.append(state)
        if self.first_violation is None and (violation := self.model.violation(state)) is not None:
            self.first_violation = violation, self._state_id(len(self.parents) - 1)
        if self.missing:
            self.missing = [name for name in self.missing if not self.model.sometimes[name](state)]

    def _state_id(self, position: int) -> int:
        return position * self.jobs + self.shard

    def _owning_shard(self, state: State) -> int:
        return (
            (self.model.fingerprint(state) * HASH_MULTIPLIER >> 32) % self.jobs
            if self.jobs > 1
            else 0
        )

    def _memory_bytes(self) -> int:
        """
        Estimate the memory of the states and their parents from a sample, erring high.

        If there is a frontier, the sample comes from there, which avoids a full scan.
        """
        containers = sys.getsizeof(self.visited) + sys.getsizeof(self.parents)
        containers += 8 * (len(self.frontier) + len(self.level))
        count, newest = (
            len(self.visited),
            self.frontier or list(islice(self.level, PROGRESS_SAMPLE_SIZE)),
        )
        if newest:
            sample = newest[:: -(-len(newest) // PROGRESS_SAMPLE_SIZE)]
        else:
            sample = list(islice(self.visited, 0, None, -(-count // FINAL_SAMPLE_SIZE) or 1))
        return containers + sum(_object_sizes(sample)) * count // max(1, len(sample))


def _object_sizes(states: Iterable[Hashable]) -> Iterator[int]:
    # Objects shared within the sample count once. Sharing with other states goes unnoticed, so the
    # sum errs high.
    counted_ids: set[int] = set()
    stack: list[object] = list(states)
    while stack:
        part = stack.pop()
        if id(part) in counted_ids:
            continue
        counted_ids.add(id(part))
        yield sys.getsizeof(part)
        if isinstance(part, tuple | frozenset):
            stack.extend(part)
