"""What the tests of the proxy share."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.proxy.wiring import Front
from tests.waiting.cluster import Cluster, running


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """Yield three servers with a master."""
    with running(tmp_path) as cluster:
        yield cluster


@pytest.fixture
def front(cluster: Cluster) -> Front:
    """Return a proxy that uses the master."""
    front = Front(cluster.servers, cluster.reactor, cluster.run_until)
    cluster.run(0.5)
    assert front.used == cluster.master
    return front
