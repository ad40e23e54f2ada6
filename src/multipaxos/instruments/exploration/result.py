"""The progress and the result of an exploration."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Generic, TypeAlias

from multipaxos.instruments.exploration.model import Action, State
from multipaxos.instruments.invariants.violation import InvariantViolation


@dataclass(frozen=True, slots=True, kw_only=True)
class Progress:
    """
    The progress of a running exploration.

    *depth* counts the states on a path including the first, as TLC does. *memory_bytes* covers the
    visited states, their parents and the frontier.
    """

    states: int
    transitions: int
    depth: int
    frontier: int
    seconds: float
    memory_bytes: int

    @property
    def states_per_second(self) -> float:
        """Return the mean speed so far."""
        return self.states / self.seconds if self.seconds > 0 else 0.0


OnProgress: TypeAlias = Callable[[Progress], None]


@dataclass(frozen=True, slots=True, kw_only=True)
class Exploration(Generic[State, Action]):
    """
    The result of an exploration.

    *states* counts distinct states. *transitions* counts every successor of every expanded state.
    *depth* counts the states on the longest of the shortest paths including the first, as TLC does.
    The search is *complete* if it expanded every reachable state. A *violation* comes with a
    shortest *path* of actions to it. *missing* names the "sometimes" properties that no state had.
    """

    states: int
    transitions: int
    depth: int
    complete: bool
    interrupted: bool
    violation: InvariantViolation | None
    path: tuple[Action, ...]
    states_on_path: tuple[State, ...]
    missing: tuple[str, ...]
    seconds: float
    bytes_per_state: float

    @property
    def states_per_second(self) -> float:
        """Return the mean speed."""
        return self.states / self.seconds if self.seconds > 0 else 0.0
