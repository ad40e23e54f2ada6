"""The proxy's connection to one server. It logs in, polls the server's status, and reconnects."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import inf
from typing import Any, Protocol, TypeAlias

import hiredis
from msgspec import DecodeError, msgpack

from multipaxos.client.errors import ProtocolError
from multipaxos.client.member_list import parse_member_list
from multipaxos.client.servers import REST_SECONDS_MAX, Endpoint, Servers
from multipaxos.client.sessions.session import BYTES_PER_SECOND_MIN
from multipaxos.client.wire import encode_resp
from multipaxos.front_end.commands.proxy_protocol import (
    PROXY_REQUEST_PREFIX,
    Answer,
    Ping,
    ProxyMessage,
    Status,
)
from multipaxos.front_end.log import Log
from multipaxos.loop.reactor import Scheduler

PING_SECONDS = 0.2
"""The time between two pings, unless the proxy is idle."""
PING_TIMEOUT_SECONDS = 1.2
"""
The usual time allowed for answering a ping. A server that takes longer may be frozen, so the proxy
prefers another one.
"""
PING_TIMEOUT_DECAY = 0.7
"""
The factor by which a server's ping timeout shrinks with each quick answer.

A slow answer raises the timeout to twice the time that the answer took. Quick answers then bring
the timeout back down, but never below PING_TIMEOUT_SECONDS.
"""
PING_OVERDUE_SECONDS_MAX = 8.0
"""
How long the answer to a ping may be overdue before the proxy reconnects. TCP itself would take
minutes to notice a dead connection.
"""
LOGIN_RETRY_SECONDS = 5.0
"""The pause before a login that was refused is tried again."""
UNRESPONSIVE = "it does not answer"

_REPLY_DECODER = msgpack.Decoder(Answer | Status)


class ServerSocket(Protocol):
    """A socket to a server, real or simulated. Data may be sent before it has connected."""

    def send(self, data: bytes) -> None:
        """Send *data*."""

    def close(self) -> None:
        """Close the socket at once."""


class Receiver:
    """Parses the replies that arrive on one socket, and passes them to a server connection."""

    def __init__(self, connection: "ServerConnection") -> None:
        self.connection: ServerConnection | None = connection
        """
        The connection that gets the replies; None once that connection has closed this socket.
        """
        self._reader = hiredis.Reader()

    def receive(self, data: bytes) -> None:
        """Parse *data* from the server, and pass each complete reply to the connection."""
        self._reader.feed(data)
        if self.connection is not None:
            self.connection.extend_ping_deadline()
        try:
            while self.connection is not None and (reply := self._reader.gets()) is not False:
                self.connection.receive(reply)
        except (hiredis.ProtocolError, DecodeError, ProtocolError) as error:
            self.receive_close(f"it is not a multipaxos server: {error}")

    def receive_close(self, why: str = "it has closed the connection") -> None:
        """Handle the end of the socket, or a failure to connect."""
        if self.connection is not None:
            self.connection.fail(why)


@dataclass(frozen=True, kw_only=True)
class ProxyEnvironment:
    """A proxy's external dependencies. Tests and the simulator supply their own."""

    name: str
    """A unique name for this proxy process. It changes at each restart."""
    servers: Servers
    clock: Scheduler
    dial: Callable[[Endpoint, Receiver], ServerSocket]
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
        environment: ProxyEnvironment,
        *,
        on_answer: Callable[[Answer], None],
        on_change: Callable[[], None],
    ) -> None:
        """
        Prepare the connection. The socket is opened at the first :meth:`tick`.

        *on_answer* gets each :class:`Answer` from the server. *on_change* is called whenever the
        server reports its status, or the connection fails.
        """
        self.server = server
        self._credentials = credentials
        self._environment = environment
        self._on_answer = on_answer
        self._on_change = on_change
        self.socket: ServerSocket | None = None
        self.status: Status | None = None
        """The server's newest answer to a ping on this socket."""
        self._failure = UNRESPONSIVE
        """The reason to report while ``status`` is None, such as a failure to connect."""
        self.link = 0
        """The newest link that the server has reported."""
        self.chain = ""
        """The name of the server's chain. It changes when the cluster is restored or recovered."""
        self._predecessor_chain = ""
        """
        The name of the chain from which the server's chain was recovered or restored; empty if
        there is none.
        """
        self.is_login_refused = False
        """Whether the server has refused the login."""
        self.blocking_calls_since_ping = 0
        """
        The number of calls for blocked clients (as in BLPOP) that the proxy has sent to the server
        since the server last answered a ping.
        """
        self._next_ping_at = -inf
        """The earliest time for the next regular ping, or for connecting again."""
        self.not_preferred_until = -inf
        """
        The proxy normally prefers the master. Until this time, it does not give this server that
        preference. The time is set when the proxy leaves this server because the server has stopped
        answering.
        """
        self.avoided_until = -inf
        """
        The time until which the proxy avoids this server, if any other can be used. It is set when
        the server was unable to do what the proxy asked.
        """
        self._ping_timeout_seconds = PING_TIMEOUT_SECONDS
        """How long this server may take to answer a ping."""
        self._sent_bytes = 0
        """
        The bytes sent since the last ping. The next ping is queued behind them, so its answer is
        allowed more time.
        """
        self._ping_deadline = inf
        """When the answer to the last ping is overdue; infinite if none is awaited."""
        self._receiver = Receiver(self)

    @property
    def is_unresponsive(self) -> bool:
        """Whether the server's answer to the last ping is overdue."""
        return self._environment.clock.seconds() > self._ping_deadline

    @property
    def is_prompt_master(self) -> bool:
        """Whether the server was the master at the last ping, and no ping awaits its answer."""
        return self.status is not None and self.status.is_master and self._ping_deadline == inf

    @property
    def has_wrong_chain(self) -> bool:
        """Whether the server has a different chain from the one that the proxy must use."""
        expected_chain = self._environment.servers.chain
        return expected_chain not in ("", self.chain) or self.why_obsolete is not None

    @property
    def why_obsolete(self) -> str | None:
        """Why the server's chain is obsolete, as after a restore; None if it is not."""
        return self._environment.servers.obsolete_chain_reason(
            self.chain, predecessor=self._predecessor_chain, link=self.link
        )

    @property
    def why_unusable(self) -> str | None:
        """Why the server cannot be used now; None if it can."""
        if self.status is None:
            return self._failure
        if why_obsolete := self.why_obsolete:
            return f"it {why_obsolete}"
        # why_not is the server's own reason why it should not be used.
        if self.status.why_not is None and self.has_wrong_chain:
            return "it has the data of another cluster: restart the proxy only if its own is gone"
        return UNRESPONSIVE if self.is_unresponsive else self.status.why_not

    def tick(self, ping_seconds: float) -> None:
        """Connect or send a ping, if it is time. A usable server is pinged every *ping_seconds*."""
        now = self._environment.clock.seconds()
        if now > self._ping_deadline + PING_OVERDUE_SECONDS_MAX:
            self.is_login_refused = False
            self.close(UNRESPONSIVE)
        delay_seconds = 0 if self.why_unusable else ping_seconds - PING_SECONDS
        if now >= self._next_ping_at + delay_seconds:
            self.ping()

    def ping(self) -> None:
        """Ask for the server's status, unless an earlier ping is still unanswered."""
        if self._ping_deadline == inf:
            now = self._environment.clock.seconds()
            if self.socket is None:
                self._open()
            self.send([Ping()])
            transfer_seconds = self._sent_bytes / BYTES_PER_SECOND_MIN
            self._ping_deadline = now + self._ping_timeout_seconds + transfer_seconds
            self._next_ping_at = now + PING_SECONDS
            self._sent_bytes = 0

    def send(self, messages: Sequence[ProxyMessage]) -> None:
        """Send *messages* together."""
        assert self.socket is not None, "it is open"
        encoded = msgpack.encode(messages)
        self._sent_bytes += len(encoded)
        self.socket.send(b"%b%d\r\n%b\r\n" % (PROXY_REQUEST_PREFIX, len(encoded), encoded))

    def close(self, why: str) -> None:
        """Close the socket. The server then discards all state of this connection."""
        socket = self.socket
        self.socket = None
        self.status = None
        self._receiver.connection = None
        self._failure = why
        self._ping_deadline = inf
        self._sent_bytes = 0
        if socket is not None:
            socket.close()

    def fail(self, why: str) -> None:
        """Close the connection, because the socket has ended or the server has sent an error."""
        self.is_login_refused = why.startswith(("WRONGPASS", "NOAUTH"))
        if self.status is None:
            # REST_SECONDS_MAX is the client library's longest backoff between retries.
            backoff_seconds = LOGIN_RETRY_SECONDS if self.is_login_refused else REST_SECONDS_MAX
            self._next_ping_at += backoff_seconds
        self.close(why)
        self._on_change()

    def extend_ping_deadline(self) -> None:
        """Allow more time for the answer to the ping, which may be queued behind arriving data."""
        self._ping_deadline = max(
            self._ping_deadline, self._environment.clock.seconds() + self._ping_timeout_seconds
        )

    def receive(self, reply: Any) -> None:
        """Handle a *reply* from the server: an error, an answer to a call, or a status."""
        if isinstance(reply, hiredis.ReplyError):
            self.fail(str(reply))
        elif isinstance(reply, bytes) and reply != b"OK":
            message = _REPLY_DECODER.decode(reply)
            if isinstance(message, Answer):
                self._on_answer(message)
            else:
                self._apply_status(message)
                self._on_change()

    def _open(self) -> None:
        self._receiver = Receiver(self)
        self.socket = self._environment.dial(self.server, self._receiver)
        login = encode_resp("AUTH", *self._credentials) if self._credentials else b""
        # Check the server's identity only until the proxy knows the cluster's chain. After that,
        # any server with that chain is accepted, because a replacement server may take over this
        # address.
        servers = self._environment.servers
        identity = None if servers.chain else servers.expected_identity(self.server)
        hello = encode_resp("MULTIPAXOS", "HELLO", *(identity or ()))
        self.socket.send(login + hello)

    def _apply_status(self, status: Status) -> None:
        """Store *status*, and use it to update the proxy's view of the chain and the members."""
        servers = self._environment.servers
        member_list = parse_member_list(status.members)
        ping_sent_at = self._next_ping_at - PING_SECONDS
        round_trip_seconds = self._environment.clock.seconds() - ping_sent_at
        padded_seconds = min(2 * round_trip_seconds, PING_OVERDUE_SECONDS_MAX)
        self._ping_timeout_seconds = max(
            PING_TIMEOUT_SECONDS, PING_TIMEOUT_DECAY * self._ping_timeout_seconds, padded_seconds
        )
        self.status = status
        self.is_login_refused = False
        self._ping_deadline = inf
        self.blocking_calls_since_ping = 0
        self.chain = member_list.chain
        self.link = member_list.link
        previous_chain = servers.chain
        self._predecessor_chain = member_list.succeeds
        if status.why_not or not servers.adopt_chain(
            member_list.chain, predecessor=member_list.succeeds, link=member_list.link
        ):
            return
        # servers.progress tracks the highest log position seen, and the server that reported it.
        if previous_chain != member_list.chain:
            servers.progress.change_chain(member_list.link + 1, self.server)
        servers.progress.observe(member_list.link + 1, self.server)
        # Only the server with the newest link is sure to know the current members.
        if servers.progress.server == self.server:
            servers.set_discovered(member_list.endpoints())
