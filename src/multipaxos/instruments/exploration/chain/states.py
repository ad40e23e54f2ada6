"""The local states of one server in the chain model, and the steps between them."""

from dataclasses import dataclass, field
from typing import TypeAlias

from multipaxos.chain.effects import Answer, Outbox
from multipaxos.chain.links import DurableState
from multipaxos.instruments.exploration.chain.events import ClientRequest, Event
from multipaxos.instruments.invariants.violation import InvariantViolation

MessagesByReceiver: TypeAlias = tuple[tuple[int, int], ...]
"""Pairs of a receiver's position and a bit set of the messages to it."""

Outboxes: TypeAlias = tuple[tuple[DurableState, Outbox], ...]
"""The outboxes of one event, each with the state on disk before it."""


@dataclass(slots=True)
class Transition:
    """
    The effect of an event on a process.

    *effects_number* is equal for steps that look the same to the checkers. *process* is the number of the
    next process, and *messages* is what was sent. *affects_votes* is true if the step accepts, sends an Accept,
    resolves or catches up. *failure* is a failed assertion of the server. *disk_losses* counts how often
    the server has lost its memory.
    """

    effects_number: int
    process: int
    messages: MessagesByReceiver
    timer_update: int
    answers: tuple[Answer, ...]
    outboxes: Outboxes
    affects_votes: bool
    failure: InvariantViolation | None = None
    disk_losses: int = 0

    needs_all_votes: bool = field(init=False)
    """Whether the step must be checked against the votes of all servers, not only its own."""

    def __post_init__(self) -> None:
        """Find out whom the step concerns."""
        # Only the other servers still show the votes that this one has lost.
        self.needs_all_votes = self.affects_votes or bool(self.answers) or self.disk_losses > 0


@dataclass(slots=True)
class EventOutcome:
    """
    What one event does to a process; all local states with that process share it.

    *links* are those in progress before, during and after the step. *needs_timer* is the lease
    timer that must still run for the event to happen. *next_histories* caches the number of the next
    history, keyed by the previous one and the votes that the step was checked against.
    """

    event: Event
    step: Transition
    links: tuple[int, ...]
    needs_timer: int = 0
    next_histories: dict[tuple[int, int], int] = field(default_factory=dict)


@dataclass(slots=True)
class OutcomeCache:
    """
    How one process reacts to the events that were tried on it.

    *spontaneous* are the outcomes of events that need no message, and *calls* those of clients' calls.
    *tried_messages* has a bit for each message that was tried. A message that changes the process is in
    *deliveries*, and one that only causes a reply is in *stateless_replies*, both keyed by that bit.
    """

    spontaneous: tuple[EventOutcome, ...]
    tried_messages: int = 0
    deliveries: dict[int, tuple[EventOutcome, ...]] = field(default_factory=dict)
    stateless_replies: dict[int, MessagesByReceiver] = field(default_factory=dict)
    calls: dict[tuple[ClientRequest, bool], tuple[EventOutcome, ...]] = field(default_factory=dict)


@dataclass(slots=True)
class LocalState:
    """
    The local state of a server: its process and its inbox.

    *trusted_lease* is the timer of the lease under which it would answer reads alone, or 0. The other
    fields are caches. *outcomes* are the results of its events, and *next_states* the local states that
    they lead to. *stateless_replies* holds the replies that change nothing, and *fact_bits* the votes that others
    can see (see :mod:`.checker`).
    """

    process: int
    inbox: int
    trusted_lease: int
    outcomes: tuple[EventOutcome, ...] | None = None
    next_states: tuple[int, ...] = ()
    stateless_replies: MessagesByReceiver | None = None
    fact_bits: int | None = None
