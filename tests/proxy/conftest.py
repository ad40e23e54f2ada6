"""What the tests of the proxy share."""

from pathlib import Path

import pytest
from harness.virtual.cluster import Cluster
from harness.virtual.proxy import ProxyHarness


@pytest.fixture
def cluster(tmp_path: Path) -> Cluster:
    """Return three servers with a master."""
    return Cluster(tmp_path)


@pytest.fixture
def front(cluster: Cluster) -> ProxyHarness:
    """Return a proxy that uses the master."""
    front = ProxyHarness(cluster)
    cluster.run(0.5)
    assert front.current_server == cluster.master
    return front
