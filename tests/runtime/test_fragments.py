"""
Peer messages that exceed the MTU but fit a UDP datagram need only one working transport.

They go over TCP while the peer acknowledges them, and otherwise as fragmented datagrams.
"""

import socket

import pytest
from tests.runtime.fake_sockets import MessengerHarness, envelope_from_a, envelope_to_a
from tests.runtime.test_encryption import NEW_KEY
from tests.runtime.test_peer_tcp import accept_message, read_frames

from multipaxos.configuration.cluster_key import NO_KEY
from multipaxos.runtime.codec import encode_envelope
from multipaxos.runtime.peers import stream_sender
from multipaxos.runtime.peers.frames import ACK_BYTE, length_prefix
from multipaxos.runtime.peers.stream_sender import IDLE_SECONDS_MAX

IPV6_AND_UDP_HEADER_BYTES = 48


def open_connection(server, answer=ACK_BYTE):
    server.messenger.send(envelope_from_a(accept_message(2000)))
    connection = server.last_attempt.succeed()
    assert len(read_frames(connection.drain())) == 1
    connection.receive(answer)
    server.reactor.sent_datagrams.clear()
    return connection


@pytest.mark.parametrize("encryption_keys", [NO_KEY, (NEW_KEY,)])
def test_while_tcp_works_every_datagram_fits_the_smallest_mtu(encryption_keys):
    server = MessengerHarness(keys=encryption_keys)
    server.receive(envelope_to_a())
    connection = open_connection(server)

    for size in range(700, 1300):
        server.messenger.send(envelope_from_a(accept_message(size), instance=size))

    sizes = [len(datagram) for datagram, _ in server.reactor.sent_datagrams]
    assert max(sizes) + IPV6_AND_UDP_HEADER_BYTES == 1280
    assert len(sizes) + len(read_frames(connection.drain())) == 600


@pytest.mark.parametrize("is_rejected", [True, False])
def test_while_tcp_is_blocked_each_message_is_sent_at_once_as_a_datagram(is_rejected):
    """A firewall may reject connections, or drop their packets."""
    server = MessengerHarness()
    failed = 0

    for number in range(1, 201):
        server.receive(envelope_to_a())
        server.messenger.send(envelope_from_a(accept_message(60_000, number)))
        assert len(server.reactor.sent_datagrams) == number
        if is_rejected and failed < len(server.reactor.attempts):
            server.last_attempt.fail()
            failed += 1
        server.reactor.advance(0.2)

    assert server.dropped == []


@pytest.mark.parametrize("answer", [b"", b"HTTP/1.1 400 Bad Request"])
def test_datagrams_continue_until_the_peer_has_acknowledged_a_connection(answer):
    """A firewall or a proxy may accept a connection, and pass nothing on."""
    server = MessengerHarness()
    connection = open_connection(server, answer)

    for number in range(1, 21):
        server.messenger.send(envelope_from_a(accept_message(2000, number)))
        assert len(read_frames(connection.drain())) == 1
        server.reactor.advance(1)
    connection.receive(ACK_BYTE)
    server.messenger.send(envelope_from_a(accept_message(2000, 21)))

    assert len(server.reactor.sent_datagrams) == 20


@pytest.mark.parametrize("host, answer", [("127.0.0.1", ACK_BYTE), ("127.0.0.6", b"")])
def test_whole_messages_from_the_host_of_a_peer_are_acknowledged_at_intervals(host, answer):
    """A service mesh changes the source address, so the messages that it passes on are refused."""
    server = MessengerHarness()
    connection = server.port.connect(host)
    message = encode_envelope(envelope_to_a())

    connection.receive(length_prefix(message))
    assert connection.value() == b""
    connection.receive(message)
    connection.receive(length_prefix(message) + message)

    assert connection.value() == answer
    server.reactor.advance(1)
    connection.receive(length_prefix(message) + message)
    assert connection.value() == 2 * answer


def test_peers_are_asked_for_segments_that_fit_the_smallest_mtu():
    """A tunnel may drop larger packets silently. The IPv6 and TCP headers take 60 bytes."""
    server = MessengerHarness()

    assert server.port.socket.options == [(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1280 - 60)]


def test_a_connection_that_opens_late_gets_only_the_newest_copy():
    server = MessengerHarness()
    for number in range(1, 101):
        newest = envelope_from_a(accept_message(2000, number))
        server.messenger.send(newest)

    connection = server.last_attempt.succeed()

    assert read_frames(connection.drain()) == [encode_envelope(newest)]


def test_datagrams_resume_when_the_tcp_acknowledgements_stop():
    """A proxy that has lost the peer still acknowledges data."""
    server = MessengerHarness()
    open_connection(server)

    server.reactor.advance(stream_sender.UDP_FALLBACK_SECONDS)
    server.messenger.send(envelope_from_a(accept_message(2000, 2)))

    assert len(server.reactor.sent_datagrams) == 1


def test_a_connection_in_use_stays_open_and_an_idle_one_is_closed(monkeypatch):
    """Most messages bypass the queue, which would restart the idle timeout."""
    server = MessengerHarness()
    connection = open_connection(server)
    monkeypatch.setattr(stream_sender, "is_drained", lambda _: True)
    envelopes = [envelope_from_a(accept_message(2000, number)) for number in range(1, 9)]

    for envelope in envelopes:
        connection.receive(ACK_BYTE)
        server.messenger.send(envelope)
        server.reactor.advance(IDLE_SECONDS_MAX / 2)

    assert read_frames(connection.value()) == [*map(encode_envelope, envelopes)]
    assert not connection.disconnected
    server.reactor.pump([IDLE_SECONDS_MAX] * 2)
    assert connection.disconnected


@pytest.mark.skipif(not hasattr(socket, "TCP_USER_TIMEOUT"), reason="it needs Linux")
def test_datagrams_soon_replace_a_connection_that_has_stopped_responding():
    """After a partition, TCP would still be backing off."""
    server = MessengerHarness()
    connection = open_connection(server)
    assert (socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 2000) in connection.handle.options

    connection.disconnect()
    server.messenger.send(envelope_from_a(accept_message(2000)))

    assert len(server.reactor.sent_datagrams) == 1
