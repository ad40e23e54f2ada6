"""Real servers with user-written strategies, and with textbook Paxos only (``--plain``)."""

import subprocess
import sys
from pathlib import Path

import pytest
from harness.live.cluster import UIDS, WAIT_SECONDS_MAX, LiveCluster

from multipaxos.client import RefusedError
from multipaxos.instruments.cli.server_harness import wait_until
from multipaxos.trace import read_trace

# "forked" speeds up subprocesses: they are forked from a process that has done the imports.
pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

CUSTOM_STRATEGY = "tests.strategies.own:Favourite"


def test_real_servers_run_a_custom_strategy(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, master=False)
    traces = {uid: tmp_path / f"{uid}.ndjson" for uid in UIDS}
    try:
        for uid in UIDS:
            cluster.start(
                uid, options=["--with", CUSTOM_STRATEGY, "--quiet", "--trace", str(traces[uid])]
            )
        cluster.wait_until_serving(*UIDS)
        assert any("Favourite " in line for line in cluster.processes["A"].lines)
        cluster.propose("A", "x")
        cluster.kill("C")
        cluster.propose("A", "y")
        assert cluster.get("B") == "y"
    finally:
        cluster.close()

    forwarded = [event for event in read_trace(traces["A"]) if event.kind == "forwarded"]
    assert {event.fields["master"] for event in forwarded} == {"C"}
    conformance = subprocess.run(
        [
            sys.executable,
            "-m",
            "multipaxos",
            "conform",
            *traces.values(),
            "--with",
            CUSTOM_STRATEGY,
        ],
        capture_output=True,
        text=True,
        check=False,
        timeout=120,
    )
    assert conformance.returncode == 0, conformance.stdout + conformance.stderr


def test_real_servers_exchange_the_messages_of_a_users_strategy(tmp_path: Path) -> None:
    """Server C lacks the strategy. It must drop the unknown messages, and stay a full member."""
    cluster = LiveCluster(tmp_path, master=False)
    traces = {uid: tmp_path / f"{uid}.ndjson" for uid in UIDS}
    try:
        for uid in UIDS:
            options = ["--quiet", "--trace", str(traces[uid])]
            if uid != "C":
                options = ["--with", "tests.strategies.pre_vote:PreVoting", *options]
            cluster.start(uid, options=options)
        cluster.wait_until_serving(*UIDS)
        cluster.propose("A", "x")
        assert cluster.get("C") == "x"
        assert wait_until(lambda: '"Willing"' in traces["A"].read_text(), seconds=WAIT_SECONDS_MAX)
    finally:
        cluster.close()

    dropped = {e.fields["reason"] for e in read_trace(traces["C"]) if e.kind == "datagram refused"}
    assert "no strategy of this server handles a message of type pre_vote" in dropped


def test_unoptimized_servers_interoperate_with_optimized_ones(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, master=False)
    traces = {uid: tmp_path / f"{uid}.ndjson" for uid in UIDS}
    options = {"A": ["--elect-master"], "B": ["--plain", "--elect-master"], "C": ["--plain"]}

    def start(uid: str) -> None:
        cluster.start(uid, options=[*options[uid], "--trace", str(traces[uid])])

    try:
        for uid in UIDS:
            start(uid)
        cluster.wait_until_serving(*UIDS)
        assert not any("GroupCommit " in line for line in cluster.processes["C"].lines)
        for number in range(10):
            cluster.propose(UIDS[number % 3], str(number))
        cluster.kill("A")
        cluster.propose("C", "without A")
        start("A")
        cluster.wait_until_serving(*UIDS)
        cluster.kill("C")
        cluster.propose("B", "without C")
        start("C")
        cluster.wait_until_serving(*UIDS)
        assert cluster.get("C") == "without C"
        cluster.kill("A")
        cluster.kill("B")
        assert "started with --plain" in _force_new_cluster_refusal(cluster)
    finally:
        cluster.close()

    conformance = subprocess.run(
        [sys.executable, "-m", "multipaxos", "conform", *traces.values()],
        capture_output=True,
        text=True,
        check=False,
        timeout=120,
    )
    assert conformance.returncode == 0, conformance.stdout + conformance.stderr


def _force_new_cluster_refusal(cluster: LiveCluster) -> str:
    """Return why C refuses to force a new cluster (``go_on_alone``) after probing its peers."""
    reasons: list[str] = []

    def has_probed_peers() -> bool:
        with cluster.client("C") as connection:
            chain = connection.status()["chain"]
            with pytest.raises(RefusedError) as refused:
                connection.go_on_alone(chain, timeout_seconds=WAIT_SECONDS_MAX)
        reasons.append(str(refused.value))
        # The refusal then mentions forced recovery after quorum loss.
        return "recovery" in reasons[-1]

    assert wait_until(has_probed_peers, seconds=WAIT_SECONDS_MAX), reasons[-1]
    return reasons[-1]
