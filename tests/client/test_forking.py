"""Tests that a client in a forked process shares no connection, id or lock with its parent."""

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from tests.client.fake_cluster import HANG, A, SocketCluster
from tests.client.forked import FORKING_TEST_MARKS, run_in_child
from typing_extensions import override

from multipaxos import Store, connect
from multipaxos.client import Client, ClosedError, NotReachableError
from multipaxos.client.sessions.pool import SessionPool

pytestmark = FORKING_TEST_MARKS


class ParentOnlyCluster(SocketCluster):
    """Fake servers that a child process cannot use, because their threads run in the parent."""

    connections_opened = 0
    accepts_connections = True

    @override
    def connect(self, endpoint: tuple[str, int], _: float = 0.0) -> socket.socket:
        if not self.accepts_connections:
            raise ConnectionRefusedError(111, "Connection refused")
        self.connections_opened += 1
        return super().connect(endpoint)


@contextmanager
def connected_cluster(**options: Any) -> Iterator[tuple[ParentOnlyCluster, Store]]:
    """Yield a fake cluster, and a client that is connected to it."""
    servers = ParentOnlyCluster(A)
    with connect("a:1", open_socket=servers.connect, **options) as value:
        yield servers, value
    servers.close()


def new_connection_check(
    servers: ParentOnlyCluster, send_request: Callable[[], object]
) -> Callable[[], None]:
    """Return a check that *send_request* does not reuse an existing connection."""

    def check() -> None:
        servers.accepts_connections = False
        reason = "no time left"
        while "no time left" in reason:  # A busy machine may use up a short timeout first.
            with pytest.raises(NotReachableError) as raised:
                send_request()
            reason = str(raised.value)
        assert "Connection refused" in reason

    return check


def client_ids(pool: SessionPool) -> set[str]:
    """Return the client ids that *pool* uses for sequential requests."""
    return {session.name for session in pool.idle}


def test_a_child_does_not_use_the_connection_of_its_parent() -> None:
    with connected_cluster(timeout_seconds=60.0) as (servers, value):
        value.set("x")

        def give_up_soon() -> None:
            value.timeout_seconds = 0.2
            value.set("y")

        run_in_child(new_connection_check(servers, give_up_soon))
        run_in_child(value.close)

        assert value.set("z")
        assert servers.connections_opened == 1


def test_a_child_uses_new_client_ids() -> None:
    """Otherwise the servers would mistake the child's requests for retries of the parent's."""
    with connected_cluster() as (_, value):
        value.set("x")
        pool = value._pool  # noqa: SLF001 - the child cannot reach a server that would show the ids
        parent_ids = client_ids(pool)

        def check() -> None:
            child_ids = client_ids(pool)
            assert not child_ids & parent_ids
            run_in_child(lambda: check_against(parent_ids | child_ids))

        def check_against(names: set[str]) -> None:
            assert not client_ids(pool) & names

        run_in_child(check)
        assert client_ids(pool) == parent_ids


def test_a_child_does_not_wait_for_the_threads_of_its_parent() -> None:
    """A thread that holds a lock, or waits for an answer, does not exist in the child."""
    with connected_cluster(timeout_seconds=5.0) as (servers, value):
        servers.servers[A].scripted_replies.append(HANG)
        waiting = threading.Thread(target=lambda: value.execute("SET", "x"))
        waiting.start()
        while not servers.servers[A].received_proposals():
            pass
        pool = value._pool  # noqa: SLF001 - another thread holds it for a moment only

        def check() -> None:
            value.timeout_seconds = 0.5
            new_connection_check(servers, lambda: value.get())()  # noqa: PLW0108 - for mypy
            value.close()
            with pytest.raises(ClosedError):
                value.get()

        with pool.lock:
            run_in_child(check)
        servers.kill(A)
        value.close()
        waiting.join()


def test_a_client_gets_a_new_id_in_a_child() -> None:
    servers = ParentOnlyCluster(A)
    with Client([A], client_id="shop", sequence=7, connect=servers.connect) as client:
        client.propose("x")

        def check() -> None:
            assert client.client_id.startswith("shop-")
            assert client.sequence == 0
            new_connection_check(servers, lambda: client.propose("y"))()

        run_in_child(check)
        client.propose("z")

        assert (client.client_id, client.sequence, servers.connections_opened) == ("shop", 9, 1)
    servers.close()


def test_a_watch_continues_in_both_processes() -> None:
    with connected_cluster() as (servers, value), value.watch() as changes:
        value.set("x")
        assert next(changes).value == "x"

        def check() -> None:
            servers.accepts_connections = False
            threading.Timer(0.1, changes.close).start()
            assert list(changes) == []

        run_in_child(check)
        value.set("y")

        assert next(changes).value == "y"
        assert servers.connections_opened == 2
    servers.close()
