"""
The effects of one event, which ``Driver._perform`` performs: it saves first.

So the same classes run on sockets, in a simulator, from a script and in the explorer.
"""

from dataclasses import dataclass, field
from enum import StrEnum
from functools import cache
from typing import ClassVar, NamedTuple

from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.chain.events import Event
from multipaxos.chain.fast_dataclass import fast_dataclass
from multipaxos.chain.links import DecidedLink, DurableState, Link, Outcome, RequestID, Update
from multipaxos.chain.messages import Envelope
from multipaxos.machines.charter import Charter
from multipaxos.machines.state_machine import Change, Command, State, StateMachine


class Timer(StrEnum):
    """
    A timer, by name. Setting one that runs restarts it.

    A strategy declares a timer by having a method for it: ``Timer("pre vote")`` calls
    ``timeout_pre_vote``. A new timer needs no member here; the members are those that earlier
    releases made public.
    """

    RETRANSMIT = "retransmit"
    BACKOFF = "backoff"
    TAKEOVER = "takeover"
    SYNC = "sync"
    CATCH_UP = "catch up"
    PART = "part"
    PINNED = "pinned snapshot"
    FORWARD = "forward"
    SETTLE = "settle"
    TELL = "tell"
    COMPARE = "compare"
    REJOIN = "rejoin"
    GRACE = "founding grace"
    GREETING = "greeting"
    VOUCH = "vouch"  # No longer set.
    DOUBT = "doubt"
    UPGRADE = "upgrade"
    EXPIRY = "expiry"
    FOREIGN_LEASE = "foreign lease"
    ELECTION = "election"
    RENEWAL = "renewal"
    LEASE_LEFT = "left hourglass"
    LEASE_RIGHT = "right hourglass"
    HOURGLASS_LEFT = LEASE_LEFT  # The names in release 0.2.0.
    HOURGLASS_RIGHT = LEASE_RIGHT

    @classmethod
    @override
    def _missing_(cls, value: object) -> "Timer":
        timer = str.__new__(cls, value)
        timer._name_ = timer._value_ = str(value)
        # As with the members, there is one object for each name.
        return _OTHER_TIMERS.setdefault(str(value), timer)

    @override
    def __reduce_ex__(self, protocol: object) -> tuple[type["Timer"], tuple[str]]:
        """Copy a timer by its value. Python 3.11.2 would look for a member of that name."""
        return Timer, (self.value,)


_OTHER_TIMERS: dict[str, Timer] = {}


@cache
def timer_method(timer: Timer) -> str:
    """Return the name of the method that is called when *timer* fires."""
    return f"timeout_{timer.replace(' ', '_').replace('-', '_')}"


@fast_dataclass
class Save:
    """
    Make *state* durable, and with it append the links *decided* since the last save to the history.

    If this fails, nothing after it in the outbox may happen, and the server stops.
    """

    state: DurableState
    decided: tuple[DecidedLink, ...] = ()


@fast_dataclass
class Answer:
    """Tell this server's client of *request_id* the outcome."""

    request_id: RequestID
    outcome: Outcome


@fast_dataclass
class LocalRead:
    """
    A master's read without a round. It is good if *lease* still runs after the value was read.

    The driver looks at the clock and calls ``release_read(this)`` if *lease* runs, otherwise
    ``timeout(lease)`` and ``retry_read(this)``. The *outcome* is computed first, because a process
    may pause between reading the value and reading the clock. *origin* is the server whose client
    asked.
    """

    update: Update
    origin: PeerID
    outcome: Outcome
    lease: Timer


@fast_dataclass
class Changes:
    """
    What *link* changed in the state, in order.

    *changes* is None if a catch-up skipped the links up to this one.
    """

    link: int
    changes: tuple[Change, ...] | None

    keys: ClassVar = None


class AppliedCommands(NamedTuple):
    """
    The *commands* that *link* applied to the state *before*, with *machine* at *time*.

    :func:`multipaxos.machines.state_machine.changes_of` computes their changes on demand. That is
    quicker with the state *after* them. They change no other *keys*. Either is None if not at hand.
    With *has_only_small_overwrites*, they have replaced only short values. Beside the entries of their keys, they
    have replaced *replaced_page_bytes* of collections. The changes of a long link may be *precomputed_changes* already.
    *flushed_databases* has the numbers of the databases that they have flushed.
    """

    link: int
    commands: tuple[Command, ...]
    before: State
    machine: StateMachine
    time: int
    after: State = None
    keys: tuple[str, ...] | None = None
    has_only_small_overwrites: bool = False
    replaced_page_bytes: int = 0
    precomputed_changes: tuple[Change, ...] | None = None
    flushed_databases: frozenset[int] = frozenset()


@dataclass(init=False)
class Outbox:
    """
    The effects of one event, gathered while it lasts.

    - *before_save*: the effects that overtake the save.
    - *is_save_large*: true if the save has a large snapshot that another server has sent.
    - *timers*: the seconds of each, from the start of the event; None cancels it.
    - *learned*: the links that were applied, even if they changed nothing.
    - *charter*: set when the members or the rules change.
    - *warning*: a message for the operator. *halt*: the reason why the server must stop.
    """

    before_save: "Outbox | None" = None
    save: Save | None = None
    is_save_large: bool = False
    events: tuple[Event, ...] = ()
    send: tuple[Envelope, ...] = ()
    timers: dict[Timer, float | None] = field(default_factory=dict)
    learned: tuple[Link, ...] = ()
    answers: tuple[Answer, ...] = ()
    reads: tuple[LocalRead, ...] = ()
    changes: tuple[Changes | AppliedCommands, ...] = ()
    charter: Charter | None = None
    warning: str | None = None
    halt: str | None = None

    def __init__(self, **effects: object) -> None:
        """Hold these *effects*. An event has few, so the defaults stay in the class."""
        self.timers = {}
        if effects:
            vars(self).update(effects)
