"""Tests ``multipaxos keygen``, which creates and rotates the key that encrypts peer messages."""

import os
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from tests.cli.loopback_cluster import LoopbackCluster

from multipaxos.cli import main
from multipaxos.configuration.cluster_key import (
    ClusterKey,
    ClusterKeys,
    fingerprints_of,
    format_key_file,
    read_keys,
)

OLD_KEY = ClusterKey(b"o" * 32)
NEW_KEY = ClusterKey(b"n" * 32)


def keygen(*arguments: object) -> Any:
    return CliRunner().invoke(main, ["keygen", *map(str, arguments)])


def write_key_file(directory: Path, *keys: ClusterKey | None) -> Path:
    path = directory / "cluster.key"
    path.write_text(format_key_file(keys))
    path.chmod(0o640)
    return path


@pytest.mark.parametrize("is_running", [False, True], ids=["new", "running"])
def test_a_new_key_file_is_private_to_its_owner(tmp_path: Path, *, is_running: bool) -> None:
    path = tmp_path / "cluster.key"

    result = keygen(path, *["--running"] * is_running)

    *others, key = read_keys(path)
    assert key is not None
    assert others == [None] * is_running
    assert result.exit_code == 0, result.output
    assert path.stat().st_mode & 0o777 == 0o600
    assert f"holds key {key.fingerprint}." in result.output
    assert ("unencrypted messages are refused" in result.output) == is_running
    assert key.secret.hex() not in result.output


def test_an_existing_file_is_never_overwritten(tmp_path: Path) -> None:
    """A lost key would lock the servers out."""
    path = tmp_path / "cluster.key"
    path.write_text("precious")

    result = keygen(path)

    assert result.exit_code == 2
    assert "already exists: name a new file, or change its key with --next" in result.output
    assert path.read_text() == "precious"


def test_an_unwritable_path_gets_a_clear_error(tmp_path: Path) -> None:
    result = keygen(tmp_path / "none" / "cluster.key")

    assert result.exit_code == 2
    assert "cannot be written" in result.output
    assert "No such file or directory" in result.output


@pytest.mark.parametrize(
    "before", [(None, NEW_KEY), (OLD_KEY, NEW_KEY), (OLD_KEY,)], ids=["first", "end", "begin"]
)
def test_rotation_proceeds_once_all_servers_have_the_newest_key(
    register: LoopbackCluster, tmp_path: Path, before: ClusterKeys
) -> None:
    path = write_key_file(tmp_path, *before)
    rotate_options = ("--next", "--config", register.config_path)
    for server in register.by_uid.values():
        server.status["cluster_keys"] = fingerprints_of(before)

    register.by_uid["C"].status["cluster_keys"] = ["unsealed"]
    refused = keygen(path, *rotate_options)
    keys_after_refusal = read_keys(path)
    register.by_uid["C"].status["cluster_keys"] = fingerprints_of(before)
    result = keygen(path, *rotate_options)

    after = read_keys(path)
    assert refused.exit_code == 1
    assert "Nothing was done: C would be locked out, without key " in refused.output
    assert keys_after_refusal == before
    assert result.exit_code == 0, result.output
    assert after[0] == before[-1]
    assert len(after) == (2 if len(before) == 1 else 1)
    assert ("--next, after which key" in result.output) == (len(after) == 2)
    assert path.stat().st_mode & 0o777 == 0o640
    assert path.stat().st_uid == os.getuid()
    assert sorted(file.name for file in tmp_path.glob("*cluster.key*")) == ["cluster.key"]


def test_an_unreachable_server_blocks_the_rotation_unless_forced(
    register: LoopbackCluster, tmp_path: Path
) -> None:
    path = write_key_file(tmp_path, OLD_KEY, NEW_KEY)
    for server in register.by_uid.values():
        server.status["cluster_keys"] = fingerprints_of((OLD_KEY, NEW_KEY))
    register.by_uid["B"].is_down = True

    blocked = keygen(path, "--next", "--config", register.config_path)
    forced = keygen(path, "--next", "--force")

    assert blocked.exit_code == 1
    assert "no answer from B" in blocked.output
    assert forced.exit_code == 0
    assert read_keys(path) == (NEW_KEY,)


def test_next_requires_an_existing_key_file(tmp_path: Path) -> None:
    path = tmp_path / "cluster.key"

    missing = keygen(path, "--next")
    both = keygen(path, "--next", "--running")

    assert missing.exit_code == both.exit_code == 2
    assert "cannot read" in missing.output
    assert "choose one" in both.output
