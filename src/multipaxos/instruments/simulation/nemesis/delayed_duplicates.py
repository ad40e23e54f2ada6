"""
A simulated network fault: duplicates of messages that arrive when they are out of date.

By then their Paxos round may be over, or their sender may be down. Or they may belong to a finished
snapshot transfer, which is sent in numbered chunks (``SnapshotPart``).

Duplicates arrive at three kinds of moment:

- After a random delay.
- Just ahead of a newer message for which they are easily mistaken: it has the same sender,
  receiver, kind, and proposal or chunk number, but is about another link.
- When a proposer begins another round. The votes of its earlier rounds may then all arrive again.

Random faults treat all messages alike, so they mostly hit common kinds. Here the n-th message of
each kind is copied with probability ALWAYS_DUPLICATED_COUNT / n, so that rare kinds are copied too.
"""

from collections import Counter
from random import Random

from composable_paxos import Accepted, PeerID, Prepare, Promise
from multipaxos.chain.messages import Envelope
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.network import skew_toward_zero
from multipaxos.speed.parts import FetchPart, SnapshotPart

ALWAYS_DUPLICATED_COUNT = 8
"""The number of messages of each kind that are copied before the probability starts to fall."""


class DelayedDuplicates:
    """Watches *cluster*, and sends late copies of its messages."""

    def __init__(
        self, cluster: SimulatedCluster, *, delay_seconds_max: float, until: float
    ) -> None:
        """Delay each copy by up to *delay_seconds_max*; send none after the time *until*."""
        self.cluster = cluster
        self._rng = Random(f"{cluster.seed}/stragglers/copies")
        self._delay_seconds_max = delay_seconds_max
        self._until = until
        self._candidate_counts = Counter[str]()
        """How many messages of each kind could have been copied so far."""
        self._latest: dict[object, tuple[int, Envelope]] = {}
        """
        The latest message of each group, with its link number. The messages in a group have the
        same sender, receiver, kind, and proposal or chunk number.
        """
        self._votes: dict[tuple[PeerID, int], list[Envelope]] = {}
        """The Promise and Accepted messages sent to proposers, by (proposer, log entry number)."""

    def sent(self, envelope: Envelope) -> None:
        """Perhaps send a late copy of *envelope*, or resend older messages just ahead of it."""
        network = self.cluster.network
        message = envelope.message
        path = (envelope.sender, envelope.receiver)
        is_reachable = network.wires.carry
        if self.cluster.time.now >= self._until or not is_reachable(*path):
            return
        kind = type(message).__name__
        link = envelope.instance
        if self._should_duplicate(kind):
            extra_seconds = skew_toward_zero(self._rng.random(), self._delay_seconds_max)
            network_conditions = network.weather
            delay_seconds = network_conditions.delay_seconds_min + extra_seconds
            network.repeat(envelope, delay_seconds=delay_seconds)
        self._resend_old_votes(envelope)
        if isinstance(message, (FetchPart, SnapshotPart)):
            kind = f"{kind} {message.number}"
            link = message.at
        group = (path, kind, getattr(message, "proposal_id", None))
        older_link, older = self._latest.get(group, (link, envelope))
        self._latest[group] = (link, envelope)
        if older_link != link and self._should_duplicate(f"lookalike {kind}"):
            network.repeat(older, delay_seconds=0.0)

    def _resend_old_votes(self, envelope: Envelope) -> None:
        message = envelope.message
        if isinstance(message, (Promise, Accepted)):
            if message.proposal_id.uid == envelope.receiver:
                self._votes.setdefault((envelope.receiver, envelope.instance), []).append(envelope)
        elif isinstance(message, Prepare):
            votes = self._votes.pop((envelope.sender, envelope.instance), None)
            if votes and self._should_duplicate("old votes"):
                for vote in votes:
                    self.cluster.network.repeat(vote, delay_seconds=0.0)

    def _should_duplicate(self, kind: str) -> bool:
        self._candidate_counts[kind] += 1
        count = self._candidate_counts[kind]
        return self._rng.random() * count < ALWAYS_DUPLICATED_COUNT
