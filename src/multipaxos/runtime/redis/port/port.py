"""The TCP port for clients."""

from typing import Any, cast

from twisted.internet.interfaces import IAddress
from twisted.internet.protocol import Factory, Protocol
from typing_extensions import override

from multipaxos.runtime.loop.reactor import TcpTransport
from multipaxos.runtime.node.node import Node
from multipaxos.runtime.redis.commands import resp
from multipaxos.runtime.redis.port.connection import ClientConnection
from multipaxos.runtime.redis.port.context import PortContext
from multipaxos.runtime.redis.scripting.scripts import Scripts

CUT_OFF_SECONDS_MAX = 4.5
"""Once a server has known for this long that it is cut off, those who wait there must go."""


class ClientPort(PortContext, Factory):
    """Opens and ends the connections of clients."""

    noisy = False
    scripts: Scripts
    connections: set[ClientConnection]

    def __init__(self, service: Node, **shared: Any) -> None:
        """Take the arguments of :class:`PortContext`."""
        super().__init__(service, **shared)
        service.logins.on_revoked = self._end_revoked

    @override
    def buildProtocol(self, addr: IAddress | None) -> Protocol:
        """Return a new connection; above the limit, one that only reports an error."""
        if len(self.connections) >= self.rules.connections_max:
            self.turned_away += 1
            return OneTooMany()
        return ClientConnection(self)

    def found_cut_off(self, reason: str) -> None:
        """Fail the requests that have no client-supplied id; later, send away all who wait."""
        is_lasting = self.node.contact.cut_off_seconds >= CUT_OFF_SECONDS_MAX
        for connection in tuple(self.connections):
            connection.found_cut_off(reason)
        self.waiters.refuse_unread(reason)
        if self.io_worker is not None:
            self.io_worker.fail_all(reason)
        if is_lasting:
            self.waiters.interrupt(reason)
            leaving = [each for each in self.connections if each.awaits_pushes]
            self.channels.log_drop((each.subscriber for each in leaving), reason)
            for connection in leaving:
                connection.close()

    def finish(self) -> None:
        """Close each connection as soon as its requests are answered."""
        for connection in tuple(self.connections):
            connection.finish()

    def close(self) -> None:
        """Abort all connections; the outcome of pending requests is unknown."""
        for connection in tuple(self.connections):
            connection.abort()
        if self.io_worker is not None:
            self.io_worker.close()

    def _end_revoked(self) -> None:
        self.dismiss({each for each in self.connections if each.intake.caller.is_revoked})


class OneTooMany(Protocol):
    """A connection above the limit: it gets an error and is closed."""

    @override
    def connectionMade(self) -> None:
        transport = cast("TcpTransport", self.transport)
        transport.write(resp.error("ERR max number of clients reached"))
        transport.loseConnection()
