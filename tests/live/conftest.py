"""What the tests of real servers share."""

import socket
import subprocess
from collections.abc import Iterator
from contextlib import suppress

import pytest
from tests.live.fork_server import ForkedPopen, running_fork_server

from multipaxos.instruments.cli import processes

REAL_POPEN = subprocess.Popen
PORTS_PER_TEST_RUN = 1000
"""So many ports are for one run of these tests."""


@pytest.fixture(scope="session", autouse=True)
def own_ports() -> Iterator[None]:
    """
    Take ports from a share that no other run of these tests has.

    While a server is down, nobody else may get its port. Whoever has a share's first port has it.
    """
    with socket.socket() as reservation, pytest.MonkeyPatch.context() as patch:
        for first_port in range(processes.PORTS.start, processes.PORTS.stop, PORTS_PER_TEST_RUN):
            with suppress(OSError):
                reservation.bind(("127.0.0.1", first_port))
                patch.setattr(
                    processes, "PORTS", range(first_port + 1, first_port + PORTS_PER_TEST_RUN)
                )
                break
        yield


@pytest.fixture(scope="session")
def forked_popen() -> Iterator[type[ForkedPopen]]:
    """Keep a process that has imported the program; return what starts forks of it."""
    with running_fork_server():
        yield ForkedPopen


@pytest.fixture(scope="module")
def forked(forked_popen: type[ForkedPopen]) -> Iterator[None]:
    """Import the program for none that this module's tests start: :mod:`tests.live.fork_server`."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(subprocess, "Popen", forked_popen)
        yield


@pytest.fixture
def unforked(monkeypatch: pytest.MonkeyPatch) -> None:
    """Start each program as people do, in a test of its parent, its imports or its encoding."""
    monkeypatch.setattr(subprocess, "Popen", REAL_POPEN)
