"""Defect 16 of the original: switching ``--master`` with a value in flight stalled the chain."""

import pytest
from tests.defects.support import MASTERLESS, WITH_MASTER, RecordingCluster, chosen_link

from composable_paxos import Accept, Prepare, Promise
from multipaxos.composition import compose

MODES = {"on": (MASTERLESS, WITH_MASTER), "off": (WITH_MASTER, MASTERLESS)}


@pytest.mark.parametrize("before, after", MODES.values(), ids=MODES.keys())
def test_a_value_in_flight_survives_switching_master_mode(
    before: tuple[str, ...], after: tuple[str, ...]
) -> None:
    """Each link carries its type, so both modes can read it. The mode only decides who proposes."""
    # With *manual*, messages wait until the test delivers them.
    cluster = RecordingCluster(manual=True, replica_class=compose(before))
    cluster.start_with_elected_master("A")
    cluster.start()
    if before is WITH_MASTER:
        cluster.acquire_lease("A")
    cluster.submit_write("A", "x")
    if before is MASTERLESS:
        cluster.deliver("A->B", Prepare)
        cluster.deliver("B->A", Promise)
    for uid in "BC":
        cluster.deliver(f"A->{uid}", Accept)
    for uid in cluster.uids:
        cluster.crash(uid)
    cluster.end_manual_delivery()
    cluster.switch_strategies(after)
    cluster.start()

    calls = [cluster.submit_write(uid, uid) for uid in cluster.uids]
    cluster.wait_for(*calls)
    assert cluster.run_until(lambda: len(cluster.written_values("B")) == 4, limit_seconds=30)

    assert min(chosen_link(call) for call in calls) > 2
    assert cluster.written_values("B")[0] == "x"
    assert sorted(cluster.written_values("B")[1:]) == ["A", "B", "C"]


@pytest.mark.parametrize("first", ["A", "B", "C"])
def test_servers_of_both_modes_serve_one_chain(first: str) -> None:
    """Servers may be switched one by one, so masterless servers must respect leases too."""
    cluster = RecordingCluster()
    cluster.switch_strategies(WITH_MASTER)
    cluster.start(first)
    cluster.switch_strategies(MASTERLESS)
    cluster.start()
    assert cluster.run_until(lambda: cluster.trusting() == [first], limit_seconds=10)
    cluster.run_for(0.1)
    elected_at = cluster.time.now

    calls = [cluster.submit_write(uid, uid) for uid in cluster.uids]
    cluster.wait_for(*cluster.unanswered)
    cluster.run_for(20)

    assert sorted(cluster.written_values(first)) == ["A", "B", "C"]
    assert all(
        call.command[1] in cluster.values_in_link(first, chosen_link(call)) for call in calls
    )
    assert cluster.trusting() == [first]
    assert cluster.sent(Prepare, since=elected_at) == []
