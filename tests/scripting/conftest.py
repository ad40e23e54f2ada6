"""Fixtures for the tests of Lua scripts: in-process clusters in virtual time, and clients."""

from collections.abc import Iterator

import pytest
from harness.virtual.clients import Client
from harness.virtual.cluster import Cluster


@pytest.fixture
def cluster() -> Cluster:
    """Three servers with a master."""
    return Cluster()


@pytest.fixture(scope="module")
def shared_cluster() -> Iterator[Cluster]:
    """Three servers that all tests of a module use."""
    with Cluster() as cluster:
        yield cluster


@pytest.fixture(scope="module")
def shared_client(shared_cluster: Cluster) -> Client:
    """Return a client of the shared cluster."""
    return shared_cluster.connect()


@pytest.fixture
def client(shared_client: Client) -> Client:
    """Return a client of an empty store."""
    shared_client.ask_all(["RESET"], ["FLUSHALL"])
    return shared_client
