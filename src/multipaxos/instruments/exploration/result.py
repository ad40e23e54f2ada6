"""The input of the model checker, its progress reports, and its result."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Generic, TypeAlias

from multipaxos.instruments.exploration.model import Action, Model, State
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.trace import TraceEvent


@dataclass(frozen=True, kw_only=True)
class Progress:
    """
    The progress of a running exploration.

    *states* counts distinct states. *transitions* counts every successor of every expanded state.
    *depth* counts the states on the longest of the shortest paths including the first, as TLC does.
    *memory_bytes* covers the visited states, their parents and the frontier.
    """

    states: int
    transitions: int
    depth: int
    seconds: float
    memory_bytes: int

    @property
    def states_per_second(self) -> float:
        """Return the mean speed so far."""
        return self.states / self.seconds if self.seconds > 0 else 0.0


OnProgress: TypeAlias = Callable[[Progress], None]


@dataclass(frozen=True, kw_only=True)
class Exploration(Progress, Generic[State, Action]):
    """
    The result of an exploration.

    The search is *complete* if it expanded every reachable state. A *violation* comes with a
    shortest *path* of actions to it. *missing* names the properties that should hold in at least
    one state, but held in none.
    """

    complete: bool
    interrupted: bool
    violation: InvariantViolation | None
    path: tuple[Action, ...]
    states_on_path: tuple[State, ...]
    missing: tuple[str, ...]

    @property
    def bytes_per_state(self) -> float:
        """The mean memory that a state takes."""
        return self.memory_bytes / max(1, self.states)


@dataclass(frozen=True, slots=True, kw_only=True)
class ViolationAtStep:
    """A *violation* along a path, at *step* (counted from 1)."""

    step: int
    violation: InvariantViolation


@dataclass(frozen=True, slots=True, kw_only=True)
class ExplorationCase:
    """
    A *model* to explore, with a *title*, and the *bounds* that keep its state space finite.

    *warning* says why the search will be slow, if it will. *build_trace* turns a counterexample
    into a trace, and *violations_on_path* lists each invariant that breaks along it. *jobs_max*
    limits the number of processes (None: no limit).
    """

    model: Model[Any, Any]
    title: str
    bounds: Mapping[str, int]
    warning: str
    build_trace: Callable[[Exploration[Any, Any]], Sequence[TraceEvent]]
    violations_on_path: Callable[[Exploration[Any, Any]], Sequence[ViolationAtStep]]
    jobs_max: int | None = None
