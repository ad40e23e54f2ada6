"""The accepting side of a simulated client connection, at a server or at our Redis proxy."""

from socket import MSG_PEEK
from types import SimpleNamespace
from typing import Any, Protocol

from multipaxos.instruments.simulation.clock import PauseGate
from multipaxos.instruments.simulation.redis.connections import Pipe
from multipaxos.instruments.simulation.redis.reactor import SimulatedEpoll

# ruff: noqa: N802, N815, D102 - the names and meanings are those of Twisted and of sockets

DRAIN_SECONDS = 0.002
"""How long the buffer of a slow reader stays full after each write."""

_ADDRESS = SimpleNamespace(host="192.0.2.1", port=6379)


class Listener(Protocol):
    """A server or a proxy that accepts connections."""

    gate: PauseGate
    """Holds back all events while the process is paused."""
    reactor: Any

    def build_protocol(self) -> Any:
        """Return the Twisted protocol that serves a new connection."""

    def on_transport_closed(self, transport: "Transport") -> None:
        """Handle the closing of *transport* by its protocol."""


class Transport:
    """
    The server's or proxy's side of one client connection.

    It plays three roles:

    - It receives the bytes that the simulated client sends.
    - It acts as the Twisted transport for the production code that handles the connection.
    - It acts as a socket for the I/O worker, which serves simple commands without Twisted.

    Whatever is written reaches the client, even if the connection is aborted afterwards.
    """

    def __init__(self, listener: Listener, to_client: Pipe) -> None:
        """Send replies through *to_client*. If *listener* is paused, connect once it resumes."""
        self.to_client = to_client
        self._listener = listener
        self.connection: Any = None
        """The Twisted protocol that serves the client."""
        self.poll: SimulatedEpoll | None = None
        """
        The stand-in for ``select.epoll`` with which the I/O worker watches this socket.

        The I/O worker serves simple commands without Twisted. While Twisted reads the socket, this
        field is None.
        """
        self.has_client_closed = False
        self._unread = b""
        self._is_reading = True
        self._has_reported_eof = False
        self._producer: Any = None
        # The production code reads these attributes of a Twisted transport.
        self.connected = True
        self.dataBuffer = b""
        self._tempDataBuffer = ()
        listener.gate.run(self._open)

    def _open(self) -> None:
        if not self.to_client.is_closed:
            self.connection = self._listener.build_protocol()
            self.connection.makeConnection(self)

    # -- reading -----------------------------------------------------------------------------------

    def receive(self, data: bytes) -> None:
        self._unread += data
        self._read_soon()

    def receive_close(self) -> None:
        self.has_client_closed = True
        self._read_soon()

    @property
    def is_readable(self) -> bool:
        return bool(self._unread) or self.has_client_closed

    def recv(self, count: int, flags: int = 0) -> bytes:
        data = self._unread[:count]
        if flags != MSG_PEEK:
            self._unread = self._unread[count:]
        return data

    def pauseProducing(self) -> None:
        self._is_reading = False

    def resumeProducing(self) -> None:
        self._is_reading = True
        self._listener.reactor.callLater(0, self._read)

    def _read_soon(self) -> None:
        if not self.to_client.is_closed:
            self._listener.gate.run(self._read)

    def _read(self) -> None:
        if self.to_client.is_closed:
            return
        if self.poll is not None:
            self.poll.wake()
        elif self._is_reading and self._unread:
            self.connection.dataReceived(self.recv(len(self._unread)))
            if self.has_client_closed:
                self._listener.reactor.callLater(0, self._read)
        elif self._is_reading and self.has_client_closed and not self._has_reported_eof:
            self._has_reported_eof = True
            self.connection.readConnectionLost()

    # -- writing -----------------------------------------------------------------------------------

    def send(self, data: bytes) -> int:
        """Send *data* (only half if the client is slow). Return the number of bytes sent."""
        count = len(data) // 2 if self.to_client.is_slow else len(data)
        self.to_client.send(data[:count])
        return count

    def write(self, data: bytes) -> None:
        """Send *data*. If the client reads slowly, briefly pretend that the send buffer is full."""
        self.to_client.send(data)
        if self.to_client.is_slow and self._producer and not self.dataBuffer:
            self.dataBuffer = data
            self._listener.reactor.callLater(DRAIN_SECONDS, self._drained)
            self._producer.pauseProducing()

    def _drained(self) -> None:
        self.dataBuffer = b""
        if self._producer and not self.to_client.is_closed:
            self._producer.resumeProducing()

    def registerProducer(self, producer: object, _streaming: object) -> None:
        self._producer = producer

    def unregisterProducer(self) -> None:
        self._producer = None

    def loseConnection(self) -> None:
        if not self.to_client.is_closed:
            self.connected = False
            self.to_client.close()
            self._listener.on_transport_closed(self)
            self._listener.reactor.callLater(0, self.connection.connectionLost)

    # -- the rest ----------------------------------------------------------------------------------

    def getPeer(self) -> object:
        return _ADDRESS

    def getHandle(self) -> "Transport":
        return self

    def setTcpNoDelay(self, _is_on: object) -> None:
        pass

    abortConnection = loseConnection
    getHost = getPeer
    fileno = getHandle
    writeSomeData = send
