"""
A client that gives up sends its command again, so the proxy must not apply the first one later.

It drops that command if no server can have it yet, and logs it otherwise.
"""

import select
import socket
from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from harness.virtual.clients import Client, request
from harness.virtual.cluster import UIDS, Cluster
from harness.virtual.proxy import TIMEOUT_SECONDS, ProxyHarness

from multipaxos.front_end.port.io_worker import IoWorker

PUSH_SCRIPT = "return redis.call('RPUSH', 'q', ARGV[1])"
WRITES = {
    "command": lambda element: [("RPUSH", "q", element)],
    "pipeline": lambda element: [("RPUSH", "q", element), ("INCR", "n")],
    "transaction": lambda element: [("MULTI",), ("RPUSH", "q", element), ("EXEC",)],
    "script": lambda element: [("EVAL", PUSH_SCRIPT, 0, element)],
    "long command": lambda element: [("RPUSH", "q", *[element] * 17_000)],
}
for_each_write_kind = pytest.mark.parametrize("kind", WRITES)


def lose_all_servers(cluster: Cluster, front: ProxyHarness) -> None:
    """Let the proxy find that it can reach no server."""
    for uid in UIDS:
        front.kill(uid)
    cluster.run(0.2)


def elements_after_recovery(cluster: Cluster, front: ProxyHarness) -> set[str]:
    """Let the servers return, and return what has been pushed by then."""
    front.dead.clear()
    cluster.run(3)
    return {*cluster.ask("LRANGE q 0 -1")}


def logged_in_doubt_writes(front: ProxyHarness) -> list[str]:
    """Return what the proxy has logged of writes that it has left open."""
    return [line for line in front.log if line.startswith("open write")]


@pytest.mark.slow
@for_each_write_kind
@pytest.mark.parametrize("patience_seconds", [0.1, 1])
def test_an_unsent_write_of_a_disconnected_client_is_dropped(
    cluster: Cluster, front: ProxyHarness, kind: str, patience_seconds: float
) -> None:
    """That holds even if it shares a request with the write of a client that stays."""
    leaving, staying = front.connect(), front.connect()
    lose_all_servers(cluster, front)
    leaving.send(*WRITES[kind]("left"))
    staying.send(*WRITES[kind]("stayed"))
    cluster.run_until(lambda: staying.connection.submitter.pending)
    cluster.run(patience_seconds)

    leaving.half_close()

    assert elements_after_recovery(cluster, front) == {"stayed"}
    assert len(staying.read()) == len(WRITES[kind](""))
    assert not logged_in_doubt_writes(front)


@for_each_write_kind
def test_an_in_doubt_write_of_a_disconnected_client_is_logged_and_not_retried(
    cluster: Cluster, front: ProxyHarness, kind: str
) -> None:
    """The log names the command and the user, but no key or value."""
    client, upstream = front.connect(), front.proxy.login_contexts[()].upstream
    front.frozen.add(front.current_server)
    client.send(*WRITES[kind]("secret"))
    cluster.run_until(lambda: upstream.pending_request_count)
    cluster.run(0.6)

    client.half_close()

    assert elements_after_recovery(cluster, front) == set()
    (line,) = logged_in_doubt_writes(front)
    assert f"leaves {'a script' if kind == 'script' else 'RPUSH'} of user default open" in line
    assert "secret" not in line
    assert not upstream.pending_request_count


def test_a_half_closed_clients_write_is_dropped_once_no_server_is_reachable(
    cluster: Cluster, front: ProxyHarness
) -> None:
    """Until then, it may only have closed its sending side, and still want the reply."""
    front.frozen.add(used := front.current_server)
    client = front.connect("RPUSH q left")
    cluster.run(0.1)
    client.half_close()
    assert client.transport.is_open()

    for uid in {*UIDS} - {used}:
        front.kill(uid)
    cluster.run(2)

    assert elements_after_recovery(cluster, front) == set()


def test_a_write_that_ends_as_unknown_is_logged(cluster: Cluster, front: ProxyHarness) -> None:
    """Its client may swallow the error, or send it again."""
    front.frozen.update(UIDS)
    client = front.connect("RPUSH q x")

    cluster.run(TIMEOUT_SECONDS + 2)

    assert client.read()[0].startswith("-UNKNOWN")
    assert ["told UNKNOWN" in line for line in logged_in_doubt_writes(front)] == [True]


@pytest.fixture
def busy(front: ProxyHarness) -> Iterator[tuple[IoWorker, Client, socket.socket]]:
    """Yield the proxy's I/O worker, a client that it serves, and that client's socket."""
    if not hasattr(select, "epoll"):
        pytest.skip("the worker needs Linux")
    with ExitStack() as stack:
        port, client = front.proxy.login_contexts[()].port, front.connect()
        worker = port.io_worker = IoWorker(port)
        stack.callback(worker.close)
        client_socket, proxy_socket = map(stack.enter_context, socket.socketpair())
        client.connection.tcp.getHandle = lambda: proxy_socket
        client.connection._hand_back_timer = front.clock.callLater(60, lambda: None)  # noqa: SLF001
        worker.take_over(client.connection)
        yield worker, client, client_socket


@pytest.mark.parametrize("meanwhile", ["nothing", "recalled", "sends more"])
def test_the_io_worker_notices_a_client_that_disconnects(
    cluster: Cluster,
    front: ProxyHarness,
    busy: tuple[IoWorker, Client, socket.socket],
    meanwhile: str,
) -> None:
    """It reads on, even if the connection is to go back as soon as it has its reply."""
    worker, client, client_socket = busy
    lose_all_servers(cluster, front)
    client_socket.sendall(request("RPUSH", "q", "left"))
    worker.doRead()
    if meanwhile == "recalled":
        worker.request_hand_back(client.connection)
    elif meanwhile == "sends more":
        client_socket.sendall(request("PING"))
        worker.doRead()
    cluster.run(1)

    client_socket.close()
    worker.doRead()

    assert elements_after_recovery(cluster, front) == set()


def test_a_disconnect_is_noticed_behind_a_pipeline_longer_than_the_read_ahead(
    cluster: Cluster, front: ProxyHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The client's end comes behind its data, so the proxy must read on to notice it."""
    monkeypatch.setattr("multipaxos.front_end.port.connection.READ_AHEAD_BYTES", 100)
    leaving = front.connect()
    lose_all_servers(cluster, front)
    for _ in range(2):
        leaving.send(*[("RPUSH", "q", "left")] * 20)
    assert not leaving.transport.is_reading()

    cluster.run_until(leaving.transport.is_reading, seconds_max=TIMEOUT_SECONDS / 2)
    leaving.half_close()

    assert elements_after_recovery(cluster, front) == set()
