"""
Leaves simulated servers with *stale votes*: values accepted in a Paxos round that then failed.

Some messages omit a link's value, and give only the proposal number under which it was chosen or
accepted. A server that receives one must notice if its own vote has a different proposal number.
Random faults hardly ever test that check, because four things must coincide:

1. An Accept reaches too few servers for its value to be chosen. These servers are the *holders*.
2. The round fails: the proposer dies before saving its own vote, or is cut off with the holders.
3. The holders miss the next round, so its proposer does not learn of their votes.
4. When a holder is reachable again, the first message that it gets is about a later link.
"""

from dataclasses import dataclass, field
from functools import partial
from random import Random

from composable_paxos import Accept, Accepted, PeerID
from multipaxos.chain.messages import Envelope, Sync
from multipaxos.instruments.simulation.disks.disk import CrashPoint
from multipaxos.instruments.simulation.nemesis.injector import Nemesis
from multipaxos.instruments.simulation.nemesis.schedule import paths_between
from multipaxos.instruments.simulation.network import skew_toward_zero
from multipaxos.speed.pipelining import AcceptEarly

PROPOSER_CRASH_PROBABILITY = 0.8
"""
The probability that the proposer crashes when a partition is set up to cause stale votes. The
proposer usually restarts soon, while the servers with stale votes still honour its master's lease.
"""
RESTART_PROBABILITY = 0.2
"""
The probability that a cut-off server is restarted when a message to it ends the partition. The
restart makes that server wait for a whole lease period.
"""
PARTITION_LENGTHS_IN_LINKS = (1, 1, 1, 2)
"""
The choices for how long servers with a stale vote stay cut off, counted in log entries. A message
can end the partition only if it is about an entry at least this far past the stale vote.
"""
VOTE_CHECKING_MESSAGES = (Accept, Accepted, AcceptEarly, Sync)
"""``AcceptEarly`` is a pipelined Accept, and ``Sync`` reports a server's position in the chain."""
HEALING_MESSAGE_CHOICES = (
    VOTE_CHECKING_MESSAGES,
    VOTE_CHECKING_MESSAGES,
    VOTE_CHECKING_MESSAGES,
    (Sync,),
    (object,),
)
"""
The choices for which kinds of message end the partition around the servers with stale votes. The
VOTE_CHECKING_MESSAGES are favoured, because they make the receiver check its stale vote. Most other
kinds would only make it catch up.
"""
LATE_DELIVERY_FRACTION = 0.3
"""The fraction of the messages blocked by a partition that are delivered after it has ended."""
PARTITION_LEASES_MAX = 2.0
"""The longest that servers are cut off to cause stale votes, in periods of the master's lease."""


@dataclass(kw_only=True, eq=False)
class _TargetedPartition:
    """One partition that is set up to leave stale votes behind."""

    isolated: list[PeerID]
    """The servers that are cut off."""
    heals_at_link: int
    """
    The number of a log entry. Only a message about this entry or a later one can end the partition,
    and it must be addressed to a cut-off server.
    """
    healing_messages: tuple[type, ...]
    """The kinds of message that can end the partition."""
    blocked_messages: list[Envelope] = field(default_factory=list)


class StaleVoteInjector:
    """
    Causes stale votes by cutting off a minority of the servers just as an Accept is sent.

    Each Accept sets off such a partition with the given *probability*. There is only one such
    partition at a time.
    """

    def __init__(self, nemesis: Nemesis, *, probability: float) -> None:
        self._nemesis = nemesis
        self._cluster = nemesis.cluster
        self._probability = probability
        self._rng = Random(f"{self._cluster.seed}/stale votes")
        self._partition: _TargetedPartition | None = None
        self._last_accept: object = None

    def sent(self, envelope: Envelope) -> None:
        """Inspect an outgoing message, which may start a partition, end it, or be blocked by it."""
        partition = self._partition
        message = envelope.message
        if self._nemesis.stopped:
            self._partition = None
        elif partition is not None:
            self._intercept(partition, envelope)
        elif isinstance(message, Accept | AcceptEarly) and message is not self._last_accept:
            self._last_accept = message
            if envelope.instance > 0 and self._rng.random() < self._probability:
                link = message.link if isinstance(message, AcceptEarly) else envelope.instance
                self._start_partition(envelope.sender, link)

    def _start_partition(self, proposer: PeerID, link: int) -> None:
        cluster = self._cluster
        rng = self._rng
        replica = cluster.servers[proposer].replica
        minority = len(replica.peers) // 2
        if not minority:
            return
        dies = rng.random() < PROPOSER_CRASH_PROBABILITY
        followers = rng.randint(1, minority)
        if not dies:
            followers -= 1  # The proposer itself stays in the minority.
        partition = _TargetedPartition(
            isolated=[proposer, *rng.sample(replica.peers, followers)],
            heals_at_link=link + rng.choice(PARTITION_LENGTHS_IN_LINKS),
            healing_messages=rng.choice(HEALING_MESSAGE_CHOICES),
        )
        self._partition = partition
        self._cut_off(partition.isolated)
        lease_seconds = replica.settings.lease_seconds
        partition_seconds = PARTITION_LEASES_MAX * lease_seconds
        cluster.time.call_later(partition_seconds, partial(self._heal, partition))
        if dies:
            cluster.cut_at_save(proposer, CrashPoint.BEFORE_SAVE)  # Schedules the crash.
            network_model = cluster.network.weather
            down_seconds = skew_toward_zero(rng.random() ** 2, lease_seconds)
            restart = partial(self._reconnect_and_restart, partition, proposer)
            cluster.time.call_later(network_model.delay_seconds_max + down_seconds, restart)

    def _reconnect_and_restart(self, partition: _TargetedPartition, proposer: PeerID) -> None:
        if self._partition is partition and not self._nemesis.stopped:
            partition.isolated.remove(proposer)
            self._cut_off(partition.isolated)
        self._restart(proposer)

    def _intercept(self, partition: _TargetedPartition, envelope: Envelope) -> None:
        is_inbound = envelope.receiver in partition.isolated
        if is_inbound == (envelope.sender in partition.isolated):
            return
        is_late_enough = envelope.instance >= partition.heals_at_link
        can_heal = is_late_enough and isinstance(envelope.message, partition.healing_messages)
        if not (is_inbound and can_heal):
            partition.blocked_messages.append(envelope)
            return
        self._heal(partition)
        if self._rng.random() < RESTART_PROBABILITY:
            self._cluster.time.call_later(0.0, partial(self._restart, envelope.receiver))

    def _heal(self, partition: _TargetedPartition) -> None:
        if self._partition is not partition or self._nemesis.stopped:
            return
        self._partition = None
        self._cut_off([])
        network = self._cluster.network
        network_model = network.weather
        for envelope in partition.blocked_messages:
            if self._rng.random() < LATE_DELIVERY_FRACTION:
                seconds = network_model.delay_seconds_max * (1.0 + self._rng.random())
                network.repeat(envelope, delay_seconds=seconds)

    def _cut_off(self, isolated: list[PeerID]) -> None:
        others = [uid for uid in self._cluster.uids if uid not in isolated]
        self._nemesis.set_blocked_paths(self, paths_between(isolated, others))

    def _restart(self, uid: PeerID) -> None:
        if not self._nemesis.stopped:
            self._cluster.crash(uid)
            self._cluster.mend_disk(uid)  # Clears injected disk faults.
            self._cluster.start(uid)
