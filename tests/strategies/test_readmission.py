"""A membership change clears what servers remember in memory about the removed member."""

import pytest
from tests.strategies.support import STRATEGIES_WITH_MASTER, STRATEGIES_WITHOUT_MASTER

from multipaxos.chain.links import Chosen
from multipaxos.chain.messages import Envelope, OtherChain, Sync
from multipaxos.chain.settings import Settings
from multipaxos.composition import compose
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.servers.assembly import CLUSTER
from multipaxos.instruments.simulation.servers.server import ReplicaSpec
from multipaxos.strategies.comparison import differing_peers


def cluster_with_candidates(uids: str) -> SimulatedCluster:
    """Return a running cluster in which only *uids* seek mastership."""
    replica_specs = {uid: ReplicaSpec(compose(STRATEGIES_WITH_MASTER), Settings()) for uid in uids}
    cluster = SimulatedCluster(
        founded=True, strategies=STRATEGIES_WITHOUT_MASTER, equipment=replica_specs, traced=False
    )
    cluster.start()
    cluster.run_for(1.5)
    return cluster


def change_members(cluster: SimulatedCluster, via: str, verb: str, uid: str) -> None:
    """Add or remove *uid*, and wait for the others to notice."""
    assert cluster.charter is not None
    addresses = (f"{uid}:7100", f"{uid}:7000") if verb == "ADD" else ()
    last_change_link = str(cluster.charter.since)
    cluster.submit(via, ("MULTIPAXOS", "MEMBERS", verb, last_change_link, uid, *addresses))
    cluster.run_for(2.5)
    assert (uid in cluster.charter.voters) is (verb == "ADD")


def deliver_to_a(
    cluster: SimulatedCluster, sender: str, message: OtherChain | Sync, chain: str
) -> None:
    """Deliver *message* to A, from a *sender* whose chain id is *chain*."""
    driver = cluster.servers["A"].driver
    assert driver is not None
    header = {"cluster": CLUSTER, "chain_id": chain, "instance": driver.replica.instance}
    driver.receive(Envelope(**header, sender=sender, receiver="A", message=message))  # type: ignore[arg-type]


@pytest.mark.no_coverage
@pytest.mark.parametrize("candidates, uid", [("A", "A"), ("C", "C"), ("AC", "A"), ("ABC", "B")])
def test_a_member_that_is_removed_and_added_again_serves_and_leads(
    candidates: str, uid: str
) -> None:
    """The member is not restarted in between, and may be the only candidate for master."""
    cluster = cluster_with_candidates(candidates)
    other = "B" if uid == "A" else "A"

    change_members(cluster, other, "REMOVE", uid)
    change_members(cluster, other, "ADD", uid)
    calls = [cluster.submit(server_uid, ("SET", server_uid)) for server_uid in "ABC"]
    cluster.run_for(0.5)

    assert all(isinstance(call.outcome, Chosen) for call in calls)
    assert len(cluster.trusting()) == 1


def test_a_master_forgets_that_a_removed_member_was_a_textbook_peer() -> None:
    """Otherwise the master's fast path would stay disabled forever."""
    cluster = cluster_with_candidates("AB")
    replica = cluster.servers[cluster.trusting()[0]].replica
    assert replica.speaks_plainly("C")  # type: ignore[attr-defined]

    change_members(cluster, "A", "REMOVE", "C")

    assert not replica.speaks_plainly("C")  # type: ignore[attr-defined]


def test_removing_a_member_clears_its_digest_mismatch() -> None:
    """An operator clears that alarm by removing the member."""
    cluster = cluster_with_candidates("")
    replica = cluster.servers["A"].replica
    # A position report from a peer that may vote from link 0 on, with a checksum of its state.
    wrong_digest = Sync(votes_from=0, digest=(replica.instance, replica.snapshot.digest + 1))
    deliver_to_a(cluster, "C", wrong_digest, replica.chain_id)
    assert differing_peers(replica) == ("C",)
    cluster.crash("C")

    change_members(cluster, "A", "REMOVE", "C")

    assert differing_peers(replica) == ()


def test_a_report_of_another_chain_does_not_outlast_a_change_of_members() -> None:
    """C has since rejoined this chain, and B alone is not a majority on the other chain."""
    cluster = cluster_with_candidates("")
    deliver_to_a(cluster, "C", OtherChain(), "other")
    change_members(cluster, "A", "REMOVE", "C")
    change_members(cluster, "A", "ADD", "C")

    deliver_to_a(cluster, "B", OtherChain(), "other")

    assert cluster.servers["A"].halted is None
