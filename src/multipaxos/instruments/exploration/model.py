"""What the model checker needs of a model: its states, and the actions possible in each."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from typing import Any, Generic, TypeVar

from multipaxos.instruments.invariants.violation import InvariantViolation

State = TypeVar("State", bound=Hashable)
Action = TypeVar("Action")


class Model(ABC, Generic[State, Action]):
    """
    A system of states and actions for the model checker to explore.

    A state is hashable, immutable and compact: ideally an int, bytes or a tuple of small ints.
    Equal states must have equal successors, so anything else that a model stores may only be a
    cache.

    A parallel search needs a picklable model whose copies agree on what a state means. A model that
    numbers things in the order of their discovery must therefore override :meth:`fingerprint`,
    :meth:`portable` and :meth:`resident`.
    """

    sometimes: Mapping[str, Callable[[State], bool]] = {}
    """Named properties that some state must have, or the search passes vacuously."""

    @abstractmethod
    def initial(self) -> Iterable[State]:
        """Return the states in which a run may begin."""

    @abstractmethod
    def successors(self, state: State) -> Iterable[tuple[Action, State]]:
        """Return each possible action with its next state, always in the same order."""

    @abstractmethod
    def violation(self, state: State) -> InvariantViolation | None:
        """Return the invariant that *state* breaks, None if it breaks none."""

    def dead_end(self, state: State) -> InvariantViolation | None:
        """Check a *state* that has no successor but itself. Finds no violation by default."""
        del state
        return None

    def fingerprint(self, state: State) -> int:
        """
        Return a number that assigns *state* to a worker. All processes must agree on it.

        The default suits states made of ints. The hash of a string differs between processes.
        """
        return hash(state)

    def portable(self, states: Sequence[State]) -> Any:
        """Return *states* in a picklable form that another process can read."""
        return states

    def resident(self, portable: Any) -> Sequence[State]:
        """Translate the result of :meth:`portable` into this copy's states, in the same order."""
        states: Sequence[State] = portable
        return states
