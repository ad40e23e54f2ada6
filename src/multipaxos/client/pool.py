"""
A pool of sessions, which lets one client have many requests in flight.

A *session* (:class:`ClientSession`) has one connection, and makes one request at a time. Its
*shell* is the object that does its I/O.

A TLS handshake costs a server more than a write, and a request that times out loses its connection.
If every call could connect, a slow server would get nothing but handshakes, and never recover. So
a pool has a *budget* for new connections: a token bucket, which answered requests fill. While it
is empty, calls queue for the connections that exist.
"""

import threading
from collections.abc import Awaitable, Callable
from copy import copy
from dataclasses import dataclass, field
from random import Random
from typing import Any, TypeVar
from weakref import WeakKeyDictionary, WeakSet

from multipaxos.client.call_queue import CallQueue, Waiter
from multipaxos.client.errors import ClientError, ClosedError, NotReachableError
from multipaxos.client.master_route import MasterRoute
from multipaxos.client.servers import QUICK_ANSWER_SECONDS, Servers
from multipaxos.client.session import ClientSession, new_name
from multipaxos.client.shell import Shell
from multipaxos.system.clock import boot_seconds
from multipaxos.system.forking import notice_fork, tell_after_fork

A = TypeVar("A")

SESSIONS_MAX = 100
"""
The maximum number of sessions that a pool opens for requests. Each session has a connection, and by
default macOS allows a process only 256 open files.
"""
BUDGET_MAX = 8
"""How many connections a new pool may open at once, and the most that a pool can save up."""
ANSWERS_PER_CONNECTION = 10
"""A pool earns a connection once each busy session has had this many answers, much as in TCP."""
QUICK_CONNECTION_CREDIT = 2
"""What a pool earns if a call was quick although it had to connect: handshakes are cheap then."""


@dataclass(slots=True, weakref_slot=True, kw_only=True, eq=False)
class Pool:
    """
    The sessions of one client. Several threads may share a pool.

    Each session identifies itself to the servers by a client name of its own, and has at most one
    request in flight. That is necessary because the servers recognize retries by remembering only
    the newest request from each client name.

    *sessions*, *shells* and *streams* are weak sets, so that abandoned objects can be freed. One
    example is a watch (a subscription to key changes) that the program has dropped. Another is a
    session that was never returned to the pool because a signal handler raised an exception.
    """

    name: str
    servers: Servers
    password: str | None = field(repr=False)
    make_shell: Callable[[], Shell]
    user: str | None = None
    database: int = 0
    route: MasterRoute = field(default_factory=lambda: MasterRoute(()))
    """Where commands go. By default, each session stays at its server."""
    seconds: Callable[[], float] = boot_seconds
    sessions: WeakSet[ClientSession] = field(default_factory=WeakSet)
    """All the sessions that :meth:`run` uses for requests, whether busy or idle."""
    waiters: CallQueue = field(default_factory=CallQueue)
    deadlines: WeakKeyDictionary[ClientSession, float] = field(default_factory=WeakKeyDictionary)
    """The deadline of each busy session."""
    budget: float = BUDGET_MAX
    connect_error: NotReachableError | None = None
    """Why the last call reached no server. The calls that wait in vain raise it too."""
    idle: list[ClientSession] = field(default_factory=list)
    """The sessions that have no request in flight, with the most recently used one last."""
    shells: WeakSet[Shell] = field(default_factory=WeakSet)
    """
    The I/O objects (*shells*) to close when the pool is closed. They hold the connections, both for
    requests and for watching keys.
    """
    streams: WeakSet[Any] = field(default_factory=WeakSet)
    """The connections that this client's watches share; see :mod:`multipaxos.client.streams`."""
    too_wide: set[str] = field(default_factory=set)
    """Key prefixes that a server refused to watch, as they cover keys the user may not read."""
    is_closed: bool = False
    lock: threading.RLock = field(default_factory=threading.RLock)

    def __post_init__(self) -> None:
        """Arrange for :meth:`after_fork` to be called in the child process after a fork."""
        tell_after_fork(self)

    def after_fork(self) -> None:
        """
        Reset the pool in a child process after a fork.

        Forget the calls that were in progress in the parent. Replace the lock, because one of those
        calls may have been holding it. Sessions and their connections handle forks themselves.
        """
        self.lock = threading.RLock()
        self.sessions = WeakSet(self.idle)
        self.waiters = CallQueue()
        self.deadlines = WeakKeyDictionary()
        self.budget = BUDGET_MAX

    async def run(
        self,
        work: Callable[..., Awaitable[A]],
        *arguments: object,
        deadline: float,
        is_urgent: bool = False,
    ) -> A:
        """
        Borrow a session, and call the function *work* with that session and *arguments*.

        The most recently used idle session is chosen. So a program that makes one request at a time
        always uses the same session. That keeps its requests in order: once the servers have
        applied a request, they skip any older request from the same session that arrives late.

        A call that *is urgent* may connect even if the budget is empty.

        Raises NotReachableError if it gets no session by the *deadline*.
        """
        notice_fork()
        with self.lock:
            session = self._take(deadline, may_connect=is_urgent or self._may_connect(deadline))
        session = session or await self._wait_for_session(deadline)
        must_connect = session.must_connect
        began_at = self.seconds()
        try:
            return await work(session, *arguments, deadline=deadline)
        except NotReachableError as error:
            self.connect_error = copy(error)  # Without the traceback, which refers to the call.
            raise
        finally:
            was_quick = self.seconds() - began_at < QUICK_ANSWER_SECONDS
            # The session can be reused even after an exception. Its client name stays valid, no
            # matter how the last request ended (see ClientSession). And if a reply is still due on
            # its connection, the session drops that connection (see ClientSession.ask).
            self._release(session, has_connected_quickly=must_connect and was_quick)

    def _take(self, deadline: float, *, may_connect: bool) -> ClientSession | None:
        """Return a session for a call with this *deadline*, or None if the call must wait."""
        for session in reversed(self.idle):
            if may_connect or not session.must_connect:
                self.idle.remove(session)
                break
        else:
            if not may_connect or len(self.sessions) >= SESSIONS_MAX:
                return None
            session = self.make()
            self.sessions.add(session)
        if session.must_connect:
            self.budget = max(0, self.budget - 1)
        self.deadlines[session] = deadline
        return session

    def _may_connect(self, deadline: float) -> bool:
        if self.budget >= 1:
            return True
        # One call must always be able to try. And calls that have far more time are not worth
        # waiting for, because they may stay at a silent server until after this deadline.
        now = self.seconds()
        return all(other - now > 2 * (deadline - now) for other in self.deadlines.values())

    async def _wait_for_session(self, deadline: float) -> ClientSession:
        with self.lock:
            if session := self._take(deadline, may_connect=self._may_connect(deadline)):
                return session
            shell = next(iter(self.sessions)).shell
            waiter = self.waiters.add(shell.new_event(), now=self.seconds(), deadline=deadline)
        try:
            if not self.is_closed:
                await shell.wait(waiter.event, deadline - self.seconds())
        except BaseException:
            if (unused := self._leave(waiter)) is not None:
                self._release(unused)
            raise
        if (given := self._leave(waiter)) is not None:
            return given
        raise self._why_no_session()

    def _why_no_session(self) -> ClientError:
        if self.is_closed:
            return ClosedError("this client is closed")
        if error := self.connect_error:
            return copy(error)
        reason = "this client's earlier calls were not answered in time"
        if len(self.deadlines) >= SESSIONS_MAX:
            reason = f"all {SESSIONS_MAX} connections of this client were busy with other calls"
        return NotReachableError("; ".join(filter(None, (self.servers.explain(), reason))))

    def _leave(self, waiter: Waiter) -> ClientSession | None:
        with self.lock:
            if waiter.session is None:
                self.waiters.remove(waiter)
            return waiter.session

    def _release(self, session: ClientSession, *, has_connected_quickly: bool = False) -> None:
        with self.lock:
            if session.server is not None:
                if has_connected_quickly:
                    earned: float = QUICK_CONNECTION_CREDIT
                else:
                    earned = 1 / (ANSWERS_PER_CONNECTION * max(1, len(self.deadlines)))
                self.budget = min(self.budget + earned, BUDGET_MAX)
                self.connect_error = None
            self.deadlines.pop(session, None)
            self.idle.append(session)
            self._serve_waiters()

    def _serve_waiters(self) -> None:
        while waiter := self.waiters.peek(self.seconds()):
            is_late = self.seconds() > waiter.late_at
            may_connect = not is_late and self._may_connect(waiter.deadline)
            waiter.session = self._take(waiter.deadline, may_connect=may_connect)
            if waiter.session is None:
                return
            self.waiters.remove(waiter)
            waiter.event.set()

    def make(self) -> ClientSession:
        """Return a new session that is closed when this pool is."""
        session = self.make_session()
        with self.lock:
            self.shells.add(session.shell)
            is_closed = self.is_closed
        if is_closed:
            session.shell.close()
        return session

    def make_session(self) -> ClientSession:
        """Return a session with a new name. The pool does not keep track of it."""
        name, shell = new_name(self.name), self.make_shell()
        return ClientSession(
            name,
            self.servers,
            shell,
            Random(),
            user=self.user,
            password=self.password,
            database=self.database,
            route=self.route,
        )

    def without_route(self) -> "Pool":
        """Return another pool for the same servers, whose sessions never move to the master."""
        return Pool(
            name=self.name,
            servers=self.servers,
            password=self.password,
            make_shell=self.make_shell,
            user=self.user,
            database=self.database,
            seconds=self.seconds,
        )

    def drop(self, session: ClientSession) -> None:
        """Close *session*, which came from :meth:`make`, and stop keeping track of it."""
        session.shell.close()
        with self.lock:
            self.shells.discard(session.shell)

    def close(self) -> None:
        """Close all sessions, including those with a request in flight."""
        notice_fork()
        with self.lock:
            self.is_closed = True
            shells = tuple(self.shells)
            for waiter in self.waiters:
                waiter.event.set()
        for shell in shells:
            shell.close()
