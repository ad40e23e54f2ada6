"""
The result of ``cache.lock``: our Lock, with the interface and the errors of redis-py's lock.

A lock is stored in database 0, where nothing evicts or clears it. As in redis-py, callers poll. In
a wait queue, a caller that dies would hold up the others for its whole timeout.
"""

import time
from math import inf
from threading import get_ident
from typing import Any, Self

from typing_extensions import override

from multipaxos.client.lazy_store import LazyStore
from multipaxos.django.stores import cluster
from multipaxos.recipes import Lock, LockLostError, Session
from multipaxos.system.clock import boot_seconds

try:
    from redis.exceptions import LockError, LockNotOwnedError
except ImportError:  # Then no program catches them by name. They are kinds of ValueError.
    LockError = LockNotOwnedError = ValueError  # type: ignore[assignment,misc]

PREFIX = "django-lock/"
TIMEOUT_SECONDS_MIN = 0.1
"""A shorter lock could end before its caller has learned that it holds it."""
LEASE_SECONDS = 30.0
"""A lock without a timeout survives an outage of a third of this time."""

_store = LazyStore(cluster.open, outage=cluster.outage, fails_fast=True)
_session = Session(_store, lease_seconds=LEASE_SECONDS)
"""Renews all of this process's locks that have no timeout."""
_session.start()


class _Lock(Lock):
    """As in redis-py, only the servers judge a release, and it raises if they do not answer."""

    @override
    async def _release_lease(self, lease: Any, call: Any) -> bool:
        return await self.leases.release_now([lease], call)


class CacheLock:
    """The lock at *key*. Threads may share the object, and each call of ``acquire`` competes."""

    def __init__(
        self,
        key: str,
        *,
        timeout: float | None,
        sleep: float,
        blocking: bool,
        blocking_timeout: float | None,
    ) -> None:
        if timeout and not TIMEOUT_SECONDS_MIN <= timeout < inf:
            raise ValueError(
                f"a lock's timeout must be None, or at least {TIMEOUT_SECONDS_MIN} seconds and "
                f"finite, not {timeout!r}"
            )
        self._key = PREFIX + key
        self._timeout = timeout
        self._sleep = sleep
        self._blocking = blocking
        self._blocking_timeout = blocking_timeout
        self._locks_by_thread: dict[int, Lock] = {}
        """The acquisitions that have not been released, oldest first."""

    def acquire(
        self,
        sleep: float | None = None,
        blocking: bool | None = None,  # noqa: FBT001 - redis-py's signature
        blocking_timeout: float | None = None,
    ) -> bool:
        """Return whether the lock was acquired. The arguments override those of the lock."""
        sleep = self._sleep if sleep is None else sleep
        blocking = self._blocking if blocking is None else blocking
        seconds = self._blocking_timeout if blocking_timeout is None else blocking_timeout
        deadline = inf if seconds is None else boot_seconds() + seconds
        lock = self._new_lock()
        while not lock.acquire(timeout_seconds=0, auto_renew=False):
            if not blocking or boot_seconds() + sleep > deadline:
                return False
            time.sleep(sleep)
        self._locks_by_thread.pop(get_ident(), None)
        self._locks_by_thread[get_ident()] = lock
        return True

    def release(self) -> None:
        """Release this thread's acquisition, or else the newest. Raises LockError, ClientError."""
        try:
            lock = (
                self._locks_by_thread.pop(get_ident(), None) or self._locks_by_thread.popitem()[1]
            )
            was_held = lock.release()
        except (KeyError, LockLostError):  # A forked child does not hold its parent's lock.
            raise LockError(f"{self._key!r} cannot be released: it was not acquired") from None
        if not was_held:
            raise LockNotOwnedError(f"{self._key!r} has timed out or was lost before its release")

    def locked(self) -> bool:
        """Return whether anybody holds the lock."""
        return self._new_lock().holder() is not None

    def __enter__(self) -> Self:
        if not self.acquire():
            raise LockError(f"{self._key!r} could not be acquired in time")
        return self

    def __exit__(self, *_: object) -> None:
        self.release()

    def _new_lock(self) -> Lock:
        if not self._timeout:
            return _Lock(_session, key=self._key)
        # A timeout is no reason for a warning.
        return _Lock(
            _store, key=self._key, lease_seconds=float(self._timeout), on_lost=lambda _: None
        )
