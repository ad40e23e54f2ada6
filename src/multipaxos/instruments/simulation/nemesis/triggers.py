"""
The moments at which a fault does the most harm, and the observer that waits for them.

A fault at a random time rarely hits the few milliseconds in which, say, a leader is being elected,
or a copy of the data is on its way to a lagging server. So an *aimed* fault waits for such a
moment, which is its *trigger*.

A *bid* is a server's proposal to make itself the master.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import Enum

from composable_paxos import Accept, PeerID, Prepare
from multipaxos.chain.events import Event, EventKind
from multipaxos.chain.links import NewMaster
from multipaxos.chain.messages import CatchUp, Decided, Envelope, Forward
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.speed.parts import FetchPart, SnapshotPart
from multipaxos.speed.pipelining import AcceptEarly


class Trigger(Enum):
    """
    A moment at which a fault can be set off.

    Each member's value lists what marks that moment: the kinds of message that a server sends, or
    the kind of event that it reports.
    """

    ASKS_FOR_PROMISES = (Prepare,)
    ASKS_TO_ACCEPT = (Accept, AcceptEarly)
    BIDS = (NewMaster,)  # A server sends an Accept that proposes itself as the new leader.
    HELPS = (Decided,)
    CATCHES_UP = (CatchUp,)
    SENDS_PART = (SnapshotPart,)
    FETCHES_PART = (FetchPart,)
    HANDS_OVER = (Forward,)
    ACCEPTS = (EventKind.ACCEPTED,)
    LOSES_ROUND = (EventKind.ROUND_LOST,)
    TAKES_OVER = (EventKind.TAKEOVER,)
    IS_MASTER = (EventKind.LEASE_BEGAN,)
    IS_NO_MASTER = (EventKind.LEASE_ENDED,)
    RESPECTS = (EventKind.FOREIGN_LEASE,)
    REJOINS = (EventKind.REJOINED,)


_TRIGGER_BY_CAUSE = {cause: trigger for trigger in Trigger for cause in trigger.value}

REPETITIONS_MAX = 20
"""
The most times that a repeating fault strikes. Without this limit, a server could crash in every
Paxos round and never make progress.
"""


@dataclass(frozen=True, slots=True)
class TriggerCondition:
    """
    When a fault strikes, and which server it hits.

    It strikes at the *count*-th occurrence of *trigger*. If *repeats* is true, it strikes at every
    *count*-th occurrence, up to AGAIN_MAX times. If *targets_source* is true, the target is the server that
    caused the trigger; otherwise it is a random server.
    """

    trigger: Trigger
    count: int
    targets_source: bool
    repeats: bool = False

    def is_met(self, count: int) -> bool:
        """Tell whether the *count*-th occurrence of the trigger sets off this aim's fault."""
        times, remainder = divmod(count, self.count)
        return remainder == 0 and times <= (REPETITIONS_MAX if self.repeats else 1)


@dataclass(eq=False)
class TriggerWatcher:
    """
    Watches *cluster* for the moments that *conditions* describe, and calls *on_trigger* at each.

    The arguments are the server that caused the trigger, and the matching Aim. Triggers are ignored
    while the cluster is bootstrapping, that is, deciding its first log entry. A fault at that time
    might keep the cluster from ever starting.
    """

    cluster: SimulatedCluster
    conditions: Sequence[TriggerCondition]
    on_trigger: Callable[[PeerID, TriggerCondition], None]

    def __post_init__(self) -> None:
        self._counts = {condition.trigger: 0 for condition in self.conditions}
        """How often each awaited trigger has occurred."""
        self._last_message: object = None

    def sent(self, envelope: Envelope) -> None:
        """Count an outgoing message if it is an awaited trigger. A broadcast counts only once."""
        message = envelope.message
        if message is self._last_message:
            return
        self._last_message = message
        proposes_master = isinstance(message, Accept | AcceptEarly) and isinstance(
            message.value, NewMaster
        )
        trigger = _TRIGGER_BY_CAUSE.get(NewMaster if proposes_master else type(message))
        if trigger in self._counts and envelope.instance > 0:
            self._count(trigger, envelope.sender)

    def happened(self, event: Event) -> None:
        """Inspect a protocol event."""
        trigger = _TRIGGER_BY_CAUSE.get(event.kind)
        is_bootstrapping = event.details["instance"] == 0 and trigger is not Trigger.REJOINS
        if trigger in self._counts and not is_bootstrapping:
            self._count(trigger, self.cluster.acting)

    def _count(self, trigger: Trigger, uid: PeerID) -> None:
        self._counts[trigger] += 1
        for condition in self.conditions:
            if condition.trigger is trigger and condition.is_met(self._counts[trigger]):
                self.on_trigger(uid, condition)
