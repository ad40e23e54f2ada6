"""Fixtures: fake key-value servers with scriptable faults, and ``store``, their client."""

from collections.abc import Iterator
from weakref import WeakValueDictionary

import pytest
from tests.client.fake_cluster import A, B, C, SocketCluster
from tests.client.test_coalescing import ADDRESSES

from multipaxos import Store, connect
from multipaxos.machines.dictionary import Dictionary
from multipaxos.objects.codecs.origin_registry import ORIGIN_REGISTRY


@pytest.fixture
def cluster() -> Iterator[SocketCluster]:
    cluster = SocketCluster(A, B, C, machine=Dictionary())
    yield cluster
    cluster.close()


@pytest.fixture
def store(cluster: SocketCluster) -> Iterator[Store]:
    with connect(ADDRESSES, open_socket=cluster.connect, timeout_seconds=200) as store:
        yield store


@pytest.fixture(autouse=True)
def forget_earlier_values(monkeypatch: pytest.MonkeyPatch) -> None:
    """The garbage of earlier tests, which use the same keys, must not count as values in use."""
    monkeypatch.setattr(ORIGIN_REGISTRY, "_value_ids", WeakValueDictionary())
