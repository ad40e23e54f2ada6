"""Defect 4 of the original: retransmission continued after its Paxos instance was decided."""

import pytest
from tests.defects.support import MASTERLESS, WITH_MASTER, RecordingCluster

from composable_paxos import Accept, Prepare
from multipaxos.chain.effects import Timer
from multipaxos.composition import compose


@pytest.mark.parametrize("strategies", [MASTERLESS, WITH_MASTER], ids=["plain", "master"])
def test_no_retransmission_outlives_its_link(strategies: tuple[str, ...]) -> None:
    """In the original, an old value came back 1000 s later, although no client had requested it."""
    cluster = RecordingCluster(replica_class=compose(strategies))
    cluster.start()
    cluster.run_for(5)
    cluster.partition("AB", "C")
    cluster.write("A", "old")
    cluster.heal()
    cluster.write("B", "new")
    cluster.run_for(5)
    quiet_from = cluster.time.now
    sent_count = len(cluster.sent_envelopes)

    cluster.run_for(1100 if strategies is MASTERLESS else 60)

    assert cluster.written_values("A") == ["old", "new"]
    assert {cluster.value_on_disk(uid) for uid in cluster.uids} == {"new"}
    later = [envelope for _, envelope in cluster.sent_envelopes[sent_count:]]
    assert all("'old'" not in repr(e.message) for e in later if isinstance(e.message, Accept))
    if strategies is MASTERLESS:
        assert not any(isinstance(e.message, Prepare | Accept) for e in later)
        for uid in cluster.uids:
            assert cluster.times_fired(uid, Timer.RETRANSMIT, since=quiet_from) == 0
            assert cluster.times_fired(uid, Timer.BACKOFF, since=quiet_from) == 0


def test_an_accept_for_a_decided_link_changes_nothing() -> None:
    cluster = RecordingCluster()
    cluster.start()
    cluster.write("A", "old")
    late = next(e for _, e in cluster.sent_envelopes if isinstance(e.message, Accept))
    cluster.write("B", "new")
    cluster.run_for(1000)
    before = cluster.servers[late.receiver].disk.state

    # Put the old Accept back into the network, and deliver it by hand.
    cluster.manual.held.append(late)
    cluster.manual.deliver(late)
    cluster.run_for(20)

    assert cluster.servers[late.receiver].disk.state == before
    assert cluster.value_on_disk(late.receiver) == "new"
