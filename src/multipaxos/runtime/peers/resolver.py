"""Resolves and tracks the peers' addresses."""

import socket
from collections.abc import Callable, Mapping
from functools import partial
from ipaddress import ip_address
from threading import Thread
from typing import TypeAlias

from multipaxos.configuration.config import Address
from multipaxos.runtime.loop.reactor import DelayedCall, Reactor

SocketAddress: TypeAlias = tuple[str, int]
"""A numeric address and a port."""
Lookup: TypeAlias = Callable[[Address, int], tuple[SocketAddress, ...]]
RunInThread: TypeAlias = Callable[[Callable[[], None]], None]

RESOLVE_SECONDS = 10.0
"""How often host names are resolved again: a peer may start later than we do, or move."""
DOUBT_SECONDS = 1.0
"""The minimum interval between lookups when a peer seems to have moved."""


def look_up(address: Address, family: int) -> tuple[SocketAddress, ...]:
    """Resolve *address* in *family*. Blocks; raises OSError if there is no result."""
    found = socket.getaddrinfo(address.host, address.port, family, socket.SOCK_DGRAM)
    return tuple(dict.fromkeys((str(where[0]), address.port) for *_, where in found))


def look_up_own(address: Address) -> tuple[int, SocketAddress]:
    """Return the family and address to listen on, preferring IPv4. Blocks."""
    try:
        return socket.AF_INET, look_up(address, socket.AF_INET)[0]
    except OSError:
        return socket.AF_INET6, look_up(address, socket.AF_INET6)[0]


def run_in_thread(action: Callable[[], None]) -> None:
    """Run *action* in a daemon thread."""
    Thread(target=action, daemon=True, name="look up a host").start()


class PeerAddresses:
    """
    The numeric addresses of the *peers*, kept up to date.

    State: each peer's *known* addresses, the preferred one first; each host name's last lookup
    error; and the time of the last lookup. Numeric addresses never change. Names are resolved in
    threads: at start, every RESOLVE_SECONDS, and sooner after :meth:`doubt`. A failed lookup keeps
    the previous addresses.
    """

    def __init__(
        self,
        peers: Mapping[str, Address],
        *,
        look_up: Lookup = look_up,
        run_in_thread: RunInThread = run_in_thread,
    ) -> None:
        self._peers: dict[str, Address] = {}
        self._look_up = look_up
        self._run_in_thread = run_in_thread
        self.known: dict[str, tuple[SocketAddress, ...]] = {}
        self._trouble: dict[str, str] = {}
        self._under_way: set[tuple[str, Address]] = set()
        self._again: DelayedCall | None = None
        self._looked_up_at = 0.0
        self._start: tuple[Reactor, int] | None = None
        self.on_change: Callable[[], None] = lambda: None
        """Called after a lookup, which may have changed what is known."""
        self.update(peers)

    def empty_copy(self) -> "PeerAddresses":
        """Return an instance without peers that resolves names in the same way."""
        return PeerAddresses({}, look_up=self._look_up, run_in_thread=self._run_in_thread)

    def __contains__(self, uid: str) -> bool:
        """Return whether *uid* is another server of the cluster."""
        return uid in self._peers

    def written(self, uid: str) -> Address:
        """Return the address of *uid* before it is resolved."""
        return self._peers[uid]

    def has(self, uid: str, host: str, port: int | None) -> bool:
        """Return whether *uid* is known at *host* and *port*; None is any port."""
        known = self.known.get(uid, ())
        return host in dict(known) if port is None else (host, port) in known

    def update(self, peers: Mapping[str, Address]) -> set[str]:
        """Add *peers*, or replace their addresses; return those for which that is a change."""
        changed = {uid for uid, address in peers.items() if self._peers.get(uid) != address}
        for uid in changed:
            address = self._peers[uid] = peers[uid]
            self._trouble.pop(uid, None)
            self.known[uid] = ((address.host, address.port),) if _is_numeric(address) else ()
        if changed and self._start is not None:
            self.stop()
            self.start(*self._start)
        return changed

    def trouble(self, uid: str) -> str:
        """Explain why *uid* has no known address."""
        if uid not in self._peers:
            return "there is no other server with that name"
        return self._trouble.get(uid, f"{self._peers[uid].host} is still being looked up")

    def start(self, reactor: Reactor, family: int) -> None:
        """Resolve the addresses in *family*, and keep refreshing them on *reactor*."""
        self._start = (reactor, family)
        names = {uid: where for uid, where in self._peers.items() if not _is_numeric(where)}
        if names:
            self._look_up_all(reactor, family, names)

    def stop(self) -> None:
        """Stop resolving names."""
        if self._again is not None:
            self._again.cancel()
            self._again = None

    def doubt(self) -> None:
        """Resolve the names again soon: a peer may have moved, as a restarted container does."""
        if self._again is not None and self._start is not None:
            now = self._start[0].seconds()
            soon = max(now, self._looked_up_at + DOUBT_SECONDS)
            if soon < self._again.getTime():
                self._again.reset(soon - now)

    def _look_up_all(self, reactor: Reactor, family: int, names: Mapping[str, Address]) -> None:
        self._looked_up_at = reactor.seconds()
        for uid, address in names.items() - self._under_way:
            self._under_way.add((uid, address))
            self._run_in_thread(partial(self._find, uid, address, family, reactor))
        self._again = reactor.callLater(
            RESOLVE_SECONDS, lambda: self._look_up_all(reactor, family, names)
        )

    def _learn(
        self, uid: str, address: Address, found: tuple[SocketAddress, ...] | OSError
    ) -> None:
        """Record the result of resolving *address*, unless *uid* has another one by now."""
        self._under_way.discard((uid, address))
        if address != self._peers[uid]:
            return
        if isinstance(found, OSError):
            self._trouble[uid] = f"{self._peers[uid].host} cannot be looked up: {found.strerror}"
        else:
            # Some resolvers rotate their answers; keep the address in use first.
            used = [each for each in self.known[uid][:1] if each in found]
            self.known[uid] = tuple(dict.fromkeys([*used, *found]))
            self.on_change()

    def _find(self, uid: str, address: Address, family: int, reactor: Reactor) -> None:
        """Resolve *address*, blocking. Only this method runs in a thread; it changes no state."""
        found: tuple[SocketAddress, ...] | OSError
        try:
            found = self._look_up(address, family)
        except OSError as error:
            found = error
        reactor.callFromThread(partial(self._learn, uid, address, found))


def _is_numeric(address: Address) -> bool:
    try:
        ip_address(address.host)
    except ValueError:
        return False
    return True
