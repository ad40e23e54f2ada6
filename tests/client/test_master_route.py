"""Tests that a client sends commands straight to the master, if it has the master's address."""

import pytest
from tests.client.fake_cluster import A, B, C, FakeClock, FakeCluster, VirtualBackend

from multipaxos.client.servers import Endpoint, Servers
from multipaxos.client.sessions.master_route import MASTER_CONNECT_SECONDS_MAX, MasterRoute
from multipaxos.client.sessions.pool import SessionPool
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyspace.recipe_formats import wakeup_key
from multipaxos.stores.store import connect_pool


class Harness:
    """A client (``store``) configured with *endpoints* of a fake cluster whose master is C."""

    def __init__(self, *endpoints: Endpoint) -> None:
        key_value_machine = Dictionary()
        self.cluster = FakeCluster(machine=key_value_machine)
        self.clock = FakeClock()
        self.cluster.set_members(A, B, C)
        self.cluster.master = "c"
        pool = SessionPool(
            name="store",
            servers=Servers(endpoints),
            password=None,
            make_backend=lambda: VirtualBackend(self.cluster, self.clock),
            clock=self.clock.now,
            route=MasterRoute(endpoints),
        )
        timeout_seconds = 5
        self.store = connect_pool(pool, timeout_seconds)
        self.latencies: list[float] = []

    def write_for(self, seconds: int) -> list[Endpoint]:
        """Write once a second; return the servers that got the last write."""
        for _ in range(seconds):
            for server in self.cluster.servers.values():
                server.received.clear()
            started_at = self.clock.time + 1
            self.clock.advance_to(started_at)
            self.store.increment("n")
            self.latencies.append(self.clock.time - started_at)
        return [
            endpoint
            for endpoint in (A, B, C)
            if self.cluster.servers[endpoint].received_proposals()
        ]


def test_commands_follow_the_master_but_status_and_stale_reads_do_not() -> None:
    harness = Harness(A, B, C)

    assert harness.write_for(2) == [C]
    assert (harness.store.status()["uid"], harness.store.stale_get("n").server) == ("a", "a:1")
    harness.cluster.master = "b"
    assert harness.write_for(6) == [B]


def test_a_master_at_an_unconfigured_address_is_not_contacted() -> None:
    """The master's address may be firewalled from this program."""
    assert Harness(A, B).write_for(10) == [A]


def test_the_master_is_found_under_another_name() -> None:
    """The client asks which server is behind each address that the member list lacks."""
    harness = Harness(A, ("beta", 2), ("gamma", 3))
    servers = harness.cluster.servers
    servers["beta", 2], servers["gamma", 3] = servers[B], servers[C]

    assert harness.write_for(3) == [C]


def test_a_hung_master_is_tried_briefly_and_with_backoff() -> None:
    harness = Harness(A, B, C)
    harness.cluster.servers[C].is_hung = True

    assert harness.write_for(100) == [A]
    assert [*filter(None, harness.latencies)] == [MASTER_CONNECT_SECONDS_MAX] * 5
    harness.cluster.servers[C].is_hung = False
    assert harness.write_for(100) == [C]


@pytest.mark.parametrize("key, expected", [(wakeup_key("lock", "me"), C), ("other", A)])
def test_only_the_waiter_for_a_lock_watches_at_the_master(key: str, expected: Endpoint) -> None:
    """A client that waits for a lock watches a wake-up key, which is written at the handoff."""
    harness = Harness(A, B, C)
    watch = harness.store.watch(key, from_link=1)

    def source_after(seconds: int) -> Endpoint:
        harness.clock.call_later(seconds, lambda: harness.cluster.run_as_other_client("INCR", key))
        assert watch.next(seconds + 2) is not None
        return watch._subscription.stream.watcher.source  # noqa: SLF001 - its server

    assert source_after(3) == expected
    harness.cluster.servers[C].is_down = True
    assert source_after(3) == A
