"""Tests of ``multipaxos backup``, ``inspect`` and ``restore``, against real servers."""

import json
import shutil
import threading
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from harness.live.cluster import UIDS, WAIT_SECONDS_MAX, LiveCluster, running_quiet_cluster

from multipaxos import Chosen, connect
from multipaxos.cli import main
from multipaxos.client import Client
from multipaxos.instruments.cli.server_harness import wait_until
from multipaxos.recipes import Lock

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]
KEYS = [f"key-{number}" for number in range(20)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    with running_quiet_cluster(tmp_path_factory.mktemp("backups"), "dictionary") as cluster:
        yield cluster


def run_cli(cluster: LiveCluster, *arguments: str) -> Result:
    """Run a command on *cluster*."""
    return CliRunner().invoke(main, [*arguments, "--config", str(cluster.config_path)])


def parse_backup_entries(text: str) -> dict[str, str]:
    """Return the entries of a backup."""
    _, *entries, _ = map(json.loads, text.splitlines())
    return dict(entries)


def test_a_backup_is_consistent_during_writes(cluster: LiveCluster, tmp_path: Path) -> None:
    """All keys are written together, so an inconsistent backup would have two different values."""
    done = threading.Event()
    acknowledged = 0

    def write() -> None:
        nonlocal acknowledged
        with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
            while not done.is_set():
                store.set_many(dict.fromkeys(KEYS, str(acknowledged + 1)))
                acknowledged += 1

    writer = threading.Thread(target=write)
    writer.start()
    try:
        for number in range(5):
            before = acknowledged
            path = tmp_path / str(number)
            backup = run_cli(cluster, "backup", str(path), "--json", "--timeout", "60")

            assert backup.exit_code == 0, backup.output
            entries = parse_backup_entries(path.read_text())
            if entries or before:
                (value,) = {entries[key] for key in KEYS}
                assert int(value) >= before
    finally:
        done.set()
        writer.join()


def test_a_backup_can_be_written_and_inspected(cluster: LiveCluster, tmp_path: Path) -> None:
    path = tmp_path / "copy"
    with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
        store.set("ending", "soon", expires_seconds=3600)

    assert run_cli(cluster, "backup", str(path), "--quiet").output == ""
    first = path.read_bytes()
    again = run_cli(cluster, "backup", str(path))
    assert again.exit_code == 2
    assert "replace it with --force" in again.output
    assert path.read_bytes() == first
    assert run_cli(cluster, "backup", str(path), "--force").exit_code == 0
    piped = run_cli(cluster, "backup", "-", "--quiet")
    assert "ending" in parse_backup_entries(piped.stdout)
    assert list(tmp_path.iterdir()) == [path]

    inspection = json.loads(CliRunner().invoke(main, ["inspect", str(path), "--json"]).stdout)
    assert inspection["cluster"] == "live"
    assert inspection["ending"] == 1
    path.write_bytes(path.read_bytes()[:-30])
    truncated = CliRunner().invoke(main, ["inspect", str(path)])
    assert truncated.exit_code == 1
    assert "truncated" in truncated.output


def test_a_download_that_breaks_off_leaves_the_earlier_backup(
    cluster: LiveCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "monday.backup"
    path.write_text("earlier")
    download = Client.backup

    def reconnect_after_each_chunk(client: Client, **options) -> Iterator[bytes]:
        for chunk in download(client, **options):
            yield chunk
            client.close()

    monkeypatch.setattr(Client, "backup", reconnect_after_each_chunk)

    result = run_cli(cluster, "backup", str(path), "--force")

    assert result.exit_code == 1
    assert "no backup was begun on this connection" in result.output
    assert path.read_text() == "earlier"
    assert list(tmp_path.iterdir()) == [path]


def test_clients_cli_and_backups_keep_databases_separate(
    cluster: LiveCluster, tmp_path: Path
) -> None:
    url = f"redis://{cluster.addresses.split(',')[0]}"
    path = str(tmp_path / "copy")
    connect_to = partial(connect, timeout_seconds=WAIT_SECONDS_MAX)
    with (
        connect_to(f"{url}/1") as database_1,
        connect_to(cluster.config_path, database=2) as database_2,
    ):
        with (
            Lock(database_1, key="lock"),
            Lock(database_2, key="lock"),
            database_2.watch("k") as changes,
        ):
            database_1.set("k", "first")
            # --via is the URL of the server to contact.
            run_cli(cluster, "set", "k", "second", "--via", f"{url}/2", "--timeout", "60")

            assert next(change for change in changes if change.value).value == "second"
        run_cli(cluster, "backup", path, "--timeout", "60")

        inspection = CliRunner().invoke(main, ["inspect", path]).output
        assert f"{database_1.size()} in database 1, {database_2.size()} in database 2" in inspection
    assert "from 0 to 15, not 16" in run_cli(cluster, "get", "k", "--via", f"{url}/16").output


def test_inspect_distinguishes_a_state_file_from_a_backup(cluster: LiveCluster) -> None:
    result = CliRunner().invoke(main, ["inspect", str(cluster.state_directory / "A.state")])

    assert result.exit_code == 1
    assert "the state of server A of cluster live" in result.output
    assert "use 'multipaxos backup'" in result.output


def test_a_backup_restores_into_a_new_cluster_but_not_one_with_data(
    cluster: LiveCluster, tmp_path: Path
) -> None:
    path = tmp_path / "copy"
    with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
        old_write = store.execute("SET", "greeting", "hello")
        assert isinstance(old_write, Chosen)
        store.set("ending", "soon", expires_seconds=3600)
    assert run_cli(cluster, "backup", str(path), "--quiet").exit_code == 0

    refused = run_cli(cluster, "restore", str(path), "B", "--state-dir", str(tmp_path / "other"))
    assert refused.exit_code == 2
    assert "Cluster live already has data" in refused.output

    new_cluster = LiveCluster(tmp_path, master=True)
    restored_at = time.time_ns() // 1000
    restored = run_cli(
        new_cluster, "restore", str(path), "B", "--state-dir", str(new_cluster.state_directory)
    )
    assert restored.exit_code == 0, restored.output
    try:
        new_cluster.start(*UIDS, options=["--state-machine", "dictionary", "--quiet"])
        new_cluster.wait_until_serving(*UIDS)
        with connect(new_cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
            assert store.get("greeting") == "hello"
            left_seconds = store.seconds_left("ending")
            assert left_seconds is not None
            assert 3000 < left_seconds <= 3600
            with store.watch("greeting", from_link=old_write.link, yield_missed=True) as watch:
                assert next(watch).missed  # The watch reports a gap in the changes.
            again = store.execute("SET", "greeting", "again")
        assert isinstance(again, Chosen)
        # A restored chain numbers its links from the time of the restore, in microseconds.
        assert again.link > restored_at
        assert new_cluster.status("A")["chain"] != cluster.status("A")["chain"]
    finally:
        new_cluster.close()


@pytest.mark.parametrize("has_restored_flag", [False, True], ids=["by detection", "by --restored"])
def test_a_server_whose_disk_was_rolled_back_logs_it_and_rejoins(
    cluster: LiveCluster, tmp_path: Path, has_restored_flag: bool
) -> None:
    options = ["--state-machine", "dictionary", "--quiet"]
    cluster.kill("C")
    copies = [
        shutil.copy(path, tmp_path / path.name) for path in cluster.state_directory.glob("C.*")
    ]
    cluster.start("C", options=options)
    with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
        for number in range(100):
            store.set("key", str(number))
        link = cluster.status("A")["link"]
        cluster.wait_for_status("C", lambda status: status.get("link", 0) >= link)
        cluster.kill("C")
        for copy in copies:
            # Keep the newer lock file, which reveals the rollback: --restored must override it.
            if not (has_restored_flag and Path(copy).suffix == ".lock"):
                shutil.copy(copy, cluster.state_directory)

        if has_restored_flag:
            cluster.start("C", options=[*options, "--restored"])
            expected_log_text = "it was started with --restored"
        else:
            cluster.start("C", options=options)
            expected_log_text = "has seen a later save"

        assert wait_until(
            lambda: any(expected_log_text in line for line in cluster.processes["C"].lines),
            seconds=WAIT_SECONDS_MAX,
        )
        cluster.wait_until_serving("C")
        assert store.get("key") == "99"
