"""Tests that batching the Lua scripts of several clients is invisible to those clients."""

import select
import socket
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from typing import Any

import pytest
from harness.virtual.clients import request
from harness.virtual.cluster import Cluster
from harness.virtual.scripts import SLOW_SCRIPT_MARKER
from tests.scripting.test_lost_replies import RESULT_LOST_REPLY

from multipaxos.front_end.port.io_worker import IoWorker

pytestmark = pytest.mark.skipif(not hasattr(select, "epoll"), reason="the worker needs Linux")

INCR_SCRIPT = "return redis.call('incr', KEYS[1])"


class IoWorkerClients:
    """Three clients of a follower, whose connections its I/O worker serves."""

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
        """Have each client send EVALSHA for its script. An empty script gets an unknown digest."""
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
        """Run the cluster for a while, and return each client's replies."""
        self.cluster.run(3)
        for client, client_socket in zip(self.clients, self._sockets, strict=True):
            with suppress(BlockingIOError):
                client.connection.tcp.write(client_socket.recv(2**16, socket.MSG_DONTWAIT))
        return [client.read() for client in self.clients]


@pytest.fixture
def worker_clients() -> Iterator[IoWorkerClients]:
    with ExitStack() as stack:
        yield IoWorkerClients(stack)


def test_batched_scripts_run_together_and_keep_their_databases(
    worker_clients: IoWorkerClients,
) -> None:
    worker_clients.clients[1].ask("SELECT", 1)
    worker_clients.send(INCR_SCRIPT, INCR_SCRIPT, INCR_SCRIPT)
    threads = worker_clients.cluster.script_threads[worker_clients.cluster.master]
    threads.execution_count = 0

    assert len(worker_clients.worker.waiting_since) == 3
    assert worker_clients.replies() == [[1], [1], [2]]
    assert threads.execution_count == 1


@pytest.mark.no_coverage
@pytest.mark.parametrize(
    "script, reply",
    [
        ("", "-NOSCRIPT"),
        ("error('no')", "-ERR"),
        ("return string.rep('x', 2^30)", "-REFUSED the script needs more"),
        (f"return 'late' {SLOW_SCRIPT_MARKER.decode()}", "late"),
    ],
)
def test_a_failing_or_slow_script_makes_no_other_run_twice(
    worker_clients: IoWorkerClients, script: str, reply: str
) -> None:
    worker_clients.send(INCR_SCRIPT, script, INCR_SCRIPT)

    [first], [second], [third] = worker_clients.replies()

    assert second.startswith(reply)
    assert ({first, third}, worker_clients.control_client.ask("GET", "n")) == ({1, 2}, "2")


def test_a_lost_reply_runs_no_script_again(worker_clients: IoWorkerClients) -> None:
    """After a catch-up from a snapshot, the deduplication table has only the short replies."""
    worker_clients.send(
        INCR_SCRIPT, "return ('x'):rep(2e4) .. redis.call('incr', KEYS[1])", INCR_SCRIPT
    )

    worker_clients.cluster.force_snapshot_catch_up(worker_clients.cluster.followers[0])

    assert worker_clients.replies() == [[1], [RESULT_LOST_REPLY], [3]]
    assert worker_clients.control_client.ask("GET", "n") == "3"


def test_an_invalid_call_gets_its_error(worker_clients: IoWorkerClients) -> None:
    worker_clients.send(INCR_SCRIPT, INCR_SCRIPT, INCR_SCRIPT, numkeys="2")

    assert (
        worker_clients.replies()
        == [["-ERR Number of keys can't be greater than number of args"]] * 3
    )


@pytest.mark.parametrize("is_submitted", [False, True])
def test_a_client_that_disconnects_does_not_affect_the_others_replies(
    worker_clients: IoWorkerClients, is_submitted: bool
) -> None:
    worker_clients.send(INCR_SCRIPT, INCR_SCRIPT, INCR_SCRIPT)
    if is_submitted:
        worker_clients.cluster.reactor.advance(0)

    worker_clients.worker.drop(worker_clients.clients[1].connection)

    assert worker_clients.replies() == [[1], [], [3 if is_submitted else 2]]


def test_a_late_outcome_sends_no_second_reply(worker_clients: IoWorkerClients) -> None:
    worker_clients.send(INCR_SCRIPT, INCR_SCRIPT, INCR_SCRIPT)
    worker_clients.cluster.reactor.advance(0)

    worker_clients.worker.fail_all("cut off")

    error_codes = [[reply.split()[0] for reply in replies] for replies in worker_clients.replies()]
    assert error_codes == [["-UNKNOWN"]] * 3  # The scripts may or may not have run.
