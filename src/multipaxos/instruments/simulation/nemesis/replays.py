"""Simulates a replay attack: all messages are recorded, and some are sent again much later."""

from collections.abc import Callable, Iterable
from random import Random

from composable_paxos import PeerID
from multipaxos.chain.messages import Envelope
from multipaxos.instruments.simulation.cluster import SimulatedCluster


class Replays:
    """
    Watches *cluster*, and sends old messages again.

    Unlike other faults, this one never ends: the cluster must make progress even while it goes on.
    """

    def __init__(self, cluster: SimulatedCluster, *, every_seconds: float) -> None:
        """Begin with nothing recorded."""
        self._cluster = cluster
        self._every_seconds = every_seconds
        self._rng = Random(f"{cluster.seed}/replays")
        self._recorded: list[Envelope] = []
        """All messages so far."""
        self._last: dict[PeerID, dict[tuple[PeerID, type], Envelope]] = {}
        """Each server's last message of each kind to each peer."""

    def sent(self, envelope: Envelope) -> None:
        """Record *envelope*."""
        self._recorded.append(envelope)
        last = self._last.setdefault(envelope.sender, {})
        last[envelope.receiver, type(envelope.message)] = envelope

    def repeat(self, gone: Callable[[], Iterable[PeerID]]) -> None:
        """
        Replay old messages now, and again at each interval.

        Each time, replay one random message, and also the last messages of each unavailable server.
        *gone* is a function that returns the unavailable servers.
        """
        cluster = self._cluster
        cluster.time.call_later(self._every_seconds, lambda: self.repeat(gone))
        replayed = [each for uid in gone() for each in self._last.get(uid, {}).values()]
        replayed += self._rng.sample(self._recorded, min(1, len(self._recorded)))
        for envelope in replayed:
            cluster.network.repeat(envelope)
