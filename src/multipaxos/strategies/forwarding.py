"""
A strategy that forwards updates to the leader.

The leader is the master or, while there is none, a designated proposer without a lease.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import accumulate, islice
from typing import Any, ClassVar

from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.chain.effects import Timer
from multipaxos.chain.events import EventKind
from multipaxos.chain.links import Link, NewMaster, RequestID, Snapshot, Update, updates_in
from multipaxos.chain.messages import Answered, Envelope, Forward, Vouch
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.strategy import Strategy
from multipaxos.machines.requests import is_script

FORWARDS_AT_ONCE_MAX = 64
"""The most updates in one message."""
FORWARD_CHARACTERS_MAX = 48 * 1024
"""Roughly the most characters after a message's first update, so it usually fits a datagram."""
RESENT_CHARACTERS_MAX = 2**20
"""The most characters that are sent again at once, unless the oldest update alone has more."""
PROBE_CHARACTERS_MAX = 4 * 1024
"""The limit that replaces RESENT_CHARACTERS_MAX while the leader may be only slow."""
LOST_LINKS_PER_BROADCAST = 3
"""Without a leader, a script is broadcast whenever this many of its proposals have lost."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Held:
    """Leader to its peers: these forwarded updates wait for a slow script, so let others pass."""

    request_ids: tuple[RequestID, ...]


class Forwarding(BaseReplicatedValue):
    """
    Sends queued updates to the leader, usually the master, while this server must wait.

    An update stays queued here until it is in the chain, and is sent again every
    *retransmit_seconds*. Its request id keeps it from being applied twice (invariant AppliedOnce).
    A server that does not lead relays updates once, but not back to where they came from.

    Without a leader, a server that must run a Lua script before proposing loses every contended
    link. So it sends the script to its peers, and whichever server wins proposes it.
    """

    strategy = Strategy("forwarding")

    forwards_at_once_max: ClassVar = FORWARDS_AT_ONCE_MAX

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._to_be_forwarded: list[Update] = []
        """The updates to send at the end of this event."""
        self._oldest_waiting: RequestID | None = None
        """The head of the queue when the retransmission timer was set."""
        self._first_not_resent: RequestID | None = None
        """The oldest update that the last retransmission left out."""
        self._relayed_from: dict[RequestID, PeerID] = {}
        """The server that each relayed update came from."""
        self._is_master_new = False
        """True while this server enters the instance after a change of master."""
        self._lost_link_counts: dict[RequestID, int] = {}
        """How often each script of this server's clients was proposed but not chosen."""

    @override
    def is_steady(self) -> bool:
        # True permits the fast path, which does not report the outcomes of relayed updates.
        return not self._relayed_from and super().is_steady()

    @override
    def take_update(self, update: Update, *, origin: PeerID) -> None:
        request_id = update.request_id
        was_queued = request_id in self.queue
        super().take_update(update, origin=origin)
        if request_id not in self.queue:
            return
        if origin == self.uid:
            if self.leader() not in (None, self.uid):
                self._to_be_forwarded.append(update)
        elif not was_queued and self.leader() not in (origin, self.uid):
            self._relayed_from[request_id] = origin
            self._to_be_forwarded.append(update)

    @override
    def receive_forward(self, envelope: Envelope, message: Forward) -> None:
        super().receive_forward(envelope, message)
        is_behind = envelope.instance < self.instance
        if is_behind and any(self._is_done(update) for update in message.updates):
            self.help_peer(envelope.sender, envelope.instance)  # Send it the links that it missed.
        if self.held:
            repeated = [
                update.request_id for update in message.updates if update.request_id in self.held
            ]
            self._report_held_updates([envelope.sender], repeated)

    @override
    def updates_held(self, request_ids: Sequence[RequestID]) -> None:
        super().updates_held(request_ids)
        from_peers = [
            request_id for request_id in request_ids if request_id not in self._awaiting_answer
        ]
        self._report_held_updates(self.peers, from_peers)

    def receive_held(self, envelope: Envelope, message: Held) -> None:  # noqa: ARG002 - fixed signature
        """Free the queue slots of the blocked updates, so that other updates can overtake them."""
        self.mark_held(message.request_ids)

    def _report_held_updates(
        self, receivers: Sequence[PeerID], request_ids: Sequence[RequestID]
    ) -> None:
        if request_ids and self.leader() == self.uid:
            for uid in receivers:
                self.send(uid, Held(request_ids=tuple(request_ids)))

    @override
    def receive_answered(self, message: Answered) -> None:
        """Pass the leader's answer on to the server whose request was relayed."""
        super().receive_answered(message)
        origin = self._relayed_from.pop(message.request_id, None)
        if origin is not None and self.lists(origin):  # Only members may get data.
            self.send(origin, message)

    @override
    def propose_next(self) -> None:
        super().propose_next()
        if self._to_be_forwarded:
            self._forward(self._pop_unforwarded())
        elif (
            # A master's links announce that it leads. Without one, the leader may change any time.
            self.queue
            and self.master is None
            and self._oldest_waiting is None
            and self.leader() not in (None, self.uid)
        ):
            self._forward_oldest()

    @override
    def advance_instance(self, instance: int, snapshot: Snapshot, *, learned: Link | None) -> None:
        # A new master has none of the waiting updates, so it gets them all, not just the oldest.
        self._is_master_new = isinstance(learned, NewMaster) and learned.uid != self.master
        own_proposal = self.paxos.wish
        super().advance_instance(instance, snapshot, learned=learned)
        if own_proposal is not None and self.leader() is None:
            self._broadcast_starved_scripts(own_proposal)

    def _broadcast_starved_scripts(self, own_proposal: Link) -> None:
        losses = self._lost_link_counts = {
            script_id: count
            for script_id, count in self._lost_link_counts.items()
            if script_id in self.queue
        }
        starved = []
        for proposed in updates_in(own_proposal):
            request_id = proposed.request_id
            update = self.queue.get(request_id)
            if update and is_script(update.command) and request_id not in self._relayed_from:
                losses[request_id] = losses.get(request_id, 0) + 1
                if losses[request_id] % LOST_LINKS_PER_BROADCAST == 0:
                    starved.append(update)
        if starved:
            self._send_updates(self.peers, starved)

    @override
    def instance_began(self, *, learned: Link | None) -> None:
        super().instance_began(learned=learned)
        if self._relayed_from:
            done = [request_id for request_id in self._relayed_from if request_id not in self.queue]
            for uid in sorted({self._relayed_from.pop(request_id) for request_id in done}):
                self.help_peer(uid, self.instance - 1)
        if self._is_master_new:
            self._forward_undecided(tuple(self.queue.values()))
        elif isinstance(learned, NewMaster):
            self._forward_again()
        self._is_master_new = False

    @override
    def lease_renewed(self) -> None:
        super().lease_renewed()
        if not self.is_applying:  # The master would answer with the link that is being applied.
            self._forward_again()

    def _forward_again(self) -> None:
        # Sending a large update may take until the next renewal, so only the timer resends it.
        at_least = 1 if self._oldest_waiting is None else 0
        self._forward_oldest(at_least)

    def timeout_forward(self) -> None:
        """Forward the waiting updates again."""
        leader = self.leader()
        is_late = self._oldest_waiting in self.queue
        self._oldest_waiting = None
        if is_late and leader not in (None, self.uid):
            self.leader_is_late(leader)
        self._forward_oldest()

    def forward_new(self, leader: PeerID) -> None:
        """Send the updates that this event has queued to *leader*, whose lease runs here."""
        if self._to_be_forwarded:
            self._send_to_leader(leader, self._pop_unforwarded())

    def _pop_unforwarded(self) -> list[Update]:
        updates = self._to_be_forwarded
        self._to_be_forwarded = []
        return [update for update in updates if update.request_id in self.queue]

    def _is_done(self, update: Update) -> bool:
        return update.request_id not in self.queue and not self.machine.is_read(update.command)

    def _forward_oldest(self, at_least: int = 1) -> None:
        waiting: Iterable[Update] = self.queue.values()
        if self.held:
            waiting = sorted(waiting, key=lambda update: update.request_id in self.held)
        oldest = tuple(islice(waiting, self.forwards_at_once_max + 1))
        # If the leader has decided exactly what was resent, it lacks the rest too. Otherwise it may
        # be only slow, and a copy of the backlog would slow it further.
        is_rest_lost = bool(oldest) and oldest[0].request_id == self._first_not_resent
        characters_max = RESENT_CHARACTERS_MAX if is_rest_lost else PROBE_CHARACTERS_MAX
        totals = accumulate(update.characters for update in oldest[: self.forwards_at_once_max])
        count = max(at_least, sum(total <= characters_max for total in totals))
        if count:
            self._first_not_resent = oldest[count].request_id if count < len(oldest) else None
        self._forward_undecided(oldest[:count])

    def _forward_undecided(self, updates: Sequence[Update]) -> None:
        # settle() answers an update whose outcome is known here, so the master need not get it.
        self._forward([update for update in updates if not self.settle(update, self.snapshot)])

    def _forward(self, updates: Sequence[Update]) -> None:
        leader = self.leader()
        if leader is not None and leader != self.uid and not self.may_propose():
            self._send_to_leader(leader, updates)

    def _send_to_leader(self, leader: PeerID, updates: Sequence[Update]) -> None:
        for update in updates:
            text = "request {request_id} goes to {master}"
            self.note(EventKind.FORWARDED, text, request_id=update.request_id, master=leader)
        if updates:
            # ways_to() returns the next hops: the leader itself, or peers that relay to it.
            self._send_updates(self.ways_to(leader), updates)
        if self.queue and self._oldest_waiting is None:
            self._oldest_waiting = next(iter(self.queue))
            self.set_timer(Timer.FORWARD, self.settings.retransmit_seconds)

    def _send_updates(self, receivers: Sequence[PeerID], updates: Sequence[Update]) -> None:
        for batch in self._split_into_forwards(updates):
            for message in self._messages_for(batch):
                for uid in receivers:
                    self.send(uid, message)

    def _messages_for(self, updates: tuple[Update, ...]) -> Iterator[Forward | Vouch]:
        """Send the reads with a vouch, if that and the master's own are enough to confirm them."""
        is_read = self.machine.is_read
        reads = tuple(update for update in updates if is_read(update.command))
        if not (reads and self._may_send_vouch()):
            yield Forward(updates=updates)
            return
        yield self.vouch(reads=reads)
        if writes := tuple(update for update in updates if not is_read(update.command)):
            yield Forward(updates=writes)

    def _may_send_vouch(self) -> bool:
        is_quorum = self.master is not None and self.quorums.have_accepted((self.uid, self.master))
        return is_quorum and self.is_member and self.uses_vouches

    def _split_into_forwards(self, updates: Iterable[Update]) -> Iterator[tuple[Update, ...]]:
        batch: list[Update] = []
        characters = 0
        for update in updates:
            characters += update.characters
            is_full = len(batch) >= self.forwards_at_once_max
            if batch and (is_full or characters > FORWARD_CHARACTERS_MAX):
                yield tuple(batch)
                batch = []
                characters = update.characters
            batch.append(update)
        yield tuple(batch)
