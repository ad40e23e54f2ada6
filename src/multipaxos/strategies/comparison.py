"""A strategy that detects diverging states by comparing checksums."""

from collections import deque
from typing import Any, ClassVar

from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.chain.effects import Timer
from multipaxos.chain.events import EventKind, escape_template
from multipaxos.chain.links import Link
from multipaxos.chain.messages import Envelope, Sync
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.strategy import Strategy

DIGESTS_MAX = 4096
"""How many links' digests are kept: a few seconds' worth at full speed."""


class Comparison(BaseReplicatedValue):
    """
    Exchanges and compares state digests with the other servers.

    Equal chains give equal states if all servers apply the links alike. A server with a different
    state machine, or with faulty memory, does not, and gives its clients wrong answers. A server
    that receives a differing digest sends its own for that link to all peers, and they do the same.
    It halts if a quorum agrees on a digest other than its own.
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
        self._last_digest_link = self.instance

    @override
    def joined(self) -> None:
        super().joined()
        self.set_timer(Timer.COMPARE, self.settings.compare_seconds)

    def timeout_compare(self) -> None:
        """Send a digest if links were decided since the last one, or if there is a master."""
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
        if message.digest is not None:
            self._compare(envelope.sender, *message.digest)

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
            self.halt(
                f"{explanation[0].upper()}{explanation[1:]}, though all applied the same links. "
                "This server's program, its state machine or its memory differs from theirs: fix "
                "that, move the state file away, and start the server again, to take the state "
                "from the others"
            )
        elif not was_broadcast:
            self._broadcast_digest(instance)

    def _digest_before(self, instance: int) -> int | None:
        """Return the digest of the state before link *instance*; None if it is not kept."""
        index = len(self.digests) - 1 - (self.instance - instance)
        return self.digests[index] if 0 <= index < len(self.digests) else None

    def _broadcast_digest(self, instance: int) -> None:
        digest = self._digest_before(instance)
        if digest is None or self.snapshot.charter is None:
            return
        self._last_digest_link = instance
        # Sync is the periodic position report. votes_from is the first link that we may vote on.
        message = Sync(votes_from=self.votes_from, digest=(instance, digest))
        for uid in self.peers:
            self.send(uid, message)


def differing_peers(server: BaseReplicatedValue) -> tuple[PeerID, ...]:
    """Return the peers whose state differs from that of *server*; empty without this strategy."""
    return tuple(server.mismatches) if isinstance(server, Comparison) else ()
