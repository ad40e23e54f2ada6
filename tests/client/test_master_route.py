"""A store sends its commands to the master, if it was given that address and can reach it."""

import pytest
from tests.client.cluster import A, B, C, FakeClock, FakeCluster, VirtualShell

from multipaxos.client.master_route import MOVE_SECONDS_MAX, MasterRoute
from multipaxos.client.pool import Pool
from multipaxos.client.servers import Endpoint, Servers
from multipaxos.client.value import connect_pool
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.keyspace.lock_records import bell_key


class Scene:
    """A store that was *given* some addresses of a cluster whose master is C."""

    def __init__(self, *given: Endpoint) -> None:
        self.cluster, self.clock = FakeCluster(machine=Dictionary()), FakeClock()
        self.cluster.name_members(A, B, C)
        self.cluster.master = "c"
        pool = Pool(
            name="store",
            servers=Servers(given),
            password=None,
            make_shell=lambda: VirtualShell(self.cluster, self.clock),
            seconds=self.clock.seconds,
            route=MasterRoute(given),
        )
        self.store = connect_pool(pool, 5)
        self.waits: list[float] = []

    def write_for(self, seconds: int) -> list[Endpoint]:
        """Write once a second; return the servers that got the last write."""
        for _ in range(seconds):
            for server in self.cluster.servers.values():
                server.asked.clear()
            self.clock.advance_to(began := self.clock.time + 1)
            self.store.increment("n")
            self.waits.append(self.clock.time - began)
        return [one for one in (A, B, C) if self.cluster.servers[one].proposals()]


def test_commands_follow_the_master_and_questions_stay() -> None:
    """``status`` and ``stale_get`` still ask the first server."""
    scene = Scene(A, B, C)

    assert scene.write_for(2) == [C]
    assert (scene.store.status()["uid"], scene.store.stale_get("n").server) == ("a", "a:1")
    scene.cluster.master = "b"
    assert scene.write_for(6) == [B]


def test_a_master_that_was_not_given_is_left_alone() -> None:
    """Its address may be closed to this program."""
    assert Scene(A, B).write_for(10) == [A]


def test_the_master_is_found_under_another_name() -> None:
    """The store asks who answers at the addresses that the servers do not list."""
    scene = Scene(A, ("beta", 2), ("gamma", 3))
    servers = scene.cluster.servers
    servers["beta", 2], servers["gamma", 3] = servers[B], servers[C]

    assert scene.write_for(3) == [C]


def test_a_silent_master_is_tried_briefly_and_ever_less_often() -> None:
    """The store returns to it once it answers."""
    scene = Scene(A, B, C)
    scene.cluster.servers[C].is_hung = True

    assert scene.write_for(100) == [A]
    assert [*filter(None, scene.waits)] == [MOVE_SECONDS_MAX] * 5
    scene.cluster.servers[C].is_hung = False
    assert scene.write_for(100) == [C]


@pytest.mark.parametrize("key, expected", [(bell_key("lock", "me"), C), ("other", A)])
def test_only_the_waiter_for_a_lock_watches_at_the_master(key: str, expected: Endpoint) -> None:
    """It moves there once it knows the master, and leaves a master that fails."""
    scene = Scene(A, B, C)
    watch = scene.store.watch(key, from_link=1)

    def source_after(seconds: int) -> Endpoint:
        scene.clock.plan(seconds, lambda: scene.cluster.someone_does("INCR", key))
        assert watch.next(seconds + 2) is not None
        return watch._subscription.stream.watching.source  # noqa: SLF001 - its server

    assert source_after(3) == expected
    scene.cluster.servers[C].is_down = True
    assert source_after(3) == A
