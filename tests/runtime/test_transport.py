"""All over TCP: nothing waits behind what is long; and peers that are down are left alone."""

from dataclasses import replace

import pytest
from tests.runtime.sockets import Connection, Server, from_a
from tests.runtime.test_stream import MEBIBYTE, accept, catch_up, framed, read

from multipaxos.chain.messages import Envelope
from multipaxos.runtime.codec import encode_envelope
from multipaxos.runtime.peers.arrivals import Refusal
from multipaxos.runtime.peers.frames import UNFRAGMENTED_BYTES
from multipaxos.runtime.peers.stream_sender import (
    PROOF_SECONDS,
    RETRY_SECONDS_MAX,
    RETRY_SECONDS_MIN,
    SHORT_WAITING_BYTES_MAX,
)

REFUSED = ("cannot reach B: Connection was refused by other side.", "127.0.0.1:7102")


def short(sequence: int, size: int = 1) -> Envelope:
    """Return a short message from A to B."""
    return from_a(accept(size, sequence))


def connect(server: Server, envelope: Envelope) -> Connection:
    """Send *envelope*, and let the attempt to connect that follows succeed."""
    count = len(server.reactor.attempts)
    server.messenger.send(envelope)
    assert len(server.reactor.attempts) == count + 1
    return server.attempt.succeed()


# --------------------------------------------------------------------------------------- everything


@pytest.mark.parametrize("tcp_only", [False, True], ids=["auto", "tcp"])
def test_a_short_message_is_a_datagram_unless_all_goes_over_tcp(*, tcp_only: bool) -> None:
    """The longest that needs no fragments, too."""
    server = Server(tcp_only=tcp_only)
    spare = UNFRAGMENTED_BYTES - len(encode_envelope(catch_up(0)))
    texts = [encode_envelope(each) for each in (short(1), catch_up(spare))]

    server.messenger.send(short(1))
    server.messenger.send(catch_up(spare))

    if tcp_only:
        assert read(server.attempt.succeed().drain()) == texts
    assert [datagram for datagram, _ in server.reactor.written] == ([] if tcp_only else texts)
    assert len(server.reactor.attempts) == int(tcp_only)
    assert server.refused == []


def test_a_tcp_only_server_still_accepts_datagrams() -> None:
    """Servers can be changed over one by one: some of them still send datagrams."""
    server = Server(tcp_only=True)
    envelope = replace(short(1), sender="B", receiver="A", message=accept(1, 1, "B"))

    server.arrive(envelope)

    assert server.received == [envelope]


def test_a_short_message_does_not_wait_behind_a_long_one() -> None:
    """A catch-up of many megabytes is under way; a vote that comes after it leaves at once."""
    server = Server(tcp_only=True)
    long = connect(server, catch_up(MEBIBYTE))
    begun = long.drain_once()

    connection = connect(server, short(1))
    sent = connection.drain()
    server.messenger.send(short(2))

    assert (sent, connection.drain()) == tuple(
        framed(encode_envelope(short(sequence))) for sequence in (1, 2)
    )
    assert begun + long.drain() == framed(encode_envelope(catch_up(MEBIBYTE)))


def test_short_messages_leave_together_and_in_their_order() -> None:
    """One turn of the reactor for each would be the limit of how many a second can be sent."""
    server = Server(tcp_only=True)
    for sequence in range(100):
        server.messenger.send(short(sequence))

    piece = server.attempt.succeed().drain_once()

    assert read(piece) == [encode_envelope(short(sequence)) for sequence in range(100)]


def test_the_queue_of_short_messages_is_bounded() -> None:
    """It holds as many bytes as a datagram buffer; the oldest are dropped."""
    server = Server(tcp_only=True)
    connection = connect(server, short(0))
    size = 2**15
    count = SHORT_WAITING_BYTES_MAX // size + 10
    for sequence in range(1, count):
        server.messenger.send(short(sequence, size))

    sent = read(connection.drain())

    displaced = server.messenger.refused[Refusal.DISPLACED]
    assert displaced > 0
    assert sum(map(len, sent[1:])) <= SHORT_WAITING_BYTES_MAX
    assert sent[1:] == [encode_envelope(short(n, size)) for n in range(1 + displaced, count)]


def test_all_messages_that_are_under_way_are_lost_with_their_connection() -> None:
    """Each is counted: nobody knows which of them arrived."""
    server = Server(tcp_only=True)
    for sequence in range(3):
        server.messenger.send(short(sequence))
    connection = server.attempt.succeed()

    connection.end()

    assert server.messenger.refused == {Refusal.UNREACHABLE: 3}
    assert all(reason.startswith("a message to B is lost") for reason, _ in server.refused)


# ------------------------------------------------------------------------------------------ backoff


def pause_after_failure(server: Server) -> float:
    """Let the newest attempt fail; return how soon a message begins the next, within 1 ms."""
    server.attempt.fail()
    failed, failed_at = server.attempt, server.reactor.seconds()
    while server.attempt is failed:
        server.reactor.advance(0.001)
        server.messenger.send(short(0))
    return float(server.reactor.seconds() - failed_at)


def test_the_backoff_doubles_up_to_a_limit_and_resets_after_a_success() -> None:
    """Each wait is drawn from the upper half of its window."""
    server = Server(tcp_only=True)
    server.messenger.send(short(0))

    for window in [RETRY_SECONDS_MIN * 2**n for n in range(5)] + [RETRY_SECONDS_MAX] * 2:
        assert window / 2 <= pause_after_failure(server) <= window + 0.001
    connection = server.attempt.succeed()
    connection.drain()
    server.reactor.advance(2 * PROOF_SECONDS)
    connection.end()
    server.messenger.send(short(0))

    assert pause_after_failure(server) <= RETRY_SECONDS_MIN + 0.001


def test_retries_are_jittered() -> None:
    """Servers that lost the same peer retry at different times."""
    servers = [Server(tcp_only=True, seed=seed) for seed in range(8)]
    for server in servers:
        server.messenger.send(short(0))

    assert len({pause_after_failure(server) for server in servers}) > 4


@pytest.mark.parametrize(
    "tcp_only, size",
    [(False, MEBIBYTE), (True, MEBIBYTE), (True, 1)],
    ids=["auto", "long", "short"],
)
def test_messages_to_a_peer_that_was_not_reached_are_dropped_for_a_while(
    *, tcp_only: bool, size: int
) -> None:
    """They are counted at once, nothing is tried, and none of them is sent later."""
    server = Server(tcp_only=tcp_only)
    server.messenger.send(short(1, size))
    server.attempt.fail()

    server.messenger.send(short(2, size))
    server.reactor.advance(RETRY_SECONDS_MIN / 2 - 0.001)
    server.messenger.send(short(3, size))
    assert len(server.reactor.attempts) == 1
    assert server.refused == [REFUSED] * 3
    server.reactor.advance(RETRY_SECONDS_MIN)
    connection = connect(server, short(4, size))

    assert read(connection.drain()) == [encode_envelope(short(4, size))]
    assert server.messenger.refused == {Refusal.UNREACHABLE: 3}


def attempts_within(server: Server, seconds: float) -> int:
    """Send something every hundredth of a second; return how many attempts fail meanwhile."""
    count = 0
    for sequence in range(round(100 * seconds)):
        before = len(server.reactor.attempts)
        server.messenger.send(short(sequence))
        if len(server.reactor.attempts) > before:
            count += 1
            server.attempt.fail()
        server.reactor.advance(0.01)
    return count


def test_retries_to_a_peer_that_stays_down_become_rarer() -> None:
    """A thousand messages a second are no thousand attempts."""
    server = Server(tcp_only=True)

    first, later = attempts_within(server, 1), attempts_within(server, 10)

    assert 4 <= first <= 8
    assert 10 <= later <= 20


def test_a_success_resets_the_window() -> None:
    """After a peer has been back for a while, retries start fast again."""
    server = Server(tcp_only=True)
    attempts_within(server, 10)
    server.reactor.advance(RETRY_SECONDS_MAX)
    connection = connect(server, short(1000))
    connection.drain()
    server.reactor.advance(PROOF_SECONDS)
    connection.end()

    server.messenger.send(short(1001))
    server.attempt.fail()
    server.reactor.advance(RETRY_SECONDS_MIN)
    connect(server, short(1002))


def test_a_connection_that_closes_at_once_does_not_reset_the_backoff() -> None:
    """Otherwise each message would open a connection to a peer that is full."""
    server = Server(tcp_only=True)
    for sequence in range(100):
        before = len(server.reactor.attempts)
        server.messenger.send(short(sequence))
        if len(server.reactor.attempts) > before:
            server.attempt.succeed().end()
        server.reactor.advance(0.01)

    assert 4 <= len(server.reactor.attempts) <= 8


def test_backoff_for_one_peer_does_not_affect_the_others() -> None:
    """Only the peer that is down is left alone."""
    server = Server(tcp_only=True)
    server.messenger.send(short(1))
    server.attempt.fail()

    connection = connect(server, replace(short(2), receiver="C"))

    assert len(read(connection.drain())) == 1


def test_setting_the_clock_back_does_not_extend_the_backoff() -> None:
    """A program that a server is embedded in may go by the wall clock."""
    server = Server(tcp_only=True)
    server.messenger.send(short(1))
    server.attempt.fail()

    server.reactor.rightNow -= 3600

    connect(server, short(2))
