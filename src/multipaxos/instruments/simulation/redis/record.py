"""What the Redis clients of a run have sent and seen. It is all that the judge knows of them."""

from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import count
from typing import Any, NamedTuple

from multipaxos.instruments.simulation.workloads.redis.declared import Words


class Moment(NamedTuple):
    """An instant at a client. Two can be compared even if no time has passed between them."""

    order: int
    seconds: float
    links: int
    """How many links were chosen by then."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Route:
    """How a client is connected. Clients of one route can use each other's idle connections."""

    endpoint: str
    """The name of a server or a proxy."""
    is_proxied: bool
    database: int = 0
    resp: int = 2
    user: str = ""
    """Whom it logs in as, if the servers have users."""


@dataclass(eq=False, kw_only=True)
class Connection:
    """One client's connection."""

    name: str
    route: Route
    calls: list["Call"] = field(default_factory=list)
    messages: list[tuple[bytes, bytes]] = field(default_factory=list)
    """The channel and the text of each published message that it has got."""
    left: Moment | None = None
    """When the client closed it, or ended its subscription."""
    dropped: Moment | None = None
    """When the other end closed it, if that came first."""
    is_orphaned: bool = False
    """Whether its server has since ended, or stays cut off for good."""


@dataclass(eq=False, kw_only=True)
class Call:
    """One command, or all *requests* from MULTI to EXEC, and their *replies* so far."""

    connection: Connection
    requests: tuple[Words, ...]
    called: Moment
    replies: list[Any] = field(default_factory=list)
    returned: Moment | None = None
    """When the last reply came."""


class Record:
    """All *connections* of a run."""

    def __init__(self, seconds: Callable[[], float], links: Callable[[], int]) -> None:
        """Tell the true time by *seconds*, and how many are chosen by *links*."""
        self.connections: list[Connection] = []
        self._seconds, self._links, self._orders = seconds, links, count()

    def now(self) -> Moment:
        """Return a moment that is later than all before."""
        return Moment(next(self._orders), self._seconds(), self._links())

    def calls(self) -> list[Call]:
        """Return all calls, in the order in which they began."""
        calls = (call for connection in self.connections for call in connection.calls)
        return sorted(calls, key=lambda call: call.called)
