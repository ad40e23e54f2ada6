"""The TCP port for clients."""

from collections.abc import Collection, Iterable
from typing import Any, cast

from twisted.internet.interfaces import IAddress
from twisted.internet.protocol import Factory, Protocol
from typing_extensions import override

from multipaxos.chain.effects import Applied, Changes
from multipaxos.machines.messages import can_publish, messages_in
from multipaxos.runtime.loop.reactor import TcpTransport, Timeout, discard_unsent
from multipaxos.runtime.node.node import Node
from multipaxos.runtime.redis.commands import resp
from multipaxos.runtime.redis.commands.actions import ConnectionState
from multipaxos.runtime.redis.port.connection import ClientConnection
from multipaxos.runtime.redis.port.context import Info, PortContext
from multipaxos.runtime.redis.port.replies import info_of

CONNECTIONS_MAX = 10_000
REVOKED_SECONDS = 1.0
"""A client whose login is revoked has this long to get the replies that it waits for."""
CUT_OFF_SECONDS_MAX = 5
"""Once a server has known for this long that it is cut off, its waiters and subscribers must go."""


class ClientPort(PortContext, Factory):
    """
    Creates and tracks client connections.

    State: the open *connections*; counters for INFO; and the timer of :meth:`watch_contact`.
    """

    noisy = False

    def __init__(
        self, service: Node, *, connections_max: int = CONNECTIONS_MAX, **shared: Any
    ) -> None:
        """Take the arguments of :class:`PortContext`."""
        super().__init__(service, connections_max=connections_max, **shared)
        self.connections: set[ClientConnection] = set()
        self._opened = 0
        self._turned_away = 0
        self._contact: Timeout | None = None
        service.logins.on_revoked = self._end_revoked

    @property
    def connections_max(self) -> int:
        """The limit on concurrent connections."""
        return self.rules.connections_max

    @property
    @override
    def backups(self) -> int:
        return sum(each.client.backups.backup is not None for each in self.connections)

    @override
    def buildProtocol(self, addr: IAddress | None) -> Protocol:
        """Return a new connection; above the limit, one that only reports an error."""
        if len(self.connections) >= self.connections_max:
            self._turned_away += 1
            return _OneTooMany()
        return ClientConnection(self)

    @override
    def opened(self, connection: ClientConnection) -> int:
        self.connections.add(connection)
        self._opened += 1
        return self._opened

    @override
    def closed(self, connection: ClientConnection) -> None:
        self.connections.discard(connection)
        self.budget.forget(connection)
        _release(connection)

    @override
    def evict(self, connection: ClientConnection) -> None:
        connection.evict()
        _release(connection)

    @override
    def sessions(self) -> Iterable[ConnectionState]:
        return (connection.intake.session for connection in self.connections)

    @override
    def watch_contact(self) -> None:
        if self._contact is None:
            self._contact = Timeout()
            self.service.change_log.on_news = self._hear
            self._check_contact(self._contact, 0)

    def majority_lost(self) -> None:
        """Fail all pending requests that have no client-supplied id."""
        self.has_lost_majority = True
        for connection in tuple(self.connections):
            connection.proposals.majority_lost()
        self.waiters.majority_lost()
        if self.io_worker is not None:
            self.io_worker.majority_lost()

    @override
    def info(self) -> Info:
        blocked = sum(each.proposals.pending is not None for each in self.connections)
        return {
            **info_of(self.service, cached_scripts=len(self.scripts.cache)),
            "Clients": {
                "connected_clients": len(self.connections),
                "maxclients": self.connections_max,
                "blocked_clients": blocked
                + len(self.waiters)
                + (0 if self.io_worker is None else len(self.io_worker.waiting)),
                "pubsub_clients": self.subscribers(),
            },
            "Stats": {
                "total_connections_received": self._opened,
                "rejected_connections": self._turned_away,
                "evicted_clients": self.budget.evicted,
                "pubsub_channels": len(self.channels.by_channel),
                "pubsub_patterns": len(self.channels.by_pattern),
                "acl_access_denied_auth": self.service.logins.wrong,
                "total_commands_processed": self.requests,
            },
        }

    def subscribers(self) -> int:
        """Return how many clients have a subscription."""
        return sum(bool(session.subscriptions) for session in self.sessions())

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
        if self._contact is not None:
            self._contact.cancel()

    def _hear(self, news: Changes | Applied, keys: Collection[str] | None) -> None:
        """Tell waiters and subscribers of a link that names *keys*, or of a jump past some."""
        self.waiters.stir(keys)
        if isinstance(news, Changes):
            if self.channels and can_publish(self.service.replica.machine):
                self.channels.interrupt()
        elif self.channels:
            for channel, text in messages_in(news.machine, news.commands):
                self.channels.publish(channel, text)

    def _check_contact(self, timer: Timeout, seconds_without: int) -> None:
        if seconds_without > CUT_OFF_SECONDS_MAX:
            self.waiters.interrupt()
            self.channels.interrupt()
        is_cut_off = self.service.lacks_majority or self.service.replica.is_outsider
        seconds_without = seconds_without + 1 if is_cut_off else 0
        timer.set(self.clock, 1, lambda: self._check_contact(timer, seconds_without))

    def _end_revoked(self) -> None:
        revoked = {each for each in self.connections if each.intake.session.is_revoked}

        def abort_the_rest() -> None:
            for connection in revoked & self.connections:
                connection.abort()

        for connection in revoked:
            connection.finish()
        if revoked:
            self.clock.callLater(REVOKED_SECONDS, abort_the_rest)


def _release(connection: ClientConnection) -> None:
    """Free what *connection* holds now: it is in reference cycles, which are rarely collected."""
    intake = connection.intake
    intake.clear()
    intake.become(intake.session.without_transaction())
    connection.output.stop()
    discard_unsent(connection.tcp)


class _OneTooMany(Protocol):
    """A connection above the limit: it gets an error and is closed."""

    @override
    def connectionMade(self) -> None:
        transport = cast("TcpTransport", self.transport)
        transport.write(resp.error("ERR max number of clients reached"))
        transport.loseConnection()
