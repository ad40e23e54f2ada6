"""Slow disks are no overload, and no kind of client starves another while they limit the rate."""

from contextlib import closing
from functools import partial

import pytest
from harness.virtual.cluster import Cluster
from harness.virtual.proxy import ProxyHarness
from harness.virtual.store import connect_store
from patroni.postgresql.mpp import get_mpp

from multipaxos.patroni import config_section
from multipaxos.patroni.multipaxos import Multipaxos
from multipaxos.speed.batching import DATAGRAM_CHARACTERS

pytestmark = pytest.mark.slow

SAVE_SECONDS = 0.2
VALUE = "x" * 5000
WRITES_PER_SECOND_MAX = DATAGRAM_CHARACTERS // len(VALUE) / SAVE_SECONDS
"""Each save carries at most one full link."""


class SlowSaves:
    """A server's thread for saves, each of which takes SAVE_SECONDS of virtual time."""

    def __init__(self, reactor):
        self._reactor = reactor

    def begin(self, save, on_done):
        self._save = save
        self._reactor.callLater(SAVE_SECONDS, on_done)

    def wait(self):
        self._save()
        return SAVE_SECONDS

    def close(self):
        pass


@pytest.fixture
def cluster():
    return Cluster()


def slow_down_disks(cluster):
    for server in cluster.servers.values():
        server.driver.worker = SlowSaves(cluster.reactor)
        server.driver.expect_slow_save()


def connector(cluster, entrance):
    """Return a function that connects a Redis client, after one lone write."""
    if entrance == "proxy":
        connect = ProxyHarness(cluster).connect
    else:
        uid = cluster.master if entrance == "master" else cluster.followers[0]
        connect = partial(cluster.connect, uid)
    assert connect().ask("SET", "first", "1") == "OK"
    return connect


def start_crowd(cluster, connect, count):
    """Return *count* Redis clients that each write again as soon as they have a reply."""
    clients = [connect() for _ in range(count)]
    for number, client in enumerate(clients):
        client.repeat("SET", f"k{number}", VALUE)
        cluster.run(0.01)
    return clients


def count_writes(cluster, clients, *, seconds):
    """Let *seconds* pass, and return how many writes each of the *clients* has made."""
    before = [client.replies.count("OK") for client in clients]
    cluster.run(seconds)
    return [client.replies.count("OK") - old for client, old in zip(clients, before, strict=True)]


@pytest.mark.parametrize("entrance", ["proxy", "master", "follower"])
def test_links_stay_full_when_the_disks_become_slow(cluster, entrance):
    connect = connector(cluster, entrance)
    slow_down_disks(cluster)
    clients = start_crowd(cluster, connect, 64)
    cluster.run(3)

    writes = count_writes(cluster, clients, seconds=5)

    assert sum(writes) >= 0.8 * 5 * WRITES_PER_SECOND_MAX
    assert min(writes) > 0


def test_a_proxy_gets_its_share_beside_a_larger_crowd_at_the_master(cluster):
    slow_down_disks(cluster)
    clients = start_crowd(cluster, connector(cluster, "proxy"), 40)
    start_crowd(cluster, connector(cluster, "master"), 150)
    cluster.run(10)

    writes = count_writes(cluster, clients, seconds=5)

    assert sum(writes) >= 0.3 * 5 * WRITES_PER_SECOND_MAX


@pytest.mark.parametrize("entrance", ["proxy", "master"])
def test_a_store_writes_and_takes_a_free_key_beside_busy_redis_clients(cluster, entrance):
    connect = connector(cluster, entrance)
    slow_down_disks(cluster)
    start_crowd(cluster, connect, 120)
    cluster.run(3)

    with connect_store(cluster) as store:
        assert all(store.set("k", str(number)) for number in range(5))
        assert store.transaction({"free": None}, ("SET", "free", "me", "PX", 10_000))


def test_patroni_keeps_its_leader_beside_busy_redis_clients(cluster, monkeypatch):
    def connect(*_, timeout_seconds, **__):
        return connect_store(cluster, timeout_seconds)

    monkeypatch.setattr(config_section, "connect", connect)
    config = {"hosts": "127.0.0.1:7001", "name": "a", "scope": "s", "patronictl": True}
    dcs = Multipaxos({**config, "ttl": 20, "retry_timeout": 5}, get_mpp({}))
    with closing(dcs._connection):  # noqa: SLF001 - Patroni never closes its store
        assert dcs.attempt_to_acquire_leader()
        slow_down_disks(cluster)
        start_crowd(cluster, connector(cluster, "master"), 120)

        for _ in range(5):
            cluster.run(5)
            view = dcs.get_cluster()
            assert view.leader.name == "a"
            assert dcs.update_leader(view, None)


@pytest.mark.sampled(every=3)
@pytest.mark.parametrize(
    "has_slow_disks, hop_seconds, cut_seconds",
    [(True, 0.0002, 2), (True, 0.001, 2), (False, 0.005, 0.05)],
    ids=["slow disks", "slow disks and pipelining", "full window"],
)
def test_a_follower_that_fell_behind_catches_up_under_a_steady_load(
    monkeypatch, has_slow_disks, hop_seconds, cut_seconds
):
    """A round trip brings it one full link, and the master decides at least as many meanwhile."""
    monkeypatch.setattr(Cluster, "hop_seconds", hop_seconds)
    cluster = Cluster()
    follower, other_follower = cluster.followers
    if has_slow_disks:
        slow_down_disks(cluster)
    clients = start_crowd(cluster, connector(cluster, "master"), 64)
    cluster.cut_off = {follower}
    cluster.run(cut_seconds)
    cluster.cut_off = set()

    cluster.run(20 * cut_seconds)

    link, other_link = (cluster.servers[uid].replica.instance for uid in (follower, other_follower))
    assert link >= other_link - 1
    assert sum(count_writes(cluster, clients, seconds=cut_seconds)) > 0
