"""
A fake Twisted reactor without real sockets, and a harness that runs a ``PeerMessenger`` on it.

``Sync``, a position report, serves as the default message.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from random import Random
from typing import Any, cast

from twisted.internet import error
from twisted.internet.address import IPv4Address
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure
from typing_extensions import override

from multipaxos.chain.messages import Envelope, Sync, WhereAreYou
from multipaxos.configuration.cluster_key import NO_KEY, ClusterKeys
from multipaxos.configuration.config import Config, built_in_config
from multipaxos.runtime.codec import encode_envelope
from multipaxos.runtime.peers.messenger import PeerMessenger

B_ADDRESS = ("127.0.0.1", 7102)


class FakeSocket:
    """A socket that records its options, and has a queue of incoming datagrams."""

    def __init__(self) -> None:
        self.incoming: deque[tuple[bytes, tuple[str, int]]] = deque()
        self.options: list[tuple[int, ...]] = []
        self.error: OSError | None = None
        self.sendto: Callable[[bytes, tuple[str, int]], None] | None = None

    def setsockopt(self, *option: int) -> None:
        if self.error is not None:
            raise self.error
        self.options.append(option)

    def recvfrom(self, bytes_max: int) -> tuple[bytes, tuple[str, int]]:
        if not self.incoming:
            raise BlockingIOError
        datagram, source = self.incoming.popleft()
        return datagram[:bytes_max], source


class FakeConnection(StringTransport):
    """A TCP connection whose send buffer the test drains manually."""

    def __init__(self, protocol: Any) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self.protocol = protocol
        self.handle = FakeSocket()
        protocol.makeConnection(self)

    @override
    def registerProducer(self, producer: Any, streaming: bool) -> None:
        super().registerProducer(producer, streaming)  # type: ignore[no-untyped-call]
        assert not streaming, "a push producer would have to be told when to stop"
        producer.resumeProducing()

    @override
    def abortConnection(self) -> None:
        """Mark the connection closed. As in Twisted, the protocol is only notified later."""
        self.disconnected = True

    def getHandle(self) -> FakeSocket:  # noqa: N802 - Twisted's name
        return self.handle

    def drain(self) -> bytes:
        """Drain the send buffer until the producer has no more data, and return all bytes."""
        sent = bytearray()
        while chunk := self.drain_once():
            sent += chunk
        return bytes(sent)

    def drain_once(self) -> bytes:
        """Empty the send buffer, ask the producer for more, and return the drained bytes."""
        chunk: bytes = self.value()  # type: ignore[no-untyped-call]
        self.clear()  # type: ignore[no-untyped-call]
        if chunk:
            cast("Any", self.producer).resumeProducing()
        return chunk

    def receive(self, data: bytes) -> None:
        """Deliver *data* to the protocol in chunks."""
        for start in range(0, len(data), 50_000):
            self.protocol.dataReceived(data[start : start + 50_000])

    def disconnect(self) -> None:
        """Notify the protocol that the connection is lost."""
        self.protocol.connectionLost(Failure(error.ConnectionLost()))  # type: ignore[no-untyped-call]


@dataclass
class ConnectAttempt:
    """An outgoing connection that is being made."""

    address: tuple[str, int]
    bind_address: tuple[str, int] | None
    factory: Any
    is_stopped: bool = False

    def stopConnecting(self) -> None:  # noqa: N802 - Twisted's name
        self.is_stopped = True
        self.fail()

    def succeed(self) -> FakeConnection:
        """Simulate that the peer accepts the connection."""
        return FakeConnection(self.factory.buildProtocol(None))

    def fail(self) -> None:
        """Simulate that the peer refuses the connection."""
        reason = Failure(error.ConnectionRefusedError())  # type: ignore[no-untyped-call]
        self.factory.clientConnectionFailed(self, reason)


@dataclass
class FakePort:
    """A TCP port."""

    factory: Any
    address: tuple[str, int]
    is_open: bool = True
    socket: FakeSocket = field(default_factory=FakeSocket)

    def stopListening(self) -> None:  # noqa: N802 - Twisted's name
        self.is_open = False

    def connect(self, host: str = "127.0.0.1", port: int = 40_000) -> FakeConnection | None:
        """Connect from *host*. Return None if the factory rejects the connection."""
        assert self.is_open
        protocol = self.factory.buildProtocol(IPv4Address("TCP", host, port))
        return None if protocol is None else FakeConnection(protocol)


class FakeReactor(Clock):
    """A reactor with one UDP and one TCP port. Background work waits for :meth:`run_threads`."""

    def __init__(self) -> None:
        super().__init__()
        self.interface: tuple[str, int] | None = None
        self.doRead: Callable[[], None] = lambda: None
        self.sent_datagrams: list[tuple[bytes, tuple[str, int]]] = []
        self.error: Exception | None = None
        self.tcp_error: Exception | None = None
        self.handle = FakeSocket()
        self.handle.sendto = self.write
        self.is_open = False
        self.ports: list[FakePort] = []
        self.attempts: list[ConnectAttempt] = []
        self.threads: list[Callable[[], None]] = []

    # ruff: disable[N802, N803]
    def listenUDP(self, port: int, protocol: Any, interface: str = "") -> Any:
        """Open the UDP port."""
        if self.error is not None:
            raise self.error
        self.interface = (interface, port)
        self.is_open = True
        protocol.makeConnection(self)
        return self

    def getHandle(self) -> FakeSocket:
        """Return the UDP port's socket."""
        return self.handle

    def write(self, datagram: bytes, address: tuple[str, int]) -> None:
        """Send a datagram."""
        if self.error is not None:
            raise self.error
        self.sent_datagrams.append((datagram, address))

    def stopListening(self) -> None:
        """Close the UDP port."""
        self.is_open = False

    def listenTCP(
        self, port: int, factory: Any, backlog: int = 50, interface: str = ""
    ) -> FakePort:
        """Open the TCP port."""
        assert backlog
        if self.tcp_error is not None:
            raise self.tcp_error
        self.ports.append(FakePort(factory, (interface, port)))
        return self.ports[-1]

    def connectTCP(
        self,
        host: str,
        port: int,
        factory: Any,
        timeout: float = 30,
        bindAddress: tuple[str, int] | None = None,
    ) -> ConnectAttempt:
        """Begin to connect."""
        assert timeout < 30
        self.attempts.append(ConnectAttempt((host, port), bindAddress, factory))
        factory.startedConnecting(self.attempts[-1])
        return self.attempts[-1]

    def callFromThread(self, action: Callable[[], object]) -> None:
        """Call in the reactor's own thread."""
        action()

    # ruff: enable[N802, N803]

    def run_threads(self) -> None:
        """Run the functions that were submitted to background threads."""
        threads = self.threads.copy()
        self.threads.clear()
        for action in threads:
            action()


@dataclass
class MessengerHarness:
    """Server A's messenger on a fake reactor, with the messages that it received and dropped."""

    config: Config = field(default_factory=built_in_config)
    look_up: Any = None
    tcp_only: bool = False
    keys: ClusterKeys = NO_KEY
    position: tuple[str, int] = ("", 0)
    seed: int = 1

    def __post_init__(self) -> None:
        self.reactor = FakeReactor()
        self.received: list[Envelope] = []
        self.dropped: list[tuple[str, str]] = []
        self.messenger = PeerMessenger(
            self.config,
            "A",
            lambda *envelopes: self.received.extend(envelopes),
            lambda reason, address: self.dropped.append((reason, address)),
            position=lambda: self.position,
            send_probe=self.send_probe,
            tcp_only=self.tcp_only,
            rng=Random(self.seed),
            now=self.reactor.seconds,
        )
        resolver = vars(self.messenger.address_book.resolver)
        resolver.update(look_up=self.look_up, run_in_thread=self.reactor.threads.append)
        self.messenger.encryption.set_keys(self.keys)
        self.messenger.listen(self.reactor)

    def send_probe(self, uid: str) -> None:
        """Ask *uid* for its position, as a real server would."""
        self.messenger.send(replace(envelope_from_a(WhereAreYou(birth="4f1c")), receiver=uid))

    def receive(self, envelope: Envelope, address: tuple[str, int] = B_ADDRESS) -> None:
        """Deliver *envelope* as a datagram from *address*."""
        self.messenger.receive([(encode_envelope(envelope), address)])

    @property
    def port(self) -> FakePort:
        """The TCP port."""
        (port,) = self.reactor.ports
        return port

    @property
    def last_attempt(self) -> ConnectAttempt:
        """The newest attempt to connect."""
        return self.reactor.attempts[-1]


def envelope_to_a(message: Any = None, **fields: Any) -> Envelope:
    """Return an envelope from B to A."""
    envelope = Envelope(
        cluster="main",
        chain_id="",
        instance=0,
        sender="B",
        receiver="A",
        message=message or Sync(votes_from=0),  # The sender has been a voter since link 0.
    )
    return replace(envelope, **fields)


def envelope_from_a(message: Any = None, **fields: Any) -> Envelope:
    """Return an envelope from A to B."""
    return replace(envelope_to_a(message), sender="A", receiver="B", **fields)
