"""The Twisted factory that accepts the connections of Redis clients."""

from collections.abc import Callable
from typing import Any, cast

from twisted.internet.interfaces import IAddress
from twisted.internet.protocol import Factory, Protocol
from typing_extensions import override

from multipaxos.front_end.back_end import BackEnd, BackEndSession
from multipaxos.front_end.commands import resp
from multipaxos.front_end.port.connection import ClientConnection
from multipaxos.front_end.port.context import PortContext
from multipaxos.loop.reactor import TcpTransport


class ClientPort(PortContext, Factory):
    """Opens and ends the connections of clients."""

    noisy = False
    connections: dict[ClientConnection, None]

    def __init__(
        self,
        back_end: BackEnd,
        open_session: Callable[[ClientConnection], BackEndSession],
        **context_options: Any,
    ) -> None:
        """*open_session* creates the back end's handler for each new connection."""
        super().__init__(back_end, **context_options)
        self._open_session = open_session

    @override
    def buildProtocol(self, addr: IAddress | None) -> Protocol:
        """Return a new connection. If there are too many clients, it will only send an error."""
        if len(self.connections) >= self.command_config.connections_max:
            self.statistics.connections_refused += 1
            return RejectedConnection()
        return ClientConnection(self, self._open_session)

    def fail_pending(self, reason: str) -> None:
        """
        Send all waiting clients an error, because a majority of the servers cannot be reached.

        A client that has attached its own unique id to its request gets no error, and keeps
        waiting. The id lets that client safely retry the request at another server at any time.
        """
        for connection in tuple(self.connections):
            connection.dispatcher.fail(reason)
        if self.io_worker is not None:  # It serves the connections that were handed off to it.
            self.io_worker.fail_all(reason)

    def close_subscribers_and_watchers(self, reason: str) -> None:
        """
        Disconnect all pub/sub subscribers, and clients that stream key changes (MULTIPAXOS WATCH).

        The *reason* is logged if there are subscribers among them.
        """
        receivers = [client for client in self.connections if client.awaits_pushes]
        self.channels.log_disconnect((client.subscriber for client in receivers), reason)
        for connection in receivers:
            connection.close()

    def disconnect_revoked(self) -> None:
        """End each connection whose password or rights have been revoked since it logged in."""
        self.disconnect_gracefully(
            [client for client in self.connections if client.request_input.client_state.is_revoked]
        )

    def close_gracefully(self) -> None:
        """Close each connection as soon as its requests are answered."""
        for connection in tuple(self.connections):
            connection.close_gracefully()

    def close(self) -> None:
        """Abort all connections; the outcome of pending requests is unknown."""
        for connection in tuple(self.connections):
            connection.abort()
        if self.io_worker is not None:
            self.io_worker.close()


class RejectedConnection(Protocol):
    """A connection that exceeds the maximum number of clients. It gets an error and is closed."""

    @override
    def connectionMade(self) -> None:
        transport = cast("TcpTransport", self.transport)
        transport.write(resp.error("ERR max number of clients reached"))
        transport.loseConnection()
