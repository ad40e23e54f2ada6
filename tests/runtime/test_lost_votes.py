"""What servers and commands say when too many voters have lost their state."""

import json

import pytest
from tests.servers.cluster import Cluster

from multipaxos.cli.alarms import AFTER_LOST_MAJORITY, after_lost_majority
from multipaxos.cli.recover import survivor_of


def advice(cluster: Cluster) -> str:
    """Return what ``multipaxos status`` advises."""
    return after_lost_majority({u: json.loads(s.status()) for u, s in cluster.servers.items()})


def test_all_say_that_waiting_cannot_help(caplog: pytest.LogCaptureFixture) -> None:
    """A recovery then continues with the voter that has kept its state."""
    cluster = Cluster()

    for uid in "AB":
        cluster.restart(uid, None)
    cluster.run(10)

    for uid in "ABC":
        assert f"server {uid}: does not take part: A, B lost their state" in caplog.text
    assert "waiting cannot help" in advice(cluster)
    assert "'multipaxos recover'" in advice(cluster)
    assert survivor_of({u: json.loads(s.status()) for u, s in cluster.servers.items()}) == "C"


@pytest.mark.slow
def test_nobody_gives_up_while_a_voter_with_its_state_is_away(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Not even a server that returns to find that three others have had new lives."""
    cluster = Cluster(uids="ABCDE")
    cluster.stop("E")
    for uid in "ABC":
        cluster.restart(uid, None)
        cluster.run_until_serving()
    cluster.stop("D")
    cluster.restart("A", None)
    cluster.run(10)
    assert advice(cluster) == AFTER_LOST_MAJORITY

    cluster.start("E")
    cluster.run_until(
        lambda: advice(cluster) != AFTER_LOST_MAJORITY or cluster.server.replica.is_member
    )

    assert advice(cluster) == AFTER_LOST_MAJORITY
    assert "cannot help" not in caplog.text
