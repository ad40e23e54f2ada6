"""
Fixtures for testing the proxy: ``harness`` runs a proxy in front of ``cluster``.

Both run in virtual time, without real sockets.
"""

from pathlib import Path

import pytest
from harness.virtual.cluster import Cluster
from harness.virtual.proxy import ProxyHarness


@pytest.fixture
def cluster(tmp_path: Path) -> Cluster:
    """Return three servers with a master."""
    return Cluster(tmp_path)


@pytest.fixture
def harness(cluster: Cluster) -> ProxyHarness:
    """Return a proxy that uses the master."""
    harness = ProxyHarness(cluster)
    cluster.run(0.5)
    assert harness.current_server == cluster.master
    return harness
