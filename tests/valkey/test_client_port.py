"""Tests the client port of a keeper."""

from typing import Any

import pytest
from tests.valkey.simulation import KeeperHost, KeeperSimulation

from multipaxos.valkey.client_port import (
    DENIED,
    HELD_BYTES_MAX,
    KeeperPort,
    PipedConnection,
    ValkeyClientConnection,
    ValkeyConnection,
)


class FakeTransport:
    """An asyncio transport to a client at *host*, which records what is written."""

    def __init__(self, host: str = "127.0.0.1") -> None:
        self.host = host
        self.written = b""
        self.is_reading = True
        self.is_closed = False

    def get_extra_info(self, name: str) -> Any:
        return (self.host, 50_000) if name == "peername" else None

    def write(self, output: bytes) -> None:
        self.written += output

    def pause_reading(self) -> None:
        self.is_reading = False

    def resume_reading(self) -> None:
        self.is_reading = True

    def is_closing(self) -> bool:
        return self.is_closed

    def close(self) -> None:
        self.is_closed = True

    abort = close


@pytest.fixture(autouse=True)
def _no_sockets(monkeypatch: pytest.MonkeyPatch) -> None:
    async def dial(
        _port: KeeperPort, client: ValkeyClientConnection, _primary: object, gate: Any
    ) -> PipedConnection:
        upstream = ValkeyConnection(client, gate) if gate else PipedConnection()
        upstream.connection_made(FakeTransport())
        return upstream

    monkeypatch.setattr(KeeperPort, "_dial", dial)


def connect(simulation: KeeperSimulation, host: KeeperHost, address: str = "127.0.0.1") -> Any:
    """Connect a client from *address*. The result's ``counterpart`` is the upstream connection."""
    client = ValkeyClientConnection(host.port)
    simulation.loop.call_soon(client.connection_made, FakeTransport(address))
    simulation.run(0.1)
    return client


@pytest.mark.parametrize(
    "address, is_denied",
    [("127.0.0.1", False), ("::ffff:127.0.0.1", False), ("::1", False), ("10.0.0.5", True)],
)
def test_protected_mode_sees_the_real_address(
    simulation: KeeperSimulation, address: str, is_denied: bool
) -> None:
    """The primary's mode applies, even at a standby whose own Valkey has a password."""
    primary = simulation.start_host()
    standby = simulation.start_host()
    assert connect(simulation, standby, address).counterpart is not None

    primary.valkey.is_open_to_all = False  # Protected mode now refuses remote clients.
    simulation.run(1)

    for host in (primary, standby):
        client = connect(simulation, host, address)
        assert client.transport.written == (DENIED if is_denied else b"")
        assert (client.counterpart is None) == is_denied


def test_connection_ends_with_its_term(simulation: KeeperSimulation) -> None:
    primary = simulation.start_host()
    standby = simulation.start_host()
    before = connect(simulation, standby)
    standby.valkey.is_busy = True  # As in a long script. This delays the takeover.
    primary.task.cancel()
    simulation.hosts.remove(primary)
    simulation.run(1)

    between = connect(simulation, standby)
    between.data_received(b"PING\r\n")
    standby.valkey.is_busy = False
    simulation.run(1)

    assert before.transport.is_closed
    assert between.counterpart.transport.written == b"PING\r\n"
    assert between.transport.is_reading


def test_invalidation_is_held_back_even_during_the_handshake(simulation: KeeperSimulation) -> None:
    """Another connection can redirect its invalidations to this one."""
    primary = simulation.start_host()
    client = connect(simulation, primary)
    primary.cluster_client.is_partitioned = True

    client.data_received(b"HELLO 3\r\n")
    client.counterpart.data_received(b"+hello\r\n")
    client.counterpart.data_received(b">2\r\n$10\r\ninvalidate\r\n")
    simulation.run(1)

    assert client.transport.written == b"+hello\r\n"


def test_busy_error_is_sent_at_once_unless_an_earlier_reply_is_held_back(
    simulation: KeeperSimulation,
) -> None:
    busy = b"-BUSY Valkey is busy running a script. You can only call SCRIPT KILL.\r\n"
    primary = simulation.start_host()
    client = connect(simulation, primary)
    primary.valkey.is_busy = True
    client.data_received(b"GET a\r\n")

    for output in (busy, b"+OK\r\n", busy):
        client.counterpart.data_received(output)
    simulation.run(1)

    assert client.transport.written == busy


def test_valkey_is_not_read_faster_than_its_client(simulation: KeeperSimulation) -> None:
    client = connect(simulation, simulation.start_host())
    upstream = client.counterpart
    client.data_received(b"GET a\r\n")

    upstream.data_received(bytes(HELD_BYTES_MAX + 1))
    assert not upstream.transport.is_reading
    client.pause_writing()
    simulation.run(1)
    assert not upstream.transport.is_reading
    client.resume_writing()

    assert upstream.transport.is_reading
    assert len(client.transport.written) == HELD_BYTES_MAX + 1


def test_new_client_is_not_forwarded_to_an_unresponsive_primary(
    simulation: KeeperSimulation,
) -> None:
    """A frozen primary still accepts connections, and they would close at the takeover."""
    primary = simulation.start_host()
    standby = simulation.start_host()
    simulation.kill(primary)
    simulation.run(1.3)

    client = connect(simulation, standby)
    client.data_received(b"PING\r\n")
    simulation.run(3)

    assert not client.transport.is_closed
    assert client.counterpart.transport.written == b"PING\r\n"


def test_refusal_says_oom_even_if_space_has_just_been_freed(simulation: KeeperSimulation) -> None:
    """Valkey's own error would misleadingly blame missing replicas."""
    primary = simulation.start_host()
    client = connect(simulation, primary)
    quota_guard = primary.port.gate.quota

    quota_guard.is_full = True
    client.data_received(b"DEL a\r\n")
    quota_guard.is_full = False
    client.counterpart.data_received(b"-NOREPLICAS Not enough good replicas to write.\r\n")
    simulation.run(1)

    assert client.transport.written.startswith(b"-OOM the cluster has no room")
