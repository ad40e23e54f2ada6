"""A host that vanishes loses its connection within a minute; one that only pauses keeps it."""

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
    """A real socket, whose system may tell of *retransmissions*, *probes* and long silence."""

    fake_tcp_info: tuple[int, int, int] | None = None

    @override
    def getsockopt(self, *arguments: Any) -> Any:
        real_value: Any = super().getsockopt(*arguments)
        if self.fake_tcp_info is None:
            return real_value
        retransmissions, probes, seconds = self.fake_tcp_info
        counts, silence = bytes([retransmissions, probes]), struct.pack("I", 1000 * seconds)
        return real_value[:2] + counts + real_value[4:56] + silence


@pytest.fixture
def watched() -> Iterator[tuple[AcceptedSocket, Clock]]:
    """Yield the server's end of a watched connection, and the clock."""
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()),
        AcceptedSocket(fileno=listener.accept()[0].detach()) as accepted,
    ):
        clock: Any = Clock()
        port = SimpleNamespace(transport=lambda _: None)
        clock.logged = []
        Keepalive(clock, lambda _, text, **_fields: clock.logged.append(text)).watch_port(port)
        port.transport(accepted)
        yield accepted, clock


def test_the_system_gives_up_on_an_unresponsive_host_within_a_minute(
    watched: tuple[AcceptedSocket, Clock],
) -> None:
    """Nothing is left to watch once the connection is closed."""
    accepted, clock = watched
    options = socket.TCP_KEEPIDLE, socket.TCP_KEEPINTVL, socket.TCP_KEEPCNT
    idle, interval, count = (accepted.getsockopt(socket.IPPROTO_TCP, option) for option in options)

    assert accepted.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE)
    assert UNACKNOWLEDGED_SECONDS + POLL_SECONDS < idle + interval * count < 60
    accepted.close()
    clock.advance(POLL_SECONDS)
    assert clock.getDelayedCalls() == []


def test_a_client_that_does_not_read_gets_frequent_window_probes(
    watched: tuple[AcceptedSocket, Clock],
) -> None:
    """Otherwise the probes back off to two minutes, and its host could vanish for six."""
    try:
        milliseconds = watched[0].getsockopt(socket.IPPROTO_TCP, TCP_RTO_MAX_MS)
    except OSError:
        pytest.skip("needs Linux 6.15")

    assert PROBES * milliseconds < 1000 * UNACKNOWLEDGED_SECONDS


def test_a_connection_stays_if_tcp_info_is_truncated(watched, monkeypatch):
    """QEMU returns only the first four bytes of a socket's state."""
    accepted, clock = watched
    monkeypatch.setattr(AcceptedSocket, "getsockopt", lambda *_: bytes(4))

    clock.advance(POLL_SECONDS)

    with pytest.raises(BlockingIOError):
        accepted.recv(1, socket.MSG_DONTWAIT)


@pytest.mark.parametrize(
    "trouble, is_ended",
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
    watched: tuple[AcceptedSocket, Clock], trouble: tuple[int, int, int] | None, is_ended: bool
) -> None:
    """A client that does not read may be probed only every two minutes, and answers."""
    accepted, clock = watched
    clock.advance(POLL_SECONDS)
    accepted.fake_tcp_info = trouble

    clock.pump([POLL_SECONDS] * 2)

    try:
        has_ended = accepted.recv(1, socket.MSG_DONTWAIT) == b""
    except BlockingIOError:
        has_ended = False
    assert has_ended == is_ended
    assert ["from 127.0.0.1:" in text for text in vars(clock)["logged"]] == [True] * is_ended
