"""Fake clusters on loopback for the CLI tests, each named after its built-in state machine."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.cli.loopback_cluster import LoopbackCluster

from multipaxos.machines.dictionary import Dictionary


@pytest.fixture
def register(tmp_path: Path) -> Iterator[LoopbackCluster]:
    """Yield a cluster that stores one value without a key, and other values by key."""
    cluster = LoopbackCluster(tmp_path)
    yield cluster
    cluster.close()


@pytest.fixture
def dictionary(tmp_path: Path) -> Iterator[LoopbackCluster]:
    """Yield a cluster that stores values only by key."""
    cluster = LoopbackCluster(tmp_path, Dictionary())
    yield cluster
    cluster.close()
