"""What a server believes in memory ends with the link that ends it."""

import pytest
from tests.strategies.support import MASTER, PLAIN

from multipaxos.chain.links import Chosen
from multipaxos.chain.messages import Envelope, OtherChain, Sync
from multipaxos.chain.settings import Settings
from multipaxos.composition import compose
from multipaxos.instruments.simulation.cluster import CLUSTER, SimulatedCluster
from multipaxos.instruments.simulation.servers.server import Equipment
from multipaxos.strategies.comparison import differing_peers


def electing(uids: str) -> SimulatedCluster:
    """Return a running cluster in which only *uids* seek mastership."""
    equipment = {uid: Equipment(compose(MASTER), Settings()) for uid in uids}
    cluster = SimulatedCluster(founded=True, strategies=PLAIN, equipment=equipment, traced=False)
    cluster.start()
    cluster.run_for(1.5)
    return cluster


def change(cluster: SimulatedCluster, via: str, verb: str, uid: str) -> None:
    """Add or remove *uid*, and wait for the others to notice."""
    assert cluster.charter is not None
    addresses = (f"{uid}:7100", f"{uid}:7000") if verb == "ADD" else ()
    since = str(cluster.charter.since)
    cluster.submit(via, ("MULTIPAXOS", "MEMBERS", verb, since, uid, *addresses))
    cluster.run_for(2.5)
    assert (uid in cluster.charter.voters) is (verb == "ADD")


def tell(cluster: SimulatedCluster, sender: str, message: OtherChain | Sync, chain: str) -> None:
    """Hand A a *message* from *sender* about *chain*."""
    driver = cluster.servers["A"].driver
    assert driver is not None
    where = {"cluster": CLUSTER, "chain_id": chain, "instance": driver.replica.instance}
    driver.receive(Envelope(**where, sender=sender, receiver="A", message=message))  # type: ignore[arg-type]


@pytest.mark.uncounted
@pytest.mark.parametrize("candidates, uid", [("A", "A"), ("C", "C"), ("AC", "A"), ("ABC", "B")])
def test_a_member_that_is_removed_and_added_again_serves_and_leads(
    candidates: str, uid: str
) -> None:
    """It is not restarted in between, and may have been the only server that could be master."""
    cluster = electing(candidates)
    other = "B" if uid == "A" else "A"

    change(cluster, other, "REMOVE", uid)
    change(cluster, other, "ADD", uid)
    calls = [cluster.submit(each, ("SET", each)) for each in "ABC"]
    cluster.run_for(0.5)

    assert all(isinstance(call.outcome, Chosen) for call in calls)
    assert len(cluster.trusting()) == 1


def test_a_master_forgets_that_a_removed_member_was_plain() -> None:
    """Its fast path would stay closed for good."""
    cluster = electing("AB")
    replica = cluster.servers[cluster.trusting()[0]].replica
    assert replica.speaks_plainly("C")  # type: ignore[attr-defined]

    change(cluster, "A", "REMOVE", "C")

    assert not replica.speaks_plainly("C")  # type: ignore[attr-defined]


def test_a_removed_member_no_longer_differs() -> None:
    """Removing it is how an operator ends that alarm."""
    cluster = electing("")
    replica = cluster.servers["A"].replica
    wrong = Sync(votes_from=0, digest=(replica.instance, replica.snapshot.digest + 1))
    tell(cluster, "C", wrong, replica.chain_id)
    assert differing_peers(replica) == ("C",)
    cluster.crash("C")

    change(cluster, "A", "REMOVE", "C")

    assert differing_peers(replica) == ()


def test_word_of_another_chain_does_not_outlast_a_change_of_members() -> None:
    """C has joined this chain since, so B alone makes no majority on the other one."""
    cluster = electing("")
    tell(cluster, "C", OtherChain(), "other")
    change(cluster, "A", "REMOVE", "C")
    change(cluster, "A", "ADD", "C")

    tell(cluster, "B", OtherChain(), "other")

    assert cluster.servers["A"].halted is None
