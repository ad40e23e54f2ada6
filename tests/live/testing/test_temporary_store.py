"""``temporary_store`` and the fixture ``multipaxos_store`` give users' tests a throwaway server."""

import socket
import subprocess
import sys
import tempfile
import threading
from pathlib import Path

import pytest
import redis

from multipaxos import (
    BlockingReplicatedValue,
    NotReachableError,
    NotStartedError,
    Store,
    connect,
    testing,
)
from multipaxos.configuration.config import built_in_config
from multipaxos.recipes import Lock
from multipaxos.testing import temporary_store

pytestmark = pytest.mark.live


def test_the_fixture_is_a_real_server(multipaxos_store: Store) -> None:
    with (
        Lock(multipaxos_store, key="job"),
        redis.Redis.from_url(f"redis://{multipaxos_store.addresses[0]}") as other,
    ):
        other.set("colour", "blue")

    assert multipaxos_store.get("colour") == "blue"


def test_stores_are_isolated_and_release_their_files_and_ports(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with temporary_store() as first, temporary_store(master=True) as second:
        with connect(first.addresses[0].replace("127.0.0.1", "localhost")) as by_name:
            by_name.set("a", 1)
        assert second.size() == 0

    assert list(tmp_path.iterdir()) == []
    with pytest.raises(NotReachableError):
        connect(first.addresses, timeout_seconds=0.05)


FORKING_PROGRAM = """
import os, sys, tempfile
from multipaxos.testing import temporary_store

tempfile.tempdir = sys.argv[1]
with temporary_store() as store:
    if os.fork() == 0:
        sys.exit()
    os.wait()
    assert os.listdir(sys.argv[1]) and store.set("a", 1, timeout_seconds=60)
"""


def test_a_forked_child_that_exits_leaves_the_store_to_its_parent(tmp_path: Path) -> None:
    """The code under test may be a daemon, or a server with workers."""
    subprocess.run([sys.executable, "-c", FORKING_PROGRAM, tmp_path], check=True)

    assert list(tmp_path.iterdir()) == []


def test_a_port_that_is_taken_meanwhile_is_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    """Tests that run in parallel may race for the same free port."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        taken = [{"client_port": listener.getsockname()[1]}]
        monkeypatch.setattr(
            testing,
            "built_in_config",
            lambda **options: built_in_config(**options | (taken.pop() if taken else {})),
        )
        with temporary_store() as store:
            assert store.set("a", 1)


def test_a_start_that_hangs_is_an_error(monkeypatch: pytest.MonkeyPatch) -> None:
    released = threading.Event()
    monkeypatch.setattr(testing, "START_SECONDS_MAX", 0.01)
    monkeypatch.setattr(BlockingReplicatedValue, "start", lambda _: released.wait())

    with pytest.raises(NotStartedError, match="did not answer within"), temporary_store():
        pass
    released.set()
