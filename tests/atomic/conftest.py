"""Fixtures: fake key-value servers with scriptable faults, and ``store``, their client."""

from collections.abc import Iterator
from weakref import WeakValueDictionary

import pytest
from tests.client.fake_cluster import A, B, C, SocketCluster
from tests.client.test_coalescing import ADDRESSES

from multipaxos import Store, connect
from multipaxos.client.codecs.origin_registry import ORIGIN_REGISTRY
from multipaxos.client.recent_reads import RecentReads
from multipaxos.machines.dictionary import Dictionary


@pytest.fixture
def cluster() -> Iterator[SocketCluster]:
    cluster = SocketCluster(A, B, C, machine=Dictionary())
    yield cluster
    cluster.close()


@pytest.fixture
def store(cluster: SocketCluster) -> Iterator[Store]:
    with connect(ADDRESSES, open_socket=cluster.connect, timeout_seconds=200) as store:
        yield store


class Clock:
    """A clock that moves only when a test moves it."""

    seconds = 1000.5


@pytest.fixture(autouse=True)
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    """Return the clock by which reads are recent, so that no test depends on its own speed."""
    clock = Clock()
    # The garbage of earlier tests, which use the same keys, must not count as values in use.
    monkeypatch.setattr(ORIGIN_REGISTRY, "_value_ids", WeakValueDictionary())
    monkeypatch.setattr(RecentReads, "clock", lambda: clock.seconds)
    return clock
