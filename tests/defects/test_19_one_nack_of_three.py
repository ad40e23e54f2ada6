"""Defect 19 of the original: one Nack of three ended a round, and old Nacks counted."""

from tests.defects.support import RecordingCluster, chosen_link

from composable_paxos import Accept, Accepted, Nack, Prepare, Promise, ProposalID


def test_one_nack_of_three_does_not_end_a_round() -> None:
    cluster = RecordingCluster(manual=True)
    cluster.start()
    call = cluster.submit_write("A", "x")
    cluster.submit_write("C", "z")
    cluster.deliver("A->C", Prepare)
    cluster.deliver("C->A", Nack)

    cluster.deliver("A->B", Prepare)
    cluster.deliver("B->A", Promise)
    cluster.deliver("A->C", Accept)
    cluster.deliver("C->A", Nack)
    cluster.deliver("A->B", Accept)
    cluster.deliver("B->A", Accepted)

    assert chosen_link(call) == 1
    assert {p.proposal_id for p in cluster.sent(Prepare, by="A")} == {ProposalID(2, "A")}
    assert cluster.events("round lost") == []


def test_a_nack_of_an_earlier_round_does_not_count() -> None:
    cluster = RecordingCluster(manual=True)
    cluster.start()
    call = cluster.submit_write("A", "x")
    cluster.submit_write("C", "z")
    cluster.deliver("C->B", Prepare)
    cluster.deliver("A->B", Prepare)
    cluster.deliver("A->C", Prepare)
    network = cluster.manual
    late_nack = network.find("B", "A", "Nack")
    network.duplicate(late_nack)
    cluster.deliver("B->A", Nack)
    cluster.deliver("C->A", Nack)
    cluster.run_for(cluster.settings.backoff_seconds_min)
    lost = len(cluster.events("round lost", "A"))
    second = cluster.sent(Prepare, by="A")[-1].proposal_id

    cluster.deliver_forged(
        "C->A",
        Nack(acceptor="C", proposal_id=second, promised_id=ProposalID(9, "C")),
        instance=1,
    )
    network.deliver(late_nack)
    cluster.deliver("A->B", Prepare)
    cluster.deliver("B->A", Promise)
    cluster.deliver("A->B", Accept)
    cluster.deliver("B->A", Accepted)

    assert second > ProposalID(2, "C")
    assert lost == len(cluster.events("round lost", "A")) == 1
    assert chosen_link(call) == 1
