"""Failover: how long nobody is answered after a master has died, in virtual time."""

from functools import partial

from tests.strategies.support import cluster_with_master

from composable_paxos import PeerID
from multipaxos.chain.links import NewMaster
from multipaxos.composition import strategy_names
from multipaxos.instruments.simulation.cluster import SimulatedCluster

WITHOUT_HEARTBEATS = strategy_names(master=True, without=["heartbeats"])
ELECTION_MARGIN_SECONDS = 0.1
"""What a few rounds may take, and a duel, beyond the wait for the end of the lease."""


def seconds_until_answered(cluster: SimulatedCluster, master: PeerID) -> float:
    """Kill *master*, ask all others to write, and return when the first of them is done."""
    cluster.crash(master)
    died_at = cluster.time.now
    calls = [cluster.submit(uid, ("SET", uid)) for uid in cluster.uids if uid != master]
    assert cluster.run_until(lambda: any(call.answered for call in calls), limit_seconds=30.0)
    return cluster.time.now - died_at


def has_master(cluster: SimulatedCluster) -> bool:
    """Tell whether a server trusts its lease."""
    return bool(cluster.trusting())


def is_not_renewing(cluster: SimulatedCluster) -> bool:
    """Tell whether no bid for mastership is on its way."""
    return not is_renewing(cluster)


def is_renewing(cluster: SimulatedCluster) -> bool:
    """Tell whether a bid for mastership is on its way to another server."""
    return any(
        isinstance(getattr(envelope.message, "value", None), NewMaster)
        for envelope in cluster.network.under_way()
    )


def test_writes_resume_as_soon_as_a_dead_masters_lease_expires() -> None:
    """One survivor asks a little before another's respect ends: it need not ask again."""
    for seed in range(60):
        cluster, master = cluster_with_master(seed)
        cluster.run_for(1.0 + seed / 60)

        waited = seconds_until_answered(cluster, master)

        assert waited <= cluster.settings.lease_seconds + ELECTION_MARGIN_SECONDS, f"seed {seed}"


def test_a_crash_during_lease_renewal_does_not_delay_failover() -> None:
    """The survivors find its bid accepted and must choose it, but its time is over by then."""
    for seed in range(20):
        cluster, master = cluster_with_master(seed, strategies=WITHOUT_HEARTBEATS)
        assert cluster.run_until(partial(is_not_renewing, cluster), limit_seconds=1.0)
        assert cluster.run_until(partial(is_renewing, cluster), limit_seconds=1.0)

        waited = seconds_until_answered(cluster, master)

        assert waited <= cluster.settings.lease_seconds + ELECTION_MARGIN_SECONDS, f"seed {seed}"
        assert cluster.run_until(partial(has_master, cluster), limit_seconds=1.0), f"seed {seed}"
