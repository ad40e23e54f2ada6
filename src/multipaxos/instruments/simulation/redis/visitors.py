"""
Carries out *visits*. A visit is what one client does in one go, such as a transaction.

A visit reuses an idle connection if there is one, as with a connection pool. The exception is a
*question*, a visit with commands about the server such as INFO. It gets a new connection, whose
replies are not checked against the data.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from math import inf
from random import Random

from multipaxos.instruments.simulation.clock import VirtualTime
from multipaxos.instruments.simulation.redis.clients import RedisClient
from multipaxos.instruments.simulation.redis.connections import Endpoint
from multipaxos.instruments.simulation.redis.record import Connection, Record, Route
from multipaxos.instruments.simulation.redis.surroundings import PASSWORD
from multipaxos.instruments.simulation.workloads.redis.declared import Words
from multipaxos.instruments.simulation.workloads.redis.visits import Visit

QUESTIONS_SECONDS = 0.3
"""
How long a client stays connected for a *question* (a visit with commands such as INFO).

The client leaves after this fixed time, because some commands never stop sending replies.
"""


class Visitors:
    """The Redis clients of a run."""

    def __init__(self, record: Record, time: VirtualTime, seed: int) -> None:
        """Keep what the clients see in *record*."""
        self._record, self._time, self._seed = record, time, seed
        self._idle: dict[tuple[Route, bool], list[RedisClient]] = {}
        """
        The pools of idle clients.

        The key is the route (where a client connects, and with which settings), and a flag that
        is true for clients whose visits were scheduled before the simulation began.
        """
        self._count = 0
        self._visits: list[_ActiveVisit] = []

    def stop(self) -> None:
        """Freeze the visits that have begun: their clients send nothing more, and never leave."""
        for visit in self._visits:
            visit.is_stopped = True

    def play(self, visit: Visit, endpoint: Endpoint, route: Route) -> Connection:
        """Begin *visit*, and return its connection."""
        idle = self._idle.setdefault((route, visit.is_scheduled), [])
        idle[:] = [client for client in idle if client.is_connected]
        is_new = visit.way == "question" or not idle
        client = self._connect(endpoint, route, visit) if is_new else idle.pop()
        self._visits.append(_ActiveVisit(visit, client, idle, self._record, self._time))
        self._visits[-1].begin(_greeting(route) if is_new else [])
        return client.connection

    def _connect(self, endpoint: Endpoint, route: Route, visit: Visit) -> RedisClient:
        self._count += 1
        connection = Connection(name=f"client-{self._count} at {endpoint.name}", route=route)
        if visit.way != "question":
            self._record.connections.append(connection)
        # Seed the client's random behaviour from this visit alone, so that it stays the same when
        # other visits are removed to shrink a failing run.
        rng = Random(f"{self._seed}/client/{visit.number}/{route}")
        # Give the lowest latency to visits that were not scheduled in advance. Such a visit may be
        # a read that tests for stale data, and must arrive before a lagging server catches up.
        is_near = not visit.is_scheduled
        return RedisClient(connection, endpoint, self._record, self._time, rng, is_near=is_near)


@dataclass
class _ActiveVisit:
    """A visit in progress."""

    visit: Visit
    client: RedisClient
    idle: list[RedisClient]
    """The pool to which the client returns afterwards."""
    record: Record
    time: VirtualTime
    is_done: bool = False
    is_stopped: bool = False

    def begin(self, greeting: Sequence[Words]) -> None:
        """
        Send the setup commands in *greeting* (AUTH, HELLO, SELECT), then the visit's requests.

        If the visit has a time limit, also schedule the client's disconnection.
        """
        if greeting:
            self.client.send(greeting, self._greeted)
        else:
            self._send(self.visit.rounds)
        seconds = QUESTIONS_SECONDS if self.visit.way == "question" else self.visit.patience_seconds
        if seconds < inf:
            self._later(seconds, self._leave)

    def _later(self, seconds: float, action: Callable[[], None]) -> None:
        self.time.call_later(seconds, lambda: None if self.is_stopped else action())

    def _greeted(self) -> None:
        if any(isinstance(call.replies[0], Exception) for call in self.client.connection.calls):
            self.client.leave()
        else:
            self._send(self.visit.rounds)

    def _send(self, rounds: Sequence[Sequence[Words]]) -> None:
        if rounds:
            self.client.send(rounds[0], partial(self._answered, rounds[1:]))
        elif self.visit.way == "backup":
            self.client.leave()  # The server then drops the backup, even if it is unfinished.
        elif self.visit.way not in ("question", "subscribe", "follow"):
            self.is_done = True
            self.idle.append(self.client)

    def _answered(self, further: Sequence[Sequence[Words]]) -> None:
        reply = self.client.connection.calls[-1].replies[-1]
        if self.visit.way == "backup" and (reply == b"" or isinstance(reply, Exception)):
            further = ()
        self._later(self.visit.pause_seconds, partial(self._send, further))

    def _leave(self) -> None:
        """
        Close the connection, unless the visit is done and its client is back in the pool.

        Some subscribers unsubscribe before they close: those whose ``visit.pause_seconds`` is not
        zero. The others just disconnect.
        """
        visit, connection = self.visit, self.client.connection
        has_sent = any(call.requests == visit.rounds[0] for call in connection.calls)
        if visit.way == "subscribe" and has_sent and visit.pause_seconds:
            connection.left = self.record.now()
            verb = visit.rounds[0][0][0].replace(b"SUB", b"UNSUB")
            self.client.send([(verb,)], self.client.leave)
        elif not self.is_done:
            self.client.leave()


def _greeting(route: Route) -> list[Words]:
    """Return what a new connection sends first."""
    requests: list[Words] = []
    if route.user:
        requests.append((b"AUTH", route.user.encode(), PASSWORD.encode()))
    if route.resp == 3:  # noqa: PLR2004 - RESP3
        requests.append((b"HELLO", b"3"))
    if route.database:
        requests.append((b"SELECT", b"%d" % route.database))
    return requests
