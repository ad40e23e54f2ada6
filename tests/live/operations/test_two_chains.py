"""The operator's commands while a cluster and its restored copy both run, as in a drill."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner
from harness.live.cluster import WAIT_SECONDS_MAX
from harness.live.resizable_cluster import ResizableCluster

from multipaxos import cli
from multipaxos.cli.cluster_access import liveness_probes
from multipaxos.instruments.cli.server_harness import wait_until

# "forked" speeds up subprocesses: they are forked from a process that has done the imports.
pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ResizableCluster]:
    """Yield A, and B with a restored copy of A's state. They do not know of each other."""
    # The servers run the key-value state machine ("dictionary").
    cluster = ResizableCluster(tmp_path, "AB", "--state-machine", "dictionary", "--elect-master")
    try:
        cluster.start("A", config_uids="A")
        assert cluster.run_cli("backup", str(tmp_path / "first"), config_uids="A")[0] == 0
        options = [f"--config={cluster.write_config_for('B')}", f"--state-dir={tmp_path / 'state'}"]
        restored = CliRunner().invoke(cli.main, ["restore", str(tmp_path / "first"), "B", *options])
        assert restored.exit_code == 0, restored.output
        cluster.start("B", config_uids="B")
        yield cluster
    finally:
        cluster.close()


def test_using_a_restored_test_cluster_does_not_mark_production_obsolete(
    cluster: ResizableCluster,
) -> None:
    """The operator gives the restored server's address, but uses production's configuration."""
    restored_address = str(cluster.servers["B"].client)
    code, _ = cluster.run_cli("set", "key", "drill", "--via", restored_address, config_uids="A")
    assert code == 0

    code, output = cluster.run_cli("set", "key", "real", config_uids="A")

    assert code == 0, output


def test_an_obsolete_chain_is_backed_up_only_on_request(cluster: ResizableCluster) -> None:
    """A nightly job must not replace the last good backup with obsolete data."""
    file = cluster.directory / "nightly"
    assert cluster.run_cli("set", "key", "new", "--via", "B", config_uids="AB")[0] == 0

    assert "with 1 entry" in cluster.run_cli("backup", str(file), config_uids="AB")[1]
    good_backup = file.read_bytes()
    cluster.processes["B"].kill()

    # With --stale, a server's local state is backed up without a quorum.
    for options in ([], ["--stale"]):
        code, output = cluster.run_cli("backup", str(file), "--force", *options, config_uids="AB")
        assert (code, "the chain of A was given up" in output) == (1, True)
    assert file.read_bytes() == good_backup
    _, output = cluster.run_cli("backup", str(file), "--force", "--via=A", config_uids="AB")
    assert "with 0 entries" in output


def test_restore_needs_force_or_copy_while_the_old_cluster_has_a_quorum(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The ``.former`` file lists production as former members, as after ``setup --remove``."""
    monkeypatch.setattr(liveness_probes, "PROBE_ATTEMPTS", 100)  # A busy machine answers late.
    cluster = ResizableCluster(tmp_path, "ABCD", "--state-machine", "dictionary", "--elect-master")
    restore_config = cluster.write_config_for("D")
    backup = str(tmp_path / "monday")

    def restore(folder: str, *options: str, former: str = "ABC") -> str:
        peers = (f"{cluster.servers[uid].peer}\n" for uid in former)
        restore_config.with_suffix(".former").write_text("".join(peers))
        path_options = [f"--config={restore_config}", f"--state-dir={tmp_path / folder}"]
        return (
            CliRunner().invoke(cli.main, ["restore", backup, "D", *path_options, *options]).output
        )

    try:
        for uid in "ABC":
            cluster.start_without_waiting(uid, config_uids="ABC")
        assert cluster.run_cli("set", "key", "real", config_uids="ABC")[0] == 0
        assert cluster.run_cli("backup", backup, config_uids="ABC")[0] == 0

        assert "the old cluster still runs" in restore("state")
        # A is not a majority, but reports that it reaches one, unless the machine just stalled.
        assert wait_until(
            lambda: "the old cluster still runs" in restore("unused", former="A"),
            seconds=WAIT_SECONDS_MAX,
        )
        assert restore("unused", "--force").startswith("done")
        assert "is a copy" in restore("state", "--copy")
        cluster.start("D", config_uids="D")
        assert "real" in cluster.run_cli("get", "key", config_uids="D")[1]
        assert cluster.run_cli("set", "key", "drill", "--via", "D", config_uids="ABCD")[0] == 0

        assert "real" in cluster.run_cli("get", "key", "--via", "A", config_uids="ABCD")[1]
        for uid in "BCD":
            cluster.processes[uid].kill()
        assert wait_until(lambda: restore("unused").startswith("done"), seconds=WAIT_SECONDS_MAX)
    finally:
        cluster.close()
