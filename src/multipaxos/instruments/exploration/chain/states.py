"""
The local states of one server in the model checker, and the transitions between them.

A *process* is a server's memory and disk between two events. Processes are interned, and referred
to by number.
"""

from dataclasses import dataclass, field
from typing import TypeAlias

from multipaxos.chain.effects import Answer, Outbox
from multipaxos.chain.links import DurableState
from multipaxos.instruments.exploration.chain.events import ClientRequest, Event
from multipaxos.instruments.invariants.violation import InvariantViolation

MessagesByReceiver: TypeAlias = tuple[tuple[int, int], ...]
"""Pairs of a receiver's index among the servers and a bit set of the messages to it."""

Outboxes: TypeAlias = tuple[tuple[DurableState, Outbox], ...]
"""The outboxes of one event, each with the state on disk before it."""


@dataclass(slots=True)
class Transition:
    """The effect of an event on a process."""

    effects_number: int
    """Equal for transitions that look the same to the invariant checkers."""
    process: int
    """The number of the next process state."""
    messages: MessagesByReceiver
    timer_update: int
    """The number that identifies the changes to the lease timers; 0 for no change."""
    answers: tuple[Answer, ...]
    outboxes: Outboxes
    affects_votes: bool
    """Whether the server accepts, sends an Accept, learns a decision or catches up."""
    failure: InvariantViolation | None = None
    """A violation that was detected on this server alone, such as a failed assertion."""
    disk_losses: int = 0

    needs_all_votes: bool = field(init=False)
    """Whether the step must be checked against the votes of all servers, not only its own."""

    def __post_init__(self) -> None:
        # After a disk loss, only the other servers have evidence of this server's earlier votes.
        self.needs_all_votes = self.affects_votes or bool(self.answers) or self.disk_losses > 0

    @property
    def disk_before(self) -> DurableState:
        """The state on disk before the event."""
        disk, _outbox = self.outboxes[0]
        return disk


@dataclass(slots=True)
class EventOutcome:
    """What one event does to a process; all local states with that process share it."""

    event: Event
    step: Transition
    links: tuple[int, ...]
    """The numbers of the log entries in progress before, during and after the step."""
    needs_timer: int = 0
    """The bit of the lease timer that must still be running for the event to happen."""
    next_histories: dict[tuple[int, int], int] = field(default_factory=dict)
    """
    Caches the number of the run's next history, by previous number and checked votes.

    A history holds the counts of faults, the clients' calls and the chosen log entries.
    """


@dataclass(slots=True)
class OutcomeCache:
    """How one process reacts to the events that were tried on it."""

    spontaneous: tuple[EventOutcome, ...]
    """The outcomes of events that need no message."""
    tried_messages: int = 0
    """A bit for each message that was tried."""
    deliveries: dict[int, tuple[EventOutcome, ...]] = field(default_factory=dict)
    """The outcomes of messages that change the process, by message bit."""
    stateless_replies: dict[int, MessagesByReceiver] = field(default_factory=dict)
    """The replies to messages that change nothing, by message bit."""
    calls: dict[tuple[ClientRequest, bool], tuple[EventOutcome, ...]] = field(default_factory=dict)
    """The outcomes of client requests, by request and whether the server may crash."""


@dataclass(slots=True)
class LocalState:
    """The local state of a server: its process and its inbox. Fields with defaults are caches."""

    process: int
    inbox: int
    trusted_lease: int
    """The timer bit of the lease under which the server would answer reads locally, or 0."""
    outcomes: tuple[EventOutcome, ...] | None = None
    next_states: tuple[int, ...] = ()
    """The local state that each outcome leads to."""
    stateless_replies: MessagesByReceiver | None = None
    """The replies to messages that change nothing."""
    fact_bits: int | None = None
    """The votes that this state gives evidence of, as a bit set (see :mod:`.checker`)."""
