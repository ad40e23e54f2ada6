"""
Defect 20 of the original: two problems with catching up.

A server could sync with itself, and a lagging proposer got no reply.
"""

import pytest
from tests.defects.support import RecordingCluster, chosen_link

from composable_paxos import PeerID, Prepare
from multipaxos.chain.effects import Timer
from multipaxos.chain.messages import Decided, Sync


@pytest.mark.parametrize("servers", [("A",), ("A", "B"), ("A", "B", "C", "D", "E")])
def test_a_server_syncs_with_every_peer_but_not_with_itself(servers: tuple[PeerID, ...]) -> None:
    cluster = RecordingCluster(servers)
    cluster.start()

    cluster.run_for(600)

    routes = {
        (e.sender, e.receiver) for _, e in cluster.sent_envelopes if isinstance(e.message, Sync)
    }
    assert routes == {
        (sender, receiver) for sender in servers for receiver in servers if sender != receiver
    }
    if len(servers) > 1:
        assert all(cluster.times_fired(uid, Timer.SYNC, since=0) >= 59 for uid in servers)


def test_a_lagging_server_is_caught_up_when_it_proposes() -> None:
    """In the original, the peers ignored the proposal, and the server waited for its next sync."""
    cluster = RecordingCluster(manual=True)  # Messages wait until the test delivers them.
    cluster.start()
    cluster.drop_all()
    first = cluster.submit_write("A", "x")
    cluster.deliver_among("A", "B")
    assert first.answered
    cluster.end_manual_delivery()

    call = cluster.submit_write("C", "y")
    cluster.run_for(0.05)

    assert cluster.sent(Prepare, by="C") != []
    assert cluster.sent(Decided) != []
    assert chosen_link(call) == 2
    assert cluster.written_values("A") == ["x", "y"]


def test_a_lagging_server_catches_up_when_it_sees_a_later_link() -> None:
    cluster = RecordingCluster(manual=True)
    cluster.start()
    cluster.drop_all()
    cluster.submit_write("A", "x")
    cluster.deliver_among("A", "B")
    cluster.end_manual_delivery()

    call = cluster.submit_write("A", "y")
    cluster.run_for(0.05)

    assert call.answered
    # Link 2 may be decided while C is catching up. C then learns it at the next sync.
    assert cluster.value_on_disk("C") in ("x", "y")
