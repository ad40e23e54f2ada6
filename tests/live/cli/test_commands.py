"""Tests of the CLI (client, status, history, cluster, demo) against real servers."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from harness.live.cluster import UIDS, WAIT_SECONDS_MAX, LiveCluster, running_cluster
from tests.live.fork_server import sighup_disposition

from multipaxos.instruments.cli.server_harness import wait_until, write_config

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    """Yield three servers with master leases, shared by the tests that kill no server."""
    with running_cluster(tmp_path_factory.mktemp("commands"), master=True) as cluster:
        cluster.propose("A", "first")
        yield cluster


def run_cli(
    cluster: LiveCluster, *arguments: str, config: Path | None = None
) -> subprocess.CompletedProcess[str]:
    """Run a command on *cluster*, as its own configuration or *config* describes it."""
    path = str(config or cluster.config_path)
    return subprocess.run(
        [sys.executable, "-m", "multipaxos", *arguments, "--config", path],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


def test_client_prints_the_link_that_holds_its_value(cluster: LiveCluster) -> None:
    proposed = run_cli(cluster, "client", "B", "hello world")

    assert proposed.returncode == 0
    words = proposed.stdout.split()
    link = int(words[2])
    assert proposed.stdout == f"chosen: link {link} = hello world\n"
    assert run_cli(cluster, "get").stdout == "hello world\n"
    reply = json.loads(run_cli(cluster, "get", "--via", "C", "--json").stdout)
    assert reply["value"] == "hello world"
    assert reply["link"] >= link
    assert f'link {link}  "hello world"\n' in run_cli(cluster, "history", "B").stdout


def test_commands_for_another_cluster_touch_nothing(cluster: LiveCluster, tmp_path: Path) -> None:
    wrong_config = tmp_path / "wrong.toml"
    write_config(wrong_config, replace(cluster.config, cluster="wrong"))
    before = cluster.status("A")["value"]

    for command in (
        ["client", "A", "lost"],
        ["client", "A", "lost", "--no-wait"],
        ["get"],
        ["get", "--via", "B"],
        ["set", "lost"],
        ["watch"],
        ["shell"],
        ["history"],
    ):
        result = run_cli(cluster, *command, config=wrong_config)
        assert result.returncode == 2, result.stderr
        assert "is server A of cluster live, but the configuration says A of cluster wrong" in (
            result.stderr.replace(" B ", " A ")
        )
    status = run_cli(cluster, "status", config=wrong_config)
    assert status.returncode == 1
    assert status.stdout.count("belongs to another cluster") == 3
    assert cluster.status("A")["value"] == before


def test_history_fails_over_from_an_unresponsive_server(cluster: LiveCluster) -> None:
    os.kill(cluster.processes["A"].pid, signal.SIGSTOP)
    try:
        result = run_cli(cluster, "history", "--timeout", "3")
    finally:
        os.kill(cluster.processes["A"].pid, signal.SIGCONT)

    assert result.returncode == 0
    # Which links the next server has depends on when it joined.
    assert result.stdout.startswith("link")


def test_status_shows_one_master(cluster: LiveCluster) -> None:
    cluster.propose("A", "a long value that has its room")
    cluster.wait_for_status("A", lambda status: bool(status["lease"]))

    statuses = json.loads(run_cli(cluster, "status", "--json").stdout)
    assert set(statuses) == set(UIDS)
    assert all(status["reachable"] and status["phase"] == "serving" for status in statuses.values())
    assert len({status["master"] for status in statuses.values()}) == 1
    table = run_cli(cluster, "status")
    assert table.returncode == 0
    assert [line.split()[0] for line in table.stdout.splitlines()] == ["server", *UIDS]
    assert '"a long value that has its room"' in table.stdout.splitlines()[1]


def test_no_wait_sends_and_exits(cluster: LiveCluster) -> None:
    result = run_cli(cluster, "client", "A", "fire and forget", "--no-wait")

    assert result.returncode == 0
    cluster.wait_for_status("A", lambda status: status["value"] == "fire and forget")


def test_without_a_quorum_the_outcome_is_unknown(tmp_path: Path) -> None:
    with running_cluster(tmp_path, master=False) as cluster:
        cluster.propose("A", "before")
        cluster.kill("B", "C")

        proposed = run_cli(cluster, "client", "A", "perhaps", "--timeout", "0.5")
        read = run_cli(cluster, "get", "--timeout", "0.5")
        unreached = run_cli(cluster, "client", "B", "never sent")
        status = run_cli(cluster, "status")

        assert (proposed.returncode, read.returncode, unreached.returncode) == (1, 1, 1)
        assert proposed.stderr.startswith("unknown: no answer in time")
        assert "Nothing was sent" in unreached.stderr
        assert status.returncode == 0
        assert status.stdout.count("not reachable") == 2
        # The write with the unknown outcome is chosen when the other servers return.
        cluster.start("B", "C")
        cluster.wait_for_status("B", lambda server_status: server_status.get("value") == "perhaps")
        cluster.kill(*UIDS)
        assert run_cli(cluster, "status").returncode == 1


def test_a_client_reports_that_bootstrap_waits_for_a_missing_server(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, master=False)
    command = [sys.executable, "-m", "multipaxos", "client", "A", "early", "--timeout", "600"]
    command += ["--config", str(cluster.config_path)]
    try:
        cluster.start("A", "B")
        cluster.wait_for_status(
            "A", lambda status: status.get("phase") == "no memory: waiting for C"
        )
        with subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        ) as client:
            assert client.stdout is not None
            waiting = client.stdout.readline()
            cluster.start("C")
            chosen = client.stdout.read()
    finally:
        cluster.close()

    assert waiting.startswith("waiting: server A has no state yet, and has not heard from C.")
    assert chosen == "chosen: link 1 = early\n"


def test_cluster_runs_servers_and_ends_them(tmp_path: Path) -> None:
    setup = LiveCluster(tmp_path, master=False)
    output = tmp_path / "output"
    config_and_data_options = setup.options[:4]
    options = [*config_and_data_options, "--elect-master", "--verbose"]
    with output.open("w") as file:
        process = subprocess.Popen(
            [sys.executable, "-m", "multipaxos", "cluster", *options],
            stdout=file,
            stderr=subprocess.STDOUT,
        )
    try:
        for uid in UIDS:
            assert wait_until(
                lambda u=uid: setup.status(u).get("phase") == "serving",  # type: ignore[misc]
                seconds=WAIT_SECONDS_MAX,
            ), output.read_text()
        setup.propose("A", "together")
        pids = [int(path.read_bytes().split()[0]) for path in setup.state_directory.glob("*.lock")]
        assert len(pids) == 3
        os.kill(pids[0], signal.SIGKILL)
        assert wait_until(
            lambda: "was killed by SIGKILL" in output.read_text(), seconds=WAIT_SECONDS_MAX
        )
        assert sum(bool(setup.status(uid)) for uid in UIDS) == 2

        process.send_signal(signal.SIGTERM)

        assert process.wait(WAIT_SECONDS_MAX) == 0
        assert not any(setup.status(uid) for uid in UIDS)
        lines = output.read_text().splitlines()
        # The introduction lists the replica's strategies, and ends with their base class.
        last = next(n for n, line in enumerate(lines) if "BaseReplicatedValue" in line)
        introduction, server_lines = lines[: last + 1], lines[last + 1 :]
        assert introduction[0] == "cluster live: servers A, B, C"
        assert "strategies, outermost first" in introduction[1]
        assert all(line.split()[0] in UIDS for line in server_lines)
        assert not any("strategies" in line for line in server_lines)
        assert "Traceback" not in output.read_text()
    finally:
        process.kill()
        process.wait()


def test_demo_passes() -> None:
    demo = subprocess.run(
        [sys.executable, "-m", "multipaxos", "demo"],
        capture_output=True,
        text=True,
        timeout=600,
        check=False,
    )

    assert demo.returncode == 0, demo.stdout
    assert demo.stdout.count("\n    ok  ") == 11
    assert ": python -m multipaxos lab\n" in demo.stdout  # Starts the browser UI.
    assert "example" in demo.stdout.splitlines()[-1]
    assert demo.stderr == ""
    assert all(len(line) <= 80 for line in demo.stdout.splitlines())


def test_sighup_stops_the_demo_and_removes_its_servers_and_files(tmp_path: Path) -> None:
    with sighup_disposition(signal.SIG_DFL):  # The tests themselves may run under nohup.
        demo = subprocess.Popen(
            [sys.executable, "-m", "multipaxos", "demo"],
            env={**os.environ, "TMPDIR": str(tmp_path)},
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
        )
    try:
        assert wait_until(
            lambda: sum(bool(path.read_bytes()) for path in tmp_path.glob("*/state/*.lock")) == 3,
            seconds=WAIT_SECONDS_MAX,
        )
        pids = [int(path.read_bytes().split()[0]) for path in tmp_path.glob("*/state/*.lock")]

        demo.send_signal(signal.SIGHUP)

        assert demo.wait(WAIT_SECONDS_MAX) == 130
        assert list(tmp_path.iterdir()) == []
        assert not any(Path(f"/proc/{pid}").exists() for pid in pids)
    finally:
        demo.kill()
        demo.communicate()
