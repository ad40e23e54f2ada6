"""The fixture shared by the tests of blocking commands, Pub/Sub and WATCH."""

from pathlib import Path

import pytest
from harness.virtual.cluster import Cluster


@pytest.fixture
def cluster(tmp_path: Path) -> Cluster:
    """Return three servers, A, B and C, that run in virtual time and have elected a master."""
    return Cluster(tmp_path)
