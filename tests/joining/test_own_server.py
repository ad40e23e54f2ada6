"""A store of ``join`` uses its replica's server for as long as that server invites it."""

import gc
import os
from functools import partial
from math import inf
from pathlib import Path
from statistics import median

import pytest
from harness.virtual.cluster import Cluster
from harness.virtual.store import VirtualBackend

from multipaxos import Store
from multipaxos.client.servers import Servers
from multipaxos.client.sessions.master_route import MasterRoute
from multipaxos.client.sessions.pool import SessionPool
from multipaxos.joining import invitation
from multipaxos.joining.application import stores
from multipaxos.joining.application.supervisor import Supervisor
from multipaxos.joining.background.inviter import Inviter
from multipaxos.joining.invitation import Invitation
from multipaxos.joining.settings import read_settings
from multipaxos.stores.store import connect_pool
from multipaxos.system import shared_memory

HOP_SECONDS = 0.001
ROUND_TRIP_SECONDS = 2 * HOP_SECONDS
RETURN_SECONDS = 10
STALL_SECONDS_MAX = 0.45

needs_shared_memory = pytest.mark.skipif(
    not shared_memory.is_supported(), reason="this system has no invitations"
)


class Replica:
    """A follower's host, with a store for which the other servers are a hop away."""

    def __init__(self, uids="ABC"):
        self.cluster = cluster = Cluster(uids=uids)
        self.uid = cluster.followers[0]
        self.invited_until = -inf
        self.is_frozen = False
        self.refuses_connections = False
        self.asked = ""
        """The server that got the store's last request."""
        self.writes = 0
        self.uids = {
            server.options.client_address.endpoint: uid for uid, server in cluster.servers.items()
        }
        own_first = sorted(self.uids, key=lambda endpoint: self.uids[endpoint] != self.uid)
        route = MasterRoute(own_first)
        route.inviting_server = lambda: own_first[0] if self.now < self.invited_until else None
        pool = SessionPool(
            name="store",
            servers=Servers(own_first),
            password=None,
            make_backend=lambda: _ReplicaBackend(self),
            clock=cluster.reactor.seconds,
            route=route,
        )
        self.store = connect_pool(pool, 5)
        self.start_inviting()
        self.write_for(3)

    @property
    def now(self):
        return self.cluster.reactor.seconds()

    @property
    def server(self):
        return self.cluster.servers[self.uid]

    def start_inviting(self):
        def renew(until):
            if not self.is_frozen:
                self.invited_until = until

        Inviter(self.server, renew).poll()

    def write_for(self, seconds, pause_seconds=0.05):
        """Increment a counter again and again, and return the time of each call."""
        times = []
        end = self.now + seconds
        while self.now < end:
            self.cluster.run(pause_seconds)
            began_at = self.now
            self.writes += 1
            assert self.store.increment("n") == self.writes
            times.append(self.now - began_at)
        return times

    def slow_down_disk(self, seconds):
        driver = self.server.driver
        driver.worker = _Saves(self.cluster.reactor, seconds)
        driver.expect_slow_save()
        return driver.worker


class _ReplicaBackend(VirtualBackend):
    def __init__(self, replica):
        super().__init__(replica.cluster, replica.uids)
        self._replica = replica
        self._uid = ""

    def is_open(self):
        return super().is_open() and self._connection.server is self._cluster.servers.get(self._uid)

    async def _dial(self, server, seconds):
        replica = self._replica
        self._uid = replica.uids[server]
        is_refused = self._uid == replica.uid and replica.refuses_connections
        if is_refused or self._uid not in self._cluster.servers:
            raise ConnectionRefusedError
        connection = await super()._dial(server, seconds)
        connection.server = self._cluster.servers[self._uid]
        return connection

    async def _write(self, connection, request, seconds):
        self._replica.asked = self._uid
        self._travel()
        await super()._write(connection, request, seconds)

    async def _read(self, connection, seconds):
        if self._uid == self._replica.uid and self._replica.is_frozen:
            # The worst case: it has passed the request on, and only its reply is missing.
            self._cluster.run(seconds)
            raise TimeoutError
        reply = await super()._read(connection, seconds)
        self._travel()
        return reply

    def _travel(self):
        if self._uid != self._replica.uid:
            self._cluster.run(HOP_SECONDS)


class _Saves:
    """A server's thread for saves, each of which takes *seconds* of virtual time."""

    def __init__(self, reactor, seconds):
        self._reactor = reactor
        self.seconds = seconds
        self._save = None

    def begin(self, save, on_done):
        self._save = save
        self._reactor.callLater(self.seconds, on_done)

    def wait(self):
        self._save()
        return self.seconds

    def close(self):
        pass


@pytest.fixture
def replica():
    return Replica()


def test_a_write_takes_one_round_trip(replica):
    times = replica.write_for(1)

    assert replica.asked == replica.uid
    assert times == pytest.approx([ROUND_TRIP_SECONDS] * len(times))


def test_a_store_that_is_not_invited_takes_two_round_trips_to_the_master(replica):
    replica.is_frozen = True
    replica.cluster.run(1)

    times = replica.write_for(1)

    assert replica.asked == replica.cluster.master
    assert median(times) == pytest.approx(2 * ROUND_TRIP_SECONDS)
    assert max(times) < 10 * ROUND_TRIP_SECONDS


def test_with_five_voters_a_store_uses_the_master():
    replica = Replica("ABCDE")

    assert (replica.asked, replica.invited_until) == (replica.cluster.master, -inf)


def test_a_frozen_server_stalls_one_call_briefly_and_the_write_is_applied_once(replica):
    replica.is_frozen = True
    first, *later = replica.write_for(12)
    replica.is_frozen = False

    assert ROUND_TRIP_SECONDS < first < STALL_SECONDS_MAX
    assert max(later) < 10 * ROUND_TRIP_SECONDS
    replica.write_for(1)
    assert replica.asked == replica.uid


def test_a_store_returns_to_its_restarted_server(replica):
    replica.cluster.stop(replica.uid)
    assert max(replica.write_for(3)) < 10 * ROUND_TRIP_SECONDS

    replica.cluster.start(replica.uid)
    replica.start_inviting()

    assert max(replica.write_for(RETURN_SECONDS / 2)) < 10 * ROUND_TRIP_SECONDS
    assert replica.asked == replica.uid


@pytest.mark.parametrize("direction", ["both", "to the server", "from the server"])
def test_a_store_leaves_a_server_that_is_cut_off(replica, direction):
    cluster = replica.cluster
    others = cluster.servers.keys() - {replica.uid}
    if direction != "from the server":
        cluster.blocked |= {(uid, replica.uid) for uid in others}
    if direction != "to the server":
        cluster.blocked |= {(replica.uid, uid) for uid in others}

    first, *later = replica.write_for(12)
    assert first < 2.1
    assert max(later) < 10 * ROUND_TRIP_SECONDS

    cluster.blocked.clear()
    replica.write_for(RETURN_SECONDS / 2)
    assert replica.asked == replica.uid


def test_a_store_leaves_a_server_that_hears_the_master_but_lags(replica, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(replica.server.replica, "may_learn", lambda _: False)
        patch.setattr(replica.server.replica, "is_steady", lambda: False)
        replica.cluster.cut_off = {replica.uid}
        assert replica.cluster.ask("SET missed 1") == "OK"
        assert replica.cluster.ask("SET missed 2") == "OK"
        replica.cluster.cut_off = set()

        first, *later = replica.write_for(8)

    assert first < STALL_SECONDS_MAX
    assert max(later) < 10 * ROUND_TRIP_SECONDS
    replica.write_for(RETURN_SECONDS / 2)
    assert replica.asked == replica.uid


@pytest.mark.parametrize("pause_seconds", [0.05, 2])
def test_a_store_leaves_a_server_with_a_slow_disk(replica, pause_seconds):
    disk = replica.slow_down_disk(0.05)
    times = replica.write_for(40 * pause_seconds, pause_seconds)

    assert replica.asked == replica.cluster.master
    # After a pause, a store first checks its connection.
    assert median(times) <= 3 * ROUND_TRIP_SECONDS + 1e-9
    disk.seconds = 0
    replica.write_for(RETURN_SECONDS / 2, pause_seconds)
    assert replica.asked == replica.uid


def test_a_server_that_invites_but_takes_no_connection_is_left_alone_for_a_while(replica):
    replica.refuses_connections = True
    replica.cluster.stop(replica.uid)
    replica.cluster.start(replica.uid)
    replica.invited_until = inf
    replica.write_for(1)
    replica.refuses_connections = False

    replica.write_for(1)
    assert replica.asked == replica.cluster.master
    replica.write_for(RETURN_SECONDS / 2)
    assert replica.asked == replica.uid


def test_a_store_keeps_writing_through_a_failover(replica):
    replica.cluster.stop(replica.cluster.master)

    first, *later = replica.write_for(RETURN_SECONDS)

    assert first < 1.5
    assert max(later) < 10 * ROUND_TRIP_SECONDS
    assert replica.asked == replica.uid


@pytest.mark.parametrize(
    "settings, is_invited",
    [({}, True), ({"lease_reads": False}, True), ({"lease_reads": True}, False)],
)
def test_only_a_store_with_lease_reads_ignores_the_invitation(
    tmp_path, monkeypatch, settings, is_invited
):
    monkeypatch.setattr(stores, "supervisors", {})
    monkeypatch.setattr(stores, "is_isolated", lambda: False)
    monkeypatch.setattr(Supervisor, "register_pool", lambda *_: None)
    monkeypatch.setattr(Supervisor, "inviting_server", lambda _: ("app-0", 7001))
    load_settings = partial(read_settings, "app-0", "app-0", "s" * 32, tmp_path, settings=settings)

    store = stores.open_store(Store, lambda _: None, load_settings, 5)  # join would isolate

    assert (store._pool.route.own_server(0) is not None) == is_invited  # noqa: SLF001


@needs_shared_memory
def test_an_invitation_lapses_unless_it_is_renewed(tmp_path, monkeypatch):
    monkeypatch.setattr(invitation, "boot_seconds", lambda: 100.0)
    assert Invitation.open(tmp_path) is None  # As with a server of an older release.
    of_server = Invitation.create(tmp_path)
    of_store = Invitation.open(tmp_path)
    assert not of_store.is_valid

    of_server.renew(100.3)
    assert of_store.is_valid

    monkeypatch.setattr(invitation, "boot_seconds", lambda: 100.4)
    assert not of_store.is_valid


def open_invitations():
    paths = [path for path in Path("/proc/self/fd").iterdir() if path.exists()]
    return {int(path.name) for path in paths if invitation.LABEL in str(path.readlink())}


@needs_shared_memory
def test_a_dropped_invitation_closes_no_file_that_has_taken_over_its_descriptor(tmp_path):
    Invitation.create(tmp_path)
    descriptor = os.open(tmp_path / "log", os.O_CREAT | os.O_WRONLY)
    before = open_invitations()
    of_store = Invitation.open(tmp_path)
    (taken_over,) = open_invitations() - before
    os.dup2(descriptor, taken_over)

    del of_store
    gc.collect()

    assert os.write(taken_over, b"x") == 1
    os.close(descriptor)
    os.close(taken_over)
