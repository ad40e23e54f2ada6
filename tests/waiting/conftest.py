"""What the tests of waiters and subscribers share."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.waiting.cluster import Cluster, running


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    """Yield three servers with a master."""
    with running(tmp_path) as cluster:
        yield cluster
