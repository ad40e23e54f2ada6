"""Tests the mode that sends all peer messages over TCP, and the backoff between reconnections."""

from dataclasses import replace

import pytest
from tests.runtime.fake_sockets import FakeConnection, MessengerHarness, envelope_from_a
from tests.runtime.test_peer_tcp import (
    MEBIBYTE,
    accept_message,
    framed,
    read_frames,
    snapshot_message,
)

from multipaxos.chain.messages import Envelope
from multipaxos.runtime.codec import encode_envelope
from multipaxos.runtime.peers.frames import UNFRAGMENTED_BYTES
from multipaxos.runtime.peers.receiving import DropReason
from multipaxos.runtime.peers.stream_sender import (
    PROOF_SECONDS,
    RETRY_SECONDS_MAX,
    RETRY_SECONDS_MIN,
    SHORT_WAITING_BYTES_MAX,
)

REFUSED = ("cannot reach B: Connection was refused by other side.", "127.0.0.1:7102")


def short_message(sequence: int, size: int = 1) -> Envelope:
    """Return a short message from A to B."""
    return envelope_from_a(accept_message(size, sequence), instance=sequence)


def connect(server: MessengerHarness, envelope: Envelope) -> FakeConnection:
    """Send *envelope*, and let the attempt to connect that follows succeed."""
    count = len(server.reactor.attempts)
    server.messenger.send(envelope)
    assert len(server.reactor.attempts) == count + 1
    return server.last_attempt.succeed()


# ------------------------------------------------------------------------------------ TCP-only mode


@pytest.mark.parametrize("tcp_only", [False, True], ids=["auto", "tcp"])
def test_a_short_message_is_a_datagram_unless_all_goes_over_tcp(*, tcp_only: bool) -> None:
    server = MessengerHarness(tcp_only=tcp_only)
    payload_bytes = UNFRAGMENTED_BYTES - len(encode_envelope(snapshot_message(0)))
    encoded = [
        encode_envelope(envelope)
        for envelope in (short_message(1), snapshot_message(payload_bytes))
    ]

    server.messenger.send(short_message(1))
    server.messenger.send(snapshot_message(payload_bytes))

    if tcp_only:
        assert read_frames(server.last_attempt.succeed().drain()) == encoded
    datagrams = [datagram for datagram, _ in server.reactor.sent_datagrams]
    assert datagrams == ([] if tcp_only else encoded)
    assert len(server.reactor.attempts) == int(tcp_only)
    assert server.dropped == []


def test_a_tcp_only_server_still_accepts_datagrams() -> None:
    """Servers can be switched to TCP one by one, so some peers may still send datagrams."""
    server = MessengerHarness(tcp_only=True)
    envelope = replace(
        short_message(1), sender="B", receiver="A", message=accept_message(1, 1, "B")
    )

    server.receive(envelope)

    assert server.received == [envelope]


def test_a_short_message_does_not_wait_behind_a_long_one() -> None:
    server = MessengerHarness(tcp_only=True)
    long = connect(server, snapshot_message(MEBIBYTE))
    first_chunk = long.drain_once()

    connection = connect(server, short_message(1))
    sent = connection.drain()
    server.messenger.send(short_message(2))

    assert (sent, connection.drain()) == tuple(
        framed(encode_envelope(short_message(sequence))) for sequence in (1, 2)
    )
    assert first_chunk + long.drain() == framed(encode_envelope(snapshot_message(MEBIBYTE)))


def test_short_messages_are_sent_together_and_in_their_order() -> None:
    """One message per event loop iteration would limit the throughput."""
    server = MessengerHarness(tcp_only=True)
    for sequence in range(100):
        server.messenger.send(short_message(sequence))

    chunk = server.last_attempt.succeed().drain_once()

    assert read_frames(chunk) == [
        encode_envelope(short_message(sequence)) for sequence in range(100)
    ]


def test_the_queue_of_short_messages_is_bounded() -> None:
    server = MessengerHarness(tcp_only=True)
    connection = connect(server, short_message(0))
    size = 2**15
    count = SHORT_WAITING_BYTES_MAX // size + 10
    for sequence in range(1, count):
        server.messenger.send(short_message(sequence, size))

    sent = read_frames(connection.drain())

    dropped = server.messenger.refused[DropReason.QUEUE_FULL]
    assert dropped > 0
    assert sum(map(len, sent[1:])) <= SHORT_WAITING_BYTES_MAX
    assert sent[1:] == [encode_envelope(short_message(n, size)) for n in range(1 + dropped, count)]


def test_all_messages_in_flight_are_lost_with_their_connection() -> None:
    server = MessengerHarness(tcp_only=True)
    for sequence in range(3):
        server.messenger.send(short_message(sequence))
    connection = server.last_attempt.succeed()

    connection.disconnect()

    assert server.messenger.refused == {DropReason.UNREACHABLE: 3}
    assert all(reason.startswith("a message to B is lost") for reason, _ in server.dropped)


# ------------------------------------------------------------------------------------------ backoff


def backoff_after_failure(server: MessengerHarness) -> float:
    """Fail the latest attempt to connect, and return the seconds until the next, within 1 ms."""
    server.last_attempt.fail()
    failed = server.last_attempt
    failed_at = server.reactor.seconds()
    while server.last_attempt is failed:
        server.reactor.advance(0.001)
        server.messenger.send(short_message(0))
    return float(server.reactor.seconds() - failed_at)


def test_the_backoff_doubles_up_to_a_limit_and_resets_after_a_success() -> None:
    server = MessengerHarness(tcp_only=True)
    server.messenger.send(short_message(0))

    for window in [RETRY_SECONDS_MIN * 2**n for n in range(5)] + [RETRY_SECONDS_MAX] * 2:
        assert window / 2 <= backoff_after_failure(server) <= window + 0.001
    connection = server.last_attempt.succeed()
    connection.drain()
    server.reactor.advance(2 * PROOF_SECONDS)
    connection.disconnect()
    server.messenger.send(short_message(0))

    assert backoff_after_failure(server) <= RETRY_SECONDS_MIN + 0.001


def test_retries_are_jittered() -> None:
    servers = [MessengerHarness(tcp_only=True, seed=seed) for seed in range(8)]
    for server in servers:
        server.messenger.send(short_message(0))

    assert len({backoff_after_failure(server) for server in servers}) > 4


@pytest.mark.parametrize(
    "tcp_only, size",
    [(False, MEBIBYTE), (True, MEBIBYTE), (True, 1)],
    ids=["auto", "long", "short"],
)
def test_messages_to_a_peer_that_was_not_reached_are_dropped_for_a_while(
    *, tcp_only: bool, size: int
) -> None:
    server = MessengerHarness(tcp_only=tcp_only)
    server.messenger.send(short_message(1, size))
    server.last_attempt.fail()

    server.messenger.send(short_message(2, size))
    server.reactor.advance(RETRY_SECONDS_MIN / 2 - 0.001)
    server.messenger.send(short_message(3, size))
    assert len(server.reactor.attempts) == 1
    assert server.dropped == [REFUSED] * 3
    server.reactor.advance(RETRY_SECONDS_MIN)
    connection = connect(server, short_message(4, size))

    assert read_frames(connection.drain()) == [encode_envelope(short_message(4, size))]
    assert server.messenger.refused == {DropReason.UNREACHABLE: 3}


def attempts_within(server: MessengerHarness, seconds: float) -> int:
    """Send something every hundredth of a second; return how many attempts fail meanwhile."""
    count = 0
    for sequence in range(round(100 * seconds)):
        before = len(server.reactor.attempts)
        server.messenger.send(short_message(sequence))
        if len(server.reactor.attempts) > before:
            count += 1
            server.last_attempt.fail()
        server.reactor.advance(0.01)
    return count


def test_retries_to_a_peer_that_stays_down_become_rarer() -> None:
    server = MessengerHarness(tcp_only=True)

    first = attempts_within(server, 1)
    later = attempts_within(server, 10)

    assert 4 <= first <= 8
    assert 10 <= later <= 20


def test_a_success_resets_the_backoff() -> None:
    server = MessengerHarness(tcp_only=True)
    attempts_within(server, 10)
    server.reactor.advance(RETRY_SECONDS_MAX)
    connection = connect(server, short_message(1000))
    connection.drain()
    server.reactor.advance(PROOF_SECONDS)
    connection.disconnect()

    server.messenger.send(short_message(1001))
    server.last_attempt.fail()
    server.reactor.advance(RETRY_SECONDS_MIN)
    connect(server, short_message(1002))


def test_a_connection_that_closes_at_once_does_not_reset_the_backoff() -> None:
    """Otherwise each message would open a connection to a peer that is full."""
    server = MessengerHarness(tcp_only=True)
    for sequence in range(100):
        before = len(server.reactor.attempts)
        server.messenger.send(short_message(sequence))
        if len(server.reactor.attempts) > before:
            server.last_attempt.succeed().disconnect()
        server.reactor.advance(0.01)

    assert 4 <= len(server.reactor.attempts) <= 8


def test_backoff_for_one_peer_does_not_affect_the_others() -> None:
    server = MessengerHarness(tcp_only=True)
    server.messenger.send(short_message(1))
    server.last_attempt.fail()

    connection = connect(server, replace(short_message(2), receiver="C"))

    assert len(read_frames(connection.drain())) == 1


def test_setting_the_clock_back_does_not_extend_the_backoff() -> None:
    """A program that embeds a server may give it the wall clock."""
    server = MessengerHarness(tcp_only=True)
    server.messenger.send(short_message(1))
    server.last_attempt.fail()

    server.reactor.rightNow -= 3600

    connect(server, short_message(2))
