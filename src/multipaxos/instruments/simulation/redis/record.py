"""A record of what the Redis clients of a simulation sent and received, to be checked later."""

from dataclasses import dataclass, field
from itertools import count
from typing import Any, NamedTuple

from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.workloads.redis.command_generator import RawCommand
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.scripting.executions import ScriptExecution


class Moment(NamedTuple):
    """An instant at which a client sends or receives something."""

    sequence: int
    """A serial number, which orders two moments even if no time has passed between them."""
    seconds: float
    """The simulation's own time, from which the clocks of servers may deviate."""
    committed_links: int
    """How many links had been committed by then."""
    learned_links: int
    """How many links the most advanced running server knew to be committed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Route:
    """
    Where a client connects, and with which settings.

    Clients with equal routes may reuse each other's idle connections.
    """

    endpoint: str
    """The name of a server, or of an instance of our Redis proxy."""
    is_proxied: bool
    database: int = 0
    resp: int = 2
    """The version of RESP, Redis' protocol."""
    user: str = ""
    """The user that the client logs in as; empty if the servers have no users."""


@dataclass(eq=False, kw_only=True)
class RecordedConnection:
    """One client's connection."""

    name: str
    route: Route
    calls: list["RecordedCall"] = field(default_factory=list)
    messages: list[tuple[bytes, bytes]] = field(default_factory=list)
    """The channel and the text of each published message that the client has received."""
    changes: list[list[Any]] = field(default_factory=list)
    """The changes, heartbeats and gap notices from MULTIPAXOS WATCH, our stream of key changes."""
    closed_by_client: Moment | None = None
    """When the client closed the connection, or began to unsubscribe."""
    closed_by_server: Moment | None = None
    """
    When the server or proxy closed or refused the connection. It stays None if the client closed
    the connection first.
    """
    has_lost_server: bool = False
    """Whether the connection's server process has ended, or stays cut off until the run ends."""

    @property
    def is_open(self) -> bool:
        """Whether neither end has closed it."""
        return not (self.closed_by_client or self.closed_by_server)


@dataclass(eq=False, kw_only=True)
class RecordedCall:
    """A command or a whole transaction that a client has sent, and what came back."""

    connection: RecordedConnection
    requests: tuple[RawCommand, ...]
    """One command, or all commands from MULTI to EXEC."""
    called: Moment
    replies: list[Any] = field(default_factory=list)
    """The replies so far, one for each request."""
    returned: Moment | None = None
    """When the last reply came; None if it has not come."""

    @property
    def name(self) -> str:
        """An id that is unique among the calls of the run."""
        return f"{self.connection.name}/{self.called.sequence}"

    @property
    def is_transaction(self) -> bool:
        """Whether this is a MULTI ... EXEC transaction, rather than a single command."""
        return len(self.requests) > 1


class ClientRecording:
    """The connections of a run, each with its calls."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self.connections: list[RecordedConnection] = []
        self.script_times: dict[Command, set[int]] = {}
        """For each write by a Lua script, the times on the replicated clock that its runs saw."""
        self._cluster = cluster
        self._sequence_numbers = count()

    def now(self) -> Moment:
        """Return a moment that is later than all earlier ones."""
        cluster = self._cluster
        learned = max((server.replica.instance for server in cluster.live()), default=0)
        committed = cluster.invariants.applied.model.length
        return Moment(next(self._sequence_numbers), cluster.time.now, committed, learned)

    def record_script_time(self, execution: ScriptExecution) -> None:
        """Record the time that *execution* saw, for each of its writes."""
        for write in execution.workspace.writes:
            self.script_times.setdefault(write, set()).add(execution.workspace.time)

    def calls(self) -> list[RecordedCall]:
        """Return all calls, in the order in which they began."""
        calls = (call for connection in self.connections for call in connection.calls)
        return sorted(calls, key=lambda call: call.called)
