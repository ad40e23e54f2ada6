"""
Tests of what the proxy does with a pending write when its client disconnects.

Such a client may resend its command, so the proxy must not apply the first copy later. It drops the
write if no server can have received it. Otherwise the write is in doubt, and is logged as an "open
write".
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


def lose_all_servers(cluster: Cluster, harness: ProxyHarness) -> None:
    """Make all servers unreachable, and wait until the proxy notices."""
    for uid in UIDS:
        harness.kill(uid)
    cluster.run(0.2)


def elements_after_recovery(cluster: Cluster, harness: ProxyHarness) -> set[str]:
    """Make the servers reachable again, and return the elements that end up in the list."""
    harness.down_servers.clear()
    cluster.run(3)
    return {*cluster.ask("LRANGE q 0 -1")}


def logged_in_doubt_writes(harness: ProxyHarness) -> list[str]:
    return [line for line in harness.log if line.startswith("open write")]


@pytest.mark.slow
@for_each_write_kind
@pytest.mark.parametrize("client_timeout_seconds", [0.1, 1])
def test_an_unsent_write_of_a_disconnected_client_is_dropped(
    cluster: Cluster, harness: ProxyHarness, kind: str, client_timeout_seconds: float
) -> None:
    """The proxy may have batched the write with the write of a client that stays connected."""
    leaving = harness.connect()
    staying = harness.connect()
    lose_all_servers(cluster, harness)
    leaving.send(*WRITES[kind]("left"))
    staying.send(*WRITES[kind]("stayed"))
    cluster.run_until(lambda: staying.connection.submitter.pending)
    cluster.run(client_timeout_seconds)

    leaving.half_close()

    assert elements_after_recovery(cluster, harness) == {"stayed"}
    assert len(staying.read()) == len(WRITES[kind](""))
    assert not logged_in_doubt_writes(harness)


@for_each_write_kind
def test_an_in_doubt_write_of_a_disconnected_client_is_logged_and_not_retried(
    cluster: Cluster, harness: ProxyHarness, kind: str
) -> None:
    client = harness.connect()
    upstream = harness.proxy.login_contexts[()].upstream
    harness.frozen.add(harness.current_server)
    client.send(*WRITES[kind]("secret"))
    cluster.run_until(lambda: upstream.pending_request_count)
    cluster.run(0.6)

    client.half_close()

    assert elements_after_recovery(cluster, harness) == set()
    (line,) = logged_in_doubt_writes(harness)
    assert f"leaves {'a script' if kind == 'script' else 'RPUSH'} of user default in doubt" in line
    assert "secret" not in line
    assert not upstream.pending_request_count


def test_a_half_closed_clients_write_is_dropped_once_no_server_is_reachable(
    cluster: Cluster, harness: ProxyHarness
) -> None:
    """A client that has closed only its sending side may still want the reply."""
    frozen_uid = harness.current_server
    harness.frozen.add(frozen_uid)
    client = harness.connect("RPUSH q left")
    cluster.run(0.1)
    client.half_close()
    assert client.transport.is_open()

    for uid in {*UIDS} - {frozen_uid}:
        harness.kill(uid)
    cluster.run(2)

    assert elements_after_recovery(cluster, harness) == set()


def test_a_write_that_ends_as_unknown_is_logged(cluster: Cluster, harness: ProxyHarness) -> None:
    """The client may swallow the error, or resend the write."""
    harness.frozen.update(UIDS)
    client = harness.connect("RPUSH q x")

    cluster.run(TIMEOUT_SECONDS + 2)

    assert client.read()[0].startswith("-UNKNOWN")
    assert ["told UNKNOWN" in line for line in logged_in_doubt_writes(harness)] == [True]


@pytest.fixture
def worker_with_client(harness: ProxyHarness) -> Iterator[tuple[IoWorker, Client, socket.socket]]:
    """Yield the proxy's I/O worker, a client that it serves, and that client's socket."""
    if not hasattr(select, "epoll"):
        pytest.skip("the worker needs Linux")
    with ExitStack() as stack:
        port = harness.proxy.login_contexts[()].port
        client = harness.connect()
        worker = port.io_worker = IoWorker(port)
        stack.callback(worker.close)
        client_socket, proxy_socket = map(stack.enter_context, socket.socketpair())
        client.connection.tcp.getHandle = lambda: proxy_socket
        client.connection.hand_off.timer = harness.clock.callLater(60, lambda: None)
        worker.take_over(client.connection)
        yield worker, client, client_socket


@pytest.mark.parametrize("meanwhile", ["nothing", "recalled", "sends more"])
def test_the_io_worker_notices_a_client_that_disconnects(
    cluster: Cluster,
    harness: ProxyHarness,
    worker_with_client: tuple[IoWorker, Client, socket.socket],
    meanwhile: str,
) -> None:
    """The worker must keep reading even after it was asked to hand the connection back."""
    worker, client, client_socket = worker_with_client
    lose_all_servers(cluster, harness)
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

    assert elements_after_recovery(cluster, harness) == set()


def test_a_disconnect_is_noticed_behind_a_pipeline_longer_than_the_read_ahead(
    cluster: Cluster, harness: ProxyHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The EOF follows the client's data, so the proxy must keep reading to notice it."""
    monkeypatch.setattr("multipaxos.front_end.port.read_throttle.READ_AHEAD_BYTES", 100)
    leaving = harness.connect()
    lose_all_servers(cluster, harness)
    for _ in range(2):
        leaving.send(*[("RPUSH", "q", "left")] * 20)
    assert not leaving.transport.is_reading()

    cluster.run_until(leaving.transport.is_reading, seconds_max=TIMEOUT_SECONDS / 2)
    leaving.half_close()

    assert elements_after_recovery(cluster, harness) == set()
