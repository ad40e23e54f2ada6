"""
The connection from Patroni to the multipaxos servers.

Calls run one at a time. They time out early enough for a PostgreSQL primary to demote itself before
its leader key expires, which happens ``ttl`` seconds (a setting of Patroni) after the last renewal.
"""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from math import inf

from multipaxos.client import ClientError, NotReachableError, OtherServerError
from multipaxos.client.calls import Timeout, countdown
from multipaxos.stores.store import Store
from multipaxos.system.clock import boot_seconds

EXPIRY_MARGIN_FRACTION = 0.5
"""A leader's calls time out this fraction of ``retry_timeout`` before its key can expire."""
TIMEOUT_FRACTION_MIN = 0.1
"""The shortest timeout of a call, as a fraction of ``retry_timeout``."""
SHUTDOWN_TIMEOUT_FRACTION = 0.3
"""The fraction of ``retry_timeout`` for a call at shutdown: enough for a master failover."""


@dataclass(eq=False, repr=False)  # The repr of connect shows the password.
class Connection:
    """
    Wraps our client class, ``Store``: connects on first use, and serializes all threads' calls.

    So all requests use one client id, and the servers skip an old request once a newer write has
    succeeded. A delayed deletion of the leader key cannot hit a key that was acquired afterwards.
    """

    connect: Callable[..., Store]
    retry_seconds: float
    """Patroni's ``retry_timeout``."""
    clock: Callable[[], float] = boot_seconds
    """A monotonic clock."""
    leader_key_expires_at: float = -inf
    """The earliest time at which the leader key that this Patroni wrote can expire."""
    is_stopping: bool = False
    """Whether Patroni is shutting down."""
    has_failed: bool = False
    """Whether the last call has failed."""
    _store: Store | None = None
    _call_lock: threading.Lock = field(default_factory=threading.Lock)

    def timeout_seconds(self, *, is_critical: bool = True) -> float:
        """
        Return how long a call may take if it begins now.

        A primary demotes only when a read or a renewal fails. Between a renewal and the next read
        it makes several non-critical writes, whose full timeouts would add up to more than ``ttl``.
        Only reads and renewals wait long for servers that have just failed a call, and never at
        shutdown: the last Patroni to stop has no majority for its final writes.
        """
        if self.has_failed and (self.is_stopping or not is_critical):
            return TIMEOUT_FRACTION_MIN * self.retry_seconds
        full_timeout = self.retry_seconds
        if self.is_stopping:
            full_timeout *= SHUTDOWN_TIMEOUT_FRACTION
        time_left = self.leader_key_expires_at - self.clock()
        if time_left <= 0:
            return full_timeout
        before_margin = time_left - EXPIRY_MARGIN_FRACTION * self.retry_seconds
        return min(full_timeout, max(before_margin, TIMEOUT_FRACTION_MIN * self.retry_seconds))

    @contextmanager
    def call(self, *, is_critical: bool = True) -> Iterator[tuple[Store, Callable[[], Timeout]]]:
        """Yield the client, and a function that returns the time left. Raises ClientError."""
        seconds = self.timeout_seconds(is_critical=is_critical)
        time_left = countdown(seconds)
        if not self._call_lock.acquire(timeout=seconds):
            raise NotReachableError("an earlier call is still waiting for the servers")
        try:
            self._store = self._store or self.connect(timeout_seconds=time_left())
            yield self._store, time_left
            self.has_failed = False
        except ClientError as error:
            self.has_failed = True
            if isinstance(error, OtherServerError):
                # The cluster was recreated without its data. Patroni writes its keys again.
                self.close()
            raise
        finally:
            self._call_lock.release()

    def close(self) -> None:
        """Close the client; the next call makes a new one."""
        store, self._store = self._store, None
        if store is not None:
            store.close()
