"""The states that the model checker's breadth-first search has visited, with their parents."""

import math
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

FINAL_SAMPLE_SIZE = 1_000
"""States sampled to estimate the memory use for the final result."""
PROGRESS_SAMPLE_SIZE = 20
"""States sampled to estimate the memory use for a progress report."""

POINTER_BYTES = 8

NO_PARENT = 2**64 - 1

EXPANSIONS_PER_CHECK = 256
"""States to expand between checks of the clock and the state limit."""
EXPANSIONS_PER_ROUND = 4_000
"""States to expand per round of a parallel search. This keeps batches at a few megabytes."""

HASH_MULTIPLIER = 0x9E3779B97F4A7C15
"""An odd number with well spread bits: neighbouring fingerprints go to different processes."""


class StoreStatus(NamedTuple):
    """
    The progress of one :class:`StateStore`.

    *unexpanded* counts the rest of its level, and *discovered* the next level. *missing* names the
    properties that some state should have (``Model.sometimes``), but none in this store has.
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

    The store is shard number *shard* of *jobs*. Its state *i* has the id ``i * jobs + shard``, and
    ``parents[i]`` is the id of its parent, which costs eight bytes. *level* holds the states still
    to expand, and *frontier* the next level. *first_violation* includes the id of its state.
    """

    def __init__(self, model: Model[State, Action], *, jobs: int) -> None:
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

    @collecting_seldom()  # Runs the garbage collector less often.
    def __call__(self, call: methodcaller) -> Any:
        """Run a method call that the coordinating process has sent."""
        return call(self)

    def begin(self, shard: int) -> StoreStatus:
        """Store the initial states that belong to *shard*."""
        self.shard = shard
        self._add_new(
            (state, NO_PARENT)
            for state in self.model.initial()
            if self._owning_shard(state) == shard
        )
        return self.status()

    def begin_level(self) -> StoreStatus:
        """Make the frontier the current level."""
        self.level = deque(self.frontier)
        self.frontier = []
        return self.status()

    def expand(self) -> list[bytes]:
        """Expand the next states of the level; return a batch of successors for each store."""
        batches: list[dict[State, int]] = [{} for _ in range(self.jobs)]
        count = EXPANSIONS_PER_CHECK if self.jobs == 1 else EXPANSIONS_PER_ROUND
        for _ in range(min(count, len(self.level))):
            if self.first_violation is None:
                self._expand_next(batches)
        to_picklable = self.model.portable
        pickled = []
        for batch in batches:
            if batch:
                pickled.append(
                    pickle.dumps((to_picklable(list(batch)), array("Q", batch.values())))
                )
            else:
                pickled.append(b"")
        return pickled

    def receive(self, batches: Iterable[bytes]) -> StoreStatus:
        """Translate the states in *batches* into this process's form, and store any new state."""
        for batch in filter(None, batches):
            portable, parents = pickle.loads(batch)  # noqa: S301 - written by our own processes
            local_states = self.model.resident(portable)
            self._add_new(zip(local_states, parents, strict=True))
        return self.status()

    def status(self) -> StoreStatus:
        """Return the progress of this store."""
        return StoreStatus(
            states=len(self.visited),
            transitions=self.transitions,
            unexpanded=len(self.level),
            discovered=len(self.frontier),
            memory_bytes=self._memory_bytes(),
            first_violation=self.first_violation,
            missing=tuple(self.missing),
        )

    def state_at(self, state_id: int) -> tuple[Any, int] | None:
        """Return the state *state_id*, if it is here, and its parent's id. Takes linear time."""
        position, shard = divmod(state_id, self.jobs)
        if shard != self.shard:
            return None
        states = list(islice(self.visited, position, position + 1))
        if self.jobs > 1:
            return self.model.portable(states), self.parents[position]
        return states, self.parents[position]

    def _expand_next(self, batches: list[dict[State, int]]) -> None:
        visited = self.visited
        has_successor = False
        state_id = self._state_id(len(visited) - len(self.frontier) - len(self.level))
        state = self.level.popleft()
        for _, successor in self.model.successors(state):
            self.transitions += 1
            has_successor = has_successor or successor != state
            if successor in visited:
                continue
            owner = self._owning_shard(successor)
            if owner != self.shard:
                batches[owner].setdefault(successor, state_id)
                continue
            self._add(successor, state_id)
            if self.first_violation is not None:
                return
        if not has_successor:
            violation = self.model.dead_end(state)
            if violation is not None:
                self.first_violation = violation, state_id

    def _add_new(self, states: Iterable[tuple[State, int]]) -> None:
        for state, parent in states:
            if state not in self.visited:
                self._add(state, parent)

    def _add(self, state: State, parent: int) -> None:
        """Store and check a new *state*, a successor of the state with the id *parent*."""
        self.visited[state] = None
        self.parents.append(parent)
        self.frontier.append(state)
        if self.first_violation is None:
            violation = self.model.violation(state)
            if violation is not None:
                self.first_violation = violation, self._state_id(len(self.parents) - 1)
        if self.missing:
            self.missing = [name for name in self.missing if not self.model.sometimes[name](state)]

    def _state_id(self, position: int) -> int:
        return position * self.jobs + self.shard

    def _owning_shard(self, state: State) -> int:
        if self.jobs <= 1:
            return 0
        return (self.model.fingerprint(state) * HASH_MULTIPLIER >> 32) % self.jobs

    def _memory_bytes(self) -> int:
        """
        Estimate the memory of the states and their parents from a sample, erring high.

        If there is a frontier, the sample comes from there, which avoids a full scan.
        """
        containers = sys.getsizeof(self.visited) + sys.getsizeof(self.parents)
        containers += POINTER_BYTES * (len(self.frontier) + len(self.level))
        count = len(self.visited)
        newest = self.frontier or list(islice(self.level, PROGRESS_SAMPLE_SIZE))
        if newest:
            stride = math.ceil(len(newest) / PROGRESS_SAMPLE_SIZE)
            sample = newest[::stride]
        else:
            stride = max(1, math.ceil(count / FINAL_SAMPLE_SIZE))
            sample = list(islice(self.visited, 0, None, stride))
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
