"""A strategy that detects diverging states by comparing checksums."""

from collections import deque
from collections.abc import Iterable
from typing import Any, ClassVar

from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.chain.effects import Timer
from multipaxos.chain.events import EventKind, escape_template
from multipaxos.chain.links import Link
from multipaxos.chain.messages import ChainMessage, Decided, Envelope, Sync
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.strategy import Strategy

DIGESTS_MAX = 4096
"""How many links' digests are kept: a few seconds' worth at full speed."""

OFFER_HELD = Timer("offer held")


class Comparison(BaseReplicatedValue):
    """
    Exchanges and compares state digests with the other servers.

    Equal chains give equal states if all servers apply the links alike. A server with a different
    state machine, or with faulty memory, does not, and gives its clients wrong answers. The chains
    themselves can differ after a server has voted with an old copy of its disk. A server that
    receives a differing digest sends its own for that link to all peers, and they do the same. It
    halts if a quorum agrees on a digest other than its own.

    A server that was away may hold the last copy of a write, which a catch-up would overwrite. So
    after a start, or a period without links, it holds the first *offer* of links or of a snapshot,
    and sends its digest. It takes the offer as soon as a peer that is ahead confirms that digest.
    Otherwise it takes it after *catch_up_seconds*, because the peers may no longer have the digest
    of that link.

    If a peer that is ahead has contradicted it by then, it keeps its state. It halts if a quorum is
    ahead of it, which can be true of a minority only. It takes no offer from a peer that disagrees.
    """

    # Not part of textbook ("plain") multi-Paxos; the model checker explores it only on request.
    strategy = Strategy("comparison", is_plain=False, is_explored=False)

    digests_max: ClassVar = DIGESTS_MAX

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.digests = deque([self.snapshot.digest], maxlen=self.digests_max)
        """This server's digests after the newest links."""
        self.mismatches: dict[PeerID, tuple[int, int]] = {}
        """The link and the digest of each peer that disagrees."""
        self.why_diverged = ""
        """Why this server has halted for a differing state; empty if it has not."""
        self._last_digest_link = self.instance
        self._idle_link = self.instance
        """The link at which this server has started, or has last stayed for a whole period."""
        self._compared_link = -1
        """The link at which this server has last held an offer."""
        self._held_offer: Envelope | None = None
        self._peers_ahead: set[PeerID] = set()
        """The peers that have reported a later link while the last offer was held."""

    @override
    def joined(self) -> None:
        super().joined()
        self.set_timer(Timer.COMPARE, self.settings.compare_seconds)

    def timeout_compare(self) -> None:
        """Send a digest if links were decided since the last one, or if there is a master."""
        if self._last_digest_link == self.instance:
            self._idle_link = self.instance
        # With a master, no link may be decided for days, while a server restarts with a bad state.
        if self._last_digest_link < self.instance or self.master is not None:
            self._broadcast_digest(self.instance)
        self.set_timer(Timer.COMPARE, self.settings.compare_seconds)

    @override
    def instance_began(self, *, learned: Link | None) -> None:
        super().instance_began(learned=learned)
        if learned is None:  # No single link led here, as after installing a snapshot.
            self.digests.clear()
        self.digests.append(self.snapshot.digest)

    @override
    def charter_changed(self) -> None:
        # The charter lists the members. Forget the servers that were removed.
        self.mismatches = {
            uid: reported for uid, reported in self.mismatches.items() if uid in self.voters
        }
        super().charter_changed()

    @override
    def receive_sync(self, envelope: Envelope, message: Sync) -> None:
        super().receive_sync(envelope, message)
        if message.digest is None:
            return
        instance, peer_digest = message.digest
        self._compare(envelope.sender, instance, peer_digest)
        if instance == envelope.instance < self.instance and self.lists(envelope.sender):
            self._send_digest(instance, [envelope.sender])  # The sender may be holding an offer.
        is_confirmed = (instance, peer_digest) == (self.instance, self.snapshot.digest)
        if is_confirmed and envelope.instance > instance:
            self._take_held_offer()

    def _compare(self, uid: PeerID, instance: int, peer_digest: int) -> None:
        local_digest = self._digest_before(instance)
        if local_digest is None:
            return
        if local_digest == peer_digest:
            self.mismatches.pop(uid, None)
            return
        was_broadcast = any(link == instance for link, _ in self.mismatches.values())
        self.mismatches[uid] = (instance, peer_digest)
        alike = sorted(
            peer
            for peer, reported in self.mismatches.items()
            if reported == (instance, peer_digest)
        )
        explanation = f"the state after link {instance - 1} differs from that of {', '.join(alike)}"
        self.note(EventKind.DIFFERS, escape_template(explanation), others=tuple(alike))
        if self.quorums.can_decide(alike):
            self._halt_as_diverged(instance, alike)
        elif not was_broadcast:
            self._broadcast_digest(instance)

    def _halt_as_diverged(self, instance: int, others: Iterable[PeerID]) -> None:
        self.why_diverged = (
            f"The state after link {instance - 1} differs from that of {', '.join(others)}. Either "
            "another server has run from an old copy of a disk, and this server may hold the last "
            "copy of a write; or the servers differ in their program, state machine or memory. "
            "First copy this server's files to a safe place. Then fix the cause, move the state "
            "file away, and start the server again, to take the state from the others"
        )
        self.halt(self.why_diverged)

    def _digest_before(self, instance: int) -> int | None:
        """Return the digest of the state before link *instance*; None if it is not kept."""
        index = len(self.digests) - 1 - (self.instance - instance)
        return self.digests[index] if 0 <= index < len(self.digests) else None

    def _broadcast_digest(self, instance: int) -> None:
        self._last_digest_link = instance
        self._send_digest(instance, self.peers)

    def _send_digest(self, instance: int, receivers: Iterable[PeerID]) -> None:
        digest = self._digest_before(instance)
        if digest is None or self.snapshot.charter is None:
            return
        # Sync is the periodic position report. votes_from is the first link that we may vote on.
        message = Sync(votes_from=self.votes_from, digest=(instance, digest))
        for uid in receivers:
            self.send(uid, message)

    # -- comparing before a catch-up ---------------------------------------------------------------

    @override
    def receive_of_chain(self, envelope: Envelope, message: ChainMessage) -> None:
        """Hold an offer until the digests are compared, and pass any other message to super()."""
        # The messages for newcomers are a snapshot and its chunks.
        is_offer = isinstance(message, Decided) or getattr(message, "is_for_newcomers", False)
        has_data = self.snapshot.digest != 0
        is_ahead = envelope.instance > self.instance
        if is_ahead and self._held_offer is not None:
            self._peers_ahead.add(envelope.sender)
        if not (is_offer and has_data and is_ahead):
            super().receive_of_chain(envelope, message)
        elif self._held_offer is not None or self.why_diverged:
            return
        elif self._compared_link < self._idle_link == self.instance:
            self._hold(envelope)
        elif envelope.sender not in self.mismatches:
            super().receive_of_chain(envelope, message)

    def _hold(self, offer: Envelope) -> None:
        self._compared_link = self.instance
        self._held_offer = offer
        self._peers_ahead = {offer.sender}
        self._broadcast_digest(self.instance)
        self.set_timer(OFFER_HELD, self.settings.catch_up_seconds)

    @override
    def ask_for_help(self, uid: PeerID) -> None:
        """Let super() request a catch-up, unless this server holds an offer."""
        if self._held_offer is None:
            super().ask_for_help(uid)

    def timeout_offer_held(self) -> None:
        """Take the offer without a confirmation, unless a peer that is ahead disagrees."""
        opponents = self._peers_ahead.intersection(self.mismatches)
        if not opponents or self.instance > self._compared_link:
            self._take_held_offer()
        elif self.quorums.can_decide(self._peers_ahead):
            self._halt_as_diverged(self.instance, sorted(opponents))
        else:
            # Either side may be the one that is wrong. Hold the next offer too.
            self._held_offer = None
            self._compared_link = -1

    def _take_held_offer(self) -> None:
        offer, self._held_offer = self._held_offer, None
        if offer is not None:
            self.cancel_timer(OFFER_HELD)
            self.receive_after_event(offer)


def why_diverged(server: BaseReplicatedValue) -> str:
    """Return why *server* has halted for a differing state; empty if it has not."""
    return server.why_diverged if isinstance(server, Comparison) else ""


def differing_peers(server: BaseReplicatedValue) -> tuple[PeerID, ...]:
    """Return the peers whose state differs from that of *server*; empty without this strategy."""
    return tuple(server.mismatches) if isinstance(server, Comparison) else ()
