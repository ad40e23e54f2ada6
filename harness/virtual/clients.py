"""A Redis client without a socket, for servers that run in the test's process in virtual time."""

from collections.abc import Callable, Sequence
from typing import Any, Protocol

import hiredis
from twisted.internet.address import IPv4Address

CLIENT_HOST = "10.0.0.5"
"""Where clients are, unless a test names another host."""


def request(*arguments: object) -> bytes:
    """Encode a request in RESP. Arguments other than bytes are converted with ``str``."""
    encoded = [
        argument if isinstance(argument, bytes) else str(argument).encode()
        for argument in arguments
    ]
    bulk_strings = b"".join(b"$%d\r\n%b\r\n" % (len(item), item) for item in encoded)
    return b"*%d\r\n" % len(encoded) + bulk_strings


class FakeTransport:
    """A fake Twisted TCP transport that records what the server writes."""

    def __init__(self, host: str = "127.0.0.1") -> None:
        self.host = host
        self.producer: Any = None
        """The registered producer. A test pauses it to simulate a full send buffer."""
        self.written = b""
        self.closed: str | None = None
        self._is_reading = True

    def is_open(self) -> bool:
        """Return whether the server has left the connection open."""
        return self.closed is None

    def is_reading(self) -> bool:
        """Return whether the server is reading from the connection."""
        return self._is_reading

    # ruff: disable[N802]
    def getPeer(self) -> IPv4Address:
        """Return the client's address."""
        return IPv4Address("TCP", self.host, 50_000)

    def getHost(self) -> IPv4Address:
        """Return the server's address."""
        return IPv4Address("TCP", "127.0.0.1", 7001)

    def write(self, data: bytes) -> None:
        """Append *data* to ``written``."""
        self.written += data

    def loseConnection(self) -> None:
        """Record a graceful close."""
        self.closed = "after writing"

    def abortConnection(self) -> None:
        """Close at once."""
        self.closed = "at once"

    def pauseProducing(self) -> None:
        """Stop reading."""
        self._is_reading = False

    def resumeProducing(self) -> None:
        """Resume reading."""
        self._is_reading = True

    def registerProducer(self, producer: object, streaming: bool) -> None:
        """Keep *producer*, which the test may pause."""
        assert streaming, producer
        self.producer = producer

    def unregisterProducer(self) -> None:
        """Do nothing."""

    def setTcpNoDelay(self, enabled: bool) -> None:
        """Assert that the server enables TCP_NODELAY."""
        assert enabled

    # ruff: enable[N802]

    def take(self) -> bytes:
        """Return what was written since the last time."""
        written, self.written = self.written, b""
        return written


class RunningCluster(Protocol):
    """What a client needs of its cluster."""

    repeating_clients: list["Client"]

    def run_until(self, condition: Callable[[], object], /) -> object:
        """Let virtual time pass until *condition* holds."""


class Client:
    """One connection. Replies are decoded to ``str``, and errors begin with a dash."""

    def __init__(
        self, cluster: RunningCluster, port: Any, *commands: str, host: str = CLIENT_HOST
    ) -> None:
        """Connect from *host* to the *port* of a server or a proxy, and send *commands*."""
        self.cluster = cluster
        self.transport = FakeTransport(host)
        self.reader: Any = hiredis.Reader()
        self.decode = _decode_reply
        """Converts each reply of the reader."""
        self.replies: list[Any] = []
        """The replies read since the last :meth:`ask` or :meth:`ask_all` began."""
        self.repeated_command: Sequence[object] | None = None
        """The command that it sends after each reply."""
        self.connection: Any = port.buildProtocol(None)
        self.connection.makeConnection(self.transport)
        if commands:
            self.send(*map(str.split, commands))

    def send(self, *commands: Sequence[object]) -> None:
        """Send *commands* as a pipeline."""
        self.send_bytes(b"".join(request(*command) for command in commands))

    def send_bytes(self, content: bytes) -> None:
        """Send *content* as it is."""
        self.connection.dataReceived(content)

    def repeat(self, *command: object) -> None:
        """Send *command* now, and after each reply."""
        self.repeated_command = command
        self.cluster.repeating_clients.append(self)
        self.send(command)

    def read(self) -> list[Any]:
        """Parse any new replies, and return :attr:`replies`."""
        if self.transport.written:
            self.reader.feed(self.transport.take())
            while (reply := self.reader.gets()) is not False:
                self.replies.append(self.decode(reply))
                if self.repeated_command is not None:
                    self.send(self.repeated_command)
        return self.replies

    def ask_all(self, *commands: Sequence[object]) -> list[Any]:
        """Send *commands* as a pipeline, and return their replies."""
        self.replies = []
        self.send(*commands)
        self.cluster.run_until(lambda: len(self.read()) >= len(commands))
        assert len(self.replies) == len(commands), "there are more replies than commands"
        return self.replies

    def ask(self, *command: object) -> Any:
        """Return the reply to *command*."""
        return self.ask_all(command)[0]

    def eval(self, script: str, *keys: str) -> Any:
        """Return the reply of *script*."""
        return self.ask("EVAL", script, len(keys), *keys)

    def half_close(self) -> None:
        """Shut down the client's sending side of the connection."""
        self.connection.readConnectionLost()

    def disconnect(self) -> None:
        """End the connection in both directions at once."""
        self.connection.connectionLost()


def _decode_reply(reply: Any) -> Any:
    if isinstance(reply, list):
        return list(map(_decode_reply, reply))
    if isinstance(reply, bytes):
        return reply.decode(errors="backslashreplace")
    return f"-{reply}" if isinstance(reply, hiredis.ReplyError) else reply
