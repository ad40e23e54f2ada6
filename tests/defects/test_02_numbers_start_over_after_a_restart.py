"""
Defect 2 of the original: a restarted proposer reused its proposal numbers for other values.

Here, number 1 is reserved for the master, which skips phase 1 with it.
"""

from collections import defaultdict

from tests.defects.support import WITH_MASTER, RecordingCluster, chosen_link

from composable_paxos import Accept, Prepare, Promise, ProposalID
from multipaxos.composition import compose


def test_a_restarted_proposer_uses_a_higher_proposal_number() -> None:
    cluster = RecordingCluster(manual=True)
    cluster.start()
    cluster.submit_write("A", "x")
    cluster.crash("A")
    cluster.start("A")

    call = cluster.submit_write("A", "y")

    before = cluster.sent(Prepare, by="A")[0]
    after = cluster.sent(Prepare, by="A")[-1]
    assert before.proposal_id == ProposalID(2, "A")
    assert after.proposal_id == ProposalID(3, "A")
    cluster.deliver("A->B", Prepare)
    cluster.deliver("B->A", Promise)
    assert cluster.sent(Accept, by="A") == []
    cluster.end_manual_delivery()
    cluster.wait_for(call)
    assert ProposalID(2, "A") not in {a.proposal_id for a in cluster.sent(Accept, by="A")}
    assert cluster.written_values("B") == ["y"]


def test_a_restarted_master_does_not_reuse_its_reserved_proposal_number() -> None:
    """
    A master may use number 1 only after winning an election since its last start.

    After the restart it therefore runs phase 1 with a higher number, and finds x.
    """
    cluster = RecordingCluster(manual=True, replica_class=compose(WITH_MASTER))
    cluster.start_with_elected_master("A")
    cluster.start()
    link = cluster.acquire_lease("A")
    lost_call = cluster.submit_write("A", "x")
    for uid in "BC":
        cluster.deliver(f"A->{uid}", Accept)
    cluster.crash("A")
    cluster.start("A")

    call = cluster.submit_write("A", "y")

    assert cluster.sent(Prepare, by="A")[-1].proposal_id == ProposalID(2, "A")
    cluster.end_manual_delivery()
    cluster.wait_for(call)
    values_by_link: dict[int, set[str]] = defaultdict(set)
    for _, envelope in cluster.sent_envelopes:
        message = envelope.message
        if isinstance(message, Accept) and message.proposal_id == ProposalID(1, "A"):
            link_number = envelope.instance
            values_by_link[link_number].add(repr(message.value))
    assert link in values_by_link
    assert all(len(values) == 1 for values in values_by_link.values())
    assert cluster.run_until(lambda: len(cluster.written_values("B")) == 2, limit_seconds=30)
    assert cluster.written_values("B") == ["x", "y"]
    assert chosen_link(call) > link
    assert not lost_call.answered
