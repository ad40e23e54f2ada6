"""
Tracks the servers that have recently probed this server, by asking for its position in the chain.

Every running server regularly probes all the servers that it knows. The health checks use this list
to find running servers that are not members, or that have a different chain.
"""

from collections.abc import Callable
from dataclasses import dataclass

from multipaxos.chain.messages import Envelope
from multipaxos.runtime.peers.address_book import PeerPosition

PROBING_PEERS_MAX = 64
"""The maximum number of tracked peers, so that stray traffic cannot fill the memory."""
EXPIRY_SECONDS = 10.0
"""A peer is forgotten after this long without a probe. That is several probe intervals."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbingPeer:
    """A server that has probed us: its *uid*, its *host*, and its *chain_id* (empty if none)."""

    uid: str
    host: str
    chain_id: str
    local_chain_id: str
    """This server's chain id when the peer's latest probe arrived."""
    first_probe_at: float
    """When the peer's first probe arrived, by this server's clock."""
    last_probe_at: float


class ProbingPeers:
    """
    The servers that have recently probed this server.

    A server is included even if its probes were refused because its name or address is unknown.
    """

    def __init__(self, now: Callable[[], float], position: Callable[[], PeerPosition]) -> None:
        """*position* returns this server's chain id and current link number."""
        self._now = now
        self._position = position
        self._peers: dict[tuple[str, str], ProbingPeer] = {}

    def record_probe(self, envelope: Envelope, host: str) -> None:
        """Record that the probe in *envelope* has arrived from *host*."""
        now = self._now()
        key = (envelope.sender, host)
        self._peers = {(peer.uid, peer.host): peer for peer in self.recent()}
        previous = self._peers.get(key)
        if previous or len(self._peers) < PROBING_PEERS_MAX:
            local_chain_id, _ = self._position()
            first_probe_at = previous.first_probe_at if previous else now
            self._peers[key] = ProbingPeer(
                uid=envelope.sender,
                host=host,
                chain_id=envelope.chain_id,
                local_chain_id=local_chain_id,
                first_probe_at=first_probe_at,
                last_probe_at=now,
            )

    def recent(self) -> list[ProbingPeer]:
        """Return the peers that have probed this server within the last EXPIRY_SECONDS."""
        cutoff = self._now() - EXPIRY_SECONDS
        return [peer for peer in self._peers.values() if peer.last_probe_at >= cutoff]
