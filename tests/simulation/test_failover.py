"""
Failover time: how long writes stall after the master crashes, in simulated time.

Without "heartbeats", the master renews its lease with a bid.
"""

from functools import partial
from statistics import mean

from tests.strategies.support import cluster_with_master

from composable_paxos import PeerID
from multipaxos.chain.links import NewMaster
from multipaxos.chain.settings import Settings
from multipaxos.composition import strategy_names
from multipaxos.instruments.simulation.cluster import SimulatedCluster

WITHOUT_HEARTBEATS = strategy_names(master=True, without=["heartbeats"])
ELECTION_MARGIN_SECONDS = 0.1
"""The time allowed after the lease expires, for a few Paxos rounds and dueling proposers."""


def seconds_until_answered(cluster: SimulatedCluster, master: PeerID) -> float:
    """Crash *master*, write at all other servers, and return the time until the first reply."""
    cluster.crash(master)
    died_at = cluster.time.now
    calls = [cluster.submit(uid, ("SET", uid)) for uid in cluster.uids if uid != master]
    assert cluster.run_until(lambda: any(call.answered for call in calls), limit_seconds=30.0)
    return cluster.time.now - died_at


def has_master(cluster: SimulatedCluster) -> bool:
    lease_holders = cluster.trusting()
    return bool(lease_holders)


def is_not_renewing(cluster: SimulatedCluster) -> bool:
    return not is_renewing(cluster)


def is_renewing(cluster: SimulatedCluster) -> bool:
    """Return whether a message that carries a lease renewal is in flight."""
    return any(
        isinstance(getattr(envelope.message, "value", None), NewMaster)
        for envelope in cluster.network.under_way()
    )


def test_writes_resume_as_soon_as_a_dead_masters_lease_expires() -> None:
    """A Prepare may arrive just before a peer's lease timer expires, and must need no retry."""
    for seed in range(60):
        cluster, master = cluster_with_master(seed)
        cluster.run_for(1.0 + seed / 60)

        waited = seconds_until_answered(cluster, master)

        assert waited <= cluster.settings.lease_seconds + ELECTION_MARGIN_SECONDS, f"seed {seed}"


def test_a_crash_during_lease_renewal_does_not_delay_failover() -> None:
    """The survivors must choose the accepted renewal, but its lease has expired by then."""
    for seed in range(20):
        cluster, master = cluster_with_master(seed, strategies=WITHOUT_HEARTBEATS)
        assert cluster.run_until(partial(is_not_renewing, cluster), limit_seconds=1.0)
        assert cluster.run_until(partial(is_renewing, cluster), limit_seconds=1.0)

        waited = seconds_until_answered(cluster, master)

        assert waited <= cluster.settings.lease_seconds + ELECTION_MARGIN_SECONDS, f"seed {seed}"
        assert cluster.run_until(partial(has_master, cluster), limit_seconds=1.0), f"seed {seed}"


def mean_failover_seconds(settings: Settings) -> float:
    """Return the mean wait for a write, over crashes at all moments of a renewal's period."""
    waits = []
    for seed in range(40):
        cluster = SimulatedCluster(
            seed=seed, strategies=strategy_names(master=True), settings=settings, founded=True
        )
        cluster.start()
        cluster.run_for(2.0 + settings.renewal_seconds * seed / 40)
        (master,) = cluster.trusting()
        waits.append(seconds_until_answered(cluster, master))
    return mean(waits)


def test_the_default_clock_error_lengthens_a_failover_by_less_than_a_tenth() -> None:
    with_small_error = mean_failover_seconds(Settings(clock_rate_error=0.01))

    assert mean_failover_seconds(Settings()) < 1.1 * with_small_error
