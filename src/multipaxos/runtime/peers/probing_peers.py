"""
Tracks the *callers*: servers that have recently sent this server a WhereAreYou message.

Every running server regularly sends that probe to all the servers that it knows.
"""

from collections.abc import Callable
from dataclasses import dataclass

from multipaxos.chain.messages import Envelope
from multipaxos.runtime.peers.address_book import PeerPosition

PROBING_PEERS_MAX = 64
"""The most callers that are kept, so that stray traffic cannot fill the memory."""
EXPIRY_SECONDS = 10.0
"""A caller is forgotten after this long without a probe. That is several probe intervals."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbingPeer:
    """A server that has probed us: its *uid*, its *host*, and its *chain_id* (empty if none)."""

    uid: str
    host: str
    chain_id: str
    local_chain_id: str
    """The id of the log that the receiving server had when the caller's latest probe arrived."""
    first_probe_at: float
    """When the caller's first probe arrived, by the receiving server's clock."""
    last_probe_at: float


class ProbingPeers:
    """
    The servers that have recently probed this server.

    A server is included even if its probes were refused because its name or address is unknown.
    """

    def __init__(self, now: Callable[[], float], position: Callable[[], PeerPosition]) -> None:
        """
        Start without any callers.

        *now* returns the current time. *position* returns a pair whose first item is the id of
        this server's replicated log.
        """
        self._now, self._position = now, position
        self._peers: dict[tuple[str, str], ProbingPeer] = {}

    def record_probe(self, envelope: Envelope, host: str) -> None:
        """Record that the probe in *envelope* has arrived from *host*."""
        now, key = self._now(), (envelope.sender, host)
        self._peers = {(peer.uid, peer.host): peer for peer in self.recent()}
        previous = self._peers.get(key)
        if previous or len(self._peers) < PROBING_PEERS_MAX:
            self._peers[key] = ProbingPeer(
                uid=envelope.sender,
                host=host,
                chain_id=envelope.chain_id,
                local_chain_id=self._position()[0],
                first_probe_at=previous.first_probe_at if previous else now,
                last_probe_at=now,
            )

    def recent(self) -> list[ProbingPeer]:
        """Return the callers that were heard within the last SILENCE_SECONDS."""
        cutoff = self._now() - EXPIRY_SECONDS
        return [peer for peer in self._peers.values() if peer.last_probe_at >= cutoff]
