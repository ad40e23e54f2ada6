"""
The TCP transport for peer messages that are too large for a UDP datagram.

Queues and connections are bounded. Excess messages are dropped, because the protocol retransmits.
"""

import errno
import os
import socket
from dataclasses import replace

import pytest
from tests.runtime.fake_sockets import (
    FakeConnection,
    FakeReactor,
    MessengerHarness,
    envelope_from_a,
    envelope_to_a,
)
from twisted.internet.error import CannotListenError

from composable_paxos import Accept, ProposalID
from multipaxos.chain.links import Founding, RequestID, Snapshot, Update, Updates
from multipaxos.chain.messages import CatchUp, Envelope
from multipaxos.configuration.config import Address, built_in_config
from multipaxos.runtime.codec import encode_envelope
from multipaxos.runtime.peers import stream_port, stream_sender
from multipaxos.runtime.peers.frames import (
    DATAGRAM_BYTES_MAX,
    FRAME_BYTES_MAX,
    FrameReader,
    length_prefix,
)
from multipaxos.runtime.peers.messenger import PeerMessenger
from multipaxos.runtime.peers.receiving import DropReason
from multipaxos.runtime.peers.resolver import RESOLVE_SECONDS
from multipaxos.runtime.peers.stream_port import UNKNOWN_HOST_CONNECTIONS_MAX
from multipaxos.runtime.peers.stream_sender import RETRY_SECONDS_MAX
from multipaxos.runtime.ports import NotStartedError

FOUNDING = Founding(chain_id="c", machine_kind="register", founders=())
MEBIBYTE = 2**20


def snapshot_message(size: int, instance: int = 1) -> Envelope:
    message = CatchUp(founding=FOUNDING, snapshot=Snapshot(value="x" * size))
    return envelope_from_a(message, instance=instance)


def accept_message(size: int, sequence: int = 1, proposer: str = "A") -> Accept:
    request_id = RequestID("c", sequence)
    # A client's write, first sent while link 1 was in progress.
    update = Update(request_id=request_id, command=("SET", "x" * size), since=1)
    return Accept(proposal_id=ProposalID(2, proposer), value=Updates(updates=(update,)))


def proposal_for_link(number: int, *, size: int) -> Envelope:
    return envelope_from_a(accept_message(size, number), instance=number)


def read_frames(stream: bytes) -> list[bytes]:
    reader = FrameReader()
    reader.feed(stream)
    messages = []
    while (message := reader.next_message()) is not None:
        messages.append(message)
    return messages


def framed(message: bytes) -> bytes:
    return length_prefix(message) + message


def incoming_connection(server: MessengerHarness) -> FakeConnection:
    connection = server.port.connect()
    assert connection is not None
    return connection


# ------------------------------------------------------------------------------------------ sending


def test_the_size_decides_between_udp_and_tcp() -> None:
    server = MessengerHarness()
    payload_bytes = DATAGRAM_BYTES_MAX - len(encode_envelope(snapshot_message(0)))

    server.messenger.send(snapshot_message(payload_bytes))
    server.messenger.send(snapshot_message(payload_bytes + 1))

    assert len(server.reactor.sent_datagrams) == 1
    assert server.last_attempt.succeed().drain() == framed(
        encode_envelope(snapshot_message(payload_bytes + 1))
    )


def test_connections_are_made_from_the_configured_address() -> None:
    """A machine may have several addresses: the peers know a server by the configured one."""
    server = MessengerHarness()

    server.messenger.send(snapshot_message(MEBIBYTE))

    assert server.last_attempt.address == ("127.0.0.1", 7102)
    assert server.last_attempt.bind_address == ("127.0.0.1", 0)


def test_a_connection_is_reused() -> None:
    server = MessengerHarness()
    server.messenger.send(envelope_from_a(accept_message(MEBIBYTE, 1)))
    connection = server.last_attempt.succeed()
    connection.drain()

    server.messenger.send(envelope_from_a(accept_message(MEBIBYTE, 2)))

    assert read_frames(connection.drain()) == [
        encode_envelope(envelope_from_a(accept_message(MEBIBYTE, 2)))
    ]
    assert len(server.reactor.attempts) == 1
    assert server.dropped == []


def test_each_peer_has_a_connection_of_its_own() -> None:
    """A peer that does not read must not delay messages to the other peers."""
    server = MessengerHarness()

    for uid in "BC":
        server.messenger.send(replace(snapshot_message(MEBIBYTE), receiver=uid))

    assert [attempt.address[1] for attempt in server.reactor.attempts] == [7102, 7103]


def test_an_idle_connection_is_closed() -> None:
    server = MessengerHarness()
    server.messenger.send(snapshot_message(MEBIBYTE))
    connection = server.last_attempt.succeed()
    connection.drain()

    server.reactor.advance(stream_sender.IDLE_SECONDS_MAX)
    assert connection.disconnected
    connection.disconnect()
    server.messenger.send(snapshot_message(MEBIBYTE))

    assert len(server.reactor.attempts) == 2
    assert server.dropped == []


def test_a_failed_connection_drops_its_queue_but_not_later_messages() -> None:
    """As with datagrams, the protocol retransmits what it still needs."""
    server = MessengerHarness()
    server.messenger.send(envelope_from_a(accept_message(MEBIBYTE, 1)))
    server.messenger.send(envelope_from_a(accept_message(MEBIBYTE, 2)))
    server.last_attempt.fail()
    server.reactor.advance(RETRY_SECONDS_MAX)

    server.messenger.send(envelope_from_a(accept_message(MEBIBYTE, 3)))
    sent = read_frames(server.last_attempt.succeed().drain())

    drop_reason = ("cannot reach B: Connection was refused by other side.", "127.0.0.1:7102")
    assert server.dropped == [drop_reason, drop_reason]
    assert server.messenger.refused == {DropReason.UNREACHABLE: 2}
    assert sent == [encode_envelope(envelope_from_a(accept_message(MEBIBYTE, 3)))]


def test_queued_messages_move_to_a_new_connection_after_a_break() -> None:
    server = MessengerHarness()
    server.messenger.send(envelope_from_a(accept_message(MEBIBYTE, 1)))
    server.messenger.send(envelope_from_a(accept_message(MEBIBYTE, 2)))
    connection = server.last_attempt.succeed()
    connection.drain_once()
    server.reactor.advance(stream_sender.PROOF_SECONDS)

    connection.disconnect()

    assert read_frames(server.last_attempt.succeed().drain()) == [
        encode_envelope(envelope_from_a(accept_message(MEBIBYTE, 2)))
    ]
    ((reason, _),) = server.dropped
    assert reason.startswith("a message to B is lost: Connection to the other side was lost")


def test_losing_an_idle_connection_is_not_reported() -> None:
    server = MessengerHarness()
    server.messenger.send(snapshot_message(MEBIBYTE))
    connection = server.last_attempt.succeed()
    connection.drain()

    connection.disconnect()

    assert server.dropped == []
    assert len(server.reactor.attempts) == 1


@pytest.mark.parametrize("is_open", [True, False], ids=["a connection", "an attempt"])
def test_a_connection_to_a_peers_old_address_is_dropped(*, is_open: bool) -> None:
    """A removed container leaves nothing behind to refuse the connection."""
    names = {"b.test": ("10.0.0.2", 7102)}
    config = built_in_config()
    b = replace(config.servers["B"], peer=Address(host="b.test", port=7102))
    config = replace(config, servers={**config.servers, "B": b})
    server = MessengerHarness(config, look_up=lambda address, _: (names[address.host],))
    server.reactor.run_threads()
    server.messenger.send(snapshot_message(MEBIBYTE))
    old = server.last_attempt
    connection = old.succeed() if is_open else None

    names["b.test"] = ("10.0.0.9", 7102)
    server.reactor.advance(RESOLVE_SECONDS)
    server.reactor.run_threads()
    server.messenger.send(snapshot_message(MEBIBYTE, 2))

    assert old.is_stopped if connection is None else connection.disconnected
    assert server.last_attempt.address == ("10.0.0.9", 7102)
    assert read_frames(server.last_attempt.succeed().drain()) == [
        encode_envelope(snapshot_message(MEBIBYTE, 2))
    ]


def test_queued_messages_keep_their_order() -> None:
    server = MessengerHarness()
    envelopes = [envelope_from_a(accept_message(MEBIBYTE, sequence)) for sequence in range(5)]

    for envelope in envelopes:
        server.messenger.send(envelope)

    assert read_frames(server.last_attempt.succeed().drain()) == [*map(encode_envelope, envelopes)]


def test_a_newer_catch_up_replaces_one_that_waits() -> None:
    """The newer snapshot supersedes the older, which would only waste bandwidth."""
    server = MessengerHarness()
    server.messenger.send(snapshot_message(MEBIBYTE, 1))
    connection = server.last_attempt.succeed()
    for instance in (2, 3, 4):
        server.messenger.send(snapshot_message(MEBIBYTE, instance))
    server.messenger.send(envelope_from_a(accept_message(MEBIBYTE)))

    sent = read_frames(connection.drain())

    in_flight = snapshot_message(MEBIBYTE, 1)
    newest = snapshot_message(MEBIBYTE, 4)
    other = accept_message(MEBIBYTE)
    assert sent == [*map(encode_envelope, (in_flight, newest, envelope_from_a(other)))]
    assert server.dropped == []


def test_the_queue_for_a_peer_that_does_not_read_is_bounded() -> None:
    server = MessengerHarness()
    server.messenger.send(envelope_from_a(accept_message(MEBIBYTE, 0)))
    connection = server.last_attempt.succeed()
    count = stream_sender.WAITING_BYTES_MAX // MEBIBYTE + 10

    for sequence in range(1, count + 1):
        server.messenger.send(proposal_for_link(sequence, size=MEBIBYTE))
    buffered_bytes = len(connection.value())  # type: ignore[no-untyped-call]
    sent = read_frames(connection.drain())

    queued_count = count - server.messenger.refused[DropReason.QUEUE_FULL]
    assert buffered_bytes == stream_sender.CHUNK_BYTES + 4
    assert sent[1:] == [
        encode_envelope(proposal_for_link(sequence, size=MEBIBYTE))
        for sequence in range(count - queued_count + 1, count + 1)
    ]
    assert queued_count == 17
    assert server.dropped[0][0].startswith("B is too slow: a message of 10")


def test_two_messages_above_the_limit_of_the_queue_wait_beside_smaller_ones(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(stream_sender, "WAITING_BYTES_MAX", MEBIBYTE)
    sizes = [MEBIBYTE, 2 * MEBIBYTE, MEBIBYTE // 4, 3 * MEBIBYTE, MEBIBYTE // 4]
    envelopes = [proposal_for_link(number, size=size) for number, size in enumerate(sizes)]
    server = MessengerHarness()
    server.messenger.send(envelopes[0])
    connection = server.last_attempt.succeed()

    for envelope in envelopes[1:]:
        server.messenger.send(envelope)

    assert read_frames(connection.drain()) == [*map(encode_envelope, envelopes)]
    assert server.dropped == []


def test_a_stalled_connection_is_dropped() -> None:
    server = MessengerHarness()
    server.messenger.send(envelope_from_a(accept_message(MEBIBYTE, 1)))
    connection = server.last_attempt.succeed()
    for _ in range(3):
        server.reactor.advance(stream_sender.STALL_SECONDS_MAX - 1)
        connection.drain_once()
        assert not connection.disconnected
    server.messenger.send(envelope_from_a(accept_message(MEBIBYTE, 2)))

    server.reactor.advance(stream_sender.STALL_SECONDS_MAX)
    assert connection.disconnected
    connection.disconnect()

    assert server.dropped == [
        ("a message to B is lost: for 10 seconds nothing more could be sent", "127.0.0.1:7102"),
    ]
    assert read_frames(server.last_attempt.succeed().drain()) == [
        encode_envelope(envelope_from_a(accept_message(MEBIBYTE, 2)))
    ]


def test_connections_set_nodelay_and_a_user_timeout() -> None:
    """Only the system sees a stall in its own buffer, and Nagle's algorithm adds delay."""
    option = getattr(socket, "TCP_USER_TIMEOUT", None)
    if option is None:
        pytest.skip("this system cannot be told")
    server = MessengerHarness()
    server.messenger.send(snapshot_message(MEBIBYTE))

    connection = server.last_attempt.succeed()

    assert connection.handle.options == [
        (socket.IPPROTO_TCP, socket.TCP_NODELAY, 1),
        (socket.IPPROTO_TCP, option, 10_000),
    ]


def test_a_message_longer_than_any_frame_is_dropped_and_counted(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("multipaxos.runtime.peers.messenger.MESSAGE_BYTES_MAX", MEBIBYTE)
    server = MessengerHarness()

    server.messenger.send(snapshot_message(MEBIBYTE))

    ((reason, _),) = server.dropped
    assert reason.startswith("cannot be sent: 1048")
    assert server.messenger.refused == {DropReason.UNSENDABLE: 1}
    assert server.reactor.attempts == []


def test_after_closing_nothing_is_sent() -> None:
    server = MessengerHarness()
    for uid in "BC":
        server.messenger.send(replace(snapshot_message(MEBIBYTE), receiver=uid))
    connection = server.reactor.attempts[0].succeed()
    incoming = incoming_connection(server)

    server.messenger.close()
    for transport in (connection, incoming):
        assert transport.disconnected
        transport.disconnect()
    server.messenger.send(snapshot_message(MEBIBYTE))

    assert server.reactor.attempts[1].is_stopped
    assert not server.port.is_open
    assert server.reactor.getDelayedCalls() == []
    assert server.dropped == [("cannot reach B: the socket is closed", "127.0.0.1:7102")]
    assert len(server.reactor.attempts) == 2


# ------------------------------------------------------------------------------------------ arrival


def test_each_frame_is_delivered_as_a_message() -> None:
    server = MessengerHarness()
    envelopes = [envelope_to_a(accept_message(MEBIBYTE, sequence, "B")) for sequence in range(3)]

    incoming_connection(server).receive(
        b"".join(framed(encode_envelope(envelope)) for envelope in envelopes)
    )

    assert server.received == envelopes
    assert server.dropped == []


@pytest.mark.parametrize(
    "envelope, drop_reason",
    [
        (envelope_to_a(cluster="test"), DropReason.OTHER_CLUSTER),
        (envelope_to_a(receiver="C"), DropReason.OTHER_RECEIVER),
        (envelope_to_a(sender="X"), DropReason.UNKNOWN_SENDER),
        (envelope_to_a(sender="A"), DropReason.UNKNOWN_SENDER),
        (envelope_to_a(accept_message(1)), DropReason.SENDER_MISMATCH),
    ],
)
def test_frames_pass_the_same_checks_as_datagrams(
    envelope: Envelope, drop_reason: DropReason
) -> None:
    """The connection stays open, because the next message may be valid."""
    server = MessengerHarness()
    connection = incoming_connection(server)

    connection.receive(framed(encode_envelope(envelope)))
    connection.receive(framed(encode_envelope(envelope_to_a())))

    assert server.messenger.refused == {drop_reason: 1}
    assert server.dropped[0][1] == "127.0.0.1:40000"
    assert server.received == [envelope_to_a()]


def server_with_remote_peers() -> MessengerHarness:
    config = built_in_config()
    servers = {
        uid: replace(server, peer=Address(host=f"127.0.0.{number}", port=7101))
        for number, (uid, server) in enumerate(config.servers.items(), 1)
    }
    return MessengerHarness(replace(config, servers=servers))


def test_a_message_must_come_from_its_senders_host() -> None:
    """The source port of a connection is arbitrary, but the host is not."""
    server = server_with_remote_peers()
    for host in ("127.0.0.2", "127.0.0.3"):
        connection = server.port.connect(host)
        assert connection is not None
        connection.receive(framed(encode_envelope(envelope_to_a())))

    assert server.received == [envelope_to_a()]
    assert server.dropped == [
        ("B sends from 127.0.0.2:7101, not from this address", "127.0.0.3:40000"),
    ]


def test_an_unknown_host_may_send_only_short_frames() -> None:
    """The host may be a new member, whose probes are short."""
    server = server_with_remote_peers()
    connection = server.port.connect("127.0.0.9")
    assert connection is not None

    connection.receive(framed(b"x" * 100_000)[:-1])

    assert connection.disconnected
    assert set(server.messenger.refused) == {DropReason.WRONG_ADDRESS}


def test_connections_from_unknown_hosts_are_limited() -> None:
    server = server_with_remote_peers()
    for _ in range(UNKNOWN_HOST_CONNECTIONS_MAX):
        assert server.port.connect("127.0.0.9") is not None

    assert server.port.connect("127.0.0.9") is None
    assert server.port.connect("127.0.0.2") is not None

    assert server.messenger.refused == {DropReason.WRONG_ADDRESS: 1}
    assert server.dropped == [
        (
            "a connection from an address that no other server of this cluster has",
            "127.0.0.9:40000",
        ),
    ]


def test_garbage_in_a_frame_is_dropped_and_counted() -> None:
    server = MessengerHarness()

    incoming_connection(server).receive(
        framed(b"{") + framed(b"") + framed(encode_envelope(envelope_to_a()))
    )

    assert server.messenger.refused == {DropReason.MALFORMED: 2}
    assert server.received == [envelope_to_a()]


def test_a_frame_that_is_too_long_ends_the_connection() -> None:
    server = MessengerHarness()
    connection = incoming_connection(server)

    connection.receive(
        framed(encode_envelope(envelope_to_a())) + b"\xff\xff\xff\xff" + b"x" * 100_000
    )

    assert connection.disconnected
    assert server.received == [envelope_to_a()]
    assert server.messenger.refused[DropReason.MALFORMED] >= 1
    assert server.dropped[0] == (
        f"malformed datagram: a frame of 4294967295 bytes, more than {FRAME_BYTES_MAX}",
        "127.0.0.1:40000",
    )


def test_incoming_connections_are_limited() -> None:
    server = MessengerHarness()
    connections = [incoming_connection(server) for _ in range(stream_port.CONNECTIONS_MAX)]

    assert server.port.connect() is None
    connections[0].disconnect()

    assert server.port.connect() is not None
    assert server.messenger.refused == {DropReason.TOO_MANY_CONNECTIONS: 1}
    assert "more than 64 connections" in server.dropped[0][0]


def test_a_silent_connection_is_closed() -> None:
    server = MessengerHarness()
    connection = incoming_connection(server)
    for _ in range(3):
        server.reactor.advance(stream_port.SILENCE_SECONDS_MAX - 1)
        connection.receive(b"\x00")

    server.reactor.advance(stream_port.SILENCE_SECONDS_MAX - 1)
    was_open = not connection.disconnected
    server.reactor.advance(1)

    assert (was_open, connection.disconnected) == (True, True)
    connection.disconnect()
    assert server.reactor.getDelayedCalls() == []
    assert server.dropped == []


def test_frames_that_arrive_together_are_delivered_as_a_batch() -> None:
    """A server that was busy then needs only one save for all the messages."""
    server = MessengerHarness()
    batch_sizes: list[int] = []
    server.messenger.on_envelopes = lambda *batch: batch_sizes.append(len(batch))

    incoming_connection(server).receive(3 * framed(encode_envelope(envelope_to_a())) + b"\x00")

    assert batch_sizes == [3]


# ---------------------------------------------------------------------------------------- listening


def test_the_tcp_port_listens_at_the_peer_address() -> None:
    assert MessengerHarness().port.address == ("127.0.0.1", 7101)


def test_a_tcp_port_in_use_gets_a_clear_error() -> None:
    reactor = FakeReactor()
    cause = OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
    reactor.tcp_error = CannotListenError("127.0.0.1", 7101, cause)  # type: ignore[no-untyped-call]

    with pytest.raises(NotStartedError) as caught:
        PeerMessenger(built_in_config(), "A", print, print).listen(reactor)

    assert str(caught.value) == (
        "server A cannot listen on TCP 127.0.0.1:7101: Address already in use"
    )
    assert not reactor.is_open
