"""
The connection to one server. It logs in, asks for the server's status, and reconnects.

Restoring a backup or recovering a cluster begins a new chain with a new name, and makes the old one
obsolete.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import inf
from typing import Any, Protocol, TypeAlias

import hiredis
from msgspec import DecodeError, msgpack

from multipaxos.client.errors import ProtocolError
from multipaxos.client.fixed_texts import ErrorKind, kind_of
from multipaxos.client.member_list import read_member_list
from multipaxos.client.servers import REST_SECONDS_MAX, Endpoint, Servers
from multipaxos.client.session import SLOWEST_BYTES_A_SECOND
from multipaxos.client.wire import pack
from multipaxos.front_end.commands.relayed import (
    HEAD,
    NOT_UPGRADED,
    Answer,
    Message,
    Ping,
    Status,
)
from multipaxos.front_end.log import Log
from multipaxos.loop.reactor import Scheduler

PING_SECONDS = 0.2
PATIENCE_SECONDS = 1.2
"""
The usual time allowed for answering a ping. A server that takes longer may be frozen, so the proxy
prefers another one.
"""
PATIENCE_DECAY = 0.7
"""
The factor by which a server's ping timeout shrinks with each quick answer.

A slow answer raises the timeout to twice the time that the answer took. Quick answers then bring
the timeout back down, but never below PATIENCE_SECONDS.
"""
SILENCE_SECONDS_MAX = 8.0
"""
How long the answer to a ping may be overdue before the proxy reconnects. TCP itself would take
minutes to notice a dead connection.
"""
REFUSED_SECONDS = 5.0
"""The pause before a login that was refused is tried again."""
SILENT = "it does not answer"

_RECEIVED = msgpack.Decoder(Answer | Status)


class Wire(Protocol):
    """A socket to a server, real or simulated. Data may be sent before it has connected."""

    def send(self, data: bytes) -> None:
        """Send *data*."""

    def close(self) -> None:
        """Close the socket at once."""


class Receiver:
    """Parses the replies that arrive on one socket, and passes them to a server connection."""

    def __init__(self, connection: "ServerConnection") -> None:
        """Prepare to parse replies and to pass them to *connection*."""
        self.connection: ServerConnection | None = connection
        """
        The connection that gets the replies; None once that connection has closed this socket.
        """
        self._reader = hiredis.Reader()

    def receive(self, data: bytes) -> None:
        """Parse *data* from the server, and pass each complete reply to the connection."""
        self._reader.feed(data)
        if self.connection is not None:
            self.connection.note_activity()
        try:
            while self.connection is not None and (reply := self._reader.gets()) is not False:
                self.connection.receive(reply)
        except (hiredis.ProtocolError, DecodeError, ProtocolError) as error:
            self.receive_close(f"it is no server of ours: {error}")

    def receive_close(self, why: str = "it has closed the connection") -> None:
        """Handle the end of the socket, or a failure to connect."""
        if self.connection is not None:
            self.connection.fail(why)


@dataclass(frozen=True, kw_only=True)
class Surroundings:
    """All that a proxy needs from outside. Tests and the simulator supply their own."""

    name: str
    """A name for this run of the proxy. No other proxy, and no other run, has the same name."""
    servers: Servers
    clock: Scheduler
    dial: Callable[[Endpoint, Receiver], Wire]
    """A function that opens a socket to a server. It must return before the receiver is called."""
    log: Log
    timeout_seconds: float
    """How long a command waits while no server can reach a majority, before it fails."""


Credentials: TypeAlias = tuple[str, bytes] | tuple[()]
"""A user name and a password; an empty tuple for a login without a password."""


class ServerConnection:
    """Keeps a connection to one *server* open, and knows whether that server can be used."""

    def __init__(
        self,
        server: Endpoint,
        credentials: Credentials,
        around: Surroundings,
        *,
        on_answer: Callable[[Answer], None],
        on_change: Callable[[], None],
    ) -> None:
        """
        Prepare the connection. The socket is opened at the first :meth:`tick`.

        *on_answer* gets each :class:`Answer` from the server. *on_change* is called whenever the
        server reports its status, or the connection fails.
        """
        self.server, self._credentials, self._around = server, credentials, around
        self._on_answer, self._on_change = on_answer, on_change
        self.wire: Wire | None = None
        """The socket; None while there is none."""
        self.status: Status | None = None
        """The server's newest answer to a ping on this socket."""
        self._failure = SILENT
        """The reason to report while ``status`` is None, such as a failure to connect."""
        self.link = 0
        """The newest link that the server has reported."""
        self.chain = ""
        """The name of the server's chain. It changes when the cluster is restored or recovered."""
        self._succeeds = ""
        """
        The name of the chain from which the server's chain was recovered or restored; empty if
        there is none.
        """
        self.is_refused = False
        """Whether the server has refused the login."""
        self.waits = 0
        """
        The number of calls for blocked clients (as in BLPOP) that the proxy has sent to the server
        since the server last answered a ping.
        """
        self._next_at = -inf
        """When to send the next ping, or to connect again."""
        self.wary_until = -inf
        """
        The proxy normally prefers the master. Until this time, it does not give this server that
        preference. The time is set when the proxy leaves this server because the server has stopped
        answering.
        """
        self.shunned_until = -inf
        """
        The time until which the proxy avoids this server, if any other can be used. It is set when
        the server was unable to do what the proxy asked.
        """
        self._patience = PATIENCE_SECONDS
        """How long this server may take to answer a ping."""
        self._sent_bytes = 0
        """
        The bytes sent since the last ping. The next ping is queued behind them, so its answer is
        allowed more time.
        """
        self._due_at = inf
        """When the answer to the last ping is overdue; infinite if none is awaited."""
        self._receiver = Receiver(self)

    @property
    def is_silent(self) -> bool:
        """Whether the server's answer to the last ping is overdue."""
        return self._around.clock.seconds() > self._due_at

    @property
    def is_foreign(self) -> bool:
        """Whether the server has a different chain from the one that the proxy must use."""
        return self._around.servers.chain not in ("", self.chain) or self.why_over is not None

    @property
    def why_over(self) -> str | None:
        """Why the server's chain is obsolete, as after a restore; None if it is not."""
        return self._around.servers.why_over(self.chain, succeeds=self._succeeds, link=self.link)

    @property
    def why_not(self) -> str | None:
        """Why the server cannot be used now; None if it can."""
        if self.status is None:
            return self._failure
        if why_over := self.why_over:
            return f"it {why_over}"
        if self.status.why_not is None and self.is_foreign:
            return "it has the data of another cluster: restart the proxy only if its own is gone"
        return SILENT if self.is_silent else self.status.why_not

    def tick(self) -> None:
        """Connect or send a ping, if it is time for that."""
        now = self._around.clock.seconds()
        if now > self._due_at + SILENCE_SECONDS_MAX:
            self.is_refused = False
            self.close(SILENT)
        if now >= self._next_at:
            self.ping()

    def ping(self) -> None:
        """Ask for the server's status, unless an earlier ping is still unanswered."""
        if self._due_at == inf:
            now = self._around.clock.seconds()
            if self.wire is None:
                self._open()
            self.send([Ping()])
            self._due_at = now + self._patience + self._sent_bytes / SLOWEST_BYTES_A_SECOND
            self._next_at, self._sent_bytes = now + PING_SECONDS, 0

    def send(self, messages: Sequence[Message]) -> None:
        """Send *messages* together."""
        assert self.wire is not None, "it is open"
        packed = msgpack.encode(messages)
        self._sent_bytes += len(packed)
        self.wire.send(b"%b%d\r\n%b\r\n" % (HEAD, len(packed), packed))

    def close(self, why: str) -> None:
        """Close the socket. The server then forgets all that this connection has told it."""
        wire, self.wire, self.status, self._receiver.connection = self.wire, None, None, None
        self._failure, self._due_at, self._sent_bytes = why, inf, 0
        if wire is not None:
            wire.close()

    def fail(self, why: str) -> None:
        """Close the connection, because the socket has ended or the server has sent an error."""
        self.is_refused = why.startswith(("WRONGPASS", "NOAUTH"))
        if self.status is None:
            self._next_at += REFUSED_SECONDS if self.is_refused else REST_SECONDS_MAX
        self.close(NOT_UPGRADED if kind_of(why) is ErrorKind.UNKNOWN_SUBCOMMAND else why)
        self._on_change()

    def note_activity(self) -> None:
        """Allow more time for the answer to the ping, which may be queued behind arriving data."""
        self._due_at = max(self._due_at, self._around.clock.seconds() + self._patience)

    def receive(self, reply: Any) -> None:
        """Handle a *reply* from the server: an error, an answer to a call, or a status."""
        if isinstance(reply, hiredis.ReplyError):
            self.fail(str(reply))
        elif isinstance(reply, bytes) and reply != b"OK":
            message = _RECEIVED.decode(reply)
            if isinstance(message, Answer):
                self._on_answer(message)
            else:
                self._learn(message)
                self._on_change()

    def _open(self) -> None:
        self._receiver = Receiver(self)
        self.wire = self._around.dial(self.server, self._receiver)
        login = pack("AUTH", *self._credentials) if self._credentials else b""
        # Check the server's identity only until the proxy knows the cluster's chain. After that,
        # any server with that chain is accepted, because a replacement server may take over this
        # address.
        servers = self._around.servers
        identity = () if servers.chain else servers.identity_of(self.server) or ()
        self.wire.send(login + pack("MULTIPAXOS", "HELLO", *identity))

    def _learn(self, status: Status) -> None:
        """Store *status*, and use it to update the proxy's view of the chain and the members."""
        servers, told = self._around.servers, read_member_list(status.members)
        needed = self._around.clock.seconds() - (self._next_at - PING_SECONDS)
        ample = min(2 * needed, SILENCE_SECONDS_MAX)
        self._patience = max(PATIENCE_SECONDS, PATIENCE_DECAY * self._patience, ample)
        self.status, self.is_refused, self._due_at, self.waits = status, False, inf, 0
        self.chain, self.link, known = told.chain, told.link, servers.chain
        self._succeeds = told.succeeds
        if status.why_not or not servers.follow(told.chain, succeeds=told.succeeds, link=told.link):
            return
        if known != told.chain:
            servers.progress.change_chain(told.link + 1, self.server)
        servers.progress.hear(told.link + 1, self.server)
        # Only the server with the newest link is sure to know the current members.
        if servers.progress.server == self.server:
            servers.learn(told.endpoints())
