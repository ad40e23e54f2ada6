"""
Parallel exploration: the states are divided among worker processes by their fingerprints.

The search goes level by level, in rounds. In a round, each worker expands some of its states and
sends each successor to its owner, which knows whether it is new. A new state always joins the next
level, so the counts and the length of the shortest path match those of a single process.
"""

import gc
import pickle
from array import array
from collections.abc import Iterable, Sequence
from contextlib import closing
from operator import methodcaller
from typing import Any

from typing_extensions import override

from multipaxos.instruments.exploration.model import Action, Model, State
from multipaxos.instruments.exploration.result import Exploration, OnProgress
from multipaxos.instruments.exploration.search import Search
from multipaxos.instruments.exploration.store import (
    NO_PARENT,
    OBJECTS_PER_COLLECTION,
    Standing,
    Store,
)
from multipaxos.instruments.simulation.campaigns.workers import WorkerLostError, Workers

EXPANSIONS_PER_ROUND = 4_000
"""States that each worker expands per round. This keeps batches at a few megabytes."""


MIX = 0x9E3779B97F4A7C15
"""An odd number with well spread bits: neighbouring fingerprints go to different processes."""


def explore_with_workers(
    model: Model[State, Action], jobs: int, states_max: int | None, on_progress: OnProgress | None
) -> Exploration[State, Action]:
    """Explore *model* with *jobs* processes. See :func:`.engine.explore`."""
    with closing(Workers(_Share(model, jobs), jobs)) as workers:
        search = _Coordinator(model, workers, jobs)
        try:
            return search.run(states_max, on_progress)
        except WorkerLostError as error:
            raise WorkerLostError(
                f"a process of the search ended after {search.total('states'):,} states, perhaps "
                "for lack of memory"
            ) from error


class _Coordinator(Search[State, Action]):
    """Relays batches between the *workers*. State: the memory that they reported last."""

    def __init__(
        self, model: Model[State, Action], workers: Workers[methodcaller, Any], jobs: int
    ) -> None:
        super().__init__(model)
        self.workers = workers
        self.jobs = jobs
        self._memory_bytes = 0

    @override
    def begin(self) -> None:
        self._update([methodcaller("begin", number) for number in range(self.jobs)])

    @override
    def begin_level(self) -> None:
        self._update([methodcaller("begin_level")] * self.jobs)

    @override
    def expand(self) -> None:
        batches = self.workers.each([methodcaller("expand")] * self.jobs)
        self._update([methodcaller("receive", theirs) for theirs in zip(*batches, strict=True)])

    @override
    def states_to(self, store: int, position: int) -> Sequence[State]:
        states: list[State] = []
        place = position * self.jobs + store
        while place != NO_PARENT:
            answers = self.workers.each([methodcaller("state_at", place)] * self.jobs)
            portable, place = answers[place % self.jobs]
            states += self.model.resident(portable)
        return states[::-1]

    @override
    def memory_bytes(self) -> int:
        return self._memory_bytes

    def _update(self, calls: Sequence[methodcaller]) -> None:
        self.workers.each(calls)
        self.standings, sizes = zip(
            *self.workers.each([methodcaller("report")] * self.jobs), strict=True
        )
        self._memory_bytes = sum(sizes)


class _Share(Store[State, Action]):
    """
    The states of the worker *number*, one of *jobs*.

    A parent is known by its place: that of state i of worker n is i * jobs + n.
    """

    def __init__(self, model: Model[State, Action], jobs: int) -> None:
        super().__init__(model)
        self.jobs = jobs
        self.number = 0

    def __call__(self, call: methodcaller) -> Any:
        """Do what the coordinator asks."""
        return call(self)

    def begin(self, number: int) -> None:
        """Store this worker's share of the initial states."""
        self.number = number
        gc.set_threshold(OBJECTS_PER_COLLECTION)
        self._add_new((s, NO_PARENT) for s in self.model.initial() if self._keeper(s) == number)

    def expand(self) -> list[bytes]:
        """Expand the next states of the level; return a batch of successors for each worker."""
        batches: list[dict[State, int]] = [{} for _ in range(self.jobs)]
        for position, state in self.take(EXPANSIONS_PER_ROUND):
            leads_on, place = False, position * self.jobs + self.number
            for _, successor in self.model.successors(state):
                self.transitions += 1
                leads_on = leads_on or successor != state
                batches[self._keeper(successor)].setdefault(successor, place)
            if not leads_on:
                self.note(self.model.dead_end(state), position)
        # Our own batch needs no serializing.
        self._add_new(batches[self.number].items())
        batches[self.number] = {}
        return [
            pickle.dumps((self.model.portable(list(batch)), array("Q", batch.values())), protocol=5)
            for batch in batches
        ]

    def receive(self, batches: Iterable[bytes]) -> None:
        """Store the new states of the *batches*."""
        for batch in batches:
            portable, parents = pickle.loads(batch)  # noqa: S301 - written by our own processes
            self._add_new(zip(self.model.resident(portable), parents, strict=True))

    def report(self) -> tuple[Standing, int]:
        """Return its standing and its memory."""
        return self.standing(), self.memory_bytes()

    def state_at(self, place: int) -> tuple[Any, int] | None:
        """Return the state at *place* in portable form, and its parent's place, if it is ours."""
        position, number = divmod(place, self.jobs)
        if number != self.number:
            return None
        return self.model.portable([self.states_at([position])[position]]), self.parents[position]

    def _add_new(self, states: Iterable[tuple[State, int]]) -> None:
        for state, parent in states:
            if state not in self.index:
                self.add(state, parent)

    def _keeper(self, state: State) -> int:
        return (self.model.fingerprint(state) * MIX >> 32) % self.jobs
