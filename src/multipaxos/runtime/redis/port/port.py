"""The TCP port for clients."""

import typing
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, cast

from twisted.internet.interfaces import IAddress
from twisted.internet.protocol import Factory, Protocol
from typing_extensions import override

from multipaxos.chain.links import Outcome, RequestID
from multipaxos.machines.pipelines import inner
from multipaxos.machines.state_machine import Command
from multipaxos.machines.walks import Steps
from multipaxos.runtime.loop.reactor import Scheduler, TcpTransport, discard_unsent
from multipaxos.runtime.loop.slices import Slices
from multipaxos.runtime.node.memory import CLIENTS_SHARE, memory_bytes
from multipaxos.runtime.redis.commands import resp
from multipaxos.runtime.redis.commands.actions import Rules
from multipaxos.runtime.redis.port.budget import Budget
from multipaxos.runtime.redis.port.connection import ClientConnection
from multipaxos.runtime.redis.port.replies import Info

if TYPE_CHECKING:
    from multipaxos.runtime.redis.io_workers.hand_offs import HandOffs
    from multipaxos.runtime.server import Server

CONNECTIONS_MAX = 10_000


class CallObserver(typing.Protocol):
    """Observes client requests and replies without changing anything, as a trace writer does."""

    def called(self, request_id: RequestID, command: Command) -> None:
        """Report that a client requested *command*."""

    def returned(self, request_id: RequestID, command: Command, outcome: Outcome) -> None:
        """Report the *outcome* that a client received, or that it will never receive one."""


class ClientPort(Factory):
    """
    Creates and tracks client connections.

    State: the open *connections*; the *budget* for their memory; the queue of watchers to notify;
    whether the majority was ever lost (only then do requests check for it); and counters for INFO.
    """

    noisy = False

    def __init__(
        self,
        service: "Server",
        *,
        clock: Scheduler,
        observer: CallObserver | None,
        connections_max: int = CONNECTIONS_MAX,
    ) -> None:
        """Serve clients of *service*, at most *connections_max* at a time."""
        self.service = service
        self.clock = clock
        self.observer = observer
        self.rules = Rules(
            machine=inner(service.machine),
            value_bytes_max=service.value_bytes_max,
            password=service.password,
            connections_max=connections_max,
        )
        self.slices = Slices(clock)
        # Scheduled separately, so that notifications never wait behind a scan of all keys.
        self._telling = Slices(clock)
        self._to_be_told: deque[Callable[[], None]] = deque()
        self.connections: set[ClientConnection] = set()
        self.budget = Budget(int(CLIENTS_SHARE * memory_bytes()), self._evict)
        self.loans: HandOffs | None = None
        self._opened = 0
        self._turned_away = 0
        self.requests = 0
        self.has_lost_majority = False

    @property
    def connections_max(self) -> int:
        """The limit on concurrent connections."""
        return self.rules.connections_max

    @property
    def backups(self) -> int:
        """The number of backups in progress."""
        return sum(each.backups.backup is not None for each in self.connections)

    @override
    def buildProtocol(self, addr: IAddress | None) -> Protocol:
        """Return a new connection; above the limit, one that only reports an error."""
        if len(self.connections) >= self.connections_max:
            self._turned_away += 1
            return _OneTooMany()
        return ClientConnection(self)

    def opened(self, connection: ClientConnection) -> int:
        """Register *connection* and return its number."""
        self.connections.add(connection)
        self._opened += 1
        return self._opened

    def closed(self, connection: ClientConnection) -> None:
        """Unregister *connection*."""
        self.connections.discard(connection)
        self.budget.hold(connection, 0)
        _release(connection)

    def _evict(self, connection: ClientConnection) -> None:
        connection.evict()
        _release(connection)

    def tell_soon(self, tell: Callable[[], None]) -> None:
        """Queue a call to *tell*: thousands of clients may be watching a busy key."""
        if not self._to_be_told:
            self._telling.begin(self._tell_each(), lambda _: None)
        self._to_be_told.append(tell)

    def _tell_each(self) -> Steps[None]:
        while self._to_be_told:
            self._to_be_told[0]()
            self._to_be_told.popleft()
            yield

    def majority_lost(self) -> None:
        """Fail all pending requests that have no client-supplied id."""
        self.has_lost_majority = True
        for connection in tuple(self.connections):
            connection.proposals.majority_lost()
        if self.loans is not None:
            self.loans.majority_lost()

    def info(self) -> Info:
        """Return the INFO sections on the server, its clients and their requests."""
        blocked = sum(each.proposals.pending is not None for each in self.connections)
        return {
            **self.service.info(),
            "Clients": {
                "connected_clients": len(self.connections),
                "maxclients": self.connections_max,
                "blocked_clients": blocked + (0 if self.loans is None else len(self.loans.waiting)),
            },
            "Stats": {
                "total_connections_received": self._opened,
                "rejected_connections": self._turned_away,
                "evicted_clients": self.budget.evicted,
                "total_commands_processed": self.requests,
            },
        }

    def finish(self) -> None:
        """Close each connection as soon as its requests are answered."""
        for connection in tuple(self.connections):
            connection.finish()

    def close(self) -> None:
        """Abort all connections; the outcome of pending requests is unknown."""
        for connection in tuple(self.connections):
            connection.abort()
        if self.loans is not None:
            self.loans.close()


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
