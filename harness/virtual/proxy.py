"""A proxy in virtual time, in front of a cluster."""

from itertools import count
from typing import Any

from harness.virtual.clients import Client, FakeTransport
from harness.virtual.cluster import UIDS, Cluster
from msgspec import msgpack
from typing_extensions import override

from multipaxos.client.servers import Servers
from multipaxos.front_end.commands.proxy_protocol import ProxyMessage
from multipaxos.proxy.proxy import Proxy
from multipaxos.proxy.server_connection import Credentials, ProxyEnvironment, Receiver

TIMEOUT_SECONDS = 5
_PROXY_NUMBERS = count(1)


class RecordingLog(list[str]):
    """An operator's log that keeps its sentences."""

    def info_event(self, event: str, text: str, **_: object) -> None:
        """Keep *text*."""
        self.append(f"{event}: {text}")

    warning_event = info_event

    def report_chain(self, **_: object) -> None:
        """Log nothing of the chain."""


class _ServerSocket(FakeTransport):
    """A connection to the server *uid*: a wire to the proxy, and a transport to the server."""

    def __init__(self, harness: "ProxyHarness", uid: str, receiver: Receiver) -> None:
        super().__init__()
        self.uid, self._harness, self._receiver = uid, harness, receiver
        self.undelivered = b""
        self.connection: Any = None
        if uid in harness.cluster.servers and uid not in harness.dead:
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
    A *proxy* with its *log*, and its *wires* to the servers.

    The *dead* ones refuse connections, the *frozen* ones read nothing, and the answers of the
    *mute* ones are lost.
    """

    def __init__(
        self, cluster: Cluster, configured_uids: str = UIDS, credentials: Credentials = ()
    ) -> None:
        """Start a proxy that is *configured_uids* some of the servers of *cluster*."""
        self.cluster, self.clock = cluster, cluster.reactor
        self.dead, self.frozen, self.cannot_send = set[str](), set[str](), set[str]()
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
        self.proxy = Proxy(environment, own_credentials=credentials)

    @property
    def current_server(self) -> str:
        """The server to which it sends the commands of clients without a password."""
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
        self.dead.add(uid)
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
    """Let *client* speak as a proxy; return the server's answer as a text."""
    return str(client.ask("MULTIPAXOS", "PROXY", msgpack.encode(messages)))
