"""Real masters hand over, on request and when they stop, while a client writes."""

from collections.abc import Iterator
from pathlib import Path

import pytest
import redis
from click.testing import CliRunner
from tests.live.cluster import SETTINGS, UIDS, WAIT_SECONDS_MAX, LiveCluster
from tests.live.growing import Writer
from tests.live.test_upgrade import BEFORE_QUOTA, program_of

from multipaxos import connect
from multipaxos.cli import main

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

LEASE_SECONDS = 20 * WAIT_SECONDS_MAX
"""No test waits this long, so a new master cannot come from an election."""


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[LiveCluster]:
    """Return three servers with a dictionary, none of which runs yet."""
    made = LiveCluster(tmp_path, master=True, settings={**SETTINGS, "lease_seconds": LEASE_SECONDS})
    made.options += ["--state", "dictionary", "--quiet"]
    try:
        yield made
    finally:
        made.end()


def master_of(cluster: LiveCluster) -> str:
    """Wait until all servers vote and know of a master; return it."""
    cluster.wait_until_all_vote(*UIDS)
    for uid in UIDS:
        cluster.wait(uid, lambda status: status["lease"] is not None)
    return str(cluster.status("A")["master"])


def hand_over(cluster: LiveCluster, uid: str) -> tuple[int, str]:
    """Run the command; return its exit code and output."""
    options = ["--config", str(cluster.config_path), "--timeout", str(WAIT_SECONDS_MAX)]
    result = CliRunner().invoke(main, ["handover", uid, *options])
    return result.exit_code, result.output


def test_mastership_goes_round_and_survives_a_rolling_restart(cluster: LiveCluster) -> None:
    """Every write is acknowledged, and all of them can be read afterwards."""
    cluster.start(*UIDS)
    master_of(cluster)
    writer = Writer(cluster.addresses)

    for uid in UIDS:
        assert hand_over(cluster, uid) == (0, f"done: {uid} is the master\n")
        writer.wait_for_more()
        cluster.processes[uid].terminate()
        writer.wait_for_more()
        cluster.start(uid)
        assert master_of(cluster) != uid

    writer.end()
    with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
        assert len(store.keys()) == len(writer.acknowledged)


def test_a_hand_over_that_cannot_work_is_refused_with_the_reason(cluster: LiveCluster) -> None:
    """The master stays where it is."""
    cluster.start(*UIDS)
    master = master_of(cluster)
    follower, down = (uid for uid in UIDS if uid != master)
    cluster.kill(down)

    assert hand_over(cluster, "Z") == (1, "Not done: there is no server Z, only A, B, C.\n")
    code, said = hand_over(cluster, down)
    assert code == 1
    assert said.startswith(f"Not done: {down} does not answer")
    for asked, named, reason in (
        (follower, follower, f"REFUSED server {follower} is not the master; {master} is"),
        (master, "Z", "REFUSED Z is not a member that votes"),
    ):
        with (
            redis.Redis(port=cluster.config.server(asked).client.port) as client,
            pytest.raises(redis.ResponseError, match=reason),
        ):
            client.execute_command("MULTIPAXOS", "HANDOVER", named)
    assert cluster.status(master)["lease"]["kind"] == "held"


def test_servers_of_the_second_release_follow_and_take_over(
    cluster: LiveCluster, tmp_path: Path
) -> None:
    """A hand-over needs nothing new from anyone but the master."""
    old_program = program_of(BEFORE_QUOTA, tmp_path)
    cluster.start("A", "B")
    # Without --elect-master, C cannot win the first election.
    cluster.options.remove("--master")
    cluster.start("C", program=old_program)
    master_of(cluster)
    cluster.kill("C")
    cluster.start("C", program=old_program, options=["--master"])
    master_of(cluster)
    writer = Writer(cluster.addresses)

    for uid in UIDS:
        assert hand_over(cluster, uid)[0] == 0
        writer.wait_for_more()

    writer.end()
    code, said = hand_over(cluster, "A")
    assert code == 1
    assert "upgrade it first" in said
