"""Claims the sessions' database, so that no cache evicts from it."""

import os
from functools import cached_property

from multipaxos.django import options
from multipaxos.django.stores import cluster, joined_store
from multipaxos.joining.redis_cache.claims import DatabaseClaim
from multipaxos.joining.settings import is_isolated
from multipaxos.stores.lazy_store import open_database
from multipaxos.system.fork_guard import ForkGuard

TIMEOUT_SECONDS = 2.0
"""Short, because a fork waits for a renewal."""


class SessionClaim:
    """The claim of one process. Tests have none, because it would count as their data."""

    def __init__(self) -> None:
        self._renewing_pid = 0
        self._fork_guard = ForkGuard()
        """A child that is forked during a TLS handshake could inherit a lock of OpenSSL."""

    @cached_property
    def _claim(self) -> DatabaseClaim:
        return DatabaseClaim(options.databases()["sessions"])

    def ensure(self) -> None:
        """Return once the claim has been made, and keep it. Raises ClientError."""
        if not (self._claim.has_arrived or is_isolated()):
            cluster.outage.raise_if_out()
            self._claim.renew(cluster)
        self.keep()

    def keep(self) -> None:
        """Renew the claim in the background, until this process ends."""
        pid = os.getpid()
        if self._renewing_pid == pid or is_isolated():
            return
        # gevent may yet patch this process, so the thread shares no connection with the project.
        own_store = open_database(joined_store(), 0, TIMEOUT_SECONDS)
        self._renewing_pid = pid
        # Under gevent, a forked child inherits the loop.
        self._claim.keep(own_store, is_needed=lambda: os.getpid() == pid, guard=self._fork_guard)


session_claim = SessionClaim()
