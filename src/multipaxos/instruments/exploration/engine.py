"""
The model checker: it visits every reachable state of a model, and finds a shortest violation.

The search is breadth-first, so each state is discovered on a shortest path. With several processes,
the states are divided among their stores by fingerprint. In a round, each store expands some of its
states and sends each successor to its owner, which knows whether it is new. A new state always
joins the next level, so the counts and the length of the shortest path match those of one process.
"""

import time
from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass
from itertools import pairwise
from operator import methodcaller
from typing import Any, Generic

from multipaxos.instruments.exploration.model import Action, Model, State
from multipaxos.instruments.exploration.result import Exploration, OnProgress, Progress
from multipaxos.instruments.exploration.state_store import NO_PARENT, StateStore, StoreStatus
from multipaxos.instruments.simulation.gc_tuning import collecting_seldom

PROGRESS_SECONDS = 0.2


@collecting_seldom()  # Fewer garbage collections.
def explore(
    model: Model[State, Action],
    *,
    jobs: int = 1,
    states_max: int | None = None,
    on_progress: OnProgress | None = None,
) -> Exploration[State, Action]:
    """
    Explore *model* until no state is left, an invariant breaks, or *states_max* is reached.

    *jobs* is the number of processes. It affects neither the counts of a complete search nor the
    length of a counterexample. A KeyboardInterrupt ends the search with a partial result.
    """
    if jobs <= 1:
        store = StateStore(model, jobs=1)
        return _Search(model, 1, lambda calls: [store(calls[0])]).run(states_max, on_progress)
    # Imported late, because this module also runs in a browser, where Python has no processes.
    from multipaxos.instruments.simulation.campaigns import workers  # noqa: PLC0415

    with closing(workers.WorkerPool(StateStore(model, jobs=jobs), jobs)) as processes:
        search = _Search(model, jobs, processes.run_one_per_worker)
        try:
            return search.run(states_max, on_progress)
        except workers.WorkerLostError as error:
            raise workers.WorkerLostError(
                f"a process of the search ended after {search.total('states'):,} states, perhaps "
                "for lack of memory"
            ) from error


@dataclass(eq=False)
class _Search(Generic[State, Action]):
    """A search of *model* in *jobs* stores. *call_each_store* runs one method call per store."""

    model: Model[State, Action]
    jobs: int
    call_each_store: Callable[[list[methodcaller]], list[Any]]

    def __post_init__(self) -> None:
        self.statuses: Sequence[StoreStatus] = ()
        """What the stores have reported last."""
        self.levels = 0
        """How many levels of the search were begun."""
        self._started = self._last_reported_at = time.monotonic()

    def run(
        self, states_max: int | None, on_progress: OnProgress | None
    ) -> Exploration[State, Action]:
        """Search to the end, and return what was found."""
        interrupted = complete = False
        try:
            complete = self._search(states_max, on_progress)
        except KeyboardInterrupt:
            interrupted = True
            if self.jobs == 1:  # Other processes may be in the middle of a call.
                self.statuses = self._call_all_stores("status")
        violations = [status.first_violation for status in self.statuses if status.first_violation]
        violation = None
        state_id = NO_PARENT
        if violations and not interrupted:
            violation, state_id = violations[0]
        progress = self._progress()
        states = self._path_to(state_id)
        # The "sometimes" properties must each hold in at least one state, of any store.
        missing = [status.missing for status in self.statuses]
        return Exploration(
            **vars(progress),
            complete=complete,
            interrupted=interrupted,
            violation=violation,
            path=tuple(self._action_between(*pair) for pair in pairwise(states)),
            states_on_path=states,
            missing=tuple(
                name for name in self.model.sometimes if all(name in names for names in missing)
            ),
        )

    def total(self, count: str) -> int:
        """Return the sum of the status field named *count* over all stores."""
        return sum(getattr(status, count) for status in self.statuses)

    def _search(self, states_max: int | None, on_progress: OnProgress | None) -> bool:
        """Return whether every state was expanded."""
        self.statuses = self.call_each_store([methodcaller("begin", n) for n in range(self.jobs)])
        while not any(status.first_violation for status in self.statuses):
            if not self.total("unexpanded"):
                if not self.total("discovered"):
                    return True
                self.levels += 1
                self.statuses = self._call_all_stores("begin_level")
            if states_max is not None and self.total("states") >= states_max:
                return False
            batches = zip(*self._call_all_stores("expand"), strict=True)
            self.statuses = self.call_each_store(
                [methodcaller("receive", store_batches) for store_batches in batches]
            )
            if (
                on_progress is not None
                and time.monotonic() - self._last_reported_at >= PROGRESS_SECONDS
            ):
                self._last_reported_at = time.monotonic()
                on_progress(self._progress())
        return False

    def _call_all_stores(self, method: str, *arguments: object) -> list[Any]:
        return self.call_each_store([methodcaller(method, *arguments)] * self.jobs)

    def _progress(self) -> Progress:
        return Progress(
            states=self.total("states"),
            transitions=self.total("transitions"),
            # The next level counts as soon as it has a state.
            depth=self.levels + bool(self.total("discovered")),
            seconds=time.monotonic() - self._started,
            memory_bytes=self.total("memory_bytes"),
        )

    def _path_to(self, state_id: int) -> tuple[State, ...]:
        """Return the path from an initial state to the one at *state_id*."""
        states: list[State] = []
        while state_id != NO_PARENT:
            replies = self._call_all_stores("state_at", state_id)
            stored, state_id = replies[state_id % self.jobs]
            if self.jobs > 1:
                # Translate from the worker's numbering of states into this process's.
                stored = self.model.resident(stored)
            states += stored
        return tuple(reversed(states))

    def _action_between(self, before: State, after: State) -> Action:
        return next(action for action, state in self.model.successors(before) if state == after)
