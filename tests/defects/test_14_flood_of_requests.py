"""Defect 14 of the original: each request restarted the round, so a flood caused livelock."""

import pytest
from tests.defects.support import MASTERLESS, WITH_MASTER, RecordingCluster

from composable_paxos import Accept, Prepare, Promise
from multipaxos.chain.links import Chosen, Refused
from multipaxos.composition import compose

FLOOD_SECONDS = 0.5
REQUESTS = 2000


def test_a_request_that_comes_during_a_round_does_not_disturb_it() -> None:
    cluster = RecordingCluster(manual=True)
    cluster.start()
    cluster.submit_write("A", "first")
    for number in range(50):
        cluster.submit_write("A", f"{number}")
    cluster.deliver("A->B", Prepare)
    for number in range(50):
        cluster.submit_write("A", f"more {number}")

    cluster.deliver("B->A", Promise)

    assert len(set(cluster.sent(Prepare, by="A"))) == 1
    accepts = set(map(repr, cluster.sent(Accept, by="A")))
    assert len(accepts) == 1
    assert "first" in accepts.pop()


@pytest.mark.slow
@pytest.mark.parametrize("strategies", [MASTERLESS, WITH_MASTER], ids=["plain", "master"])
def test_links_are_decided_all_through_a_flood(strategies: tuple[str, ...]) -> None:
    """
    Requests arrive faster than a round trip, and are refused at once if the queue is full.

    A few outcomes may be unknown: those of requests that waited behind more clients than the
    session table holds.
    """
    cluster = RecordingCluster(replica_class=compose(strategies), traced=False)
    cluster.start()
    cluster.run_for(1)
    start = cluster.time.now
    before = cluster.link_in_progress("A")
    for number in range(REQUESTS):
        cluster.submit_write_at(start + FLOOD_SECONDS * number / REQUESTS, "A", f"{number}")

    cluster.run_for(FLOOD_SECONDS * 150 / REQUESTS)
    decided_with_room_in_the_queue = cluster.link_in_progress("A") - before
    cluster.run_for(FLOOD_SECONDS * (1 - 150 / REQUESTS))
    decided = cluster.link_in_progress("A") - before
    cluster.wait_for(*cluster.unanswered)

    assert decided_with_room_in_the_queue >= 5
    assert decided > 50
    assert len(cluster.calls) == REQUESTS
    outcomes = [call.outcome for call in cluster.calls.values()]
    refused = [outcome for outcome in outcomes if isinstance(outcome, Refused)]
    chosen = [outcome for outcome in outcomes if isinstance(outcome, Chosen)]
    assert cluster.unanswered == []
    assert all(outcome.reason.startswith("busy: ") for outcome in refused)
    assert len(chosen) > 200
    assert len(refused) + len(chosen) > 0.99 * REQUESTS
