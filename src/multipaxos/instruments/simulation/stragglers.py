"""
Stragglers: copies of messages that arrive after their round, transfer or sender is gone.

Some arrive after a random delay. Others arrive when they are easiest to mistake: just ahead of a
lookalike, a newer message of the same kind and number on the same wire, but about another link.

The weather treats all messages alike, so it mostly hits the common kinds. Here the n-th message of
each kind is copied with probability ALWAYS_COPIED / n, so that rare kinds get their share.
"""

from collections import Counter

from typing_extensions import override

from multipaxos.chain.messages import Envelope, FetchPart, SnapshotPart
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.dice import Dice
from multipaxos.instruments.simulation.observation import ClusterObserver
from multipaxos.instruments.simulation.weather import often_short

ALWAYS_COPIED = 8
"""The number of messages of each kind that are copied before the probability starts to fall."""


class Stragglers(ClusterObserver):
    """
    Sends late copies of messages. The code that builds the *cluster* sets that attribute.

    State: how many messages of each kind could have been copied; and the latest of each group of
    lookalikes, with the link that it is about.
    """

    cluster: SimulatedCluster

    def __init__(self, dice: Dice, *, delay_seconds_max: float, until: float) -> None:
        """Delay each copy by up to *delay_seconds_max*; send none after the time *until*."""
        self._dice = dice
        self._delay_seconds_max = delay_seconds_max
        self._until = until
        self._candidates = Counter[str]()
        self._latest: dict[object, tuple[int, Envelope]] = {}

    @override
    def sent(self, envelope: Envelope) -> None:
        """Decide whether *envelope* arrives again later, and whether a lookalike precedes it."""
        cluster, message = self.cluster, envelope.message
        wire = (envelope.sender, envelope.receiver)
        if cluster.time.now >= self._until or not cluster.network.wires.carry(*wire):
            return
        kind, link = type(message).__name__, envelope.instance
        if self._is_copied(kind):
            luck = self._dice.fraction(f"{kind}/{self._candidates[kind]}")
            late = often_short(luck, self._delay_seconds_max)
            self._copy(envelope, cluster.network.weather.delay_seconds_min + late)
        if isinstance(message, FetchPart | SnapshotPart):
            kind, link = f"{kind} {message.number}", message.at
        group = (wire, kind, getattr(message, "proposal_id", None))
        older_link, older = self._latest.get(group, (link, envelope))
        self._latest[group] = (link, envelope)
        if older_link != link and self._is_copied(f"lookalike {kind}"):
            self._copy(older, 0.0)

    def _is_copied(self, kind: str) -> bool:
        self._candidates[kind] += 1
        count = self._candidates[kind]
        return self._dice.happens(f"{kind}/{count}", ALWAYS_COPIED / count)

    def _copy(self, envelope: Envelope, delay_seconds: float) -> None:
        self.cluster.duplicated(envelope)
        self.cluster.network.carry(envelope, delay_seconds=delay_seconds)
