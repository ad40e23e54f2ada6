"""A server that holds the last copy of a write keeps it, says so, and does not serve it."""

import shutil
from pathlib import Path
from typing import Any

import pytest
from harness.virtual.cluster import Cluster

from multipaxos.runtime.ports import StorageError


def lose_a_write(directory: Path, *, is_a_running: bool = False, lost_writes: int = 1) -> Cluster:
    """Let A and B acknowledge a write, and then B and C go on from an old copy of B's disk."""
    cluster = Cluster(directory)
    cluster.allows_server_halts = True
    cluster.ask("SET order open")
    cluster.run(1)
    cluster.stop("BC")
    shutil.copy(directory / "B.state", directory / "snapshot")
    cluster.start("B")
    cluster.run_until_serving()
    for _ in range(lost_writes):
        cluster.ask("SET order paid")
    cluster.run(1)
    cluster.cut_off = {"A"}
    cluster.stop("B" if is_a_running else "AB")
    (directory / "snapshot").replace(directory / "B.state")
    (directory / "B.lock").unlink()
    cluster.start("BC")
    cluster.run_until_serving()
    for _ in range(30):
        cluster.ask("SET order cancelled")
    cluster.run(5)
    return cluster


def bring_a_back(cluster: Cluster) -> None:
    cluster.cut_off = set()
    if "A" not in cluster.servers:
        cluster.start("A")
    cluster.run(10)


def stored_order(cluster: Cluster) -> Any:
    """Return the order in the state file of A, which is what an operator would copy."""
    cluster.stop("A")
    (cluster.directory / "A.dismissed").unlink()
    cluster.cut_off = {"A"}
    cluster.start("A")
    read = cluster.server.read_stale(("GET", "order"))
    assert read is not None
    return read.result


@pytest.mark.parametrize("is_a_running", [False, True], ids=["restarted", "cut off"])
@pytest.mark.parametrize("gets_snapshot", [False, True], ids=["links", "snapshot"])
def test_a_server_halts_before_a_catch_up_overwrites_the_last_copy(
    tmp_path: Path, gets_snapshot: bool, is_a_running: bool
) -> None:
    cluster = lose_a_write(tmp_path, is_a_running=is_a_running)
    if gets_snapshot:
        cluster.discard_recent_links()

    bring_a_back(cluster)

    assert [*cluster.halted] == ["A"]
    assert "an old copy of a disk" in cluster.halted["A"]
    assert stored_order(cluster) == "paid"


@pytest.mark.parametrize("restarted", "BC")
def test_one_peer_with_the_digest_keeps_a_snapshot_out(tmp_path: Path, restarted: str) -> None:
    cluster = lose_a_write(tmp_path)
    cluster.stop(restarted)
    cluster.start(restarted)
    cluster.run(3)
    cluster.discard_recent_links()

    bring_a_back(cluster)

    assert [*cluster.halted] == ["A"]
    assert stored_order(cluster) == "paid"


@pytest.mark.parametrize("absent", ["", "B", "C"])
def test_a_server_that_is_ahead_with_the_last_copy_halts_no_other(
    tmp_path: Path, absent: str
) -> None:
    cluster = lose_a_write(tmp_path, is_a_running=True, lost_writes=100)

    cluster.cut_off = set(absent)
    cluster.run(10)
    bring_a_back(cluster)

    assert [*cluster.halted] == ["A"]
    for uid in "BC":
        read = cluster.servers[uid].read_stale(("GET", "order"))
        assert read is not None
        assert read.result == "cancelled"
    assert stored_order(cluster) == "paid"


@pytest.mark.parametrize("is_restored", [False, True])
def test_a_server_that_has_halted_does_not_start_with_that_state(
    tmp_path: Path, is_restored: bool
) -> None:
    cluster = lose_a_write(tmp_path)
    bring_a_back(cluster)
    cluster.stop("A")
    cluster._option_overrides = {"is_restored": is_restored}  # noqa: SLF001

    for _ in range(2):
        with pytest.raises(StorageError, match=r"old copy of a disk.*First copy.*A\.dismissed"):
            cluster.start("A")


def test_a_server_that_has_halted_rejoins_without_its_state(tmp_path: Path) -> None:
    cluster = lose_a_write(tmp_path)
    bring_a_back(cluster)
    cluster.stop("A")
    (tmp_path / "A.state").unlink()

    for _ in range(2):
        cluster.start("A")
        cluster.run_until_serving()
        assert cluster.ask("GET order", "A") == "cancelled"
        cluster.stop("A")


@pytest.mark.parametrize("peers_have_digest", [False, True])
def test_a_server_with_the_right_state_catches_up(peers_have_digest: bool) -> None:
    cluster = Cluster()
    cluster.ask("SET order open")
    cluster.run(1)
    cluster.stop("A")
    cluster.run_until_serving()
    cluster.ask("SET order paid")
    cluster.run(1)
    if not peers_have_digest:
        cluster.stop("BC")
        cluster.start("BC")
        cluster.run_until_serving()

    cluster.start("A")
    cluster.run(cluster.config.settings.catch_up_seconds / 2)
    was_quick = cluster.server.instance == cluster.servers["B"].instance
    cluster.run(1)

    assert was_quick == peers_have_digest
    assert cluster.server.instance == cluster.servers["B"].instance
