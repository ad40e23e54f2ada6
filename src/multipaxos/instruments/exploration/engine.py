"""The explorer: it visits every reachable state of a model, and finds a shortest violation."""

from collections.abc import Sequence

from typing_extensions import override

from multipaxos.instruments.exploration.model import Action, Model, State
from multipaxos.instruments.exploration.result import Exploration, OnProgress
from multipaxos.instruments.exploration.search import Search
from multipaxos.instruments.exploration.store import NO_PARENT, Store, rare_collections

EXPANSIONS_PER_LOOK = 256
"""States to expand between checks of the clock and the state limit."""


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
    if jobs > 1:
        # Python in a browser has no processes.
        from multipaxos.instruments.exploration.workers import explore_with_workers  # noqa: PLC0415

        return explore_with_workers(model, jobs, states_max, on_progress)
    with rare_collections():
        return _LocalSearch(model).run(states_max, on_progress)


class _LocalSearch(Search[State, Action]):
    """A search in this process, with one *store*."""

    def __init__(self, model: Model[State, Action]) -> None:
        super().__init__(model)
        self.store = Store(model)

    @override
    def begin(self) -> None:
        for state in dict.fromkeys(self.model.initial()):
            self.store.add(state, NO_PARENT)
        self.standings = [self.store.standing()]

    @override
    def begin_level(self) -> None:
        self.store.begin_level()
        self.standings = [self.store.standing()]

    @override
    def expand(self) -> None:
        try:
            self._expand(self.store)
        finally:
            self.standings = [self.store.standing()]

    def _expand(self, store: Store[State, Action]) -> None:
        index, successors = store.index, self.model.successors
        for position, state in store.take(EXPANSIONS_PER_LOOK):
            leads_on = False
            for _, successor in successors(state):
                store.transitions += 1
                if successor not in index:
                    store.add(successor, position)
                    if store.found is not None:
                        return
                    leads_on = True
                elif not leads_on:
                    leads_on = successor != state
            if not leads_on:
                store.note(self.model.dead_end(state), position)

    @override
    def states_to(self, store: int, position: int) -> Sequence[State]:
        positions = [position]
        while (parent := self.store.parents[positions[-1]]) != NO_PARENT:
            positions.append(parent)
        found = self.store.states_at(positions)
        return [found[at] for at in reversed(positions)]

    @override
    def memory_bytes(self) -> int:
        return self.store.memory_bytes()
