"""Backups of real servers, by the commands that an operator types."""

import json
import shutil
import threading
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from tests.live.cluster import UIDS, WAIT_SECONDS_MAX, LiveCluster, keeping

from multipaxos import Chosen, connect
from multipaxos.cli import main
from multipaxos.instruments.cli.processes import wait_until
from multipaxos.recipes import Lock

pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]
KEYS = [f"key-{number}" for number in range(20)]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    """Three servers with a dictionary."""
    with keeping(tmp_path_factory.mktemp("backups"), "dictionary") as cluster:
        yield cluster


def run(cluster: LiveCluster, *arguments: str) -> Result:
    """Run a command on *cluster*."""
    return CliRunner().invoke(main, [*arguments, "--config", str(cluster.config_path)])


def entries_in(text: str) -> dict[str, str]:
    """Return the entries of a backup."""
    _, *entries, _ = map(json.loads, text.splitlines())
    return dict(entries)


def test_a_backup_is_consistent_during_writes(cluster: LiveCluster, tmp_path: Path) -> None:
    """All keys are always written together, so a copy with two of their states would show."""
    done, acknowledged = threading.Event(), 0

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
            taken = run(cluster, "backup", str(path), "--json", "--timeout", "60")

            assert taken.exit_code == 0, taken.output
            found = entries_in(path.read_text())
            if found or before:
                (held,) = {found[key] for key in KEYS}
                assert int(held) >= before
    finally:
        done.set()
        writer.join()


def test_a_backup_can_be_written_and_inspected(cluster: LiveCluster, tmp_path: Path) -> None:
    """It overwrites nothing unasked, prints only errors if quiet, and can go to a pipe."""
    path = tmp_path / "copy"
    with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
        store.set("ending", "soon", expires_seconds=3600)

    assert run(cluster, "backup", str(path), "--quiet").output == ""
    first = path.read_bytes()
    again = run(cluster, "backup", str(path))
    assert again.exit_code == 2
    assert "replace it with --force" in again.output
    assert path.read_bytes() == first
    assert run(cluster, "backup", str(path), "--force").exit_code == 0
    piped = run(cluster, "backup", "-", "--quiet")
    assert "ending" in entries_in(piped.stdout)
    assert list(tmp_path.iterdir()) == [path]

    told = json.loads(CliRunner().invoke(main, ["inspect", str(path), "--json"]).stdout)
    assert told["cluster"] == "live"
    assert told["ending"] == 1
    path.write_bytes(path.read_bytes()[:-30])
    torn = CliRunner().invoke(main, ["inspect", str(path)])
    assert torn.exit_code == 1
    assert "truncated" in torn.output


def test_clients_commands_and_backups_know_databases(cluster: LiveCluster, tmp_path: Path) -> None:
    """A URL names one. Locks and watches of the same name in two of them do not meet."""
    url, path = f"redis://{cluster.addresses.split(',')[0]}", str(tmp_path / "copy")
    connecting = partial(connect, timeout_seconds=WAIT_SECONDS_MAX)
    with connecting(f"{url}/1") as one, connecting(cluster.config_path, database=2) as two:
        with Lock(one, key="lock"), Lock(two, key="lock"), two.watch("k") as changes:
            one.set("k", "first")
            run(cluster, "set", "k", "second", "--via", f"{url}/2", "--timeout", "60")

            assert next(change for change in changes if change.value).value == "second"
        run(cluster, "backup", path, "--timeout", "60")

        told = CliRunner().invoke(main, ["inspect", path]).output
        assert f"{one.size()} in database 1, {two.size()} in database 2" in told
    assert "from 0 to 15, not 16" in run(cluster, "get", "k", "--via", f"{url}/16").output


def test_inspect_distinguishes_a_state_file_from_a_backup(cluster: LiveCluster) -> None:
    """People copy these files by habit; the error says what to do instead."""
    found = CliRunner().invoke(main, ["inspect", str(cluster.state_directory / "A.state")])

    assert found.exit_code == 1
    assert "the state of server A of cluster live" in found.output
    assert "use 'multipaxos backup'" in found.output


def test_a_new_cluster_begins_with_a_backup(cluster: LiveCluster, tmp_path: Path) -> None:
    """One server is given it, and all have it; a cluster that has data refuses it."""
    path = tmp_path / "copy"
    with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
        old = store.execute("SET", "greeting", "hello")
        assert isinstance(old, Chosen)
        store.set("ending", "soon", expires_seconds=3600)
    assert run(cluster, "backup", str(path), "--quiet").exit_code == 0

    refused = run(cluster, "restore", str(path), "B", "--state-dir", str(tmp_path / "other"))
    assert refused.exit_code == 2
    assert "Cluster live already has data" in refused.output

    new, restored_at = LiveCluster(tmp_path, master=True), time.time_ns() // 1000
    given = run(new, "restore", str(path), "B", "--state-dir", str(new.state_directory))
    assert given.exit_code == 0, given.output
    try:
        new.start(*UIDS, options=["--state", "dictionary", "--quiet"])
        new.wait_until_all_vote(*UIDS)
        with connect(new.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
            assert store.get("greeting") == "hello"
            left_seconds = store.seconds_left("ending")
            assert left_seconds is not None
            assert 3000 < left_seconds <= 3600
            with store.watch("greeting", from_link=old.link) as watch:
                assert next(watch).missed
            again = store.execute("SET", "greeting", "again")
        assert isinstance(again, Chosen)
        assert again.link > restored_at
        assert new.status("A")["chain"] != cluster.status("A")["chain"]
    finally:
        new.end()


@pytest.mark.parametrize("is_told", [False, True], ids=["by the alarm", "by --restored"])
def test_restored_files_of_a_single_server_are_noticed(
    cluster: LiveCluster, tmp_path: Path, is_told: bool
) -> None:
    """It joins anew, and says so on standard error, though it was to be quiet."""
    options = ["--state", "dictionary", "--quiet"]
    cluster.kill("C")
    copies = [
        shutil.copy(path, tmp_path / path.name) for path in cluster.state_directory.glob("C.*")
    ]
    cluster.start("C", options=options)
    with connect(cluster.addresses, timeout_seconds=WAIT_SECONDS_MAX) as store:
        for number in range(100):
            store.set("key", str(number))
        link = cluster.status("A")["link"]
        cluster.wait("C", lambda status: status.get("link", 0) >= link)
        cluster.kill("C")
        for copy in copies:
            # With the option, even the lock file's objection does not count.
            if not (is_told and Path(copy).suffix == ".lock"):
                shutil.copy(copy, cluster.state_directory)

        cluster.start("C", options=[*options, *["--restored"] * is_told])

        said = "it was started with --restored" if is_told else "has heard of a later save"
        assert wait_until(
            lambda: any(said in line for line in cluster.processes["C"].lines),
            seconds=WAIT_SECONDS_MAX,
        )
        cluster.wait_until_all_vote("C")
        assert store.get("key") == "99"
