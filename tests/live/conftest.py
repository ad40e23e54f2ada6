"""What the tests of real servers share."""

import socket
import subprocess
from collections.abc import Iterator
from contextlib import suppress

import pytest
from tests.live.forked import ForkedPopen, running_source

from multipaxos.instruments.cli import processes

REAL_POPEN = subprocess.Popen
SHARE = 1000
"""So many ports are for one run of these tests."""


@pytest.fixture(scope="session", autouse=True)
def own_ports() -> Iterator[None]:
    """
    Take ports from a share that no other run of these tests has.

    While a server is down, nobody else may get its port. Whoever has a share's first port has it.
    """
    with socket.socket() as claim, pytest.MonkeyPatch.context() as patch:
        for first in range(processes.PORTS.start, processes.PORTS.stop, SHARE):
            with suppress(OSError):
                claim.bind(("127.0.0.1", first))
                patch.setattr(processes, "PORTS", range(first + 1, first + SHARE))
                break
        yield


@pytest.fixture(scope="session")
def forked_popen() -> Iterator[type[ForkedPopen]]:
    """Keep a process that has imported the program; return what starts forks of it."""
    with running_source():
        yield ForkedPopen


@pytest.fixture(scope="module")
def forked(forked_popen: type[ForkedPopen]) -> Iterator[None]:
    """Import the program for none that this module's tests start: :mod:`tests.live.forked`."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(subprocess, "Popen", forked_popen)
        yield


@pytest.fixture
def unforked(monkeypatch: pytest.MonkeyPatch) -> None:
    """Start each program as people do, in a test of its parent, its imports or its encoding."""
    monkeypatch.setattr(subprocess, "Popen", REAL_POPEN)
