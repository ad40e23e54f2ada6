"""What the tests of scripts share."""

import pytest
from tests.scripting.servers import Client, Cluster


@pytest.fixture
def cluster() -> Cluster:
    """Three servers with a master."""
    return Cluster()


@pytest.fixture(scope="module")
def shared_cluster() -> Cluster:
    """Three servers that all tests of a module use."""
    return Cluster()


@pytest.fixture(scope="module")
def shared_client(shared_cluster: Cluster) -> Client:
    """Return a client of those servers."""
    return shared_cluster.connect()


@pytest.fixture
def client(shared_client: Client) -> Client:
    """Return a client of an empty store."""
    shared_client.ask_all(["RESET"], ["FLUSHALL"])
    return shared_client
