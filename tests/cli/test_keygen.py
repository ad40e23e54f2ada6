"""``multipaxos keygen``: a key in a file that only its owner can read, and its changes."""

import os
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from tests.cli.fake import LoopbackCluster

from multipaxos.cli import main
from multipaxos.configuration.cluster_key import ClusterKey, Keys, names_of, read_keys, written

OLD, NEW = ClusterKey(b"o" * 32), ClusterKey(b"n" * 32)


def keygen(*arguments: object) -> Any:
    """Run the command."""
    return CliRunner().invoke(main, ["keygen", *map(str, arguments)])


def saved(directory: Path, *keys: ClusterKey | None) -> Path:
    """Return a file with *keys*."""
    path = directory / "cluster.key"
    path.write_text(written(keys))
    path.chmod(0o640)
    return path


@pytest.mark.parametrize("is_running", [False, True], ids=["new", "running"])
def test_a_new_key_file_is_private_to_its_owner(tmp_path: Path, *, is_running: bool) -> None:
    """Whatever the umask; only the key's name is printed."""
    path = tmp_path / "cluster.key"

    done = keygen(path, *["--running"] * is_running)

    *others, key = read_keys(path)
    assert key is not None
    assert others == [None] * is_running
    assert done.exit_code == 0, done.output
    assert path.stat().st_mode & 0o777 == 0o600
    assert f"holds key {key.name}." in done.output
    assert ("unencrypted messages are refused" in done.output) == is_running
    assert key.secret.hex() not in done.output


def test_an_existing_file_is_never_overwritten(tmp_path: Path) -> None:
    """A lost key would lock the servers out."""
    path = tmp_path / "cluster.key"
    path.write_text("precious")

    done = keygen(path)

    assert done.exit_code == 2
    assert "already exists: name a new file, or change its key with --next" in done.output
    assert path.read_text() == "precious"


def test_an_unwritable_path_gets_a_clear_error(tmp_path: Path) -> None:
    """It includes the system's reason."""
    done = keygen(tmp_path / "none" / "cluster.key")

    assert done.exit_code == 2
    assert "cannot be written" in done.output
    assert "No such file or directory" in done.output


@pytest.mark.parametrize("before", [(None, NEW), (OLD, NEW), (OLD,)], ids=["first", "end", "begin"])
def test_rotation_proceeds_once_all_servers_have_the_newest_key(
    register: LoopbackCluster, tmp_path: Path, before: Keys
) -> None:
    """First a key comes, then the old one goes; the file stays readable for the same users."""
    path = saved(tmp_path, *before)
    change = ("--next", "--config", register.config_path)
    for server in register.by_uid.values():
        server.status["cluster_keys"] = names_of(before)

    register.by_uid["C"].status["cluster_keys"] = ["unsealed"]
    early = keygen(path, *change)
    kept = read_keys(path)
    register.by_uid["C"].status["cluster_keys"] = names_of(before)
    done = keygen(path, *change)

    after = read_keys(path)
    assert early.exit_code == 1
    assert "Nothing was done: C would be locked out, without key " in early.output
    assert kept == before
    assert done.exit_code == 0, done.output
    assert after[0] == before[-1]
    assert len(after) == (2 if len(before) == 1 else 1)
    assert ("--next, after which key" in done.output) == (len(after) == 2)
    assert path.stat().st_mode & 0o777 == 0o640
    assert path.stat().st_uid == os.getuid()
    assert sorted(each.name for each in tmp_path.glob("*cluster.key*")) == ["cluster.key"]


def test_a_silent_server_blocks_the_rotation(register: LoopbackCluster, tmp_path: Path) -> None:
    """Unless it is forced."""
    path = saved(tmp_path, OLD, NEW)
    for server in register.by_uid.values():
        server.status["cluster_keys"] = names_of((OLD, NEW))
    register.by_uid["B"].is_down = True

    held_up = keygen(path, "--next", "--config", register.config_path)
    forced = keygen(path, "--next", "--force")

    assert held_up.exit_code == 1
    assert "no answer from B" in held_up.output
    assert forced.exit_code == 0
    assert read_keys(path) == (NEW,)


def test_next_requires_an_existing_key_file(tmp_path: Path) -> None:
    """It cannot be combined with --running."""
    path = tmp_path / "cluster.key"

    missing = keygen(path, "--next")
    both = keygen(path, "--next", "--running")

    assert missing.exit_code == both.exit_code == 2
    assert "cannot read" in missing.output
    assert "choose one" in both.output
