"""
Sends messages to peers over TCP when they are too long for one IP packet, or UDP is disabled.

This module is allowed to lose messages, just as UDP is, because the replication protocol
retransmits what matters. So the module never resends a message. If a peer does not keep up, the
oldest queued messages are dropped, since newer ones are more relevant.
"""

import socket
from collections import OrderedDict
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from math import inf
from random import Random
from typing import Any, cast

from twisted.internet.protocol import ClientFactory, Protocol, connectionDone
from twisted.python.failure import Failure
from typing_extensions import override

from multipaxos.chain.messages import Envelope
from multipaxos.loop.reactor import (
    Reactor,
    TcpTransport,
    Timeout,
    count_unacknowledged_bytes,
    is_drained,
    send,
)
from multipaxos.runtime.peers.encryption import PeerEncryption
from multipaxos.runtime.peers.frames import (
    ACK_BYTE,
    DATAGRAM_BYTES_MAX,
    length_prefix,
)
from multipaxos.runtime.peers.receiving import DropReason, MessageReceiver
from multipaxos.runtime.peers.resolver import SocketAddress
from multipaxos.runtime.peers.stale_messages import RepeatedLinkFilter

WAITING_BYTES_MAX = 16 * 2**20
"""
The most bytes of large messages queued per peer, not counting the two largest.

So messages of any size get through, but a stalled peer costs little memory. A peer that has missed
more than this catches up in another way.
"""
SHORT_WAITING_BYTES_MAX = 4 * 2**20
"""
The most bytes of small messages queued per peer. It equals the size of the UDP socket's buffer.
"""
CONNECT_SECONDS_MAX = 5.0
PROOF_SECONDS = 1.0
"""
A connection that closes sooner than this after opening counts as a failed attempt.

A peer that is at its connection limit, or does not know us, closes at once.
"""

RETRY_SECONDS_MIN = 0.05
"""
The longest wait, in seconds, before reconnecting after a first failure.

It is about the time that a restarted server needs until it listens again.
"""
RETRY_SECONDS_MAX = 1.0
"""
The longest wait, in seconds, before reconnecting, however many attempts have failed.

It is about the interval at which the protocol retransmits, so a peer that comes back misses at most
one retransmission. The actual wait is random, between half of this limit and all of it, so a dead
peer costs each server at most two connection attempts per second.
"""
IDLE_SECONDS_MAX = 60.0
"""The idle timeout of a connection."""
STALL_SECONDS_MAX = 10.0
"""A connection that makes no progress for this long is aborted."""
UDP_FALLBACK_SECONDS = 2.0
"""
Sending falls back to datagrams this long after the last ACK byte arrived on a connection.

The connection is also dropped if its data stays unacknowledged this long. Otherwise messages would
still wait for TCP's backoff after a partition has healed.
"""
CHUNK_BYTES = 128 * 1024

_USER_TIMEOUT: int | None = getattr(socket, "TCP_USER_TIMEOUT", None)
"""
The socket option that makes Linux drop a connection whose data stays unacknowledged.

It is None on other systems, which take minutes to give up.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class QueuedMessage:
    """An encoded message that waits to be sent."""

    payload: bytes
    supersedes: bool
    """If true, queuing this message drops all queued messages that also have this flag."""
    encrypted: Sequence[bytes] = field(default=(), compare=False)
    """The encrypted form of a large message. A small message is encrypted only when it is sent."""
    is_duplicate: bool = field(default=False, compare=False)
    """Whether it was also sent as a datagram, so that a failure to connect is no loss."""

    @override
    def __hash__(self) -> int:
        # Hash only the beginning, because hashing a large message would take as long as sending it.
        # The beginning includes the number of the link, so it tells messages apart.
        return hash((len(self.payload), self.payload[:512]))


class StreamSender:
    """
    Sends to each peer over connections that are opened on demand.

    Small messages have their own connection, so they never wait behind a large message.
    """

    def __init__(
        self,
        message_receiver: MessageReceiver,
        encryption: PeerEncryption,
        rng: Random,
        *,
        tcp_only: bool,
    ) -> None:
        """Use *rng* for backoff jitter."""
        self.message_receiver = message_receiver
        self.encryption = encryption
        self.rng = rng
        self.tcp_only = tcp_only
        self._queues: dict[tuple[str, bool], dict[SocketAddress, PeerQueue]] = {}
        """The queues in use, indexed as ``_queues[peer, is_large][address]``."""
        self.reactor: Reactor | None = None
        self.local_host = ""

    def start(self, reactor: Reactor, local_host: str) -> None:
        """Start sending from *local_host*, the address by which the peers recognize us."""
        self.reactor = reactor
        self.local_host = local_host

    def close(self) -> None:
        """Close all connections, dropping unsent messages."""
        self.reactor = None
        for queues in self._queues.values():
            for queue in queues.values():
                queue.close()
        self._queues.clear()

    def send(self, message: QueuedMessage, receiver: str, *addresses: SocketAddress) -> None:
        """
        Send *message* to *receiver* at each of its *addresses*.

        If this sender is closed or not yet started, the message is dropped and reported as refused.
        """
        if self.reactor is None:
            reason = f"cannot reach {receiver}: the socket is closed"
            self.message_receiver.report_drop(DropReason.UNREACHABLE, reason, addresses[0])
            return
        is_large = _exceeds_datagram(message.payload)
        queues = self._queues.setdefault((receiver, is_large), {})
        for old_address in queues.keys() - addresses:
            # The peer has left this address and will never close the old connection, so we do.
            queues.pop(old_address).close()
        for address in addresses:
            if address not in queues:
                queues[address] = PeerQueue(self, receiver, address, is_large=is_large)
            queues[address].send(message)

    def try_send(
        self, payload: bytes, envelope: Envelope, addresses: Sequence[SocketAddress]
    ) -> bool:
        """
        Send *payload*, which fits in a datagram; return whether the connection is known to work.

        If not, the caller must also send the datagram, because TCP may be blocked.
        """
        receiver = envelope.receiver
        connection = self._connection_for(payload, receiver, addresses)
        if connection is None or not connection.is_recently_acked:
            # Only the newest copy waits. The others would be stale by the time that TCP works.
            duplicate = QueuedMessage(payload=payload, supersedes=True, is_duplicate=True)
            self.send(duplicate, receiver, *addresses)
            return False
        if connection.already_carries(payload, envelope):
            return True
        if not connection.send_directly(payload):
            self.send(QueuedMessage(payload=payload, supersedes=False), receiver, *addresses)
        return True

    def already_carries(
        self, payload: bytes, envelope: Envelope, addresses: Sequence[SocketAddress]
    ) -> bool:
        """Return whether the links in *envelope* are on their way. If not, it must be sent next."""
        connection = self._connection_for(payload, envelope.receiver, addresses)
        return connection is not None and connection.already_carries(payload, envelope)

    def _connection_for(
        self, payload: bytes, receiver: str, addresses: Sequence[SocketAddress]
    ) -> "SendingConnection | None":
        queue = self._queues.get((receiver, _exceeds_datagram(payload)), {}).get(addresses[0])
        return queue.connection if queue and len(addresses) == 1 else None


def _exceeds_datagram(payload: bytes) -> bool:
    return len(payload) > DATAGRAM_BYTES_MAX


class PeerQueue(ClientFactory):
    """
    The queue of messages for one *peer* at one *address*, with its connection.

    Whenever messages are queued, there is an open connection or an attempt to connect. After a
    failure there is neither, and messages are dropped until the backoff has passed.
    """

    noisy = False  # Turns off Twisted's log messages about this factory.

    def __init__(
        self, sender: StreamSender, peer: str, address: SocketAddress, *, is_large: bool
    ) -> None:
        assert sender.reactor is not None, "only a sender that has started opens a queue"
        self.reactor = sender.reactor
        self._sender = sender
        self._peer = peer
        self._is_large = is_large
        has_fallback = not (is_large or sender.tcp_only)
        self.unacknowledged_seconds = UDP_FALLBACK_SECONDS if has_fallback else STALL_SECONDS_MAX
        self._address = address
        self._waiting: OrderedDict[QueuedMessage, None] = OrderedDict()
        """The queued messages, oldest first, as an ordered set."""
        self.waiting_bytes = 0
        self.connection: SendingConnection | None = None
        self._connected_at = 0.0
        self._connector: Any = None
        """Twisted's connector, while a connection is being opened."""
        self._backoff_seconds_max = RETRY_SECONDS_MIN
        """
        The upper limit of the next backoff, in seconds. It doubles with each failure.

        The actual backoff is random, between half of this limit and all of it, so it is never near
        zero.
        """
        self._backoff_until = 0.0
        """When the current backoff ends."""
        self._last_error = ""
        """The error that caused the current backoff."""

    def send(self, message: QueuedMessage) -> None:
        """Queue *message*."""
        if self._is_backing_off():
            if not message.is_duplicate:
                self._report_drop(
                    DropReason.UNREACHABLE, f"cannot reach {self._peer}: {self._last_error}"
                )
            return
        if self._is_queued_or_in_flight(message):
            # Drop this duplicate. The protocol has retransmitted the message because the first copy
            # is taking long to send, and a second copy would only add to the delay.
            return
        if message.supersedes:
            for superseded in [queued for queued in self._waiting if queued.supersedes]:
                self._remove(superseded)
        self._waiting[message] = None
        self.waiting_bytes += len(message.payload)
        self._drop_oldest()
        if self.connection is not None:
            self.connection.wake()
        elif self._connector is None:
            self._connect()

    def dequeue_batch(self) -> list[QueuedMessage]:
        """Dequeue as many messages as fit in a chunk, but at least one if there is any."""
        batch: list[QueuedMessage] = []
        size = 0
        for message in self._waiting:
            size += len(message.payload)
            if batch and size > CHUNK_BYTES:
                break
            batch.append(message)
        for message in batch:
            self._remove(message)
        return batch

    def encrypt(self, payload: bytes) -> Sequence[bytes]:
        """Return *payload* encrypted, possibly in several copies under different keys."""
        return self._sender.encryption.encrypt(payload, self._peer)

    def close(self) -> None:
        """Drop the queue and disconnect."""
        self._clear()
        connection = self.connection
        self.connection = None
        if connection is not None:
            connection.abort()
        if self._connector is not None:
            self._connector.stopConnecting()

    def _is_queued_or_in_flight(self, message: QueuedMessage) -> bool:
        in_flight = self.connection.in_flight if self.connection is not None else []
        return message in self._waiting or message in in_flight

    def _is_over_limit(self) -> bool:
        if not self._is_large:
            return self.waiting_bytes > SHORT_WAITING_BYTES_MAX
        sizes = sorted(sum(map(len, (each.payload, *each.encrypted))) for each in self._waiting)
        return sum(sizes[:-2]) > WAITING_BYTES_MAX

    def _drop_oldest(self) -> None:
        while self._is_over_limit():
            oldest = next(iter(self._waiting))
            self._remove(oldest)
            if oldest.is_duplicate:
                continue
            size = len(oldest.payload)
            reason = (
                f"{self._peer} is too slow: a message of {size} bytes was dropped for newer ones"
            )
            self._report_drop(DropReason.QUEUE_FULL, reason)

    def _remove(self, message: QueuedMessage) -> None:
        del self._waiting[message]
        self.waiting_bytes -= len(message.payload)

    def _clear(self) -> int:
        """Empty the queue; return the number of messages lost."""
        count = sum(not message.is_duplicate for message in self._waiting)
        self._waiting.clear()
        self.waiting_bytes = 0
        return count

    def _report_drop(self, drop_reason: DropReason, reason: str) -> None:
        self._sender.message_receiver.report_drop(drop_reason, reason, self._address)

    # ---------------------------------------------------------------------------------- connections

    def _connect(self) -> None:
        host, port = self._address
        self.reactor.connectTCP(
            host, port, self, timeout=CONNECT_SECONDS_MAX, bindAddress=(self._sender.local_host, 0)
        )

    @override
    def startedConnecting(self, connector: Any) -> None:
        """Keep the *connector*, so that the attempt can be cancelled."""
        self._connector = connector

    @override
    def buildProtocol(self, addr: Any) -> Protocol:
        """Return the connection for the successful attempt."""
        self._connector = None
        self._sender.message_receiver.blocked_tcp.record_success(self._peer)
        self._connected_at = self.reactor.seconds()
        self.connection = SendingConnection(self)
        return self.connection

    @override
    def clientConnectionFailed(self, connector: Any, reason: Failure) -> None:
        """Back off."""
        self._connector = None
        # After a firewall's ICMP rejection, Twisted's message includes the text of a second
        # Failure. Cut that off.
        error = reason.getErrorMessage().partition(": [Failure instance")[0]
        if not all(message.is_duplicate for message in self._waiting):
            # `blocked_tcp` tracks the peers that cannot be reached over TCP.
            self._sender.message_receiver.blocked_tcp.record_failure(self._peer, error)
        self._back_off(error)

    def on_connection_lost(self, connection: "SendingConnection", reason: str) -> None:
        """Handle the loss of *connection* and of its messages in transit."""
        if connection is not self.connection:
            return  # We closed it ourselves.
        self.connection = None
        for message in connection.in_flight:
            if not message.is_duplicate:
                self._report_drop(
                    DropReason.UNREACHABLE, f"a message to {self._peer} is lost: {reason}"
                )
        if self.reactor.seconds() - self._connected_at < PROOF_SECONDS:
            self._back_off(reason)
            return
        self._backoff_seconds_max = RETRY_SECONDS_MIN
        if self._waiting:
            self._connect()

    def _back_off(self, error: str) -> None:
        """Back off and drop the queue: a peer that comes back must not receive stale messages."""
        self._last_error = error
        limit = self._backoff_seconds_max
        self._backoff_seconds_max = min(2 * limit, RETRY_SECONDS_MAX)
        self._backoff_until = self.reactor.seconds() + self._sender.rng.uniform(limit / 2, limit)
        lost_count = self._clear()
        for _ in range(lost_count):
            self._report_drop(DropReason.UNREACHABLE, f"cannot reach {self._peer}: {error}")

    def _is_backing_off(self) -> bool:
        # The upper bound guards against a clock that was set back.
        return 0 < self._backoff_until - self.reactor.seconds() <= RETRY_SECONDS_MAX


class SendingConnection(Protocol):
    """
    A connection that carries messages to a peer.

    This is a Twisted pull producer: the transport asks for the next chunk of data only when its
    buffer is empty. That keeps the buffer small: it never holds more than two chunks.
    """

    def __init__(self, queue: PeerQueue) -> None:
        self._queue = queue
        self.in_flight: list[QueuedMessage] = []
        """The messages being sent. They stay here until the operating system has all of them."""
        self._repeated_links = RepeatedLinkFilter(self._count_undelivered_bytes)
        self._unwritten = memoryview(b"")
        """The part of the last message in *in_flight* that has not been written yet."""
        self._is_stalled = False
        self._acked_at = -inf
        self._has_sent_directly = False
        """Whether :meth:`send_directly` was used since the idle timeout last came due."""
        self._timer = Timeout()

    @property
    def tcp(self) -> TcpTransport:
        """The transport, typed as a TCP connection."""
        return cast("TcpTransport", self.transport)

    @override
    def connectionMade(self) -> None:
        """Start sending."""
        # On a one-way connection, Nagle's algorithm would make small messages wait for an ACK.
        self._set_option(socket.TCP_NODELAY, 1)
        if _USER_TIMEOUT is not None:
            self._set_option(_USER_TIMEOUT, int(1000 * self._queue.unacknowledged_seconds))
        self.tcp.registerProducer(self, False)  # noqa: FBT003 - a pull producer

    @override
    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Notify the queue that its connection is lost."""
        self._timer.cancel()
        if self._is_stalled:
            error = f"for {STALL_SECONDS_MAX:g} seconds nothing more could be sent"
        else:
            error = reason.getErrorMessage()
        self._queue.on_connection_lost(self, error)

    @override
    def dataReceived(self, data: bytes) -> None:
        """Record the peer's ACK byte. Anything else comes from a proxy in between."""
        if data.startswith(ACK_BYTE):
            self._acked_at = self._queue.reactor.seconds()

    def already_carries(self, payload: bytes, envelope: Envelope) -> bool:
        """Return whether the links in *envelope* are on their way. If not, it must be sent next."""
        return self._repeated_links.is_repeated(envelope, size=len(payload))

    def _count_undelivered_bytes(self) -> int:
        """Count a little too much: the framing, and the written part of the messages in flight."""
        queued_bytes = self._queue.waiting_bytes + sum(len(each.payload) for each in self.in_flight)
        return queued_bytes + count_unacknowledged_bytes(self.tcp)

    @property
    def is_recently_acked(self) -> bool:
        """Whether a recent message has reached the peer. Releases before 0.12.0 send no ACK."""
        return self._queue.reactor.seconds() - self._acked_at < UDP_FALLBACK_SECONDS

    def send_directly(self, payload: bytes) -> bool:
        """
        Send the small *payload* unless other messages are in flight; return whether it was sent.

        Without the queue and its timers, that costs little more than a datagram.
        """
        tcp = self.tcp
        if self.in_flight or not is_drained(tcp):
            return False
        for encrypted in self._queue.encrypt(payload):
            send(tcp, length_prefix(encrypted) + encrypted)
        self._has_sent_directly = True
        return True

    def wake(self) -> None:
        """Send the queued messages, unless other messages are in flight."""
        if self.in_flight:
            return
        # Write straight to the socket. Twisted would wait for the next event loop iteration, which
        # a slow save to disk may delay.
        self._begin_next_messages(partial(send, self.tcp))
        self.resumeProducing()

    def resumeProducing(self) -> None:  # noqa: N802 - Twisted's name
        """Write the next chunk. Twisted calls this when the transport's buffer is empty."""
        if self._unwritten and is_drained(self.tcp):
            # Write as much as the socket accepts. With only one chunk per event loop iteration, a
            # busy server would need minutes for a large message.
            with suppress(OSError):  # The transport will get the same error, and handle it.
                sent_bytes = self.tcp.getHandle().send(self._unwritten)
                self._unwritten = self._unwritten[sent_bytes:]
        if not self._unwritten:
            self._begin_next_messages(self.tcp.write)
        if not self.in_flight:
            self._timer.set(self._queue.reactor, IDLE_SECONDS_MAX, self._close_if_idle)
            return
        self.tcp.write(bytes(self._unwritten[:CHUNK_BYTES]))
        self._unwritten = self._unwritten[CHUNK_BYTES:]
        self._timer.set(self._queue.reactor, STALL_SECONDS_MAX, self._abort_stalled)

    def stopProducing(self) -> None:  # noqa: N802 - Twisted's name
        """Do nothing: :meth:`connectionLost` follows."""

    def abort(self) -> None:
        """Close now."""
        self._timer.cancel()
        self.tcp.abortConnection()

    def _begin_next_messages(self, write: Callable[[bytes], object]) -> None:
        self.in_flight = self._queue.dequeue_batch()
        encrypted: list[bytes] = []
        for queued in self.in_flight:
            encrypted += queued.encrypted or self._queue.encrypt(queued.payload)
        for message in encrypted[:-1]:
            write(length_prefix(message) + message)
        if encrypted:
            last = encrypted[-1]
            write(length_prefix(last))
            self._unwritten = memoryview(last)

    def _set_option(self, option: int, value: int) -> None:
        with suppress(OSError):
            self.tcp.getHandle().setsockopt(socket.IPPROTO_TCP, option, value)

    def _close_if_idle(self) -> None:
        if self._has_sent_directly:
            self._has_sent_directly = False
            self._timer.set(self._queue.reactor, IDLE_SECONDS_MAX, self._close_if_idle)
        else:
            self.abort()

    def _abort_stalled(self) -> None:
        self._is_stalled = True
        self.abort()
