"""What an operator sees: an upgrade and its rollback, quorum loss, and a one-way partition."""

import json
from datetime import UTC, datetime
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from harness.live.cluster import WAIT_SECONDS_MAX, LiveCluster, running_cluster
from tests.live.test_upgrade import program_at_commit

from multipaxos.chain.messages import CURRENT_RELEASE
from multipaxos.cli import main
from multipaxos.instruments.cli.server_harness import wait_until

# "forked" speeds up subprocesses: they are forked from a process that has done the imports.
pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

MACHINE_VERSION_8_COMMIT = "7d953367"


def run_cli(cluster: LiveCluster, *arguments: str) -> Result:
    return CliRunner().invoke(main, [*arguments, "--config", str(cluster.config_path)])


def wait_for_log_line(cluster: LiveCluster, uid: str, text: str) -> None:
    """Wait until server *uid* logs *text*, and check that the line has a UTC timestamp."""
    process = cluster.processes[uid]
    is_logged = wait_until(lambda: bool(process.lines_with(text)), seconds=WAIT_SECONDS_MAX)
    assert is_logged, process.lines
    assert datetime.fromisoformat(process.lines_with(text)[0].plain.split()[0]).tzinfo == UTC


def test_an_upgrade_with_a_pinned_version_can_be_rolled_back_until_finished(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MULTIPAXOS_HOLD_VERSION", "1")
    cluster = LiveCluster(tmp_path, master=True)
    old_program = program_at_commit(MACHINE_VERSION_8_COMMIT, tmp_path)

    def restart(uid: str, **process_options: tuple[str, ...]) -> None:
        cluster.processes[uid].terminate()
        cluster.start(uid, options=["--quiet"], **process_options)
        cluster.wait_until_serving(uid)

    try:
        cluster.start("A", "B", options=["--quiet"])
        cluster.start("C", options=["--quiet"], program=old_program)
        cluster.wait_until_serving(*"ABC")
        restart("C")
        cluster.propose("C", "written by the new release")
        assert "held at version 8 by A, B, C" in run_cli(cluster, "upgrade").output

        restart("A", program=old_program)
        assert cluster.get("A") == "written by the new release"
        assert "first upgrade A" in run_cli(cluster, "upgrade", "finish").output
        cluster.processes["A"].terminate()
        assert "first start or remove A" in run_cli(cluster, "upgrade", "finish").output

        restart("A")
        assert run_cli(cluster, "upgrade", "finish", "--timeout", "60").exit_code == 0
        wait_for_log_line(
            cluster, "A", f"the rule machine_version changed from 8 to {CURRENT_RELEASE}"
        )
        assert "nothing to finish" in run_cli(cluster, "upgrade", "finish").output
        # B always ran this release, though it advertised the older version in order to pin it.
        assert not any(process.lines_with("B runs an older") for process in cluster.all_processes)
        wait_for_log_line(cluster, "B", "A runs an older release")
    finally:
        cluster.close()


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
