"""
Sends messages over TCP: those too long for a datagram, or all if UDP is disabled.

Messages may be lost here just as in the network, because the protocol retransmits what matters. So
nothing is retried, and if a peer does not keep up, the oldest queued messages are dropped: newer
ones are more relevant.
"""

from collections import OrderedDict
from dataclasses import dataclass
from random import Random
from typing import Any

from twisted.internet.protocol import ClientFactory, Protocol
from twisted.python.failure import Failure
from typing_extensions import override

from multipaxos.runtime.loop.reactor import Reactor
from multipaxos.runtime.peers.arrivals import Arrivals, Refusal
from multipaxos.runtime.peers.frames import DATAGRAM_BYTES_MAX, MESSAGE_BYTES_MAX
from multipaxos.runtime.peers.resolver import SocketAddress
from multipaxos.runtime.peers.sending_connection import CHUNK_BYTES, SendingConnection

WAITING_BYTES_MAX = 2 * MESSAGE_BYTES_MAX
"""The queue limit per peer for long messages: any Accept fits, with the Accepted that follows."""
SHORT_WAITING_BYTES_MAX = 4 * 2**20
"""The queue limit per peer for short messages, equal to the datagram buffer."""
CONNECT_SECONDS_MAX = 5.0
PROOF_SECONDS = 1.0
"""
A connection that closes sooner counts as a failed attempt.

A peer that is at its connection limit, or does not know us, closes at once.
"""

RETRY_SECONDS_MIN = 0.05
"""The initial backoff window: about the time until a restarted server listens again."""
RETRY_SECONDS_MAX = 1.0
"""
The maximum backoff window: about the protocol's retransmission interval.

A returning peer thus misses at most one retransmission, and a dead one costs each server at most
two attempts per second.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Message:
    """Bytes to send. If *supersedes* is true, it replaces queued messages with that flag."""

    text: bytes
    supersedes: bool

    @override
    def __hash__(self) -> int:
        # The head says which link it is about. To hash a long value takes as long as to send it.
        return hash((len(self.text), self.text[:512]))


class Backoff:
    """
    Exponential backoff, with jitter from *rng*.

    State: the *window* that the next wait is drawn from. It doubles with each failure.
    """

    def __init__(self, rng: Random) -> None:
        """Start with the initial window."""
        self._rng = rng
        self.window = RETRY_SECONDS_MIN

    def fail(self) -> float:
        """Return the seconds to wait, from the upper half of the window, so never near zero."""
        window, self.window = self.window, min(2 * self.window, RETRY_SECONDS_MAX)
        return self._rng.uniform(window / 2, window)

    def succeed(self) -> None:
        """Reset the window."""
        self.window = RETRY_SECONDS_MIN


class StreamSender:
    """
    Sends to each peer over connections that are opened on demand.

    Short messages have their own connection, so they never wait behind a long one. State: the lines
    in use, by peer and size class, and by address.
    """

    def __init__(self, arrivals: Arrivals, rng: Random) -> None:
        """Use *rng* for backoff jitter."""
        self._arrivals = arrivals
        self._rng = rng
        self._lines: dict[tuple[str, bool], dict[SocketAddress, Line]] = {}
        self._reactor: Reactor | None = None
        self._own_host = ""

    def start(self, reactor: Reactor, own_host: str) -> None:
        """Start sending from *own_host*, the address by which the peers recognize us."""
        self._reactor = reactor
        self._own_host = own_host

    def close(self) -> None:
        """Close all connections, dropping unsent messages."""
        self._reactor = None
        for lines in self._lines.values():
            for line in lines.values():
                line.close()
        self._lines.clear()

    def send(self, message: Message, receiver: str, *addresses: SocketAddress) -> None:
        """Send *message* to *receiver* at all its *addresses*, or count it as refused."""
        if self._reactor is None:
            reason = f"cannot reach {receiver}: the socket is closed"
            self._arrivals.refuse(Refusal.UNREACHABLE, reason, addresses[0])
            return
        is_long = len(message.text) > DATAGRAM_BYTES_MAX
        lines = self._lines.setdefault((receiver, is_long), {})
        for former in lines.keys() - addresses:
            # The peer has moved, and nothing at its old address will close the connection.
            lines.pop(former).close()
        for address in addresses:
            if address not in lines:
                lines[address] = Line(
                    receiver,
                    address,
                    self._arrivals,
                    self._reactor,
                    own_host=self._own_host,
                    waiting_bytes_max=WAITING_BYTES_MAX if is_long else SHORT_WAITING_BYTES_MAX,
                    backoff=Backoff(self._rng),
                )
            lines[address].send(message)


class Line(ClientFactory):
    """
    A queue and its connection to one *peer* at one *address*.

    State: the queued messages, oldest first, and their size; the open connection and when it
    opened, or the attempt to connect. One of the two exists whenever messages are queued. After a
    failure neither does, until the backoff has passed.
    """

    noisy = False

    def __init__(
        self,
        peer: str,
        address: SocketAddress,
        arrivals: Arrivals,
        reactor: Reactor,
        *,
        own_host: str,
        waiting_bytes_max: int,
        backoff: Backoff,
    ) -> None:
        """Begin without a connection."""
        self.reactor = reactor
        self._peer = peer
        self._arrivals = arrivals
        self._own_host = own_host
        self._waiting_bytes_max = waiting_bytes_max
        self._backoff = backoff
        self._address = address
        self._waiting: OrderedDict[Message, None] = OrderedDict()
        self._waiting_bytes = 0
        self._connection: SendingConnection | None = None
        self._connected_at = 0.0
        self._attempt: Any = None
        self._until = 0.0
        self._trouble = ""

    def send(self, message: Message) -> None:
        """Queue *message*."""
        if self._is_paused():
            self._refuse(Refusal.UNREACHABLE, f"cannot reach {self._peer}: {self._trouble}")
            return
        if self._is_on_its_way(message):
            # This retransmits a slow message; sending both would be slower still.
            return
        if message.supersedes:
            for superseded in [each for each in self._waiting if each.supersedes]:
                self._forget(superseded)
        self._waiting[message] = None
        self._waiting_bytes += len(message.text)
        self._make_room()
        if self._connection is not None:
            self._connection.wake()
        elif self._attempt is None:
            self._connect()

    def take(self) -> list[bytes]:
        """Dequeue as many messages as fit in a chunk, but at least one if there is any."""
        taken: list[Message] = []
        size = 0
        for message in self._waiting:
            size += len(message.text)
            if taken and size > CHUNK_BYTES:
                break
            taken.append(message)
        for message in taken:
            self._forget(message)
        return [message.text for message in taken]

    def seal(self, message: bytes) -> list[bytes]:
        """Seal *message*. Messages are queued unsealed, so that duplicates can be recognized."""
        return self._arrivals.seal(message, self._peer)

    def close(self) -> None:
        """Drop the queue and disconnect."""
        self._forget_all()
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.abort()
        if self._attempt is not None:
            self._attempt.stopConnecting()

    def _is_on_its_way(self, message: Message) -> bool:
        under_way = self._connection.under_way if self._connection is not None else []
        return message in self._waiting or message.text in under_way

    def _make_room(self) -> None:
        while self._waiting_bytes > self._waiting_bytes_max:
            oldest = next(iter(self._waiting))
            self._forget(oldest)
            size = len(oldest.text)
            reason = (
                f"{self._peer} is too slow: a message of {size} bytes was dropped for newer ones"
            )
            self._refuse(Refusal.DISPLACED, reason)

    def _forget(self, message: Message) -> None:
        del self._waiting[message]
        self._waiting_bytes -= len(message.text)

    def _forget_all(self) -> int:
        """Empty the queue; return the number of messages dropped."""
        count = len(self._waiting)
        self._waiting.clear()
        self._waiting_bytes = 0
        return count

    def _refuse(self, refusal: Refusal, reason: str) -> None:
        self._arrivals.refuse(refusal, reason, self._address)

    # ---------------------------------------------------------------------------------- connections

    def _connect(self) -> None:
        host, port = self._address
        self.reactor.connectTCP(
            host, port, self, timeout=CONNECT_SECONDS_MAX, bindAddress=(self._own_host, 0)
        )

    @override
    def startedConnecting(self, connector: Any) -> None:
        """Note the attempt."""
        self._attempt = connector

    @override
    def buildProtocol(self, addr: Any) -> Protocol:
        """Return the connection for the successful attempt."""
        self._attempt = None
        self._connected_at = self.reactor.seconds()
        self._connection = SendingConnection(self)
        return self._connection

    @override
    def clientConnectionFailed(self, connector: Any, reason: Failure) -> None:
        """Back off."""
        self._attempt = None
        self._pause(reason.getErrorMessage())

    def lose(self, connection: Any, reason: str) -> None:
        """Handle the loss of *connection* and of its messages in transit."""
        if self._connection is None or connection is not self._connection:
            return  # We closed it ourselves.
        lost, self._connection = self._connection.under_way, None
        for _ in lost:
            self._refuse(Refusal.UNREACHABLE, f"a message to {self._peer} is lost: {reason}")
        if self.reactor.seconds() - self._connected_at < PROOF_SECONDS:
            self._pause(reason)
            return
        self._backoff.succeed()
        if self._waiting:
            self._connect()

    def _pause(self, trouble: str) -> None:
        """Back off and drop the queue: a peer that comes back must not receive stale messages."""
        self._trouble = trouble
        self._until = self.reactor.seconds() + self._backoff.fail()
        for _ in range(self._forget_all()):
            self._refuse(Refusal.UNREACHABLE, f"cannot reach {self._peer}: {trouble}")

    def _is_paused(self) -> bool:
        # The upper bound guards against a clock that was set back.
        return 0 < self._until - self.reactor.seconds() <= RETRY_SECONDS_MAX
