"""Resolves the host names of servers, and keeps the results up to date."""

import socket
from collections.abc import Callable, Iterable
from functools import partial
from ipaddress import ip_address
from threading import Thread
from typing import TypeAlias

from multipaxos.configuration.config import Address
from multipaxos.loop.reactor import Reactor, Timeout

SocketAddress: TypeAlias = tuple[str, int]
"""A numeric address and a port."""

RESOLVE_SECONDS = 10.0
"""How often host names are resolved again: a peer may start later than we do, or move."""
REFRESH_SECONDS_MIN = 1.0
"""The minimum interval between lookups when a peer seems to have moved."""


def look_up(address: Address, family: int) -> tuple[SocketAddress, ...]:
    """
    Resolve *address* for the address *family*. Blocks; raises OSError if there is no result.

    IPv4 comes first, because a server listens there if its name has both kinds.
    """
    result = socket.getaddrinfo(address.host, address.port, family, socket.SOCK_DGRAM)
    result = sorted(result, key=lambda entry: entry[0] != socket.AF_INET)
    addresses = [(str(socket_address[0]), address.port) for *_, socket_address in result]
    return tuple(dict.fromkeys(addresses))


def look_up_listen_address(address: Address) -> tuple[int, SocketAddress]:
    """Return the family and address to listen on, preferring IPv4. Blocks."""
    try:
        return socket.AF_INET, look_up(address, socket.AF_INET)[0]
    except OSError:
        return socket.AF_INET6, look_up(address, socket.AF_INET6)[0]


def run_in_thread(action: Callable[[], None]) -> None:
    """Run *action* in a daemon thread."""
    Thread(target=action, daemon=True, name="look up a host").start()


class Resolver:
    """
    Resolves host names to numeric addresses, and calls *on_change* after each successful lookup.

    Names are resolved in threads: at the start, every RESOLVE_SECONDS, and sooner after
    :meth:`refresh_soon`. A failed lookup keeps the previous results.
    """

    look_up = staticmethod(look_up)
    run_in_thread = staticmethod(run_in_thread)

    def __init__(self, on_change: Callable[[], None]) -> None:
        self._on_change = on_change
        self.resolved: dict[Address, tuple[SocketAddress, ...]] = {}
        """The numeric addresses for each tracked address, the preferred one first."""
        self._errors: dict[Address, str] = {}
        """The last lookup error for each address."""
        self._host_names: set[Address] = set()
        """The tracked addresses that are host names. Numeric ones need no lookup."""
        self._in_flight: set[Address] = set()
        """The names that are being looked up now."""
        self._refresh_timer = Timeout()
        self._looked_up_at = 0.0
        self._reactor_and_family: tuple[Reactor, int] | None = None

    def track(self, addresses: Iterable[Address]) -> None:
        """Resolve these *addresses* from now on, and no others."""
        previous = self.resolved
        self.resolved = {
            address: previous.get(address) or _numeric(address) for address in addresses
        }
        self._host_names = {address for address in self.resolved if not _numeric(address)}
        if self._reactor_and_family is not None and self._host_names - previous.keys():
            self.start(*self._reactor_and_family)

    def resolves_to(self, address: Address, host: str, port: int | None) -> bool:
        """Return whether *address* resolves to *host* and *port*. A *port* of None matches any."""
        resolved = self.resolved[address]
        if port is None:
            return host in dict(resolved)
        return (host, port) in resolved

    def has_failed(self, address: Address) -> bool:
        """Return whether a lookup of *address* has ever failed."""
        return address in self._errors

    def why_unresolved(self, address: Address) -> str:
        """Explain why nothing is known for *address*."""
        return self._errors.get(address, f"{address.host} is still being looked up")

    def start(self, reactor: Reactor, family: int) -> None:
        """Resolve the host names for the address *family*, and keep refreshing the results."""
        self._reactor_and_family = (reactor, family)
        self._looked_up_at = reactor.seconds()
        for name in self._host_names - self._in_flight:
            self._in_flight.add(name)
            self.run_in_thread(partial(self._resolve_blocking, name, family, reactor))
        self._schedule_refresh(RESOLVE_SECONDS)

    def stop(self) -> None:
        """Stop resolving names."""
        self._reactor_and_family = None
        self._refresh_timer.cancel()

    def refresh_soon(self) -> None:
        """Resolve the names again soon: a peer may have moved, as a restarted container does."""
        self._schedule_refresh(REFRESH_SECONDS_MIN)

    def deprioritize(self, address: Address, failed: SocketAddress) -> None:
        """Prefer the other numeric addresses of *address* to one that has *failed*."""
        self.resolved[address] = tuple(sorted(self.resolved[address], key=failed.__eq__))
        self.refresh_soon()

    def _schedule_refresh(self, seconds: float) -> None:
        """Schedule the next lookup, the given number of *seconds* after the previous lookup."""
        if self._reactor_and_family is not None and self._host_names:
            reactor, family = self._reactor_and_family
            delay_seconds = max(0.0, self._looked_up_at + seconds - reactor.seconds())
            self._refresh_timer.set(reactor, delay_seconds, partial(self.start, reactor, family))

    def _record_result(self, address: Address, result: tuple[SocketAddress, ...] | OSError) -> None:
        """
        Record the addresses *result* for *address*, or the error of the lookup.

        Found addresses are ignored if *address* is no longer tracked.
        """
        self._in_flight.discard(address)
        if isinstance(result, OSError):
            self._errors[address] = f"{address.host} cannot be looked up: {result.strerror}"
        elif address in self.resolved:
            # Some DNS servers rotate their answers. Keep our current address at the front, as long
            # as it is among the answers.
            current = [candidate for candidate in self.resolved[address][:1] if candidate in result]
            self.resolved[address] = tuple(dict.fromkeys([*current, *result]))
            self._on_change()

    def _resolve_blocking(self, address: Address, family: int, reactor: Reactor) -> None:
        """Resolve *address*, blocking. Only this method runs in a thread; it changes no state."""
        result: tuple[SocketAddress, ...] | OSError
        try:
            result = self.look_up(address, family)
        except OSError as error:
            result = error
        reactor.callFromThread(partial(self._record_result, address, result))


def _numeric(address: Address) -> tuple[SocketAddress, ...]:
    """Return *address* in a tuple if it is numeric already; otherwise an empty tuple."""
    try:
        ip_address(address.host)
    except ValueError:
        return ()
    return ((address.host, address.port),)
