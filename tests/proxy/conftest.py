"""What the tests of the proxy share."""

from pathlib import Path

import pytest
from tests.servers.cluster import Cluster
from tests.servers.proxy import Front


@pytest.fixture
def cluster(tmp_path: Path) -> Cluster:
    """Return three servers with a master."""
    return Cluster(tmp_path)


@pytest.fixture
def front(cluster: Cluster) -> Front:
    """Return a proxy that uses the master."""
    front = Front(cluster)
    cluster.run(0.5)
    assert front.used == cluster.master
    return front
