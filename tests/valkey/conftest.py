"""Fixtures for testing keepers."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.valkey.simulation import KeeperSimulation

from multipaxos.valkey import term


@pytest.fixture
def simulation() -> Iterator[KeeperSimulation]:
    """Yield a simulation with an empty cluster and no keepers yet."""
    simulation = KeeperSimulation()
    yield simulation
    simulation.close()


@pytest.fixture(autouse=True)
def _virtual_host(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Give a primary's term of office a virtual clock, and keep local state in *tmp_path*."""
    monkeypatch.setattr(term, "boot_seconds", lambda: asyncio.get_running_loop().time())
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
