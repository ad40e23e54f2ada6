"""``send`` writes directly to the socket when Twisted's buffer is empty, and preserves order."""

from collections import deque
from typing import Any

import pytest
from twisted.internet.abstract import FileDescriptor
from twisted.internet.main import CONNECTION_LOST
from typing_extensions import override

from multipaxos.loop.reactor import send


class FakeReactor:
    """Records the transports that wait for their socket to become writable."""

    def __init__(self) -> None:
        self.writers: set[object] = set()

    # ruff: disable[N802]
    def addWriter(self, writer: object) -> None:
        self.writers.add(writer)

    def removeWriter(self, writer: object) -> None:
        self.writers.discard(writer)

    def removeReader(self, reader: object) -> None:
        """Do nothing, because these tests never read."""

    # ruff: enable[N802]


class FakeTransport(FileDescriptor):
    """
    A Twisted transport on a scripted socket.

    Each of *write_results* is the byte count or the error of one write. Later writes take all data.
    """

    def __init__(self, *write_results: Any) -> None:
        self.loop = FakeReactor()
        super().__init__(self.loop)  # type: ignore[arg-type]
        self.connected = True
        self.write_results = deque(write_results)
        self.sent = b""

    @override
    def writeSomeData(self, data: bytes) -> Any:
        taken = self.write_results.popleft() if self.write_results else len(data)
        if isinstance(taken, int):
            taken = min(taken, len(data))
            self.sent += bytes(data[:taken])
        return taken

    def on_writable(self) -> Any:
        return self.doWrite()  # type: ignore[no-untyped-call]


def test_data_is_sent_at_once_if_the_socket_takes_it() -> None:
    transport = FakeTransport()

    send(transport, b"one")  # type: ignore[arg-type]
    send(transport, b"two")  # type: ignore[arg-type]

    assert transport.sent == b"onetwo"
    assert not transport.loop.writers


@pytest.mark.parametrize("taken", [0, 1, 5])
def test_data_that_the_socket_does_not_take_is_left_to_the_reactor(taken: int) -> None:
    transport = FakeTransport(taken)

    send(transport, b"123456")  # type: ignore[arg-type]
    assert transport.sent == b"123456"[:taken]
    assert transport.loop.writers == {transport}
    transport.on_writable()

    assert transport.sent == b"123456"
    assert not transport.loop.writers


@pytest.mark.parametrize("before", ["not sent yet", "sent in part"])
def test_new_data_never_overtakes_buffered_data(before: str) -> None:
    transport = FakeTransport(2, 2, 1)

    send(transport, b"first ")  # type: ignore[arg-type]
    if before == "sent in part":
        transport.on_writable()
    send(transport, b"second ")  # type: ignore[arg-type]
    transport.write(b"third ")
    send(transport, b"fourth ")  # type: ignore[arg-type]
    while transport.loop.writers:
        transport.on_writable()
    send(transport, b"fifth")  # type: ignore[arg-type]

    assert transport.sent == b"first second third fourth fifth"
    assert not transport.loop.writers


def test_an_error_is_left_to_the_reactor() -> None:
    transport = FakeTransport(CONNECTION_LOST, CONNECTION_LOST)

    send(transport, b"one")  # type: ignore[arg-type]

    assert transport.sent == b""
    assert transport.loop.writers == {transport}
    assert transport.on_writable() is CONNECTION_LOST


def test_nothing_is_sent_on_a_connection_that_is_lost() -> None:
    transport = FakeTransport()
    transport.connected = False

    send(transport, b"one")  # type: ignore[arg-type]

    assert transport.sent == b""
    assert not transport.loop.writers


def test_a_connection_is_closed_after_its_last_reply() -> None:
    transport = FakeTransport(1)

    send(transport, b"bye")  # type: ignore[arg-type]
    transport.loseConnection()  # type: ignore[no-untyped-call]
    close_reason = transport.on_writable()

    assert transport.sent == b"bye"
    assert close_reason is not None


def test_a_producer_is_paused_when_much_is_buffered() -> None:

    class Producer:
        paused = 0

        def pauseProducing(self) -> None:  # noqa: N802 - Twisted's name
            self.paused += 1

    transport = FakeTransport(1 << 20, 10)
    producer = Producer()
    transport.registerProducer(producer, True)  # type: ignore[arg-type]

    send(transport, b"x" * (1 << 20))  # type: ignore[arg-type]
    assert producer.paused == 0
    send(transport, b"x" * (1 << 20))  # type: ignore[arg-type]

    assert producer.paused == 1
