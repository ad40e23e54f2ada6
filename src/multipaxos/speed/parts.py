"""A strategy that transfers a large snapshot in chunks ("parts")."""

from dataclasses import dataclass, field, replace
from typing import Any, ClassVar

from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.chain.effects import Timer
from multipaxos.chain.links import Founding, Snapshot
from multipaxos.chain.message_fields import Natural
from multipaxos.chain.messages import CatchUp, Envelope, Sync
from multipaxos.chain.strategy import Strategy
from multipaxos.machines.maps import Map
from multipaxos.speed.hooks import SpeedHooks
from multipaxos.speed.transfer import (
    PART_CHARACTERS,
    IncomingSnapshot,
    OutgoingSnapshot,
    needs_chunking,
)

TRIES_MAX = 5
"""How many times a receiver requests a part before it gives up on the sender."""
OFFERS_MAX = 3
"""A server that ignores this many offers of part 0 probably runs without this strategy."""
PIN_RETRANSMIT_INTERVALS = 3 * TRIES_MAX
"""How long a sender holds a snapshot after the last progress, in *retransmit_seconds*."""
TIMEOUT_FACTOR_MAX = 16
"""The largest factor by which a slow transfer extends TRIES_MAX and PIN_RETRANSMIT_INTERVALS."""
PAUSE_SECONDS = 0.001
"""The pause between two steps of splitting a snapshot, in which the server does other work."""

CHUNKING_TIMER = Timer("cut")
OFFER_TIMER = Timer("offer")


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotPart:
    """
    Peer to a server that is far behind: part *number* of the *snapshot* at link *at*.

    Part 0 holds everything but the state's entries, which the other parts hold. *is_last* is true
    for the final part. *founding* is link 0, which identifies the chain.
    """

    is_for_newcomers: ClassVar[bool] = True  # Even a server without state handles it.

    founding: Founding
    at: Natural
    number: Natural
    is_last: bool = field(metadata={"wire": "last"})
    snapshot: Snapshot


@dataclass(frozen=True, slots=True, kw_only=True)
class FetchPart:
    """Server that is far behind to a peer: send part *number* of the snapshot at *at*."""

    at: Natural
    number: Natural


class ChunkedSnapshots(SpeedHooks):
    """
    Sends a large state in parts, each when it is asked for, and fetches one that way.

    The sender offers part 0, and the receiver requests each further part when it has the previous
    part. So the receiver sets the pace, no message is large, and a lost part is simply requested
    again. The assembled parts are handled like a single CatchUp message.

    The sender holds the snapshot and the links decided since. It releases them when no receiver
    makes progress, and a later request starts a new transfer. A repeated request is not progress: a
    part may be too large for any message, and a newer state may have no such part.

    Either side gives up when the other is silent. If the message it waited for arrives after all,
    the other side was only slow, and this server waits twice as long until a transfer succeeds.

    A server without this strategy never asks for part 1. After OFFERS_MAX offers it is sent the
    whole state, if that fits a message.
    """

    # Not part of textbook multi-Paxos, and the model checker includes it only on request.
    strategy = Strategy("parts", is_plain=False, is_explored=False)

    part_characters: ClassVar = PART_CHARACTERS

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.incoming: IncomingSnapshot | None = None
        """The snapshot that is being fetched; None if there is none."""
        self._offers: dict[PeerID, tuple[int, int]] = {}
        """For each peer, the link that it was at, and how many offers it has ignored there."""
        self._requested_chunks: dict[PeerID, int] = {}
        """The part that each peer has requested, if it is not built yet."""
        self._timed_out_chunks: set[tuple[PeerID, int, int]] = set()
        """The parts that this server stopped waiting for, as peer, link and number."""
        self._transfer_timeout_factor = 1
        """The factor by which this server waits longer than at first."""

    def _extend_timeouts_if_late(self, uid: PeerID, message: FetchPart | SnapshotPart) -> None:
        """Double the timeouts if this server gave up waiting for *message*."""
        if (uid, message.at, message.number) in self._timed_out_chunks:
            self._timed_out_chunks.clear()
            doubled = 2 * self._transfer_timeout_factor
            self._transfer_timeout_factor = min(doubled, TIMEOUT_FACTOR_MAX)

    # -- sending -----------------------------------------------------------------------------------

    @override
    def help_peer(self, uid: PeerID, instance: int) -> None:
        """Catch up *uid* from link *instance*: offer part 0, or let super() send a small state."""
        outgoing = self.outgoing_snapshot
        if outgoing is None or outgoing.at_link <= instance:
            if not needs_chunking(self.snapshot, self.part_characters):
                super().help_peer(uid, instance)
                return
            outgoing = OutgoingSnapshot(self.instance, self.snapshot, self.part_characters)
        offered_at, offers = self._offers.get(uid, (instance, 0))
        if offered_at != instance:
            offers = 0
        if offers >= OFFERS_MAX and outgoing.fits_one_message():
            del self._offers[uid]
            super().help_peer(uid, instance)
            return
        if outgoing is not self.outgoing_snapshot:
            self._requested_chunks.clear()
        self.outgoing_snapshot = outgoing
        self._offers[uid] = (instance, offers + 1)
        self._send_snapshot_chunk(uid, outgoing, 0)
        if offers < OFFERS_MAX:
            self.set_timer(OFFER_TIMER, self.settings.retransmit_seconds)

    def timeout_offer(self) -> None:
        """
        Remind the servers that ignored an offer that they are behind.

        In an idle cluster nothing else does. A server that fetches from another peer ignores this.
        """
        for uid in sorted(self._offers):
            # Sync reports this server's current link, and the first link on which it may vote.
            self.send(uid, Sync(votes_from=self.votes_from))

    def receive_fetch_part(self, envelope: Envelope, message: FetchPart) -> None:
        """Send the requested part, unless its receiver has been removed meanwhile."""
        if not self.lists(envelope.sender):
            return
        self._offers.pop(envelope.sender, None)
        self._extend_timeouts_if_late(envelope.sender, message)
        outgoing = self.outgoing_snapshot
        if outgoing is not None and outgoing.at_link == message.at:
            self._send_snapshot_chunk(envelope.sender, outgoing, message.number)
        elif envelope.instance < self.instance:
            # The snapshot was released, or this server was restarted: begin again.
            self.help_peer(envelope.sender, envelope.instance)

    def _send_snapshot_chunk(self, uid: PeerID, outgoing: OutgoingSnapshot, number: int) -> None:
        assert self.founding is not None, "a server beyond link 0 knows link 0"
        if not outgoing.prepare(number):
            self._requested_chunks[uid] = number
            self.set_timer(CHUNKING_TIMER, PAUSE_SECONDS)
            self._keep_snapshot_pinned()
            return
        if outgoing.record_sent(uid, number):
            self._keep_snapshot_pinned()
        prepared = outgoing.chunk(number)
        if prepared is None:
            return
        chunk, is_last = prepared
        message = SnapshotPart(
            founding=self.founding,
            at=outgoing.at_link,
            number=number,
            is_last=is_last,
            snapshot=chunk,
        )
        self.send(uid, message)
        if is_last:
            self._transfer_timeout_factor = 1
        elif number > 0 and outgoing.is_large:
            self.set_timer(CHUNKING_TIMER, PAUSE_SECONDS)

    def timeout_cut(self) -> None:
        """Continue with the requested parts, or cut the next one while the receiver is busy."""
        outgoing = self.outgoing_snapshot
        requested = self._requested_chunks
        self._requested_chunks = {}
        if outgoing is None:
            return
        for uid, number in requested.items():
            self._send_snapshot_chunk(uid, outgoing, number)
        if not requested:
            outgoing.prepare(max(outgoing.highest_sent.values()) + 1)

    def _keep_snapshot_pinned(self) -> None:
        intervals = self._transfer_timeout_factor * PIN_RETRANSMIT_INTERVALS
        self.set_timer(Timer.PINNED, intervals * self.settings.retransmit_seconds)

    def timeout_pinned_snapshot(self) -> None:
        """Release the snapshot: no receiver made progress."""
        outgoing = self.outgoing_snapshot
        self.outgoing_snapshot = None
        assert outgoing is not None, "the timer runs only while a snapshot is held"
        self._timed_out_chunks = {
            (uid, outgoing.at_link, sent + 1) for uid, sent in outgoing.highest_sent.items()
        }

    @override
    def go_on_alone(self) -> None:
        # An operator forces a new cluster, and the snapshot still lists the old members.
        self.outgoing_snapshot = None
        self.cancel_timer(Timer.PINNED)
        super().go_on_alone()

    # -- receiving ---------------------------------------------------------------------------------

    @override
    def ask_for_help(self, uid: PeerID) -> None:
        """Request a catch-up from *uid*, unless a transfer is in progress."""
        if self._active_incoming_snapshot() is None:
            super().ask_for_help(uid)

    def receive_snapshot_part(self, envelope: Envelope, message: SnapshotPart) -> None:
        """Call :meth:`receive_part`, which users' strategies extend under that name."""
        self.receive_part(envelope, message)

    def receive_part(self, envelope: Envelope, message: SnapshotPart) -> None:
        """Add a part to the incoming snapshot, and ask for the next one."""
        self._extend_timeouts_if_late(envelope.sender, message)
        incoming = self._active_incoming_snapshot()
        if not isinstance(message.snapshot.value, Map) or message.at <= self.instance:
            return
        if incoming is not None and incoming.sender != envelope.sender:
            return
        if incoming is None or incoming.at_link != message.at:
            self._begin_incoming_snapshot(envelope.sender, message)
        elif message.number == incoming.next_chunk and incoming.add(message.snapshot.value):
            if message.is_last:
                self._install_incoming_snapshot(envelope, incoming)
            else:
                self._request_next_chunk(incoming)

    def _begin_incoming_snapshot(self, sender: PeerID, message: SnapshotPart) -> None:
        # Any other part belongs to a transfer that is over.
        if message.number == 0:
            self.incoming = IncomingSnapshot(
                message.at, sender, message.founding, message.snapshot, self.snapshot.value
            )
            self._request_next_chunk(self.incoming)

    def _active_incoming_snapshot(self) -> IncomingSnapshot | None:
        """Return the transfer in progress, or end it if this server has caught up otherwise."""
        if self.incoming is not None and self.incoming.at_link <= self.instance:
            self._end_transfer()
        return self.incoming

    def _request_next_chunk(self, incoming: IncomingSnapshot) -> None:
        self.send(incoming.sender, FetchPart(at=incoming.at_link, number=incoming.next_chunk))
        self.set_timer(Timer.PART, self.settings.retransmit_seconds)

    def timeout_part(self) -> None:
        """Ask again for the missing part; after a while, look for another helper."""
        incoming = self._active_incoming_snapshot()
        if incoming is None:
            return
        incoming.retries += 1
        if incoming.retries < self._transfer_timeout_factor * TRIES_MAX:
            self._request_next_chunk(incoming)
        else:
            self._timed_out_chunks = {(incoming.sender, incoming.at_link, incoming.next_chunk)}
            self._end_transfer()
            self.ask_for_help(self.rng.choice(self.peers or (incoming.sender,)))

    def _install_incoming_snapshot(self, envelope: Envelope, incoming: IncomingSnapshot) -> None:
        self._end_transfer()
        self._transfer_timeout_factor = 1
        catch_up = CatchUp(founding=incoming.founding, snapshot=incoming.finish())
        catch_up_envelope = replace(envelope, instance=incoming.at_link, message=catch_up)
        self.receive_catch_up(catch_up_envelope, catch_up)
        # A refused snapshot would be refused again, so ask for the rest only after a success.
        if incoming.at_link <= self.instance:
            self.outbox.is_save_large = True
            if self.instance < envelope.instance:
                self.ask_for_help(envelope.sender)

    def _end_transfer(self) -> None:
        self.incoming = None
        self.cancel_timer(Timer.PART)
