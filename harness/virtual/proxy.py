"""Runs the Redis proxy in front of an in-process cluster, with fake sockets and virtual time."""

from itertools import count
from typing import Any

from harness.virtual.clients import Client, FakeTransport
from harness.virtual.cluster import UIDS, Cluster
from msgspec import msgpack
from typing_extensions import override

from multipaxos.client.servers import Servers
from multipaxos.front_end.commands.proxy_protocol import ProxyMessage
from multipaxos.proxy.login_context import ClientRestrictions
from multipaxos.proxy.proxy import Proxy
from multipaxos.proxy.server_connection import Credentials, ProxyEnvironment, Receiver

TIMEOUT_SECONDS = 5
_PROXY_NUMBERS = count(1)


class RecordingLog(list[str]):
    """A fake log that collects its messages in a list."""

    def info_event(self, event: str, text: str, **_: object) -> None:
        """Record the event."""
        self.append(f"{event}: {text}")

    warning_event = info_event

    def report_chain(self, **_: object) -> None:
        """Do nothing."""


class _ServerSocket(FakeTransport):
    """A connection that acts as a socket for the proxy, and as a transport for server *uid*."""

    def __init__(self, harness: "ProxyHarness", uid: str, receiver: Receiver) -> None:
        super().__init__()
        self.uid = uid
        self._harness = harness
        self._receiver = receiver
        self.undelivered = b""
        self.connection: Any = None
        if uid in harness.cluster.servers and uid not in harness.down_servers:
            self.connection = harness.cluster.servers[uid].port.buildProtocol(None)
            self.connection.makeConnection(self)
            harness.sockets.append(self)
        else:
            self.close()

    def send(self, data: bytes) -> None:
        self.undelivered += data
        self._harness.clock.callLater(0, self.deliver)

    def deliver(self) -> None:
        if self.undelivered and self.is_open() and self.uid not in self._harness.frozen:
            data, self.undelivered = self.undelivered, b""
            self.connection.dataReceived(data)

    def close(self) -> None:
        if self.is_open() and self.uid not in self._harness.frozen:
            self.closed = "at once"
            self._harness.clock.callLater(0, self._receiver.receive_close)
            if self.connection is not None:
                self._harness.clock.callLater(0, self.connection.connectionLost)

    @override
    def write(self, data: bytes) -> None:
        if self.is_open() and self.uid not in self._harness.cannot_send | self._harness.frozen:
            self._harness.clock.callLater(0, self._receiver.receive, data)

    loseConnection = abortConnection = close  # noqa: N815 - Twisted's names


class ProxyHarness:
    """
    A proxy, its log, and its connections to the servers.

    Servers in ``down_servers`` refuse connections, servers in ``frozen`` read nothing, and replies
    from servers in ``cannot_send`` are lost.
    """

    def __init__(
        self,
        cluster: Cluster,
        configured_uids: str = UIDS,
        credentials: Credentials = (),
        restrictions: ClientRestrictions | None = None,
    ) -> None:
        """Start a proxy that is configured with the addresses of *configured_uids*."""
        self.cluster = cluster
        self.clock = cluster.reactor
        self.down_servers: set[str] = set()
        self.frozen: set[str] = set()
        self.cannot_send: set[str] = set()
        self.sockets: list[_ServerSocket] = []
        self.log = RecordingLog()
        uids = {
            server.options.client_address.endpoint: uid for uid, server in cluster.servers.items()
        }
        self._uids = uids
        environment = ProxyEnvironment(
            name=f"proxy-{next(_PROXY_NUMBERS)}",
            servers=Servers([endpoint for endpoint, uid in uids.items() if uid in configured_uids]),
            clock=self.clock,
            dial=lambda endpoint, receiver: _ServerSocket(self, uids.get(endpoint, ""), receiver),
            log=self.log,
            timeout_seconds=TIMEOUT_SECONDS,
        )
        self.proxy = Proxy(environment, own_credentials=credentials, restrictions=restrictions)

    @property
    def current_server(self) -> str:
        """The server to which the proxy forwards the commands of clients without a password."""
        connection = self.proxy.login_contexts[()].upstream.current
        return "" if connection is None else self._uids[connection.server]

    def connect(self, *commands: str) -> Client:
        """Return a client that has sent *commands*."""
        return Client(self.cluster, self.proxy, *commands)

    def ask(self, command: str) -> Any:
        """Return the reply to *command*, on a new connection."""
        return self.connect().ask(*command.split())

    def kill(self, uid: str) -> None:
        """Close all connections to *uid*, and refuse new ones."""
        self.down_servers.add(uid)
        for socket in self.sockets:
            if socket.uid == uid:
                socket.close()

    def unfreeze(self) -> None:
        """Let the frozen servers read what was sent to them, however long ago."""
        unfrozen, self.frozen = self.frozen, set()
        for socket in self.sockets:
            if socket.uid in unfrozen:
                socket.deliver()
                self.clock.callLater(0.5, socket.close)


def send_as_proxy(client: Client, *messages: ProxyMessage) -> str:
    """Send proxy protocol *messages* through *client*; return the reply as a string."""
    return str(client.ask("MULTIPAXOS", "PROXY", msgpack.encode(messages)))
