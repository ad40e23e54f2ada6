"""
The breadth-first search, level by level, whether its states are in one process or in several.

Each state is discovered on a shortest path, so the first violation comes with a shortest
counterexample. The counts of a complete search do not depend on the order of the successors.
"""

import time
from abc import ABC, abstractmethod
from collections.abc import Sequence
from itertools import pairwise
from typing import Generic

from multipaxos.instruments.exploration.model import Action, Model, State
from multipaxos.instruments.exploration.result import Exploration, OnProgress, Progress
from multipaxos.instruments.exploration.store import Standing

PROGRESS_SECONDS = 0.2


class Search(ABC, Generic[State, Action]):
    """A search of *model*. State: the *standings* of its stores, and the *levels* begun."""

    def __init__(self, model: Model[State, Action]) -> None:
        """Begin the clock."""
        self.model = model
        self.standings: Sequence[Standing] = ()
        self.levels = 0
        self._started = self._told = time.monotonic()

    @abstractmethod
    def begin(self) -> None:
        """Store the initial states. This and the next two methods update the standings."""

    @abstractmethod
    def begin_level(self) -> None:
        """Make the frontier the current level."""

    @abstractmethod
    def expand(self) -> None:
        """Discover the successors of some states of the level."""

    @abstractmethod
    def states_to(self, store: int, position: int) -> Sequence[State]:
        """Return the path from an initial state to the one at *position* in that *store*."""

    @abstractmethod
    def memory_bytes(self) -> int:
        """Estimate the memory of all stores."""

    def run(
        self, states_max: int | None, on_progress: OnProgress | None
    ) -> Exploration[State, Action]:
        """Search to the end, and return what was found."""
        interrupted = complete = False
        try:
            complete = self._search(states_max, on_progress)
        except KeyboardInterrupt:
            interrupted = True
        progress = self._progress()
        found = [(store, *each.found) for store, each in enumerate(self.standings) if each.found]
        store, violation, position = found[0] if found and not interrupted else (0, None, 0)
        states = () if violation is None else tuple(self.states_to(store, position))
        missing = [each.missing for each in self.standings]
        return Exploration(
            states=progress.states,
            transitions=progress.transitions,
            depth=progress.depth,
            complete=complete,
            interrupted=interrupted,
            violation=violation,
            path=tuple(self._action(*pair) for pair in pairwise(states)),
            states_on_path=states,
            missing=tuple(name for name in self.model.sometimes if all(name in m for m in missing)),
            seconds=progress.seconds,
            bytes_per_state=progress.memory_bytes / max(1, progress.states),
        )

    def total(self, count: str) -> int:
        """Return the sum of a *count* over all standings."""
        return sum(getattr(standing, count) for standing in self.standings)

    def _search(self, states_max: int | None, on_progress: OnProgress | None) -> bool:
        """Return whether every state was expanded."""
        self.begin()
        while not any(standing.found for standing in self.standings):
            if not self.total("unexpanded"):
                if not self.total("discovered"):
                    return True
                self.levels += 1
                self.begin_level()
            if states_max is not None and self.total("states") >= states_max:
                return False
            self.expand()
            if on_progress is not None and time.monotonic() - self._told >= PROGRESS_SECONDS:
                self._told = time.monotonic()
                on_progress(self._progress())
        return False

    def _progress(self) -> Progress:
        return Progress(
            states=self.total("states"),
            transitions=self.total("transitions"),
            # The next level counts as soon as it has a state.
            depth=self.levels + bool(self.total("discovered")),
            seconds=time.monotonic() - self._started,
            memory_bytes=self.memory_bytes(),
        )

    def _action(self, before: State, after: State) -> Action:
        return next(action for action, state in self.model.successors(before) if state == after)
