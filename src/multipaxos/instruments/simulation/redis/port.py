"""A real server's client port, with its waiters, channels and health, in a simulated process."""

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from random import Random
from types import SimpleNamespace
from typing import Any, Protocol, cast

from typing_extensions import override

from multipaxos.chain.effects import Timer
from multipaxos.chain.links import Outcome, RequestID
from multipaxos.chain.messages import Envelope
from multipaxos.chain.proxy_sessions import OF_PROXY
from multipaxos.configuration.config import built_in_config
from multipaxos.instruments.simulation.clock import Gate, SimulatedClock
from multipaxos.instruments.simulation.cluster import EPOCH_MICROSECONDS
from multipaxos.instruments.simulation.redis.connections import Pipe, Receiver
from multipaxos.instruments.simulation.servers.calls import SimulatedRequests
from multipaxos.instruments.simulation.servers.server import SimulatedServer
from multipaxos.machines.charter import Charter
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.loop.slices import SLICE_SECONDS, Slices
from multipaxos.runtime.node import status
from multipaxos.runtime.node.contact import Contact
from multipaxos.runtime.node.logins import Logins
from multipaxos.runtime.node.operator_log import OperatorLog
from multipaxos.runtime.node.status import Addresses, Role
from multipaxos.runtime.peers.address_book import Position
from multipaxos.runtime.redis.port.connection import ClientConnection
from multipaxos.runtime.redis.port.port import ClientPort

TURNS_SECONDS = (0.0, 0.0005, 0.003)
"""How long a turn of a process's reactor takes. Messages arrive between the turns of a slow one."""
SKEWS_SECONDS = (-3600.0, -0.5, 0.0, 0.5)
"""By how much a process's time of day is wrong."""

_ADDRESS = SimpleNamespace(host="192.0.2.1", port=6379)


@dataclass(eq=False)
class Reactor:
    """Schedules calls on *clock*. If a turn takes time, so does each step of a long job."""

    clock: SimulatedClock
    turn_seconds: float
    _worked_seconds: float = 0.0

    def seconds(self) -> float:
        """Return the time."""
        self._worked_seconds += SLICE_SECONDS if self.turn_seconds else 0.0
        return self.clock.peek() + self._worked_seconds

    def callLater(self, delay: float, action: Callable[[], Any]) -> Any:  # noqa: N802
        """Call *action* in the first turn after *delay* seconds."""
        cancel = self.clock.call_later(delay + self.turn_seconds, action)
        return SimpleNamespace(active=lambda: True, cancel=cancel)


class _SilentLog(OperatorLog):
    @override
    def note(self, event: str, text: str, **fields: object) -> None:
        pass

    alert = note


class RenamedRequests:
    """
    A process's *requests*, as its port sees them.

    The port's random names and its real time of day would spoil the seed, so both are replaced.
    State: the new *names* of its clients.
    """

    def __init__(self, requests: SimulatedRequests, dated: Callable[[Command], Command]) -> None:
        """Pass everything on to *requests*, *dated* anew."""
        self.names: dict[str, str] = {}
        self._requests, self._dated = requests, dated

    def __getattr__(self, name: str) -> Any:
        """Return what needs no request id."""
        return getattr(self._requests, name)

    def submit(
        self, asked: RequestID, command: Command, on_outcome: Callable[[Outcome], None], **how: Any
    ) -> None:
        """Submit *command*."""
        self._requests.submit(self._renamed(asked), self._dated(command), on_outcome, **how)

    def forget(self, asked: RequestID, on_outcome: Callable[[Outcome], None]) -> None:
        """Tell *on_outcome* nothing."""
        self._requests.forget(self._renamed(asked), on_outcome)

    def withdraw(self, asked: RequestID) -> None:
        """Withdraw a request."""
        self._requests.withdraw(self._renamed(asked))

    def _renamed(self, asked: RequestID) -> RequestID:
        if asked.client.startswith(OF_PROXY):
            return asked  # It must be the same at every server.
        kind = asked.client.partition("-")[0]
        name = f"{kind}-{self._requests.name}-{len(self.names) + 1}"
        return RequestID(self.names.setdefault(asked.client, name), asked.sequence)


class SimulatedNode:
    """
    What the *port* asks of a :class:`~multipaxos.runtime.node.node.Node`, for one process.

    It judges its *contact* as a node does. State: the server's ends of the open connections.
    """

    def __init__(self, server: SimulatedServer, seed: object) -> None:
        """Open the port of the process that *server* is starting."""
        assert server.driver is not None
        assert server.requests is not None
        self.server, self.driver, self.replica = server, server.driver, server.replica
        self.uid, self.cluster = server.uid, self.replica.membership.cluster
        self.config, self.machine = built_in_config(), self.replica.newest_machine
        self.value_bytes_max = self.config.value_bytes_max
        turn_seconds = Random(f"{seed}/{server.requests.name}/turn").choice(TURNS_SECONDS)
        self.reactor = cast("Any", Reactor(server.clock, turn_seconds))
        self.slices = Slices(self.reactor)
        self._skew_seconds = Random(f"{seed}/{server.requests.name}/day").choice(SKEWS_SECONDS)
        self.requests = RenamedRequests(server.requests, self._dated)
        self.change_log = server.requests.change_log
        self.log = _SilentLog(self.replica, server.clock.peek)
        self.logins = Logins(self.config, self.reactor, self.log)
        self.contact = Contact(self.replica, server.clock.peek, ask=server.ask_where, log=self.log)
        node: Any = self
        self.port = ClientPort(node, scripts=None, on_served=None)
        self.ends: dict[AcceptedEnd, None] = {}
        self.gate = server.gate
        self._first_heard_at: dict[str, Position] = {}
        host = self.driver.host
        self.driver.host = replace(host, on_charter=partial(self._charter_changed, host.on_charter))
        self._plan_look()

    @property
    def instance(self) -> int:
        """The link in progress."""
        return self.replica.instance

    def role(self) -> Role:
        """Name no other master: simulated clients do not ask Sentinel."""
        is_respected = self.driver.seconds_left(Timer.FOREIGN_LEASE) > 0
        is_followed = is_respected or self.contact.has_master_beyond_a_cut()
        return Role(link=self.instance - 1, is_followed=is_followed)

    def hear(self, envelope: Envelope) -> None:
        """Take note of a peer's message, before the protocol does."""
        self._first_heard_at.setdefault(envelope.sender, (envelope.chain_id, envelope.instance))
        self.contact.hear(envelope)

    def members(self, **_: bool) -> str:
        """Return the members without addresses: a simulated proxy is given all of them."""
        unknown = dict.fromkeys(self.replica.membership.servers, Addresses(peer=None, client=None))
        return status.members(self.replica, silence_seconds={}, addresses=unknown)

    def why_not_ready(self) -> str | None:
        """Describe what the server is waiting for; return None if it is ready."""
        why_not_in_touch = self.contact.why_not_in_touch()
        return status.why_not_ready(self.replica, why_not_in_touch, self._first_heard_at)

    def build(self) -> ClientConnection:
        """Return the protocol of a new connection."""
        return _NumberedConnection(self.port)

    def closed(self, end: "AcceptedEnd") -> None:
        """Forget *end*."""
        self.ends.pop(end, None)

    def _dated(self, command: Command) -> Command:
        seconds = self.server.clock.peek() + self._skew_seconds
        return self.machine.dated(command, EPOCH_MICROSECONDS // 1000 + int(1000 * seconds))

    def _charter_changed(self, follow: Callable[[Charter], None], charter: Charter) -> None:
        follow(charter)
        self.contact.charter_changed()

    def _plan_look(self) -> None:
        self.server.clock.call_later(self.replica.settings.retransmit_seconds, self._look)

    def _look(self) -> None:
        self._plan_look()
        self.contact.look()
        if self.contact.why_cut_off:
            self.port.found_cut_off(self.contact.why_cut_off)


class _NumberedConnection(ClientConnection):
    """The port keeps its connections in a set, whose order must follow from the seed."""

    def __init__(self, port: ClientPort) -> None:
        self._number = port.opened
        super().__init__(port)

    @override
    def __hash__(self) -> int:
        return self._number


class Listener(Protocol):
    """A process that accepts connections. Its events pass through its *gate*."""

    gate: Gate
    reactor: Any

    def build(self) -> ClientConnection:
        """Return the protocol of a new connection."""

    def closed(self, end: "AcceptedEnd") -> None:
        """Learn that the protocol has closed *end*."""


class AcceptedEnd:
    """A receiver to a client, and a transport to the *connection* that serves it."""

    def __init__(self, listener: Listener, to_client: Pipe) -> None:
        """Connect *to_client* as soon as *listener* runs."""
        self.to_client, self._listener = to_client, listener
        self.has_client_left = False
        self.connection: ClientConnection
        self._run(self._open)

    def receive(self, data: bytes) -> None:
        """Pass *data* on."""
        self._run(lambda: self.connection.dataReceived(data))

    def receive_close(self) -> None:
        """Pass on that the client has left."""
        self.has_client_left = True
        self._run(lambda: self.connection.readConnectionLost())  # noqa: PLW0108 - it may not exist

    def _run(self, event: Callable[[], None]) -> None:
        def run_if_open() -> None:
            if not self.to_client.is_closed:
                event()

        if not self.to_client.is_closed:
            self._listener.gate.run(run_if_open)

    def _open(self) -> None:
        self.connection = self._listener.build()
        cast("Any", self.connection).makeConnection(self)

    # ruff: disable[N802, D102]
    def write(self, data: bytes) -> None:
        self.to_client.send(data)

    def loseConnection(self) -> None:
        if not self.to_client.is_closed:
            self.to_client.close()
            self._listener.closed(self)
            self._listener.reactor.callLater(0, self.connection.connectionLost)

    def getPeer(self) -> object:
        return _ADDRESS

    def _ignore(self, *_: object) -> None:
        """Do nothing: a simulated client reads all at once, and sends little."""

    abortConnection, getHost = loseConnection, getPeer  # noqa: N815
    setTcpNoDelay = registerProducer = unregisterProducer = _ignore  # noqa: N815
    pauseProducing = resumeProducing = _ignore  # noqa: N815
    # ruff: enable[N802, D102]


class ServersPort:
    """The endpoint of one server. State: the *node* of its process, while that runs."""

    def __init__(self, name: str) -> None:
        """Begin without a process."""
        self.name = name
        self.node: SimulatedNode | None = None

    def accept(self, to_client: Pipe) -> Receiver | None:
        """Return the server's end of a new connection; None while it is down."""
        if self.node is None:
            return None
        end = AcceptedEnd(self.node, to_client)
        self.node.ends[end] = None
        return end

    def close(self) -> None:
        """Close all connections, as the system does for a process that has ended."""
        node, self.node = self.node, None
        for end in node.ends if node is not None else ():
            end.to_client.close()
