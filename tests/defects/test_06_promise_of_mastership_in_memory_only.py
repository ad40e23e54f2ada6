"""Defect 6: the promise that mastership implies was in memory only."""

import pytest
from tests.defects.support import WITH_MASTER, RecordingCluster

from composable_paxos import Accept, Prepare, Promise, ProposalID
from multipaxos.chain.links import Nothing
from multipaxos.composition import compose


def test_restarts_under_a_master_leave_one_value_in_a_link() -> None:
    """
    A master that skips phase 1 cannot overrule what was chosen meanwhile, restarts or not.

    In the ancestor a quorum that restarted knew nothing of the promise which the master relied
    upon: both its value and a rival's were chosen in one instance. Here the master's number lies
    below all others, so nothing rests on a promise that nobody wrote down.
    """
    cluster = RecordingCluster(manual=True, replica_class=compose(WITH_MASTER))
    cluster.preset_master("A")
    cluster.start()
    link = cluster.acquire_lease("A")
    call = cluster.submit_write("A", "x")
    late = cluster.manual.find("A", "B", "Accept")
    cluster.run_for(cluster.settings.lease_seconds + cluster.settings.election_seconds_max)
    cluster.deliver("C->B", Prepare)
    cluster.deliver("B->C", Promise)
    cluster.deliver("C->B", Accept)
    chosen = cluster.invariants.chosen[link]
    for uid in "BC":
        cluster.crash(uid)
        cluster.start(uid)

    cluster.manual.deliver(late)

    assert isinstance(late.message, Accept)
    assert late.message.proposal_id == ProposalID(1, "A")
    assert chosen.acceptors == ("C", "B")
    state = cluster.servers["B"].disk.state
    assert state is not None
    assert state.acceptor.accepted_value == chosen.value
    cluster.end_manual_delivery()
    cluster.wait_for(call)
    for uid in cluster.uids:
        assert cluster.servers[uid].disk.history[link].link == chosen.value


@pytest.mark.parametrize("restarted", [False, True], ids=["running", "restarted"])
def test_only_the_saved_master_may_use_proposal_number_one(restarted: bool) -> None:
    """Whom the chain names as master is durable: nobody else may use number 1, restarts or not."""
    cluster = RecordingCluster(manual=True, replica_class=compose(WITH_MASTER))
    cluster.preset_master("A")
    cluster.start()
    if restarted:
        for uid in cluster.uids:
            cluster.crash(uid)
            cluster.start(uid)
    cluster.run_for(2 * cluster.settings.lease_seconds)
    before = cluster.servers["B"].disk.state

    forged_accept = Accept(proposal_id=ProposalID(1, "C"), value=Nothing())
    cluster.deliver_forged("C->B", forged_accept, instance=2)

    assert cluster.servers["B"].disk.state == before
    assert cluster.refusals("B")[-1] == ("refused Accept 1.C: number 1 belongs to the master, A")
