"""
Tests the checks that ``multipaxos restore`` makes before any server runs.

The restored chain replaces the old chain and stops its servers, unless ``--copy`` asks for an
independent clone. So the command first probes the former servers, listed in ``cluster.former``.
"""

import os
from hashlib import sha256
from pathlib import Path

import pytest
from click.testing import CliRunner, Result
from harness.virtual.cluster import Cluster
from msgspec import structs
from tests.runtime.test_backup_file import SMALL_STATE, make_backup

from multipaxos.cli import main
from multipaxos.cli.cluster_access import liveness_probes
from multipaxos.client import AuthenticationError
from multipaxos.configuration.address import Address
from multipaxos.configuration.advice import JOIN_CLUSTER_NAME
from multipaxos.configuration.config import Config, built_in_config
from multipaxos.configuration.user_editions import with_new_stamp
from multipaxos.instruments.cli.server_harness import loopback_servers, write_config
from multipaxos.machines.dictionary import Dictionary
from multipaxos.runtime.operations.restore import load_backup_file
from multipaxos.runtime.peers.removal_notices import RemovalNotice
from multipaxos.runtime.storage.backup_file import trailer_line


@pytest.fixture
def config(tmp_path: Path) -> Path:
    """Return the configuration of a cluster that does not run."""
    path = tmp_path / "cluster.toml"
    write_config(path, Config(cluster="new", servers=loopback_servers("ABC")))
    return path


def restore(config: Path, backup: Path, uid: str, *options: str) -> Result:
    """Restore *backup* on the server *uid*."""
    state = str(config.parent / "state")
    arguments = ["restore", str(backup), uid, "--config", str(config), "--state-dir", state]
    return CliRunner().invoke(main, [*arguments, *options])


def test_only_one_server_may_be_given_the_backup(config: Path, tmp_path: Path) -> None:
    """A second server could be given a different backup."""
    backup = tmp_path / "monday"
    backup.write_bytes(make_backup(SMALL_STATE))

    restored = restore(config, backup, "B")
    second = restore(config, backup, "A")

    assert restored.exit_code == 0, restored.output
    assert "Now start all servers of cluster new" in restored.output
    assert f"B with --state-dir {tmp_path / 'state'}, the others without state" in restored.output
    assert (tmp_path / "state" / "B.backup").read_bytes() == backup.read_bytes()
    assert second.exit_code == 2
    assert "Server B was already given a backup" in second.output


@pytest.mark.parametrize(
    "content", [b"", b"# notes\n", make_backup(SMALL_STATE)[:-5]], ids=["empty", "text", "cut"]
)
def test_a_broken_backup_leaves_nothing_behind(
    config: Path, tmp_path: Path, content: bytes
) -> None:
    backup = tmp_path / "monday"
    backup.write_bytes(content)

    refused = restore(config, backup, "B")

    assert refused.exit_code == 1
    assert refused.output.startswith(f"{backup} cannot be used: it is ")
    assert list((tmp_path / "state").iterdir()) == []


def test_root_restores_for_the_owner_of_the_directory(config: Path, tmp_path: Path) -> None:
    """On a real host, the directory belongs to the service's user."""
    (tmp_path / "monday").write_bytes(make_backup(SMALL_STATE))
    (tmp_path / "state").mkdir(0o700)
    owner = os.geteuid() or 4242
    os.chown(tmp_path / "state", owner, -1)

    restore(config, tmp_path / "monday", "B")

    assert (tmp_path / "state/B.backup").stat().st_uid == owner


def test_a_server_that_requires_a_login_counts_as_running(
    config: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A server's host has no client password with which to request the status."""
    monkeypatch.setattr(
        "multipaxos.cli.restore.fetch_target_statuses", lambda _: {"A": AuthenticationError()}
    )

    assert "Server A is running" in restore(config, Path("monday"), "B").output


def test_a_backup_of_a_later_release_is_refused(config: Path, tmp_path: Path) -> None:
    """Otherwise the operator would find out only when the server does not start."""
    content = make_backup(SMALL_STATE).replace(b'"version":2', b'"version":99')
    *lines, _ = content.splitlines(keepends=True)
    backup = tmp_path / "monday"
    backup.write_bytes(b"".join([*lines, trailer_line(sha256(b"".join(lines)).hexdigest())]))

    refused = restore(config, backup, "B")

    assert refused.exit_code == 1
    assert "it holds version 99 of the state machine dictionary" in refused.output
    assert list((tmp_path / "state").iterdir()) == []


def test_a_server_that_has_a_state_keeps_it(config: Path, tmp_path: Path) -> None:
    backup = tmp_path / "monday"
    backup.write_bytes(make_backup(SMALL_STATE))
    (tmp_path / "state").mkdir(mode=0o700)
    (tmp_path / "state" / "B.sqlite3").write_bytes(b"state")

    refused = restore(config, backup, "B")

    assert refused.exit_code == 2
    assert "Server B already has a state" in refused.output
    assert not (tmp_path / "state" / "B.backup").exists()


def test_servers_that_have_waited_for_a_new_cluster_take_a_backup(
    config: Path, tmp_path: Path
) -> None:
    """Their error advises a restore, and by then each has saved a state without a chain."""
    (backup := tmp_path / "monday").write_bytes(make_backup(SMALL_STATE))
    options = {"state": "dictionary", "why_not_to_found": lambda: "not asked"}
    with Cluster(tmp_path / "state", starts=False, options=options) as cluster:
        cluster.start("ABC")
        cluster.run(5)
        assert "Stop it first" in restore(config, backup, "B").output
        cluster.stop("B")

        assert restore(config, backup, "B").exit_code == 0
        cluster.start("B")
        cluster.run_until_serving()

        assert cluster.ask("DBSIZE") > 0
        cluster.stop("ABC")
    assert "already has a state" in restore(config, backup, "B").output


def test_the_latest_restore_decides_between_copy_and_replacement(
    config: Path, tmp_path: Path
) -> None:
    """An operator who has forgotten --copy repeats the command."""
    (backup := tmp_path / "monday").write_bytes(make_backup(SMALL_STATE))

    for options, name, message in (
        ([], "B.backup", "replaces"),
        (["--copy"], "B.copy", "a copy"),
    ) * 2:
        assert message in restore(config, backup, "B", *options).output
        assert [path.name for path in (tmp_path / "state").iterdir()] == [name]


def test_an_unreadable_list_of_former_servers_is_refused(config: Path, tmp_path: Path) -> None:
    """Without the list, it is unknown which servers the restore would stop."""
    (backup := tmp_path / "monday").write_bytes(make_backup(SMALL_STATE))
    config.with_suffix(".former").symlink_to("gone")

    refused = restore(config, backup, "B")

    assert (refused.exit_code, "cluster.former" in refused.output) == (2, True)


@pytest.mark.parametrize(
    "users_version, options, code", [(6, "", 2), (7, "", 0), (6, "--force", 0), (6, "--copy", 0)]
)
def test_a_users_file_older_than_the_backup_is_refused(
    config: Path, tmp_path: Path, users_version: int, options: str, code: int
) -> None:
    """The new chain takes its users from the file, whose version stamp is a timestamp."""
    # The backup's rules record version 7 of the users file.
    rules_with_users = b'"rules":{"users_number":7,"users_digest":1,'
    content = make_backup(SMALL_STATE).replace(b'"rules":{', rules_with_users)
    *lines, _ = content.splitlines(keepends=True)
    backup = tmp_path / "monday"
    users = tmp_path / "users.toml"
    backup.write_bytes(b"".join([*lines, trailer_line(sha256(b"".join(lines)).hexdigest())]))
    users.write_text(
        with_new_stamp("[users.leaver]\n", old_text="", now_milliseconds=users_version)
    )
    users.chmod(0o600)
    config.write_text(f'users_file = "users.toml"\n{config.read_text()}')

    result = restore(config, backup, "B", *options.split())

    assert result.exit_code == code, result.output
    assert ("a removed user could return" in result.output) == bool(code)


# A probed server replies with its chain, that chain's predecessor ("succeeds"), its position, and
# the members' births.
REPLY_WITH_QUORUM = RemovalNotice(
    cluster="main", chain="old", succeeds="", link=5, births=("a", "b", "c")
)
REPLY_WITHOUT_QUORUM = structs.replace(REPLY_WITH_QUORUM, lacks_majority=True)


@pytest.mark.parametrize(
    "replies, may_decide",
    [
        ([], False),
        ([REPLY_WITHOUT_QUORUM], False),
        ([structs.replace(REPLY_WITH_QUORUM, chain="unrelated")], False),
        ([REPLY_WITH_QUORUM], True),
        ([None], True),
        ([REPLY_WITHOUT_QUORUM, REPLY_WITHOUT_QUORUM], True),
    ],
)
def test_old_servers_count_as_inactive_only_if_a_minority_that_reports_no_quorum(
    monkeypatch: pytest.MonkeyPatch, replies: list[RemovalNotice | None], may_decide: bool
) -> None:
    """Release 0.7.0 reports no lost quorum, a hung server is silent, and two may reconnect."""
    running = {Address(host="old", port=port): reply for port, reply in enumerate(replies, 1)}
    monkeypatch.setattr(liveness_probes, "accepts_connections", lambda _: True)
    monkeypatch.setattr(liveness_probes, "_probe_peer", lambda _, peer: running[peer])

    active_peers = liveness_probes.possibly_active_peers(built_in_config(), [*running], "old")

    assert bool(active_peers) == may_decide


def test_advice_for_join_mentions_no_server_options(config: Path, tmp_path: Path) -> None:
    """``multipaxos.join()`` starts a server from a program, without command-line options."""
    write_config(config, Config(cluster=JOIN_CLUSTER_NAME, servers=loopback_servers("ABC")))
    backup = tmp_path / "monday"
    backup.write_bytes(make_backup(SMALL_STATE))

    restored = restore(config, backup, "B").output
    (tmp_path / "state/B.state").touch()
    refused = restore(config, backup, "B").output
    unlisted = CliRunner().invoke(main, ["members", "add", "D", "--config", str(config)]).output

    assert "B with the directory" in restored
    assert "with MULTIPAXOS_STATE_DIR" in refused
    assert "deploy a list" in unlisted
    assert "--state-dir" not in restored + refused


@pytest.mark.parametrize(
    "age_seconds, options, message, restored_time",
    [
        (-60, (), None, 8),
        (1, (), None, 8),
        (60, (), "1 key has expired since the backup. To keep such keys, repeat", 67),
        (60, ("--keep-expired",), "1 key has expired since the backup. The new cluster keeps", 8),
    ],
)
def test_a_restore_counts_the_age_of_the_backup(
    config: Path,
    monkeypatch: pytest.MonkeyPatch,
    age_seconds: int,
    options: tuple[str, ...],
    message: str | None,
    restored_time: int,
) -> None:
    """The backup's time is 8 s, and its key "b" expires at 9 s."""
    backup = config.parent / "monday"
    monkeypatch.setattr("time.time_ns", lambda: 10**18)
    backup.write_bytes(make_backup(SMALL_STATE))
    monkeypatch.setattr("time.time_ns", lambda: 10**18 + age_seconds * 10**9)
    restore(config, backup, "B", "--keep-expired")  # The next restore replaces this choice.

    restored = restore(config, backup, "B", *options)

    loaded = load_backup_file(config.parent / "state" / "B.backup", Dictionary())
    assert loaded is not None
    assert loaded.snapshot.time == restored_time * 10**6
    assert message in restored.output if message else "expired" not in restored.output


def test_a_backup_without_a_valid_time_is_refused(config: Path) -> None:
    backup = config.parent / "monday"
    backup.write_bytes(make_backup(SMALL_STATE).replace(b'"taken_at":"', b'"taken_at":"x'))

    refused = restore(config, backup, "B")

    assert refused.exit_code == 1
    assert "is not a time" in refused.output
