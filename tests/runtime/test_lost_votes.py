"""What servers log and ``multipaxos status`` advises when a majority has lost its disks."""

import pytest
from harness.virtual.cluster import Cluster

from multipaxos.cli.recover import choose_survivor
from multipaxos.health.alarms import LOST_MAJORITY_ADVICE, lost_majority_advice


def status_advice(cluster: Cluster) -> str:
    """Return what ``multipaxos status`` advises."""
    statuses = {uid: server.status() for uid, server in cluster.servers.items()}
    return lost_majority_advice(statuses)


def test_all_servers_report_that_a_majority_has_lost_its_state(
    caplog: pytest.LogCaptureFixture,
) -> None:
    cluster = Cluster()

    for uid in "AB":
        cluster.restart(uid, None)
    cluster.run(10)

    for uid in "ABC":
        assert f"server {uid}: does not take part: A, B lost their state" in caplog.text
    assert "waiting cannot help" in status_advice(cluster)
    # That command forces a new cluster from the state of one surviving server.
    assert "'multipaxos recover'" in status_advice(cluster)
    statuses = {uid: server.status() for uid, server in cluster.servers.items()}
    assert choose_survivor(statuses) == "C"


@pytest.mark.slow
def test_no_permanent_quorum_loss_is_reported_while_a_voter_with_state_is_down(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Server E must not be misled when it returns and finds three peers with new incarnations."""
    cluster = Cluster(uids="ABCDE")
    cluster.stop("E")
    for uid in "ABC":
        cluster.restart(uid, None)
        cluster.run_until_serving()
    cluster.stop("D")
    cluster.restart("A", None)
    cluster.run(10)
    assert status_advice(cluster) == LOST_MAJORITY_ADVICE

    cluster.start("E")
    cluster.run_until(
        lambda: status_advice(cluster) != LOST_MAJORITY_ADVICE or cluster.server.replica.is_member
    )

    assert status_advice(cluster) == LOST_MAJORITY_ADVICE
    assert "cannot help" not in caplog.text
