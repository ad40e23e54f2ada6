"""Defect 10 of the original: a server that caught up did not learn of the master's lease."""

import pytest
from tests.defects.support import SNAPSHOT_CATCH_UP_WITH_MASTER, RecordingCluster

from composable_paxos import Accept, Accepted, Prepare, Promise
from multipaxos.chain.messages import CatchUp, Sync
from multipaxos.chain.settings import Settings
from multipaxos.composition import compose

TWO_SECOND_LEASES = Settings(
    lease_seconds=2.0, renewal_head_start_seconds=1.0, election_seconds_max=0.3
)
"""The delays in the tests below assume these settings."""


def test_followers_wait_out_a_lease_that_they_learned_by_catch_up() -> None:
    """In the original, followers elected a second master as soon as the previous lease expired."""
    cluster = RecordingCluster(
        manual=True,
        replica_class=compose(SNAPSHOT_CATCH_UP_WITH_MASTER),
        settings=TWO_SECOND_LEASES,
    )
    cluster.start_with_elected_master("A")
    cluster.start("B", "C")
    cluster.run_for(1.5)
    cluster.start("A")
    cluster.run_for(0.35)
    cluster.deliver("A->C", Prepare)
    cluster.deliver("C->A", Promise)
    cluster.deliver("A->C", Accept)
    cluster.deliver("C->A", Accepted)
    cluster.drop_all()
    assert cluster.trusting() == ["A"]
    cluster.submit_write("A", "x")
    for uid in "BC":
        cluster.deliver(f"A->{uid}", Accept)
        cluster.deliver(f"{uid}->A", Sync)
        cluster.deliver(f"A->{uid}", CatchUp)
    learned_at = cluster.time.now
    cluster.drop_all()

    cluster.deliver_for(1.4, "B", "C")
    lease_holders = cluster.trusting()
    prepares = cluster.sent(Prepare, since=learned_at)
    cluster.deliver_for(1.5, "B", "C")

    assert lease_holders == ["A"]
    assert prepares == []
    assert len(cluster.trusting()) == 1
    assert cluster.trusting()[0] in "BC"


@pytest.mark.parametrize("restarted", [False, True], ids=["running", "restarted"])
def test_nobody_becomes_master_by_catch_up(restarted: bool) -> None:
    """
    A server that finds its own election in a snapshot cannot know whether the lease has expired.

    It must win a new election, and time the lease from the start of that election.
    """
    cluster = RecordingCluster(
        manual=True,
        replica_class=compose(SNAPSHOT_CATCH_UP_WITH_MASTER),
        settings=TWO_SECOND_LEASES,
    )
    cluster.start_with_elected_master("A")
    cluster.start()
    cluster.run_for(0.35)
    cluster.deliver("A->B", Prepare)
    cluster.deliver("B->A", Promise)
    for uid in "BC":
        cluster.deliver(f"A->{uid}", Accept)
    cluster.deliver_among("B", "C")
    cluster.drop_all()
    cluster.run_for(2 * cluster.settings.settle_seconds)  # Until decided links are saved.
    cluster.drop_all()
    assert cluster.link_in_progress("B") == 3
    if restarted:
        cluster.crash("A")
        cluster.start("A")
    # Tell B that A is still at link 2.
    cluster.deliver_forged("A->B", Sync(votes_from=0), instance=2)

    cluster.deliver("B->A", CatchUp)

    assert cluster.link_in_progress("A") == 3
    assert cluster.trusting() == []
    cluster.end_manual_delivery()
    cluster.run_for(1.5)
    assert cluster.trusting() == ["A"]
