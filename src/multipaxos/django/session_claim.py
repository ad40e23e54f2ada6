"""Claims the sessions' database, as :mod:`multipaxos.joining.claims` does, but without a proxy."""

import os
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from multipaxos.client.atomic.requests import DATABASE_CLAIM_KEYS
from multipaxos.client.errors import ClientError
from multipaxos.client.value import Value
from multipaxos.django import options
from multipaxos.django.stores import open_database, store
from multipaxos.joining.claims import RENEWAL_SECONDS, claim_commands, is_renewal_due
from multipaxos.joining.settings import is_isolated
from multipaxos.system.fork_guard import ForkGuard
from multipaxos.system.threads import gevent_safe_sleep_function, start_daemon

TIMEOUT_SECONDS = 2.0
"""Short, because a fork waits for a renewal."""
RETRY_SECONDS = 1.0


class SessionClaim:
    """The claim of one process. Tests have none, because it would count as their data."""

    def __init__(self) -> None:
        self._has_arrived = False
        self._renewing_pid = 0
        self._fork_guard = ForkGuard()
        """A child that is forked during a TLS handshake could inherit a lock of OpenSSL."""

    def ensure(self) -> None:
        """Return once the claim has been made, and keep it. Raises ClientError."""
        if not (self._has_arrived or is_isolated()):
            self._renew(store)
        self.keep()

    def keep(self) -> None:
        """Renew the claim in the background, until this process ends."""
        pid = os.getpid()
        if self._renewing_pid == pid or is_isolated():
            return
        # gevent may yet patch this process, so the thread shares no connection with the project.
        own_store = open_database(0, TIMEOUT_SECONDS)
        self._renewing_pid = pid
        with suppress(RuntimeError):  # Python is exiting.
            start_daemon(partial(self._keep_renewing, own_store, pid, gevent_safe_sleep_function()))

    def _keep_renewing(self, own_store: Value, pid: int, sleep: Callable[[float], object]) -> None:
        # Under gevent, a forked child inherits this loop.
        while os.getpid() == pid:
            try:
                with self._fork_guard:
                    self._renew(own_store)
            except ClientError:
                sleep(RETRY_SECONDS)
            else:
                sleep(RENEWAL_SECONDS)

    def _renew(self, client: Value) -> None:
        database = options.databases()["sessions"]
        if is_renewal_due(client.call("TTL", DATABASE_CLAIM_KEYS[database])):
            client.transaction({}, *claim_commands(database))
        self._has_arrived = True


session_claim = SessionClaim()
