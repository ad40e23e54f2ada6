"""A route on which only datagrams pass is treated as cut, so that the cut is noticed."""

import pytest
from tests.runtime.sockets import Server, from_a, to_a
from tests.runtime.test_stream import catch_up, read
from twisted.internet.error import ConnectError, ConnectionDone
from twisted.python.failure import Failure

from multipaxos.runtime.codec import encode_envelope
from multipaxos.runtime.peers.blocked_streams import FORGET_SECONDS
from multipaxos.runtime.peers.stream_sender import RETRY_SECONDS_MAX


def fail_to_connect(server: Server, times: int, *, is_heard: bool) -> None:
    """Lose one long message to B each second."""
    for _ in range(times):
        if is_heard:
            server.arrive(to_a())
        server.messenger.send(catch_up(100_000))
        server.attempt.fail()
        server.reactor.advance(RETRY_SECONDS_MAX)


def sends_datagrams(server: Server) -> bool:
    """Send a short message to B, and tell how it left."""
    server.reactor.written.clear()
    server.messenger.send(from_a())
    return bool(server.reactor.written)


@pytest.mark.parametrize("stays_heard", [True, False])
def test_a_peer_that_takes_no_connection_gets_nothing_until_it_does(stays_heard: bool) -> None:
    """A master would otherwise keep its lease, though its long link reaches nobody."""
    server, told = Server(), []
    server.messenger.blocked_streams.on_change = lambda uid, why: told.append((uid, bool(why)))

    fail_to_connect(server, 6, is_heard=True)
    fail_to_connect(server, 10, is_heard=stays_heard)

    assert not sends_datagrams(server)
    assert read(server.attempt.succeed().drain()) == [encode_envelope(from_a())]
    assert sends_datagrams(server)
    assert told == [("B", True), ("B", False)]


def test_the_reason_is_told_without_a_traceback() -> None:
    """Twisted nests two failures if the socket is hung up while it connects."""
    server, told = Server(), []
    server.messenger.blocked_streams.on_change = lambda _, why: told.append(why)
    fail_to_connect(server, 5, is_heard=True)
    server.messenger.send(catch_up(100_000))

    nested = Failure(ConnectError(string=Failure(ConnectionDone())))
    server.attempt.factory.clientConnectionFailed(server.attempt, nested)

    assert told == ["An error occurred while connecting"]


def test_a_peer_that_was_down_gets_datagrams_at_once() -> None:
    """An attempt from that time may still fail after its first message."""
    server = Server()

    fail_to_connect(server, 1, is_heard=True)
    fail_to_connect(server, 20, is_heard=False)
    fail_to_connect(server, 1, is_heard=True)

    assert sends_datagrams(server)


def test_failures_far_apart_are_not_added_up() -> None:
    """The peer may have been restarted twice."""
    server = Server()

    for _ in range(3):
        fail_to_connect(server, 2, is_heard=True)
        server.reactor.advance(FORGET_SECONDS)

    assert sends_datagrams(server)
