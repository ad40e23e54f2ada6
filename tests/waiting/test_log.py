"""Tests that servers log why the master changed, and whether a start follows a crash."""

import logging
import shutil
from pathlib import Path

import pytest
from harness.virtual.cluster import Cluster


def logged_events(caplog: pytest.LogCaptureFixture, event: str) -> list[tuple[str, str]]:
    """Return the server and the text of each such *event*, sorted."""
    records = map(vars, caplog.records)
    return sorted(
        (record["server"], record["text"]) for record in records if record.get("event") == event
    )


@pytest.mark.parametrize("idle_seconds", [0, 0.2, 0.45])
def test_all_servers_log_a_hand_over(
    cluster: Cluster, caplog: pytest.LogCaptureFixture, idle_seconds: float
) -> None:
    caplog.set_level(logging.INFO, "multipaxos")
    old, new = cluster.master, cluster.followers[0]
    cluster.run(2 + idle_seconds)

    cluster.ask(f"MULTIPAXOS HANDOVER {new}")
    cluster.run()

    text = f"the master is {new}, instead of {old}: {old} handed over"
    assert logged_events(caplog, "master")[-3:] == [(uid, text) for uid in "ABC"]


def test_servers_log_a_failover(cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    cluster.run(2)
    caplog.set_level(logging.INFO, "multipaxos")
    old = cluster.master

    cluster.cut_off.add(old)
    cluster.run(8)
    cluster.cut_off.clear()
    cluster.run(3)

    reasons = {uid: text.partition(": ")[2] for uid, text in logged_events(caplog, "master")}
    assert reasons.pop(old) == "this server missed the change"
    assert [*reasons.values()] == [f"{old} did not renew its lease in time"] * 2


def test_a_master_knows_why_it_was_elected_after_an_outage(
    cluster: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    """A server may win the election before it has noticed that the outage is over."""
    old = cluster.master
    cluster.cut_off.update("ABC")
    cluster.run(8)
    caplog.set_level(logging.INFO, "multipaxos")

    cluster.cut_off.intersection_update(old)
    cluster.run(5)

    assert dict(logged_events(caplog, "master"))[cluster.master].endswith("renew its lease in time")


def test_servers_log_the_removal_of_the_master(
    cluster: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "multipaxos")
    old = cluster.master

    # 0 is the link of the last membership change, and guards against concurrent changes.
    cluster.ask(f"MULTIPAXOS MEMBERS REMOVE 0 {old}")
    cluster.run(2)

    texts = [text for _, text in logged_events(caplog, "master")]
    assert texts.count(f"the master is nobody, instead of {old}: {old} was removed") == 3


def test_only_a_start_after_a_crash_logs_a_crash(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Copying the files of running servers simulates a crash."""
    caplog.set_level(logging.INFO, "multipaxos")
    with Cluster(tmp_path / "stopped"):
        shutil.copytree(tmp_path / "stopped", tmp_path / "crashed")

    for name, crashed in (("stopped", ""), ("crashed", "ABC"), ("crashed", "")):
        caplog.clear()
        with Cluster(tmp_path / name):
            assert [uid for uid, _ in logged_events(caplog, "crash")] == [*crashed]
