"""What is left of a client in a forked process: its servers, and nothing that its parent uses."""

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from tests.client.cluster import HANG, A, SocketCluster
from tests.client.forked import CAN_FORK, in_child
from typing_extensions import override

from multipaxos import Value, connect
from multipaxos.client import Client, ClosedError, NotReachableError
from multipaxos.client.pool import Pool

pytestmark = CAN_FORK


class Network(SocketCluster):
    """
    Servers that a child cannot reach: their threads are the parent's.

    State: *opened*, the number of connections made in this process; and *is_there*, false to refuse
    new ones.
    """

    opened = 0
    is_there = True

    @override
    def connect(self, endpoint: tuple[str, int], _: float = 0.0) -> socket.socket:
        if not self.is_there:
            raise ConnectionRefusedError(111, "Connection refused")
        self.opened += 1
        return super().connect(endpoint)


@contextmanager
def network(**options: Any) -> Iterator[tuple[Network, Value]]:
    """Run servers, and a value on them."""
    servers = Network(A)
    with connect("a:1", open_socket=servers.connect, **options) as value:
        yield servers, value
    servers.end()


def asks_nobody(servers: Network, ask: Callable[[], object]) -> Callable[[], None]:
    """Return a check that *ask* does not go over a connection that is there already."""

    def check() -> None:
        servers.is_there = False
        reason = "no time left"
        while "no time left" in reason:  # A busy machine may use up a short timeout first.
            with pytest.raises(NotReachableError) as raised:
                ask()
            reason = str(raised.value)
        assert "Connection refused" in reason

    return check


def names_of(pool: Pool) -> set[str]:
    """Return the client ids that *pool* uses for sequential requests."""
    return {session.name for session in pool.idle}


def test_a_child_does_not_use_the_connection_of_its_parent() -> None:
    """It opens one of its own; whatever it does or closes, the parent's goes on."""
    with network(timeout_seconds=60.0) as (servers, value):
        value.set("x")

        def give_up_soon() -> None:
            value.timeout_seconds = 0.2
            value.set("y")

        in_child(asks_nobody(servers, give_up_soon))
        in_child(value.close)

        assert value.set("z")
        assert servers.opened == 1


def test_a_child_uses_new_client_ids() -> None:
    """Else the chain would take its requests for repetitions of its parent's."""
    with network() as (_, value):
        value.set("x")
        pool = value._pool  # noqa: SLF001 - names show at servers, which the child cannot reach
        ours = names_of(pool)

        def check() -> None:
            theirs = names_of(pool)
            assert not theirs & ours
            in_child(lambda: check_against(ours | theirs))

        def check_against(names: set[str]) -> None:
            assert not names_of(pool) & names

        in_child(check)
        assert names_of(pool) == ours


def test_a_child_does_not_wait_for_the_threads_of_its_parent() -> None:
    """A thread that holds a lock, or waits for an answer, does not exist in the child."""
    with network(timeout_seconds=5.0) as (servers, value):
        servers.servers[A].plans.append(HANG)
        waiting = threading.Thread(target=lambda: value.execute("SET", "x"))
        waiting.start()
        while not servers.servers[A].proposals():
            pass
        pool = value._pool  # noqa: SLF001 - another thread holds it for a moment only

        def check() -> None:
            value.timeout_seconds = 0.5
            asks_nobody(servers, lambda: value.get())()  # noqa: PLW0108 - for mypy
            value.close()
            with pytest.raises(ClosedError):
                value.get()

        with pool.lock:
            in_child(check)
        servers.kill(A)
        value.close()
        waiting.join()


def test_a_client_gets_a_new_id_in_a_child() -> None:
    """Even if its id was set explicitly."""
    servers = Network(A)
    with Client([A], client_id="shop", sequence=7, connect=servers.connect) as client:
        client.propose("x")

        def check() -> None:
            assert client.client_id.startswith("shop-")
            assert client.sequence == 0
            asks_nobody(servers, lambda: client.propose("y"))()

        in_child(check)
        client.propose("z")

        assert (client.client_id, client.sequence, servers.opened) == ("shop", 9, 1)
    servers.end()


def test_a_watch_goes_on_in_both_processes() -> None:
    """Each sees every change, over a connection of its own."""
    with network() as (servers, value), value.watch() as changes:
        value.set("x")
        assert next(changes).value == "x"

        def check() -> None:
            servers.is_there = False
            threading.Timer(0.1, changes.close).start()
            assert list(changes) == []

        in_child(check)
        value.set("y")

        assert next(changes).value == "y"
        assert servers.opened == 2
    servers.end()
