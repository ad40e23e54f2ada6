"""The I/O worker runs the scripts of many clients as one job, and none of them notices."""

import select
import socket
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from typing import Any

import pytest
from harness.virtual.clients import request
from harness.virtual.cluster import Cluster
from harness.virtual.scripts import SLOW_MARKER
from tests.scripting.test_lost_replies import RESULT_LOST_REPLY

from multipaxos.front_end.port.io_worker import IoWorker

pytestmark = pytest.mark.skipif(not hasattr(select, "epoll"), reason="the worker needs Linux")

INCR_SCRIPT = "return redis.call('incr', KEYS[1])"


class IoWorkerClients:
    """Three *clients* of a follower, whose *worker* has their connections."""

    def __init__(self, stack: ExitStack) -> None:
        self.cluster = cluster = Cluster()
        server = cluster.servers[cluster.followers[0]]
        self.worker = server.port.io_worker = IoWorker(server.port)
        stack.callback(self.worker.close)
        self.control_client, *self.clients = (cluster.connect(server.uid) for _ in range(4))
        self._sockets = []
        for client in self.clients:
            client_socket, server_socket = map(stack.enter_context, socket.socketpair())
            client.connection.tcp.getHandle = lambda server_socket=server_socket: server_socket
            self._sockets.append(client_socket)

    def send(self, *scripts: str, numkeys: str = "1") -> None:
        """Have each client call its script by the digest."""
        digests = [
            self.control_client.ask("SCRIPT", "LOAD", script) if script else "0" * 40
            for script in scripts
        ]
        for client, client_socket, digest in zip(self.clients, self._sockets, digests, strict=True):
            client.replies = []
            self.worker.take_over(client.connection)
            client_socket.sendall(request("EVALSHA", digest, numkeys, "n"))
        self.worker.doRead()

    def replies(self) -> list[list[Any]]:
        """Return all that each client has got after a while."""
        self.cluster.run(3)
        for client, client_socket in zip(self.clients, self._sockets, strict=True):
            with suppress(BlockingIOError):
                client.connection.tcp.write(client_socket.recv(2**16, socket.MSG_DONTWAIT))
        return [client.read() for client in self.clients]


@pytest.fixture
def busy() -> Iterator[IoWorkerClients]:
    """Yield the clients, and close their sockets afterwards."""
    with ExitStack() as stack:
        yield IoWorkerClients(stack)


def test_batched_scripts_run_together_and_keep_their_databases(busy: IoWorkerClients) -> None:
    """One thread runs them all."""
    busy.clients[1].ask("SELECT", 1)
    busy.send(INCR_SCRIPT, INCR_SCRIPT, INCR_SCRIPT)
    threads = busy.cluster.script_threads[busy.cluster.master]
    threads.execution_count = 0

    assert len(busy.worker.waiting_since) == 3
    assert busy.replies() == [[1], [1], [2]]
    assert threads.execution_count == 1


@pytest.mark.uncounted
@pytest.mark.parametrize(
    "script, reply",
    [
        ("", "-NOSCRIPT"),
        ("error('no')", "-ERR"),
        ("return string.rep('x', 2^30)", "-REFUSED the script needs more"),
        (f"return 'late' {SLOW_MARKER.decode()}", "late"),
    ],
)
def test_a_failing_or_slow_script_makes_no_other_run_twice(
    busy: IoWorkerClients, script: str, reply: str
) -> None:
    """Each client gets its own reply."""
    busy.send(INCR_SCRIPT, script, INCR_SCRIPT)

    [first], [second], [third] = busy.replies()

    assert second.startswith(reply)
    assert ({first, third}, busy.control_client.ask("GET", "n")) == ({1, 2}, "2")


def test_a_lost_reply_runs_no_script_again(busy: IoWorkerClients) -> None:
    """A session keeps only the short ones."""
    busy.send(INCR_SCRIPT, "return ('x'):rep(2e4) .. redis.call('incr', KEYS[1])", INCR_SCRIPT)

    busy.cluster.force_snapshot_catch_up(busy.cluster.followers[0])

    assert busy.replies() == [[1], [RESULT_LOST_REPLY], [3]]
    assert busy.control_client.ask("GET", "n") == "3"


def test_an_invalid_call_gets_its_error(busy: IoWorkerClients) -> None:
    """It goes back to its connection for that."""
    busy.send(INCR_SCRIPT, INCR_SCRIPT, INCR_SCRIPT, numkeys="2")

    assert busy.replies() == [["-ERR Number of keys can't be greater than number of args"]] * 3


@pytest.mark.parametrize("is_submitted", [False, True])
def test_a_client_that_disconnects_does_not_affect_the_others_replies(
    busy: IoWorkerClients, is_submitted: bool
) -> None:
    """Its script still runs, if it was submitted."""
    busy.send(INCR_SCRIPT, INCR_SCRIPT, INCR_SCRIPT)
    if is_submitted:
        busy.cluster.reactor.advance(0)

    busy.worker.drop(busy.clients[1].connection)

    assert busy.replies() == [[1], [], [3 if is_submitted else 2]]


def test_a_late_outcome_sends_no_second_reply(busy: IoWorkerClients) -> None:
    """The clients were told that it is unknown."""
    busy.send(INCR_SCRIPT, INCR_SCRIPT, INCR_SCRIPT)
    busy.cluster.reactor.advance(0)

    busy.worker.fail_all("cut off")

    assert [[reply.split()[0] for reply in replies] for replies in busy.replies()] == [
        ["-UNKNOWN"]
    ] * 3
