"""What an operator sees: quorum loss, and a one-way partition."""

import json
from datetime import UTC, datetime
from pathlib import Path

import pytest
from harness.live.cluster import WAIT_SECONDS_MAX, LiveCluster, running_cluster
from tests.live.releases.test_upgrade import run_cli

from multipaxos.instruments.cli.server_harness import wait_until

# "forked" speeds up subprocesses: they are forked from a process that has done the imports.
pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]


def wait_for_log_line(cluster: LiveCluster, uid: str, text: str) -> None:
    """Wait until server *uid* logs *text*, and check that the line has a UTC timestamp."""
    process = cluster.processes[uid]
    is_logged = wait_until(lambda: bool(process.lines_with(text)), seconds=WAIT_SECONDS_MAX)
    assert is_logged, process.lines
    assert datetime.fromisoformat(process.lines_with(text)[0].plain.split()[0]).tzinfo == UTC


def test_quorum_loss_is_logged_and_the_survivor_allows_a_stale_backup(tmp_path: Path) -> None:
    backup = str(tmp_path / "survivor.backup")
    with running_cluster(tmp_path, master=True, options=["--quiet"]) as cluster:
        cluster.propose("A", "a secret")
        cluster.wait_for_status("A", lambda status: status["master"] is not None)
        first = cluster.status("A")["master"]
        cluster.kill(first)
        second, survivor = sorted({*"ABC"} - {first})
        wait_for_log_line(cluster, survivor, f"instead of {first}")
        wait_for_log_line(cluster, survivor, f"{first} does not answer")
        cluster.kill(second)
        wait_for_log_line(cluster, survivor, "too few servers answer to decide anything")

        status = run_cli(cluster, "status", "--check")
        refused = run_cli(cluster, "backup", backup, "--timeout", "1")
        saved = run_cli(cluster, "backup", backup, "--stale", "--json")

    assert (status.exit_code, refused.exit_code, saved.exit_code) == (3, 1, 0)
    assert "the majority is lost" in refused.output
    # `recover` forces a new cluster from the survivor.
    for advice in (status.output, refused.output):
        assert f"'multipaxos recover --config {cluster.config_path}'" in advice
    assert json.loads(saved.output)["possibly_behind"]
    assert "a secret" in Path(backup).read_text()
    assert not any(
        "a secret" in line for process in cluster.all_processes for line in process.lines
    )


def test_a_server_that_can_send_but_not_receive_counts_as_unreachable(tmp_path: Path) -> None:
    """A and B still receive C's probes, but removing B would leave no working majority."""
    with running_cluster(tmp_path, master=True, options=["--faults-from-stdin"]) as cluster:
        for uid in "AB":
            cluster.processes[uid].send_line(json.dumps({"blocked": [[uid, "C"]]}))
            cluster.wait_for_status(uid, lambda status: bool(status["fault_layer"]["blocked"]))
        cluster.wait_for_status("C", lambda status: "MultipaxosServerMissing" in status["alarms"])

        removal = run_cli(cluster, "members", "remove", "B", "--via", "A")
        with cluster.client("A") as client:
            reachable_voters = client.voters_heard(timeout_seconds=WAIT_SECONDS_MAX)

    assert "C does not answer" in removal.output
    assert "C" not in reachable_voters
