"""
Keeps a store from sending a slow cluster more than it can answer.

Each request in flight needs a connection. If it is not answered soon, it is retried on a new
connection at another server, which adds to the load. A request that waits here costs the cluster
nothing, and is never sent if its time runs out.
"""

import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property, partial
from itertools import chain
from math import frexp
from typing import Any

from multipaxos.chain.outcomes import Outcome, Unknown
from multipaxos.client.errors import NotReachableError
from multipaxos.client.servers import OnExtension
from multipaxos.client.sessions.pool import SessionPool
from multipaxos.client.sessions.session import ClientSession
from multipaxos.client.transport.backend import IOBackend
from multipaxos.client.wire import RawCommand
from multipaxos.send_window import SendWindow

TARGET_SECONDS = 1.0
"""
How much longer than the quickest recent answer one may take before fewer requests are sent.

It is shorter than an attempt at one server.
"""
CONNECTION_CHARACTERS = 2 * 1024
"""What a request counts for beyond its own characters, because it occupies a connection."""
WINDOW_CHARACTERS_MIN = 32 * 1024
"""The smallest window: sixteen short requests, or two full batches."""


@dataclass(slots=True, eq=False)
class _Ticket:
    """A request's place in a window."""

    event: Any = None
    """If the request must wait, an event that is set when it may be sent."""


class Throttle:
    """
    Sends requests over *pool* as their send window permits. Several threads may share it.

    Requests share a window only if they have the same command name, and timeouts within a factor of
    two. So a read does not wait for writes, nor an urgent call for a backlog of patient ones.
    """

    def __init__(self, pool: SessionPool) -> None:
        self._pool = pool
        self._windows: dict[tuple[str, int], SendWindow[_Ticket]] = {}
        self._lock = threading.Lock()
        self._last_failure = ""
        """Why the last request got no answer, or "" if it got one."""

    async def execute(
        self,
        commands: Sequence[RawCommand],
        make_request: Callable[[], RawCommand | None],
        *,
        timeout_seconds: float,
        deadline: float,
        on_extension: OnExtension | None,
    ) -> Outcome:
        """
        Wait until a request with *commands* may be sent, and return its outcome.

        *make_request* is called after the wait, so it can leave out callers that have given up.
        Raises NotReachableError if it returns None, or if the *deadline* comes first.
        """
        clock = self._pool.clock
        began_at = clock()
        window = self._window_for(commands[0][0].upper(), timeout_seconds)
        size = CONNECTION_CHARACTERS + sum(map(len, chain.from_iterable(commands)))
        ticket = _Ticket()
        is_answered = False
        try:
            with self._lock:
                if not window.add(ticket, size=size, now=began_at, deadline=deadline):
                    ticket.event = self._backend.new_event()
            if ticket.event is not None:
                await self._wait(ticket, deadline)
            request = make_request()
            if request is None:
                raise NotReachableError("the call was cancelled")
            outcome = await self._send(request, on_extension, began_at=began_at, deadline=deadline)
            is_answered = not isinstance(outcome, Unknown)
            return outcome
        finally:
            with self._lock:
                now = clock()
                window.remove(ticket, now=now, is_answered=is_answered)
                for ready in window.take_ready(now):
                    ready.event.set()

    async def _send(
        self,
        request: RawCommand,
        on_extension: OnExtension | None,
        *,
        began_at: float,
        deadline: float,
    ) -> Outcome:
        execute = partial(ClientSession.execute, began_at=began_at)
        try:
            outcome = await self._pool.run(execute, request, on_extension, deadline=deadline)
        except NotReachableError as error:
            self._last_failure = str(error)
            raise
        self._last_failure = outcome.reason if isinstance(outcome, Unknown) else ""
        return outcome

    def _window_for(self, name: str, timeout_seconds: float) -> SendWindow[_Ticket]:
        _, timeout_exponent = frexp(timeout_seconds)
        key = name, timeout_exponent
        if key not in self._windows:
            window = SendWindow[_Ticket](
                target_seconds=TARGET_SECONDS, size_min=WINDOW_CHARACTERS_MIN
            )
            self._windows.setdefault(key, window)
        return self._windows[key]

    async def _wait(self, ticket: _Ticket, deadline: float) -> None:
        await self._backend.wait(ticket.event, deadline - self._pool.clock())
        if not ticket.event.is_set() or self._pool.clock() >= deadline:
            reason = "this client's earlier requests are still unanswered"
            cause = self._last_failure or self._pool.servers.explain_outage()
            raise NotReachableError(f"{reason}: {cause}" if cause else reason)

    @cached_property
    def _backend(self) -> IOBackend:
        """A backend without a connection, which knows how a thread or a task waits."""
        return self._pool.make_backend()
