"""An exploration as a command requests it: the model, its bounds, and how to report the result."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from multipaxos.instruments.exploration.model import Model
from multipaxos.instruments.exploration.result import Exploration
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.trace import TraceEvent


@dataclass(frozen=True, slots=True, kw_only=True)
class Broken:
    """A *violation* along a path, at *step* (counted from 1)."""

    step: int
    violation: InvariantViolation


@dataclass(frozen=True, slots=True, kw_only=True)
class Case:
    """
    A *model* to explore, with a *title* and its *bounds* by name.

    *warning* says why the search will be slow, if it will. *tell* turns a counterexample into a
    trace, and *on_the_way* lists each invariant that breaks along it. *jobs_max* limits the number
    of processes (None: no limit).
    """

    model: Model[Any, Any]
    title: str
    bounds: Mapping[str, int]
    warning: str
    tell: Callable[[Exploration[Any, Any]], Sequence[TraceEvent]]
    on_the_way: Callable[[Exploration[Any, Any]], Sequence[Broken]]
    jobs_max: int | None = None
