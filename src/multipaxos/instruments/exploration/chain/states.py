"""The local states of one server in the chain model, and the steps between them."""

from dataclasses import dataclass, field
from typing import TypeAlias

from multipaxos.chain.effects import Answer, Outbox
from multipaxos.chain.links import DurableState
from multipaxos.instruments.exploration.chain.events import Call, Event
from multipaxos.instruments.invariants.violation import InvariantViolation

Mail: TypeAlias = tuple[tuple[int, int], ...]
"""Pairs of a receiver's position and a bit set of the messages to it."""

Outboxes: TypeAlias = tuple[tuple[DurableState, Outbox], ...]
"""The outboxes of one event, each with the state on disk before it."""


@dataclass(slots=True)
class Transition:
    """
    The effect of an event on a process.

    *told* is equal for steps that look the same to the checkers. *process* is the number of the
    next process, and *mail* is what was sent. *votes* is true if the step accepts, sends an Accept,
    resolves or catches up. *failure* is a failed assertion of the server. *losses* counts how often
    the server has lost its memory.
    """

    told: int
    process: int
    mail: Mail
    move: int
    answers: tuple[Answer, ...]
    outboxes: Outboxes
    votes: bool
    failure: InvariantViolation | None = None
    losses: int = 0

    concerns_all: bool = field(init=False)
    """Whether the step must be checked against the votes of all servers, not only its own."""

    def __post_init__(self) -> None:
        """Find out whom the step concerns."""
        # Only the other servers still show the votes that this one has lost.
        self.concerns_all = self.votes or bool(self.answers) or self.losses > 0


@dataclass(slots=True)
class Outcome:
    """
    What one event does to a process; all local states with that process share it.

    *links* are those in progress before, during and after the step. *needs_timer* is the lease
    timer that must still run for the event to happen. *pasts* caches the number of the next
    history, keyed by the previous one and the votes that the step was checked against.
    """

    event: Event
    step: Transition
    links: tuple[int, ...]
    needs_timer: int = 0
    pasts: dict[tuple[int, int], int] = field(default_factory=dict)


@dataclass(slots=True)
class Reactions:
    """
    How one process reacts to the events that were tried on it.

    *own* are the outcomes of events that need no message, and *calls* those of clients' calls.
    *tried* has a bit for each message that was tried. A message that changes the process is in
    *deliveries*, and one that only causes a reply is in *echoes*, both keyed by that bit.
    """

    own: tuple[Outcome, ...]
    tried: int = 0
    deliveries: dict[int, tuple[Outcome, ...]] = field(default_factory=dict)
    echoes: dict[int, Mail] = field(default_factory=dict)
    calls: dict[tuple[Call, bool], tuple[Outcome, ...]] = field(default_factory=dict)


@dataclass(slots=True)
class Local:
    """
    The local state of a server: its process and its inbox.

    *believes* is the timer of the lease under which it would answer reads alone, or 0. The other
    fields are caches. *outcomes* are the results of its events, and *targets* the local states that
    they lead to. *echo* holds the replies that change nothing, and *shown* the votes that others
    can see (see :mod:`.checker`).
    """

    process: int
    inbox: int
    believes: int
    outcomes: tuple[Outcome, ...] | None = None
    targets: tuple[int, ...] = ()
    echo: Mail | None = None
    shown: int | None = None
