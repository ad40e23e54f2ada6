"""What the tests of waiters and subscribers share."""

from pathlib import Path

import pytest
from harness.virtual.cluster import Cluster


@pytest.fixture
def cluster(tmp_path: Path) -> Cluster:
    """Return three servers with a master."""
    return Cluster(tmp_path)
