"""Servers that answer as they are told, for the commands of clients."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.cli.loopback_cluster import LoopbackCluster

from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.register import FirstRegister


@pytest.fixture
def register(tmp_path: Path) -> Iterator[LoopbackCluster]:
    """Return servers that keep a register."""
    cluster = LoopbackCluster(tmp_path)
    yield cluster
    cluster.close()


@pytest.fixture
def first_register(tmp_path: Path) -> Iterator[LoopbackCluster]:
    """Return servers that keep a register, in a chain that the first release began."""
    directory = tmp_path / "first"
    directory.mkdir()
    cluster = LoopbackCluster(directory, FirstRegister())
    yield cluster
    cluster.close()


@pytest.fixture
def dictionary(tmp_path: Path) -> Iterator[LoopbackCluster]:
    """Return servers that keep a dictionary."""
    cluster = LoopbackCluster(tmp_path, Dictionary())
    yield cluster
    cluster.close()
