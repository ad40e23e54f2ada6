"""
Large peer messages must not cause retransmissions or elections.

Servers announce them, encode and decode them in the background, and extend their timeouts
meanwhile.
"""

import sys
from dataclasses import replace

import pytest
from tests.runtime.fake_sockets import B_ADDRESS, MessengerHarness, envelope_from_a, envelope_to_a
from tests.runtime.test_driver import DriverHarness
from tests.runtime.test_encryption import NEW_KEY
from tests.runtime.test_peer_tcp import accept_message, framed, incoming_connection
from twisted.internet.task import Clock

from multipaxos.chain.effects import Timer
from multipaxos.chain.messages import Forward
from multipaxos.runtime.codec import decode_envelope, encode_envelope
from multipaxos.runtime.codec.notices import LongMessageComing
from multipaxos.runtime.driver import FAILURE_DETECTION_TIMERS, TIMER_DELAY_SECONDS_MAX
from multipaxos.runtime.peers.encryption import PeerEncryption
from multipaxos.runtime.peers.large_messages import (
    ANNOUNCE_INTERVAL_SECONDS,
    BYTES_PER_SECOND,
    GRACE_SECONDS,
    LargeMessageAnnouncer,
    LargeMessages,
    processing_cost,
)
from multipaxos.thresholds import LARGE_MESSAGE_BYTES


def fired_at(timer: Timer, *, busy_until: float) -> int:
    """Return the second at which a *timer* of one second fires while the peers are busy."""
    harness = DriverHarness()
    harness.driver.host = replace(
        harness.driver.host, peers_busy_seconds=lambda: busy_until - harness.time.now
    )
    harness.on_next_event(lambda: harness.replica.set_timer(timer, 1.0))
    harness.driver.start()
    second = 0
    while f"timeout {timer}" not in harness.replica.handled_events:
        second += 1
        harness.time.run_until(second + 0.5)
    return second


@pytest.mark.parametrize("timer", sorted(FAILURE_DETECTION_TIMERS))
def test_a_failure_detection_timer_waits_for_busy_peers(timer: Timer) -> None:
    assert fired_at(timer, busy_until=0) == 1
    assert fired_at(timer, busy_until=9) == 9
    assert fired_at(timer, busy_until=1000) == 1 + TIMER_DELAY_SECONDS_MAX


@pytest.mark.parametrize("timer", [Timer.LEASE_LEFT, Timer.LEASE_RIGHT, Timer.RENEWAL])
def test_a_masters_own_lease_is_never_extended(timer: Timer) -> None:
    """The followers may consider the lease expired on time. LEFT and RIGHT are its two timers."""
    assert fired_at(timer, busy_until=9) == 1


def server_and_tracker() -> tuple[MessengerHarness, LargeMessages]:
    server = MessengerHarness()
    return server, server.messenger.large_messages


@pytest.mark.parametrize("size, seconds", [(LARGE_MESSAGE_BYTES // 2, 0), (BYTES_PER_SECOND, 1)])
def test_the_sender_extends_its_timeouts_by_the_message_size(size: int, seconds: float) -> None:
    server, large_messages = server_and_tracker()

    server.messenger.send(envelope_from_a(accept_message(size)))
    server.reactor.advance(0)

    assert large_messages.busy_seconds() == pytest.approx(seconds, abs=0.01)


@pytest.mark.parametrize("host, seconds", [("127.0.0.1", 1), ("192.0.2.1", 0)])
def test_the_receiver_extends_its_timeouts_while_a_peers_bytes_arrive(
    host: str, seconds: float
) -> None:
    """The receiver must wait for a slow network, but not for a frozen peer or an unknown host."""
    server, large_messages = server_and_tracker()
    frame = framed(encode_envelope(envelope_to_a(accept_message(BYTES_PER_SECOND, proposer="B"))))
    connection = server.port.connect(host)
    assert connection is not None

    connection.receive(frame[:1000])
    assert large_messages.busy_seconds() == pytest.approx(seconds, abs=0.01)
    server.reactor.advance(5)
    assert large_messages.busy_seconds() < 0
    connection.receive(frame[1000:2000])

    assert max(0, large_messages.busy_seconds()) == pytest.approx(seconds, abs=0.01)


def test_many_short_arguments_cost_more_than_their_bytes() -> None:
    """A transaction of 100,000 increments takes a second to apply."""
    assert processing_cost(b'"2","INCR","a key",' * 100_000) > 2 * BYTES_PER_SECOND


def test_a_large_message_is_encoded_in_the_background() -> None:
    server = MessengerHarness()
    callback_calls = list[None]()
    envelope = envelope_from_a(accept_message(LARGE_MESSAGE_BYTES))
    server.messenger.on_large_message = lambda: callback_calls.append(None)
    copy = replace(envelope, receiver="C")

    for item in (envelope, copy, envelope_from_a(accept_message(1))):
        server.messenger.send(item)

    sent_at_once = [decode_envelope(text).message for text, _ in server.reactor.sent_datagrams]
    assert [m for m in sent_at_once if m != LongMessageComing()] == [accept_message(1)]
    assert (len(callback_calls), server.reactor.attempts) == (2, [])
    assert server.messenger.large_messages.busy_seconds() > 0
    server.reactor.advance(0)
    sent = [attempt.succeed().drain() for attempt in server.reactor.attempts]
    assert sent == [framed(encode_envelope(item)) for item in (envelope, copy)]


def test_a_large_message_is_decoded_in_the_background() -> None:
    server = MessengerHarness()
    envelope = envelope_to_a(accept_message(LARGE_MESSAGE_BYTES, proposer="B"))
    frame = framed(encode_envelope(envelope))
    # Evict the first link from the codec's cache.
    encode_envelope(envelope_to_a(accept_message(2 * LARGE_MESSAGE_BYTES)))

    incoming_connection(server).receive(frame * 2)
    assert not server.received
    server.reactor.advance(0)
    incoming_connection(server).receive(frame)
    server.messenger.close()
    server.reactor.advance(0)

    assert server.received == [envelope] * 2
    assert len({id(item.message.value) for item in server.received}) == 1


def test_a_large_message_is_announced() -> None:
    server = MessengerHarness()
    envelope = envelope_from_a(accept_message(LARGE_MESSAGE_BYTES))

    server.messenger.send(envelope)
    server.messenger.send(envelope)

    sent = [decode_envelope(text) for text, _ in server.reactor.sent_datagrams]
    assert sent == [envelope_from_a(LongMessageComing())]


def test_announcements_repeat_until_the_message_is_sent() -> None:
    """Encoding and encrypting for eight peers takes longer than one announcement is valid."""
    clock = Clock()
    sent = list[object]()
    announcer = LargeMessageAnnouncer(clock, sent.append)

    announcer.add(envelope_from_a())
    clock.pump([ANNOUNCE_INTERVAL_SECONDS] * 9)
    announcer.pending.remove(envelope_from_a())
    clock.advance(ANNOUNCE_INTERVAL_SECONDS)

    assert (len(sent), clock.calls) == (10, [])


def test_an_announcement_makes_a_server_wait_briefly() -> None:
    """A master that crashes while it encodes must be replaced soon."""
    server, large_messages = server_and_tracker()

    server.messenger.receive([(encode_envelope(envelope_to_a(LongMessageComing())), B_ADDRESS)])

    assert (large_messages.busy_seconds(), server.received) == (GRACE_SECONDS, [])


def test_a_large_message_is_encrypted_and_checked_like_any_other() -> None:
    server = MessengerHarness(keys=(NEW_KEY,))
    encryption = PeerEncryption("main", "B", (NEW_KEY,))
    envelope = envelope_to_a(accept_message(LARGE_MESSAGE_BYTES, proposer="B"))
    reply = envelope_from_a(accept_message(LARGE_MESSAGE_BYTES))
    text = encode_envelope(envelope)
    forged = encode_envelope(envelope_to_a(reply.message))
    good, *bad = (encryption.encrypt(item, "A")[0] for item in (text, text[:-1], forged))

    incoming_connection(server).receive(b"".join(map(framed, (text, good[:-1], *bad, good))))
    server.messenger.send(reply)
    server.reactor.advance(0)

    assert server.received == [envelope]
    assert [*server.messenger.refused] == ["unsealed", "broken seal", "malformed", "wrong speaker"]
    ciphertext = server.last_attempt.succeed().drain()[4:]  # Skip the length prefix.
    plaintext, _ = encryption.decrypt(ciphertext)
    assert decode_envelope(plaintext) == reply


def test_the_large_messages_that_wait_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """Large messages may arrive faster than they are decoded."""
    monkeypatch.setattr(
        "multipaxos.runtime.peers.large_messages.PENDING_BYTES_MAX", 2 * LARGE_MESSAGE_BYTES
    )
    server = MessengerHarness()
    frame = framed(
        encode_envelope(envelope_to_a(accept_message(LARGE_MESSAGE_BYTES, proposer="B")))
    )

    for _ in range(2):
        incoming_connection(server).receive(frame * 2)
        server.reactor.advance(0)

    assert (len(server.received), server.messenger.refused) == (2, {"displaced": 2})


def test_a_server_short_of_memory_drops_a_large_request_but_no_link() -> None:
    """The request will be forwarded again, whereas the link may free memory."""
    server = MessengerHarness()
    link = accept_message(LARGE_MESSAGE_BYTES, proposer="B")
    server.messenger.accepts_large_request = lambda _: False

    for message in (Forward(updates=link.value.updates), link):
        incoming_connection(server).receive(framed(encode_envelope(envelope_to_a(message))))
    server.reactor.advance(0)

    assert (server.received, server.messenger.refused) == ([envelope_to_a(link)], {"displaced": 1})


def test_a_large_message_that_is_refused_is_freed_at_once() -> None:
    """A reference cycle through the error would keep the message until a full collection."""
    server = MessengerHarness()
    message = b"x" * (LARGE_MESSAGE_BYTES + 1)
    references = sys.getrefcount(message)

    server.messenger.receive([(message, B_ADDRESS)], via_tcp=True)
    server.reactor.advance(0)

    assert (sys.getrefcount(message), server.messenger.refused) == (references, {"malformed": 1})
