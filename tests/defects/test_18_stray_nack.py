"""Defect 18 of the original: a stray Nack made an idle server send Prepares forever."""

import pytest
from tests.defects.support import RecordingCluster

from composable_paxos import LOWEST, Nack, Prepare, ProposalID
from multipaxos.chain.effects import Timer


@pytest.mark.parametrize(
    "proposal_id", [ProposalID(2, "B"), LOWEST], ids=["an old round", "no round"]
)
def test_an_idle_server_does_nothing_on_a_nack(proposal_id: ProposalID) -> None:
    cluster = RecordingCluster(manual=True)
    cluster.start()

    for sender in "AC":
        cluster.deliver_forged(
            f"{sender}->B",
            Nack(acceptor=sender, proposal_id=proposal_id, promised_id=ProposalID(9, "C")),
            instance=1,
        )
    cluster.run_for(120)

    assert cluster.sent(Prepare, by="B") == []
    assert cluster.times_fired("B", Timer.BACKOFF, since=0) == 0


def test_a_nack_for_a_decided_link_starts_no_round() -> None:
    cluster = RecordingCluster()
    cluster.start()
    cluster.write("B", "x")
    cluster.run_for(1)
    before = len(cluster.sent(Prepare))

    for sender in "AC":
        cluster.deliver_forged(
            f"{sender}->B",
            Nack(acceptor=sender, proposal_id=ProposalID(2, "B"), promised_id=ProposalID(9, "C")),
            instance=1,
        )
    cluster.run_for(60)

    assert len(cluster.sent(Prepare)) == before
