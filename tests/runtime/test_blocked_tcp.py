"""Tests that a peer is treated as unreachable if UDP reaches it but TCP does not."""

import pytest
from tests.runtime.fake_sockets import MessengerHarness, envelope_from_a, envelope_to_a
from tests.runtime.test_peer_tcp import read_frames, snapshot_message
from twisted.internet.error import ConnectError, ConnectionDone
from twisted.python.failure import Failure

from multipaxos.runtime.codec import encode_envelope
from multipaxos.runtime.peers.blocked_tcp import FORGET_FAILURES_AFTER_SECONDS
from multipaxos.runtime.peers.stream_sender import RETRY_SECONDS_MAX


def fail_to_connect(server: MessengerHarness, times: int, *, udp_works: bool) -> None:
    """Fail *times* to send a large message to B, waiting out the retry delay each time."""
    for _ in range(times):
        if udp_works:
            server.receive(envelope_to_a())
        server.messenger.send(snapshot_message(100_000))
        server.last_attempt.fail()
        server.reactor.advance(RETRY_SECONDS_MAX)


def sends_datagrams(server: MessengerHarness) -> bool:
    """Send a small message to B, and return whether it went over UDP."""
    server.reactor.sent_datagrams.clear()
    server.messenger.send(envelope_from_a())
    return bool(server.reactor.sent_datagrams)


@pytest.mark.parametrize("udp_keeps_working", [True, False])
def test_a_peer_with_blocked_tcp_gets_no_datagrams_until_it_accepts_a_connection(
    udp_keeps_working: bool,
) -> None:
    """A master would otherwise keep its lease, although its large link reaches nobody."""
    server = MessengerHarness()
    reports = []
    server.messenger.blocked_tcp.on_change = lambda uid, why: reports.append((uid, bool(why)))

    fail_to_connect(server, 6, udp_works=True)
    fail_to_connect(server, 10, udp_works=udp_keeps_working)

    assert not sends_datagrams(server)
    assert read_frames(server.last_attempt.succeed().drain()) == [
        encode_envelope(envelope_from_a())
    ]
    assert sends_datagrams(server)
    assert reports == [("B", True), ("B", False)]


def test_a_connect_error_is_reported_without_a_traceback() -> None:
    """Twisted nests two failures if the socket is hung up while it connects."""
    server = MessengerHarness()
    reports = []
    server.messenger.blocked_tcp.on_change = lambda _, why: reports.append(why)
    fail_to_connect(server, 5, udp_works=True)
    server.messenger.send(snapshot_message(100_000))

    nested = Failure(ConnectError(string=Failure(ConnectionDone())))
    server.last_attempt.factory.clientConnectionFailed(server.last_attempt, nested)

    assert reports == ["An error occurred while connecting"]


def test_a_peer_that_was_down_gets_datagrams_at_once() -> None:
    """A connection attempt from the downtime may still fail after the peer's first message."""
    server = MessengerHarness()

    fail_to_connect(server, 1, udp_works=True)
    fail_to_connect(server, 20, udp_works=False)
    fail_to_connect(server, 1, udp_works=True)

    assert sends_datagrams(server)


def test_failures_far_apart_are_not_added_up() -> None:
    """The peer may have been restarted twice."""
    server = MessengerHarness()

    for _ in range(3):
        fail_to_connect(server, 2, udp_works=True)
        server.reactor.advance(FORGET_FAILURES_AFTER_SECONDS)

    assert sends_datagrams(server)
