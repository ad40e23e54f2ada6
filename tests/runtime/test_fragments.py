"""A message that a datagram would carry only in fragments needs neither fragments nor TCP."""

import socket

import pytest
from tests.runtime.sockets import Server, from_a, to_a
from tests.runtime.test_seals import NEW
from tests.runtime.test_stream import accept, read

from multipaxos.configuration.cluster_key import NO_KEY
from multipaxos.runtime.codec import encode_envelope
from multipaxos.runtime.peers import stream_sender
from multipaxos.runtime.peers.frames import CONFIRMATION, header
from multipaxos.runtime.peers.stream_sender import IDLE_SECONDS_MAX

IPV6_AND_UDP_HEADER_BYTES = 48


def connected(server, answer=CONFIRMATION):
    """Return the connection that a first message opens."""
    server.messenger.send(from_a(accept(2000)))
    connection = server.attempt.succeed()
    assert len(read(connection.drain())) == 1
    connection.arrive(answer)
    server.reactor.written.clear()
    return connection


@pytest.mark.parametrize("keys", [NO_KEY, (NEW,)])
def test_while_tcp_works_every_datagram_fits_the_smallest_mtu(keys):
    """Each message is sent once."""
    server = Server(keys=keys)
    server.arrive(to_a())
    connection = connected(server)

    for size in range(700, 1300):
        server.messenger.send(from_a(accept(size)))

    sizes = [len(datagram) for datagram, _ in server.reactor.written]
    assert max(sizes) + IPV6_AND_UDP_HEADER_BYTES == 1280
    assert len(sizes) + len(read(connection.drain())) == 600


@pytest.mark.parametrize("is_rejected", [True, False])
def test_while_tcp_is_blocked_each_message_leaves_at_once_as_a_datagram(is_rejected):
    """A firewall may reject connections, or drop their packets."""
    server = Server()
    failed = 0

    for number in range(1, 201):
        server.arrive(to_a())
        server.messenger.send(from_a(accept(60_000, number)))
        assert len(server.reactor.written) == number
        if is_rejected and failed < len(server.reactor.attempts):
            server.attempt.fail()
            failed += 1
        server.reactor.advance(0.2)

    assert server.refused == []


@pytest.mark.parametrize("answer", [b"", b"HTTP/1.1 400 Bad Request"])
def test_datagrams_go_on_until_the_peer_has_confirmed_a_connection(answer):
    """A firewall or a proxy may accept a connection, and pass nothing on."""
    server = Server()
    connection = connected(server, answer)

    for number in range(1, 21):
        server.messenger.send(from_a(accept(2000, number)))
        assert len(read(connection.drain())) == 1
        server.reactor.advance(1)
    connection.arrive(CONFIRMATION)
    server.messenger.send(from_a(accept(2000, 21)))

    assert len(server.reactor.written) == 20


@pytest.mark.parametrize("host, answer", [("127.0.0.1", CONFIRMATION), ("127.0.0.6", b"")])
def test_whole_messages_from_the_host_of_a_peer_are_confirmed_at_intervals(host, answer):
    """A service mesh changes the source address, so the messages that it passes on are refused."""
    server = Server()
    connection = server.port.connect(host)
    message = encode_envelope(to_a())

    connection.arrive(header(message))
    assert connection.value() == b""
    connection.arrive(message)
    connection.arrive(header(message) + message)

    assert connection.value() == answer
    server.reactor.advance(1)
    connection.arrive(header(message) + message)
    assert connection.value() == 2 * answer


def test_datagrams_resume_when_the_confirmations_end():
    """A proxy that has lost the peer still acknowledges data."""
    server = Server()
    connected(server)

    server.reactor.advance(stream_sender.FALLBACK_SECONDS)
    server.messenger.send(from_a(accept(2000, 2)))

    assert len(server.reactor.written) == 1


def test_a_connection_in_use_stays_open_and_an_idle_one_is_closed(monkeypatch):
    """Most messages bypass the queue, which would restart the idle timeout."""
    server = Server()
    connection = connected(server)
    monkeypatch.setattr(stream_sender, "is_drained", lambda _: True)
    envelopes = [from_a(accept(2000, number)) for number in range(1, 9)]

    for envelope in envelopes:
        connection.arrive(CONFIRMATION)
        server.messenger.send(envelope)
        server.reactor.advance(IDLE_SECONDS_MAX / 2)

    assert read(connection.value()) == [*map(encode_envelope, envelopes)]
    assert not connection.disconnected
    server.reactor.pump([IDLE_SECONDS_MAX] * 2)
    assert connection.disconnected


@pytest.mark.skipif(not hasattr(socket, "TCP_USER_TIMEOUT"), reason="it needs Linux")
def test_datagrams_soon_replace_a_connection_that_has_gone_silent():
    """After a partition, TCP would still be backing off."""
    server = Server()
    connection = connected(server)
    assert (socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, 2000) in connection.handle.options

    connection.end()
    server.messenger.send(from_a(accept(2000)))

    assert len(server.reactor.written) == 1
