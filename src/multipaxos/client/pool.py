"""A pool lets one client make many requests at a time, each under a separate name."""

import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from random import Random
from typing import Any, Generic, Protocol, TypeVar
from weakref import WeakSet

from multipaxos.client.servers import Identity, Progress, Servers
from multipaxos.client.session import ClientSession, new_name
from multipaxos.client.steps import Endpoint
from multipaxos.system.forking import tell_after_fork


class Shell(Protocol):
    """Performs steps."""

    def close(self) -> None:
        """Close for good."""


S = TypeVar("S", bound=Shell)


@dataclass(frozen=True, slots=True)
class Slot(Generic[S]):
    """A *session* under one name, and the *shell* that performs it: one request at a time."""

    session: ClientSession
    shell: S


@dataclass(slots=True, weakref_slot=True, kw_only=True, eq=False)
class Pool(Generic[S]):
    """
    The slots of one client, which threads may share.

    Each name has at most one request in flight, because the chain remembers only the newest request
    of each name. State: the *idle* slots, the last used one at the end; the *shells* in use, held
    weakly so that an abandoned watch disappears, like the *streams* of the watches; whether the
    client is closed.
    """

    name: str
    servers: Servers
    password: str | None
    seconds: Callable[[], float]
    make_shell: Callable[[], S]
    identities: Mapping[Endpoint, Identity] | None = None
    progress: Progress = field(default_factory=Progress)
    idle: list[Slot[S]] = field(default_factory=list)
    shells: WeakSet[S] = field(default_factory=WeakSet)
    streams: WeakSet[Any] = field(default_factory=WeakSet)
    is_closed: bool = False
    lock: threading.RLock = field(default_factory=threading.RLock)

    def __post_init__(self) -> None:
        """Register for :meth:`after_fork`."""
        tell_after_fork(self)

    def after_fork(self) -> None:
        """
        Replace the lock, which another thread of the parent may hold.

        Each slot's session and shell handle forks themselves.
        """
        self.lock = threading.RLock()

    def take(self) -> Slot[S]:
        """
        Return a slot for one request: the last used one, if it is idle.

        A program that makes one request at a time thus keeps one name, whose newer requests cancel
        its older ones.
        """
        with self.lock:
            if self.idle:
                return self.idle.pop()
        return self.make()

    def put_back(self, slot: Slot[S]) -> None:
        """Make *slot* available for the next request."""
        with self.lock:
            self.idle.append(slot)

    def make(self) -> Slot[S]:
        """Return a new slot, for something that runs independently."""
        shell = self.make_shell()
        with self.lock:
            self.shells.add(shell)
            is_closed = self.is_closed
        if is_closed:
            shell.close()
        return Slot(self.make_session(), shell)

    def make_session(self) -> ClientSession:
        """Return a session under a new name."""
        return ClientSession(
            new_name(self.name),
            self.servers,
            self.progress,
            seconds=self.seconds,
            rng=Random(),
            password=self.password,
            identities=self.identities,
        )

    def drop(self, slot: Slot[S]) -> None:
        """Close a slot that :meth:`make` made."""
        slot.shell.close()
        with self.lock:
            self.shells.discard(slot.shell)

    def close(self) -> None:
        """Close all slots, including those with a request."""
        with self.lock:
            self.is_closed = True
            shells = tuple(self.shells)
        for shell in shells:
            shell.close()
