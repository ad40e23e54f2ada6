"""
The passive server: a chain of Paxos instances, each of which decides one *link*, the next value.

This class answers messages and never takes the initiative. The three strategies add that.
"""

import re
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from random import Random
from typing import Protocol

from composable_paxos import (
    Accept,
    Accepted,
    AcceptorState,
    Message,
    Nack,
    PaxosInstance,
    PeerID,
    Prepare,
    Promise,
    Quorums,
)

MASTERS_NUMBER = 1  # This proposal number is reserved for a master. Other rounds begin above it.
VALUE_LENGTH_MAX = 1000  # So that every message that carries a value fits into one datagram.
WAITING_MAX = 1000


@dataclass(frozen=True)
class Link:
    """What one instance decides: the value from now on, and the master, if there is one."""

    value: str = ""
    master: PeerID | None = None
    is_renewal: bool = False  # It changes nothing; it only extends the master's lease.

    def __str__(self) -> str:
        return f"{self.value!r} (master {self.master})" if self.master else repr(self.value)


@dataclass(frozen=True)
class State:
    """Everything that must survive a crash (Paxos Made Simple, section 2.5)."""

    instance: int = 1  # The number of the link that is being decided.
    last_link: Link = Link()  # What the instance before it decided.
    acceptor: AcceptorState = field(default_factory=AcceptorState)  # Our votes in this instance.
    last_number: int = 0  # The highest proposal number that we have used in this instance.


class Request:
    """A message that clients may send. All other messages must come from a server."""


@dataclass(frozen=True)
class Propose(Request):
    """Client to server: make this the value."""

    value: str

    def __post_init__(self) -> None:
        if len(self.value) > VALUE_LENGTH_MAX:
            raise ValueError(f"a value may have at most {VALUE_LENGTH_MAX} characters")


class Host(Protocol):
    """All that a server knows of the world. The messenger is the real one; tests simulate it."""

    random: Random

    def send(self, receiver: PeerID, instance: int, message: object) -> None:
        """Send *message*. It may be lost, delayed or duplicated."""

    def save(self, state: State) -> None:
        """Put *state* on disk. If that fails, do not return."""

    def now(self) -> float:
        """Return the seconds on a clock that never goes back."""

    def set_timer(self, name: str, seconds: float, action: Callable[[], None]) -> None:
        """Call *action* once, after *seconds*. This replaces any timer of the same *name*."""

    def cancel_timer(self, name: str) -> None:
        """Cancel the timer *name*, if it is set."""

    def log(self, text: str, *, is_routine: bool = False) -> None:
        """Show a line to whoever is watching."""


def method_name(kind: str) -> str:
    """Name the method that receives a *kind* of message: CatchUp goes to receive_catch_up."""
    return "receive" + re.sub("([A-Z])", r"_\1", kind).lower()


class BaseReplicatedValue:
    """Proposes, votes and learns, in one instance at a time."""

    state: State  # Always what is on disk.
    paxos: PaxosInstance  # Our proposer, acceptor and learner for this instance.

    def __init__(self, uid: PeerID, peers: list[PeerID], host: Host, state: State) -> None:
        self.uid = uid
        self.peers = peers  # All servers, including this one.
        self.host = host
        self.waiting: deque[str] = deque()  # Clients' values that are not in the chain yet.
        self._enter(state)

    def start(self) -> None:
        """Begin to work, at the first start or after a crash."""
        self.instance_began()

    # -- messages in and out -----------------------------------------------------------------------

    def receive(self, sender: PeerID, instance: int, message: object) -> None:
        """Pass *message*, which *sender* sent while at *instance*, to the method of its name."""
        if isinstance(message, Message) and instance != self.state.instance:
            return  # Each instance is a Paxos of its own: its five messages mean nothing elsewhere.
        getattr(self, method_name(type(message).__name__))(sender, message)

    def send(self, receiver: PeerID, message: object) -> None:
        """Save, then send: whatever a server has said must still be true after a crash."""
        last_number = max(self.state.last_number, self.paxos.proposal_id.number)
        state = replace(self.state, acceptor=self.paxos.state, last_number=last_number)
        if state != self.state:
            self.host.save(state)
            self.state = state
        self.host.send(receiver, state.instance, message)

    def broadcast(self, message: object) -> None:
        """Send *message* to every server, including this one."""
        for uid in self.peers:
            self.send(uid, message)

    # -- proposing ---------------------------------------------------------------------------------

    def receive_propose(self, sender: PeerID, message: Propose) -> None:
        """Queue a client's value."""
        if len(self.waiting) < WAITING_MAX:
            self.waiting.append(message.value)
            self._propose_next()
        else:
            self.host.log(f"refused {message.value!r}: {WAITING_MAX} values are waiting already")

    def _propose_next(self) -> None:
        # A server has one value of its own, its wish, in each instance. The rest wait their turn.
        if self.waiting and self.paxos.wish is None:
            self.propose(self.link_for(self.waiting[0]))

    def link_for(self, value: str) -> Link:
        """Return the link that sets the value to *value*."""
        return Link(value)

    def propose(self, link: Link) -> None:
        """Make *link* our wish for this instance. The resolution strategy starts the rounds."""
        self.paxos.propose_value(link)

    # -- one round, in the order of the paper ------------------------------------------------------

    def start_round(self) -> None:
        """Phase 1a: ask everyone to promise that they will ignore lower proposal numbers."""
        self.broadcast(self.paxos.prepare())

    def receive_prepare(self, sender: PeerID, message: Prepare) -> None:
        """Phase 1b: promise, and report what we have accepted; or refuse."""
        self.send(sender, self.paxos.receive_prepare(message))

    def receive_promise(self, sender: PeerID, message: Promise) -> None:
        """Count a promise. With a majority of them, phase 2 begins."""
        if accept := self.paxos.receive_promise(message):
            self.send_accept(accept)

    def send_accept(self, accept: Accept) -> None:
        """Phase 2a: ask everyone to accept a link. It is our wish unless a promise reported one."""
        self.wish_was_sent |= accept.value == self.paxos.wish
        self.broadcast(accept)

    def receive_accept(self, sender: PeerID, message: Accept) -> None:
        """Phase 2b: accept, and tell everyone; or refuse."""
        reply = self.paxos.receive_accept(message)
        if isinstance(reply, Accepted):
            self.broadcast(reply)
        else:
            self.send(sender, reply)

    def receive_accepted(self, sender: PeerID, message: Accepted) -> None:
        """Count an acceptance. A majority of them for one proposal decides the instance."""
        if resolution := self.paxos.receive_accepted(message):
            self.advance(self.state.instance, resolution.value)

    def receive_nack(self, sender: PeerID, message: Nack) -> None:
        """Count a refusal. With too many of them, the round is lost."""
        if self.paxos.receive_nack(message):
            self.round_lost()

    def round_lost(self) -> None:
        """React to a round that can no longer get a majority. Does nothing by default."""

    # -- the chain ---------------------------------------------------------------------------------

    def advance(self, number: int, link: Link) -> None:
        """Record that instance *number* decided *link*, and move on to the one after it."""
        has_skipped = number > self.state.instance
        state = State(instance=number + 1, last_link=link)
        self.host.save(state)
        self.host.log(f"link {number} = {link}", is_routine=link.is_renewal and not has_skipped)
        if self.waiting and self.paxos.wish == self.link_for(self.waiting[0]):
            if link == self.paxos.wish:
                self.waiting.popleft()
            elif has_skipped and self.wish_was_sent:
                # Proposing it again could undo a later write.
                self.host.log(f"gave up {self.waiting.popleft()!r}: a missed link may hold it")
        self._enter(state)
        self.instance_began()
        self._propose_next()

    def instance_began(self) -> None:
        """React to a new instance, before anything is proposed in it. Does nothing by default."""

    def _enter(self, state: State) -> None:
        self.state = state
        self.wish_was_sent = False  # Until it is in an Accept, it cannot be chosen.
        # A number must never stand for two links, so a restarted server skips those it has used.
        lowest = max(MASTERS_NUMBER, state.last_number) + 1
        quorums = Quorums.majority(self.peers)
        self.paxos = PaxosInstance(self.uid, quorums, state.acceptor, lowest_number=lowest)
