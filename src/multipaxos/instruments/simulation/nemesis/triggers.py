"""
The protocol events that can trigger a simulated fault, and the observer that waits for them.

A fault at a random time rarely hits the few milliseconds in which, say, a master is being elected,
or a snapshot is on its way to a lagging server. A triggered fault waits for such a moment.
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
    the kind of event that it reports. The members' names seed random choices, so renaming a member
    would change the runs.
    """

    ASKS_FOR_PROMISES = (Prepare,)
    ASKS_TO_ACCEPT = (Accept, AcceptEarly)  # AcceptEarly is a pipelined Accept.
    BIDS = (NewMaster,)  # Sends an Accept that proposes itself as the new master.
    HELPS = (Decided,)  # Sends decided links to a lagging peer.
    CATCHES_UP = (CatchUp,)  # Sends a whole snapshot to a lagging peer.
    SENDS_PART = (SnapshotPart,)  # Sends a snapshot chunk.
    FETCHES_PART = (FetchPart,)
    HANDS_OVER = (Forward,)  # Forwards a request to the master.
    ACCEPTS = (EventKind.ACCEPTED,)
    LOSES_ROUND = (EventKind.ROUND_LOST,)
    TAKES_OVER = (EventKind.TAKEOVER,)  # Finishes a link that another proposer left undecided.
    IS_MASTER = (EventKind.LEASE_BEGAN,)
    IS_NO_MASTER = (EventKind.LEASE_ENDED,)
    RESPECTS = (EventKind.FOREIGN_LEASE,)  # Starts to honour another server's lease.
    REJOINS = (EventKind.REJOINED,)  # Becomes a voting member.


_TRIGGER_BY_CAUSE = {cause: trigger for trigger in Trigger for cause in trigger.value}

REPETITIONS_MAX = 20
"""
The most times that a repeating fault occurs. Without this limit, a server could crash in every
Paxos round and never make progress.
"""


@dataclass(frozen=True, slots=True)
class TriggerCondition:
    """
    When a fault occurs, and which server it hits.

    It occurs at the *count*-th occurrence of *trigger*. If *repeats* is true, it occurs at every
    *count*-th occurrence, up to REPETITIONS_MAX times. If *targets_source* is true, the target is
    the server that caused the trigger; otherwise it is a random server.
    """

    trigger: Trigger
    count: int
    targets_source: bool
    repeats: bool = False

    def is_met(self, count: int) -> bool:
        """Return whether the *count*-th occurrence of the trigger sets off the fault."""
        times, remainder = divmod(count, self.count)
        times_max = REPETITIONS_MAX if self.repeats else 1
        return remainder == 0 and times <= times_max


@dataclass(eq=False)
class TriggerWatcher:
    """
    Watches *cluster* for the moments that *conditions* describe, and calls *on_trigger* at each.

    The arguments are the server that caused the trigger, and the matching condition. Triggers are
    ignored while the cluster is bootstrapping, that is, deciding its first log entry. A fault at
    that time might keep the cluster from ever starting.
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
        if isinstance(message, Accept | AcceptEarly) and isinstance(message.value, NewMaster):
            trigger = _TRIGGER_BY_CAUSE.get(NewMaster)
        else:
            trigger = _TRIGGER_BY_CAUSE.get(type(message))
        is_bootstrapping = envelope.instance <= 0  # The sender's link number.
        if trigger in self._counts and not is_bootstrapping:
            self._count(trigger, envelope.sender)

    def happened(self, event: Event) -> None:
        """Inspect a protocol event."""
        trigger = _TRIGGER_BY_CAUSE.get(event.kind)
        is_bootstrapping = event.details["instance"] == 0 and trigger is not Trigger.REJOINS
        if trigger in self._counts and not is_bootstrapping:
            current_server = self.cluster.acting
            self._count(trigger, current_server)

    def _count(self, trigger: Trigger, uid: PeerID) -> None:
        self._counts[trigger] += 1
        for condition in self.conditions:
            if condition.trigger is trigger and condition.is_met(self._counts[trigger]):
                self.on_trigger(uid, condition)
