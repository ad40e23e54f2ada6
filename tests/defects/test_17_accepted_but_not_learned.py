"""
Defect 17 of the original: a value accepted but not learned before a full restart got stuck.

Here, an acceptor finishes the round itself after ``takeover_seconds``.
"""

import pytest
from tests.defects.support import MASTERLESS, WITH_MASTER, RecordingCluster, chosen_link

from composable_paxos import Accept, Prepare, Promise
from multipaxos.composition import compose


@pytest.mark.parametrize("accepted_by_a_quorum", [True, False], ids=["quorum", "minority"])
def test_an_accepted_value_is_decided_without_a_new_request(
    accepted_by_a_quorum: bool,
) -> None:
    """In the original, the next request collided with the stuck value, and one of them was lost."""
    cluster = RecordingCluster(manual=True)
    cluster.start()
    cluster.submit_write("A", "x")
    cluster.deliver("A->B", Prepare)
    cluster.deliver("B->A", Promise)
    if accepted_by_a_quorum:
        cluster.deliver("A->B", Accept)
    for uid in cluster.uids:
        cluster.crash(uid)
    cluster.end_manual_delivery()
    cluster.start()

    cluster.run_for(cluster.settings.takeover_seconds + 1)

    assert {cluster.value_on_disk(uid) for uid in cluster.uids} == {"x"}
    call = cluster.write("C", "y")
    assert chosen_link(call) == 2
    assert cluster.written_values("C") == ["x", "y"]


def test_a_request_right_after_the_restart_displaces_nothing() -> None:
    cluster = RecordingCluster(manual=True)
    cluster.start()
    cluster.submit_write("A", "x")
    cluster.deliver("A->B", Prepare)
    cluster.deliver("B->A", Promise)
    cluster.deliver("A->B", Accept)
    for uid in cluster.uids:
        cluster.crash(uid)
    cluster.end_manual_delivery()
    cluster.start()

    cluster.write("C", "y")

    assert cluster.written_values("C") == ["x", "y"]


def test_followers_decide_the_accepted_value_of_a_dead_master() -> None:
    cluster = RecordingCluster(manual=True, replica_class=compose(WITH_MASTER))
    cluster.start_with_elected_master("A")
    cluster.start()
    cluster.acquire_lease("A")
    cluster.submit_write("A", "x")
    for uid in "BC":
        cluster.deliver(f"A->{uid}", Accept)
    for uid in cluster.uids:
        cluster.crash(uid)
    cluster.end_manual_delivery()
    cluster.switch_strategies(MASTERLESS)
    cluster.start("B", "C")

    cluster.run_for(cluster.settings.lease_seconds + cluster.settings.takeover_seconds + 1)

    assert cluster.value_on_disk("B") == cluster.value_on_disk("C") == "x"
