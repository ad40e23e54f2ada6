"""
The ``@bug`` decorator, which registers a deliberate bug and says how to inject and find it.

Two engines search for the bugs: the randomized simulator, and the explorer (a model checker).
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from functools import partial
from typing import Any, TypeVar

from composable_paxos import PaxosInstance, PeerID, Quorums
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.instruments.invariants.names import (
    LINEARIZABLE,
    ONE_READER,
    PROGRESS,
    SAVED_BEFORE_SENT,
)

C = TypeVar("C", bound=type)


class UnknownBugError(ValueError):
    """No bug has that name; the message lists the valid names."""


class Model(StrEnum):
    """Which of the explorer's models shows a bug."""

    ROLES = "roles"
    """One decision, by the proposers, acceptors and learners of single-decree Paxos."""
    CHAIN = "chain"
    """A few links of the chain, with leases, restarts and clients."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Counterexample:
    """A shortest run that violates *breaks*: its *steps*, and the *states* searched."""

    breaks: str
    steps: int
    states: int


@dataclass(frozen=True, slots=True, kw_only=True)
class Bug:
    """One deliberate mistake, to be switched on by its *name*."""

    name: str
    culprit: type
    """The small class that makes the mistake. Its docstring is shown to users."""
    breaks: tuple[str, ...]
    """The invariants that the bug can violate."""
    roles: type[PaxosInstance] | None = None
    """Replaces the proposer, acceptor and learner of single-decree Paxos."""
    mixin: type[BaseReplicatedValue] | None = None
    """Overrides the strategies."""
    quorums: Callable[[Collection[PeerID]], Quorums] | None = None
    """Replaces the servers' quorums."""
    plant: Callable[[Any], None] | None = None
    """Injects the bug by patching a simulated server or proxy."""
    master: bool = False
    """Whether the bug needs the strategies that elect a master."""
    plan: Mapping[str, int | float | str | bool | tuple[str, ...]] = field(default_factory=dict)
    """Simulator arguments that find the bug quickly. Commands use them as defaults."""
    model: Model = Model.CHAIN
    bounds: Mapping[str, int] = field(default_factory=dict)
    """Bounds for the explorer's *model* that find the bug quickly; also used as defaults."""
    unexplored: tuple[str, ...] = ()
    """Strategies that the explorer omits because they would hide the bug."""
    not_simulated: str = ""
    """Why the simulator cannot find the bug; empty if it can."""
    not_explored: str = ""
    """Why the explorer cannot find the bug; empty if it can."""
    shortest: tuple[Counterexample, ...] = ()
    """The shortest known counterexamples."""

    @property
    def needs(self) -> tuple[str, ...]:
        """The strategies that it needs beyond the usual ones."""
        extra = self.plan.get("extra", ())
        return extra if isinstance(extra, tuple) else ()

    @property
    def summary(self) -> str:
        """The bug in one line: what the server does."""
        return self._paragraphs()[0]

    @property
    def mistake(self) -> str:
        """What is wrong with it."""
        return self._paragraph("Mistake: ")

    @property
    def rule(self) -> str:
        """The rule that it breaks, with paper and section."""
        return self._paragraph("Rule: ")

    @property
    def met(self) -> str:
        """Where it occurs in real systems."""
        return self._paragraph("Met: ")

    @property
    def commands(self) -> tuple[str, ...]:
        """The commands that find it."""
        engines = (("explore", self.not_explored), ("simulate", self.not_simulated))
        return tuple(
            f"multipaxos {engine} --bug {self.name}" for engine, why_not in engines if not why_not
        )

    def _paragraphs(self) -> list[str]:
        docstring = self.culprit.__doc__ or ""
        return [" ".join(paragraph.split()) for paragraph in docstring.split("\n\n")]

    def _paragraph(self, heading: str) -> str:
        (text,) = [paragraph for paragraph in self._paragraphs() if paragraph.startswith(heading)]
        return text.removeprefix(heading)


BUGS: dict[str, Bug] = {}
"""Every bug there is, by name: those of single-decree Paxos first."""


def bug(
    name: str, *, shortest: Mapping[str, tuple[int, int]] | None = None, **fields: Any
) -> Callable[[C], C]:
    """
    Register the decorated class as the bug *name*. Its base class determines how it is injected.

    *shortest* holds the steps and the states searched of each counterexample, by invariant. These
    invariants are what it *breaks*, unless that is given.
    """
    examples = tuple(
        Counterexample(breaks=breaks, steps=steps, states=states)
        for breaks, (steps, states) in (shortest or {}).items()
    )

    def declare(buggy_class: C) -> C:
        all_fields = {"breaks": tuple(shortest or ()), **_injection_fields(buggy_class), **fields}
        BUGS[name] = Bug(name=name, culprit=buggy_class, shortest=examples, **all_fields)
        return buggy_class

    return declare


def _injection_fields(buggy_class: Any) -> dict[str, Any]:
    if issubclass(buggy_class, BaseReplicatedValue):
        return {"mixin": buggy_class}
    if issubclass(buggy_class, PaxosInstance):
        return {"roles": buggy_class, "model": Model.ROLES}
    if hasattr(buggy_class, "plant"):
        return {"plant": buggy_class.plant}
    return {"quorums": buggy_class.of, "model": Model.ROLES}


def redis_clients_plan(fault_profile: str, **overrides: Any) -> dict[str, Any]:
    """Return simulator arguments for a run with Redis clients, *fault_profile* and *overrides*."""
    plan = {
        "focus": fault_profile,
        "state": "dictionary",  # The Redis-like state machine.
        "founded": True,  # Start with a bootstrapped cluster.
        "seconds": 2.0,
        "rate": 100.0,  # Requests per second.
    }
    return plan | overrides


SPEED_STRATEGIES = ("brevity", "group-commit")
"""Distinguished learner ("brevity") and group commit add many states, but do not affect leases."""

# Bugs of one kind share their search settings. "firings" bounds how often timers fire.
durability_bug = partial(bug, bounds={"writes": 1}, shortest={SAVED_BEFORE_SENT: (1, 2)})
lease_bug = partial(
    bug,
    breaks=(ONE_READER, LINEARIZABLE),  # ONE_READER: at most one server holds a lease.
    master=True,
    bounds={"writes": 0, "firings": 2},
    unexplored=SPEED_STRATEGIES,
)
liveness_bug = partial(
    bug,
    breaks=(PROGRESS,),
    not_explored="the explorer looks for bad states, but here the good state is never reached; "
    "multipaxos simulate waits for it.",
)
