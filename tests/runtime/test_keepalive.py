"""TCP keepalive: a dead host loses its connection within a minute, but a paused client does not."""

import socket
import struct
import sys
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest
from twisted.internet.task import Clock
from typing_extensions import override

from multipaxos.loop.keepalive import (
    POLL_SECONDS,
    PROBES,
    TCP_RTO_MAX_MS,
    UNACKNOWLEDGED_SECONDS,
    Keepalive,
)

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads Linux' state of a socket")


class AcceptedSocket(socket.socket):
    """A real socket that can fake TCP_INFO: retransmissions, probes, and seconds since an ACK."""

    fake_tcp_info: tuple[int, int, int] | None = None

    @override
    def getsockopt(self, *arguments: Any) -> Any:
        real_value: Any = super().getsockopt(*arguments)
        if self.fake_tcp_info is None:
            return real_value
        retransmissions, probes, seconds = self.fake_tcp_info
        counts = bytes([retransmissions, probes])
        silence = struct.pack("I", 1000 * seconds)
        return real_value[:2] + counts + real_value[4:56] + silence


@pytest.fixture
def monitored_socket() -> Iterator[tuple[AcceptedSocket, Clock]]:
    """Yield the server's end of a connection that Keepalive monitors, and the clock."""
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()),
        AcceptedSocket(fileno=listener.accept()[0].detach()) as accepted,
    ):
        clock: Any = Clock()
        # A fake of Twisted's listening port, which calls ``transport`` with each accepted socket.
        port = SimpleNamespace(transport=lambda _: None)
        clock.logged = []
        Keepalive(clock, lambda _, text, **_fields: clock.logged.append(text)).watch_port(port)
        port.transport(accepted)
        yield accepted, clock


def test_the_system_gives_up_on_an_unresponsive_host_within_a_minute(
    monitored_socket: tuple[AcceptedSocket, Clock],
) -> None:
    accepted, clock = monitored_socket
    options = socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT
    idle, interval, count = (accepted.getsockopt(socket.IPPROTO_TCP, option) for option in options)

    assert accepted.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
    assert UNACKNOWLEDGED_SECONDS + POLL_SECONDS < idle + interval * count < 60
    accepted.close()
    clock.advance(POLL_SECONDS)
    assert clock.getDelayedCalls() == []


def test_a_client_that_does_not_read_gets_frequent_window_probes(
    monitored_socket: tuple[AcceptedSocket, Clock],
) -> None:
    """Otherwise probes back off to two minutes, and a dead host goes unnoticed for six minutes."""
    try:
        milliseconds = monitored_socket[0].getsockopt(socket.IPPROTO_TCP, TCP_RTO_MAX_MS)
    except OSError:
        pytest.skip("needs Linux 6.15")

    assert PROBES * milliseconds < 1000 * UNACKNOWLEDGED_SECONDS


def test_a_connection_stays_if_tcp_info_is_truncated(monitored_socket, monkeypatch):
    """QEMU returns only the first four bytes of a socket's state."""
    accepted, clock = monitored_socket
    monkeypatch.setattr(AcceptedSocket, "getsockopt", lambda *_: bytes(4))

    clock.advance(POLL_SECONDS)

    with pytest.raises(BlockingIOError):
        accepted.recv(1, socket.MSG_DONTWAIT)


@pytest.mark.parametrize(
    "tcp_info, should_close",
    [
        (None, False),
        ((8, 0, 50), True),
        ((0, 3, 50), True),
        ((8, 0, 30), False),
        ((0, 1, 99), False),
    ],
    ids=["well", "unacknowledged", "probed in vain", "a short outage", "not reading"],
)
def test_a_host_that_acknowledges_nothing_loses_its_connection(
    monitored_socket: tuple[AcceptedSocket, Clock],
    tcp_info: tuple[int, int, int] | None,
    should_close: bool,
) -> None:
    """A live client that does not read may be probed only every two minutes, and must stay."""
    accepted, clock = monitored_socket
    clock.advance(POLL_SECONDS)
    accepted.fake_tcp_info = tcp_info

    clock.pump([POLL_SECONDS] * 2)

    try:
        is_closed = accepted.recv(1, socket.MSG_DONTWAIT) == b""
    except BlockingIOError:
        is_closed = False
    assert is_closed == should_close
    assert ["from 127.0.0.1:" in text for text in vars(clock)["logged"]] == [True] * should_close
