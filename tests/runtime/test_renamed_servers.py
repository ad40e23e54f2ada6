"""A server founds no empty cluster beside data that none of its peers uses."""

import shutil
from dataclasses import replace
from hashlib import sha256
from pathlib import Path

import pytest
from harness.virtual.cluster import Cluster
from tests.runtime.test_older_states import unpack

from multipaxos.runtime.ports import NotStartedError
from multipaxos.runtime.serving.backups import backup_chunks
from multipaxos.runtime.storage.backup_file import trailer_line

pytestmark = pytest.mark.slow


def cluster_of(uids: str, directory: Path) -> Cluster:
    """Return a cluster whose configuration calls the servers *uids*. None runs yet."""
    cluster = Cluster(directory, uids="ABC"[: len(uids)], starts=False)
    servers = zip(uids, cluster.config.servers.values(), strict=True)
    renamed = {uid: replace(server, uid=uid) for uid, server in servers}
    cluster.config = replace(cluster.config, servers=renamed)
    return cluster


def run_and_stop(uids: str, directory: Path, command: str) -> object:
    with cluster_of(uids, directory) as cluster:
        cluster.start(uids)
        cluster.run_until_serving()
        return cluster.ask(command)


def test_a_lone_server_with_a_new_name_does_not_start(tmp_path: Path) -> None:
    run_and_stop("A", tmp_path, "INCR invoice")

    with pytest.raises(NotStartedError, match=r"A\.state is the state of A.*its old name back"):
        cluster_of("X", tmp_path).start("X")

    assert run_and_stop("A", tmp_path, "INCR invoice") == 2
    (tmp_path / "A.state").rename(tmp_path / "put-aside.state")
    assert run_and_stop("X", tmp_path, "INCR invoice") == 1


@pytest.mark.parametrize("name", ["sample-sqlite", "sample-json"])
def test_a_state_in_an_earlier_format_counts_too(tmp_path: Path, name: str) -> None:
    unpack("0.14.0-formats", tmp_path)

    with pytest.raises(NotStartedError, match="is the state of A"):
        cluster_of("X", tmp_path / name).start("X")


def test_files_of_other_programs_do_not_count(tmp_path: Path) -> None:
    for name in ("deno.json", "deno.lock", "db.sqlite3", "logrotate.state", "logrotate.lock"):
        (tmp_path / name).write_text("{}")
    (tmp_path / "folder.state").mkdir()

    assert run_and_stop("X", tmp_path, "INCR invoice") == 1


def test_renamed_servers_stop_instead_of_founding_and_again_after_a_restart(tmp_path: Path) -> None:
    run_and_stop("ABC", tmp_path, "INCR invoice")
    cluster = cluster_of("XYZ", tmp_path)
    cluster.allows_server_halts = True

    for _ in ("start", "restart"):
        cluster.stop("XYZ")
        cluster.start("XYZ")
        cluster.run(30)

        assert "A.state is the state of A" in " ".join(cluster.halted.values())
        assert not any(server.replica.chain_id for server in cluster.servers.values())


def test_servers_that_have_swapped_their_names_found_nothing(tmp_path: Path) -> None:
    """Each server has its own directory, with the state of another server of the configuration."""
    run_and_stop("ABC", tmp_path / "old", "INCR invoice")
    cluster = cluster_of("ABC", tmp_path)
    cluster.allows_server_halts = True
    for uid, old_name in zip("ABC", "BCA", strict=True):
        cluster.directory = tmp_path / uid
        cluster.directory.mkdir(mode=0o700)
        shutil.copy(tmp_path / f"old/{old_name}.state", cluster.directory)
        cluster.start(uid)

    cluster.run(30)

    assert "B.state is the state of B" in cluster.halted["A"]
    assert not any(server.replica.chain_id for server in cluster.servers.values())


def test_a_state_without_a_chain_does_not_count(tmp_path: Path) -> None:
    with cluster_of("ABC", tmp_path) as cluster:
        cluster.start("A")
        cluster.run(1)
    assert (tmp_path / "A.state").exists()

    assert run_and_stop("X", tmp_path, "INCR invoice") == 1


def test_a_server_does_not_vote_for_the_empty_cluster_that_others_found(tmp_path: Path) -> None:
    """Z never hears from Y, so it cannot know that no server has a chain."""
    run_and_stop("A", tmp_path / "old", "INCR invoice")
    cluster = cluster_of("XYZ", tmp_path / "new")
    cluster.allows_server_halts = True
    cluster.blocked = {("Y", "Z")}
    cluster.start("XY")
    shutil.copy(tmp_path / "old/A.state", cluster.directory)

    cluster.start("Z")
    cluster.run(30)

    assert not any(server.replica.chain_id for server in cluster.servers.values())
    cluster.blocked = set()
    cluster.run_until(lambda: "Z" in cluster.halted)


def test_a_server_joins_a_cluster_beside_the_state_of_a_former_one(tmp_path: Path) -> None:
    run_and_stop("XYZ", tmp_path, "INCR invoice")
    run_and_stop("A", tmp_path / "former", "PING")
    shutil.copy(tmp_path / "former/A.state", tmp_path)
    (tmp_path / "Z.state").unlink()

    assert run_and_stop("XYZ", tmp_path, "INCR invoice") == 2


@pytest.mark.parametrize("uids", ["X", "XYZ"])
def test_a_restore_gives_servers_new_names(tmp_path: Path, uids: str) -> None:
    with Cluster(tmp_path) as old:
        old.ask("INCR invoice")
        old.run(1)
        backup = b"".join(backup_chunks(old.server.replica, chunk_characters=10**6))
    trailer = trailer_line(sha256(backup).hexdigest())
    (tmp_path / f"{uids[-1]}.backup").write_bytes(backup + trailer)

    assert run_and_stop(uids, tmp_path, "INCR invoice") == 2
