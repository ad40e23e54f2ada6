"""Simulates a replay attack: all messages are recorded, and some are sent again much later."""

from collections.abc import Callable, Iterable
from random import Random

from composable_paxos import PeerID
from multipaxos.chain.messages import Envelope
from multipaxos.instruments.simulation.cluster import SimulatedCluster


class MessageReplayer:
    """
    Watches *cluster*, and sends old messages again.

    Unlike other faults, replays never end: the cluster must make progress despite them.
    """

    def __init__(self, cluster: SimulatedCluster, *, interval_seconds: float) -> None:
        self._cluster = cluster
        self._interval_seconds = interval_seconds
        self._rng = Random(f"{cluster.seed}/replays")
        self._recorded: list[Envelope] = []
        """All messages so far."""
        self._last_sent: dict[PeerID, dict[tuple[PeerID, type], Envelope]] = {}
        """Each server's last message of each kind to each peer."""

    def sent(self, envelope: Envelope) -> None:
        """Record *envelope*."""
        self._recorded.append(envelope)
        last = self._last_sent.setdefault(envelope.sender, {})
        last[envelope.receiver, type(envelope.message)] = envelope

    def replay_periodically(self, failed_servers: Callable[[], Iterable[PeerID]]) -> None:
        """
        Replay old messages now, and again at each interval.

        Each time, replay one random message, and also the last messages of each unavailable server.
        *failed_servers* is a function that returns the unavailable servers.
        """
        cluster = self._cluster
        cluster.time.call_later(
            self._interval_seconds, lambda: self.replay_periodically(failed_servers)
        )
        replayed: list[Envelope] = []
        for uid in failed_servers():
            replayed.extend(self._last_sent.get(uid, {}).values())
        replayed += self._rng.sample(self._recorded, min(1, len(self._recorded)))
        for envelope in replayed:
            cluster.network.repeat(envelope)
