"""
The moments at which a fault does the most harm, and the observer that waits for them.

A fault at a random time rarely hits the few milliseconds in which a bid for mastership or a
snapshot is in flight. An aimed fault does.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from enum import StrEnum

from composable_paxos import Accept, PeerID, Prepare
from multipaxos.chain.events import Event, EventKind
from multipaxos.chain.links import NewMaster
from multipaxos.chain.messages import CatchUp, Decided, Envelope, Forward
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.speed.parts import FetchPart, SnapshotPart
from multipaxos.speed.pipelining import AcceptEarly


class Trigger(StrEnum):
    """What a server does, or what happens to it, at a moment worth waiting for."""

    ASKS_FOR_PROMISES = "a round begins"
    ASKS_TO_ACCEPT = "a value is sent out"
    BIDS = "a bid for mastership is sent out"
    HELPS = "links are told to a server that is behind"
    CATCHES_UP = "a catch-up is sent"
    SENDS_PART = "a part of a snapshot is sent"
    FETCHES_PART = "a part of a snapshot is asked for"
    HANDS_OVER = "requests are handed to the master"
    ACCEPTS = "a value is accepted"
    LOSES_ROUND = "a round is lost"
    TAKES_OVER = "a takeover begins"
    IS_MASTER = "a lease begins"
    IS_NO_MASTER = "a lease ends"
    RESPECTS = "a server begins to respect a lease"
    REJOINS = "a server rejoins without memory"


_OF_EVENTS = {
    EventKind.ACCEPTED: Trigger.ACCEPTS,
    EventKind.ROUND_LOST: Trigger.LOSES_ROUND,
    EventKind.TAKEOVER: Trigger.TAKES_OVER,
    EventKind.LEASE_BEGAN: Trigger.IS_MASTER,
    EventKind.LEASE_ENDED: Trigger.IS_NO_MASTER,
    EventKind.FOREIGN_LEASE: Trigger.RESPECTS,
    EventKind.REJOINED: Trigger.REJOINS,
}

_OF_MESSAGES: dict[type[object], Trigger] = {
    Prepare: Trigger.ASKS_FOR_PROMISES,
    Accept: Trigger.ASKS_TO_ACCEPT,
    AcceptEarly: Trigger.ASKS_TO_ACCEPT,
    Decided: Trigger.HELPS,
    CatchUp: Trigger.CATCHES_UP,
    SnapshotPart: Trigger.SENDS_PART,
    FetchPart: Trigger.FETCHES_PART,
    Forward: Trigger.HANDS_OVER,
}


AGAIN_MAX = 20
"""The limit on repeats: a server that crashed at every round would never make progress."""


@dataclass(frozen=True, slots=True)
class Aim:
    """
    The *count*-th occurrence of *trigger*; with *again*, every *count*-th, up to AGAIN_MAX times.

    If *hits* is true, the target is the server that caused the trigger; otherwise a random one.
    """

    trigger: Trigger
    count: int
    hits: bool
    again: bool = False

    def is_met(self, count: int) -> bool:
        """Tell whether the *count*-th occurrence of the moment triggers this aim."""
        times, rest = divmod(count, self.count)
        return rest == 0 and times <= (AGAIN_MAX if self.again else 1)


class TriggerWatcher:
    """
    Watches for the triggers of *aims* from link 1 on, since killing founders may prevent a chain.

    It calls *on_trigger* with the server of *cluster* and the aim. State: a count for each awaited
    trigger.
    """

    def __init__(
        self,
        cluster: SimulatedCluster,
        aims: Iterable[Aim],
        on_trigger: Callable[[PeerID, Aim], None],
    ) -> None:
        """Wait for the moments of *aims*."""
        self._cluster = cluster
        self._on_trigger = on_trigger
        self._aims = tuple(aims)
        self._counts = {aim.trigger: 0 for aim in self._aims}
        self._newest: object = None

    def sent(self, envelope: Envelope) -> None:
        """Inspect an outgoing message; a broadcast counts once."""
        message = envelope.message
        if message is self._newest:
            return
        self._newest = message
        is_bid = isinstance(message, Accept | AcceptEarly) and isinstance(message.value, NewMaster)
        trigger = Trigger.BIDS if is_bid else _OF_MESSAGES.get(type(message))
        if trigger in self._counts and envelope.instance > 0:
            self._count(trigger, envelope.sender)

    def happened(self, event: Event) -> None:
        """Inspect a protocol event."""
        trigger = _OF_EVENTS.get(event.kind)
        is_founding = event.details["instance"] == 0 and trigger is not Trigger.REJOINS
        if trigger in self._counts and not is_founding:
            self._count(trigger, self._cluster.acting)

    def _count(self, trigger: Trigger, uid: PeerID) -> None:
        self._counts[trigger] += 1
        for aim in self._aims:
            if aim.trigger is trigger and aim.is_met(self._counts[trigger]):
                self._on_trigger(uid, aim)
