"""A pool lets one client make many requests at a time, each under a separate name."""

import threading
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from random import Random
from typing import Any, TypeVar
from weakref import WeakSet

from multipaxos.client.servers import Endpoint, Identity, Progress, Servers
from multipaxos.client.session import ClientSession, new_name
from multipaxos.client.shell import Shell
from multipaxos.system.clock import boot_seconds
from multipaxos.system.forking import tell_after_fork

A = TypeVar("A")


@dataclass(slots=True, weakref_slot=True, kw_only=True, eq=False)
class Pool:
    """
    The sessions of one client, which threads may share.

    Each name has at most one request in flight, because the chain remembers only the newest request
    of each name. State: the *idle* sessions, the last used one at the end; the *shells* in use,
    held weakly so that an abandoned watch disappears, like the *streams* of the watches; whether
    the client is closed.
    """

    name: str
    servers: Servers
    password: str | None = field(repr=False)
    make_shell: Callable[[], Shell]
    identities: Mapping[Endpoint, Identity] | None = None
    seconds: Callable[[], float] = boot_seconds
    progress: Progress = field(default_factory=Progress)
    idle: list[ClientSession] = field(default_factory=list)
    shells: WeakSet[Shell] = field(default_factory=WeakSet)
    streams: WeakSet[Any] = field(default_factory=WeakSet)
    is_closed: bool = False
    lock: threading.RLock = field(default_factory=threading.RLock)

    def __post_init__(self) -> None:
        """Register for :meth:`after_fork`."""
        tell_after_fork(self)

    def after_fork(self) -> None:
        """
        Replace the lock, which another thread of the parent may hold.

        Sessions and shells handle forks themselves.
        """
        self.lock = threading.RLock()

    async def run(self, work: Callable[..., Awaitable[A]], *arguments: object, **named: float) -> A:
        """
        Call *work* with a session and these arguments: the last used session, if it is idle.

        A program that makes one request at a time thus keeps one name, whose newer requests cancel
        its older ones.
        """
        with self.lock:
            session = self.idle.pop() if self.idle else None
        session = session or self.make()
        try:
            return await work(session, *arguments, **named)
        finally:
            # Even after an exception: a name may continue after any outcome (see ClientSession),
            # and a connection that still owes a reply is not used again (see ClientSession.ask).
            with self.lock:
                self.idle.append(session)

    def make(self) -> ClientSession:
        """Return a new session that ends with this client."""
        session = self.make_session()
        with self.lock:
            self.shells.add(session.shell)
            is_closed = self.is_closed
        if is_closed:
            session.shell.close()
        return session

    def make_session(self) -> ClientSession:
        """Return a session under a new name."""
        return ClientSession(
            new_name(self.name),
            self.servers,
            self.progress,
            self.make_shell(),
            rng=Random(),
            password=self.password,
            identities=self.identities,
        )

    def drop(self, session: ClientSession) -> None:
        """Close a session that :meth:`make` made."""
        session.shell.close()
        with self.lock:
            self.shells.discard(session.shell)

    def close(self) -> None:
        """Close all sessions, including those with a request."""
        with self.lock:
            self.is_closed = True
            shells = tuple(self.shells)
        for shell in shells:
            shell.close()
