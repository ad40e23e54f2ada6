"""Fixtures for the tests that start real server processes."""

import socket
import subprocess
from collections.abc import Iterator
from contextlib import suppress

import pytest
from tests.live.fork_server import ForkedPopen, running_fork_server

from multipaxos.instruments.cli import server_harness

REAL_POPEN = subprocess.Popen
PORTS_PER_TEST_RUN = 1000


@pytest.fixture(scope="session", autouse=True)
def own_ports() -> Iterator[None]:
    """
    Reserve a range of ports that no concurrent test run uses.

    Otherwise another run could take the port of a server that is down. Binding the first port of a
    range reserves the whole range.
    """
    with socket.socket() as reservation, pytest.MonkeyPatch.context() as patch:
        for first_port in range(
            server_harness.PORTS.start, server_harness.PORTS.stop, PORTS_PER_TEST_RUN
        ):
            with suppress(OSError):
                reservation.bind(("127.0.0.1", first_port))
                patch.setattr(
                    server_harness, "PORTS", range(first_port + 1, first_port + PORTS_PER_TEST_RUN)
                )
                break
        yield


@pytest.fixture(scope="session")
def forked_popen() -> Iterator[type[ForkedPopen]]:
    """Run a fork server that has imported multipaxos, and yield the Popen class that uses it."""
    with running_fork_server():
        yield ForkedPopen


@pytest.fixture(scope="module")
def forked(forked_popen: type[ForkedPopen]) -> Iterator[None]:
    """Speed up this module's subprocesses by forking them from :mod:`tests.live.fork_server`."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(subprocess, "Popen", forked_popen)
        yield


@pytest.fixture
def unforked(monkeypatch: pytest.MonkeyPatch) -> None:
    """Start subprocesses normally, for tests that depend on their parent, imports or encoding."""
    monkeypatch.setattr(subprocess, "Popen", REAL_POPEN)
