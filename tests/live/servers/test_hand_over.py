"""Tests of hand-over (leadership transfer) between real servers, while a client writes."""

from collections.abc import Iterator
from pathlib import Path

import pytest
import redis
from click.testing import CliRunner
from harness.live.cluster import SHORT_TIMEOUT_SETTINGS, UIDS, WAIT_SECONDS_MAX, LiveCluster
from harness.live.resizable_cluster import BackgroundWriter

from multipaxos import connect
from multipaxos.cli import main

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

LEASE_SECONDS = 20 * WAIT_SECONDS_MAX
"""No test waits this long, so a new master cannot come from an election."""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LiveCluster]:
    """Yield three key-value servers that have not started yet."""
    cluster = LiveCluster(
        tmp_path, master=True, settings={**SHORT_TIMEOUT_SETTINGS, "lease_seconds": LEASE_SECONDS}
    )
    cluster.options += ["--state-machine", "dictionary", "--quiet"]
    try:
        yield cluster
    finally:
        cluster.close()


def wait_for_master(cluster: LiveCluster) -> str:
    """Wait until all servers vote and know of a master; return it."""
    cluster.wait_until_serving(*UIDS)
    for uid in UIDS:
        cluster.wait_for_status(uid, lambda status: status["lease"] is not None)
    return str(cluster.status("A")["master"])


def hand_over(cluster: LiveCluster, uid: str) -> tuple[int, str]:
    """Run the command; return its exit code and output."""
    options = ["--config", str(cluster.config_path), "--timeout", str(WAIT_SECONDS_MAX)]
    result = CliRunner().invoke(main, ["handover", uid, *options])
    return result.exit_code, result.output


def test_hand_overs_and_a_rolling_restart_lose_no_write(cluster: LiveCluster) -> None:
    cluster.start(*UIDS)
    wait_for_master(cluster)
    writer = BackgroundWriter(cluster.addresses)

    for uid in UIDS:
        assert hand_over(cluster, uid) == (0, f"done: {uid} is the master\n")
        writer.wait_for_more()
        cluster.processes[uid].terminate()
        writer.wait_for_more()
        cluster.start(uid)
        assert wait_for_master(cluster) != uid

    writer.stop()
    with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
        assert len(store.keys()) == len(writer.acknowledged)


def test_a_hand_over_that_cannot_work_is_refused_with_the_reason(cluster: LiveCluster) -> None:
    cluster.start(*UIDS)
    master = wait_for_master(cluster)
    follower, down = (uid for uid in UIDS if uid != master)
    cluster.kill(down)

    assert hand_over(cluster, "Z") == (1, "Not done: there is no server Z, only A, B, C.\n")
    code, output = hand_over(cluster, down)
    assert code == 1
    assert output.startswith(f"Not done: {down} does not answer")
    for recipient, successor, reason in (
        (follower, follower, f"REFUSED server {follower} is not the master; {master} is"),
        (master, "Z", "REFUSED Z is not a voting member"),
    ):
        with (
            redis.Redis(port=cluster.config.server(recipient).client.port) as client,
            pytest.raises(redis.ResponseError, match=reason),
        ):
            client.execute_command("MULTIPAXOS", "HANDOVER", successor)
    assert cluster.status(master)["lease"]["kind"] == "held"
