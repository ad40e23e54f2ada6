"""Defect 6 of the original: the promise that lets a master skip phase 1 was not saved."""

import pytest
from tests.defects.support import WITH_MASTER, RecordingCluster

from composable_paxos import Accept, Prepare, Promise, ProposalID
from multipaxos.chain.links import Nothing
from multipaxos.composition import compose


def test_restarts_under_a_master_leave_one_value_in_a_link() -> None:
    """
    In the original, a restarted quorum forgot the promise, and two values were chosen.

    Here the master's proposal number is below all others, so safety needs no unsaved promise.
    """
    cluster = RecordingCluster(manual=True, replica_class=compose(WITH_MASTER))
    cluster.start_with_elected_master("A")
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
    cluster = RecordingCluster(manual=True, replica_class=compose(WITH_MASTER))
    cluster.start_with_elected_master("A")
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
