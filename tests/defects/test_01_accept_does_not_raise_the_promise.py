"""Defect 1 of the original: accepting a higher proposal did not raise the saved promise."""

from tests.defects.support import RecordingCluster, chosen_link

from composable_paxos import Accept, Acceptor, AcceptorState, Prepare, Promise, ProposalID


def test_an_acceptance_is_a_promise_that_outlives_a_restart() -> None:
    """
    The original saved the acceptance of proposal (2, C) beside the older promise of (2, B).

    After a restart, the late Accept of (2, B) replaced a chosen value, and a second value was
    chosen.
    """
    cluster = RecordingCluster(manual=True)
    cluster.start()
    write_at_b = cluster.submit_write("B", "y")
    write_at_c = cluster.submit_write("C", "z")
    cluster.deliver("B->A", Prepare)
    cluster.deliver("C->B", Prepare)
    cluster.deliver("B->C", Promise)
    cluster.deliver("C->A", Accept)
    cluster.deliver("A->B", Promise)
    cluster.crash("C")
    cluster.crash("A")
    cluster.start("A")

    cluster.deliver("B->A", Accept)

    on_disk = cluster.servers["A"].disk.state
    assert on_disk is not None
    assert on_disk.acceptor.accepted_id == on_disk.acceptor.promised_id == ProposalID(2, "C")
    cluster.end_manual_delivery()
    cluster.wait_for(write_at_b)
    assert cluster.written_values("B") == ["z", "y"]
    assert chosen_link(write_at_b) == 2
    assert not write_at_c.answered


def test_a_saved_acceptance_is_also_a_promise() -> None:
    acceptor = Acceptor("A", AcceptorState(promised_id=ProposalID(2, "B")))

    acceptor.receive_accept(Accept(proposal_id=ProposalID(5, "C"), value="z"))

    assert acceptor.state.promised_id == ProposalID(5, "C")
