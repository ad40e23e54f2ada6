"""
Looks up the servers' host names in threads, and remembers their addresses for the whole process.

So a call need not wait for a slow name server, an answer that comes late serves the next attempt,
and a failed lookup leaves the known addresses in use.
"""

import encodings.idna  # noqa: F401 - a thread would import it, and a fork meanwhile hangs the child
import socket
from collections.abc import Iterable
from concurrent.futures import Future
from contextlib import suppress
from copy import copy
from math import inf

from multipaxos.system.clock import boot_seconds
from multipaxos.system.forking import reset_after_fork
from multipaxos.system.threads import start_daemon

LOOKUP_WAIT_SECONDS = 0.1
"""How long a new connection waits for a lookup, if it could use the known addresses instead."""
REFRESH_SECONDS = 10.0
"""How often a client that is in use looks up the servers to which it is not connected."""


class CachedHost:
    """What this process knows about the host with this *name*, which may be a numeric address."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._addresses: tuple[str, ...] = ()
        with suppress(OSError, UnicodeError):
            self._addresses = _resolve(name, socket.AI_NUMERICHOST)
        self._is_numeric = bool(self._addresses)
        self._failure: Exception = TimeoutError()
        self.lookup_started_at = -inf
        """When the newest lookup began, in seconds since the system booted."""
        self.after_fork()
        reset_after_fork(self)

    def after_fork(self) -> None:
        """Forget any lookup that a thread of the parent process was running."""
        self._lookup: Future[None] = Future()
        self._lookup.set_result(None)

    def start_lookup(self) -> tuple[Future[None], float]:
        """Start a lookup, unless one is running. Return it, and the seconds to wait for it."""
        if self._lookup.done() and not self._is_numeric:
            lookup: Future[None] = Future()
            lookup.set_running_or_notify_cancel()  # A caller that gives up must not cancel it.
            try:
                start_daemon(lambda: self._run_lookup(lookup))
            except RuntimeError:
                self._run_lookup(lookup)  # No thread can start while Python exits.
            started_at = boot_seconds()
            self._lookup = lookup
            self.lookup_started_at = started_at
        seconds = max(0.0, self.lookup_started_at + LOOKUP_WAIT_SECONDS - boot_seconds())
        if not self._addresses:
            return self._lookup, inf
        return self._lookup, seconds

    @property
    def is_resolved(self) -> bool:
        """Whether any lookup has found an address."""
        return bool(self._addresses)

    def addresses(self) -> list[str]:
        """Return the latest known addresses. If no lookup has succeeded, raise the last error."""
        if not self._addresses:
            raise copy(self._failure)
        return [*self._addresses]

    def _run_lookup(self, lookup: Future[None]) -> None:
        try:
            self._addresses = _resolve(self._name)
        except (OSError, UnicodeError) as error:
            self._failure = error
        finally:
            lookup.set_result(None)


_hosts: dict[str, CachedHost] = {}


def cached_host(name: str) -> CachedHost:
    """Return what is known about the host *name*."""
    return _hosts.get(name) or _hosts.setdefault(name, CachedHost(name))


def refresh_dns(names: Iterable[str]) -> None:
    """Look up *names* in the background, so that a failover can do without DNS."""
    for host in map(cached_host, names):
        if boot_seconds() >= host.lookup_started_at + REFRESH_SECONDS:
            host.start_lookup()


def _resolve(name: str, flags: int = 0) -> tuple[str, ...]:
    results = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM, flags=flags)
    numeric = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV
    addresses = (socket.getnameinfo(socket_address, numeric)[0] for *_, socket_address in results)
    # A server on "localhost" uses IPv4, and Windows would try ::1 in vain for two seconds.
    return tuple(sorted(addresses, key=lambda address: address == "::1"))
