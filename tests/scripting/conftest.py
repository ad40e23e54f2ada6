"""What the tests of scripts share."""

import pytest
from tests.scripting.servers import Client, Cluster


@pytest.fixture
def cluster() -> Cluster:
    """Three servers with a master."""
    return Cluster()


@pytest.fixture(scope="module")
def shared_client() -> Client:
    """Return a client of a cluster that all tests of a module use."""
    return Cluster().connect()


@pytest.fixture
def client(shared_client: Client) -> Client:
    """Return a client of an empty store."""
    shared_client.ask_all(["RESET"], ["FLUSHALL"])
    return shared_client
