"""
The result of ``cache.lock``: our Lock, with the interface and the errors of redis-py's lock.

A lock is stored in database 0, where nothing evicts or clears it. As in redis-py, callers poll. In
a wait queue, a caller that dies would hold up the others for its whole timeout.

The recipe acquires the lock, and renews one that has no timeout. From then on, only the servers
judge who owns it, so a call raises if they do not answer. No message names the lock's key.
"""

import threading
import time
from math import inf
from types import SimpleNamespace
from typing import NamedTuple, Self

from multipaxos.django.stores import cluster
from multipaxos.recipes import Lock
from multipaxos.recipes.leasing.leases import HeldLease, LeaseSet
from multipaxos.stores.lazy_store import LazyStore
from multipaxos.system.clock import boot_seconds
from multipaxos.system.fork_safe_log import log

try:
    from redis.exceptions import LockError, LockNotOwnedError
except ImportError:  # Then no program catches them by name. They are kinds of ValueError.
    LockError = LockNotOwnedError = ValueError  # type: ignore[assignment,misc]

PREFIX = "django-lock/"
TIMEOUT_SECONDS_MIN = 0.1
"""A shorter lock could end before its caller has learned that it holds it."""
LEASE_SECONDS = 30.0
"""A lock without a timeout survives an outage of a third of this time."""

_store = LazyStore(cluster.open, locate=cluster.locate, outage=cluster.outage, fails_fast=True)


class _Acquisition(NamedTuple):
    lease: HeldLease
    leases: LeaseSet


class CacheLock:
    """The lock at *key*. With *thread_local*, a thread sees only its own acquisition."""

    def __init__(
        self,
        key: str,
        *,
        timeout: float | None,
        sleep: float,
        blocking: bool,
        blocking_timeout: float | None,
        thread_local: bool,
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
        self._local = threading.local() if thread_local else SimpleNamespace()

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
        while not self._try_to_acquire():
            if not blocking or boot_seconds() + sleep > deadline:
                return False
            time.sleep(sleep)
        return True

    def _try_to_acquire(self) -> bool:
        lease_seconds = float(self._timeout or LEASE_SECONDS)
        lock = Lock(_store, key=self._key, lease_seconds=lease_seconds, on_lost=_warn_of_loss)
        if not lock.acquire(timeout_seconds=0, auto_renew=not self._timeout):
            return False
        lease = lock.leases.find(self._key)
        if lease is None or not lock.seconds_left:  # It has ended, and may be another thread's.
            return False
        if self._timeout:
            lock.leases.forget(lease)  # It can be extended, so only the servers know its end.
        self._local.acquisition = _Acquisition(lease, lock.leases)
        return True

    def release(self) -> None:
        """Release the lock. In an outage, this raises, and a thread finishes the release."""
        lease, leases = self._require_acquisition()
        self._local.acquisition = None
        leases.forget(lease)
        try:
            self._call_if_owned(lease, "DEL")
        except BaseException:
            leases.release_in_background(lease)
            raise

    def extend(
        self,
        additional_time: float,
        replace_ttl: bool = False,  # noqa: FBT001, FBT002 - redis-py's signature
    ) -> bool:
        """Add seconds to the time that the lock has left, or replace that time. Return True."""
        lease, _ = self._require_acquisition()
        if not self._timeout:
            raise LockError("a lock without a timeout cannot be extended")
        milliseconds = int(1000 * additional_time)
        if not replace_ttl:
            milliseconds += _store.call("PTTL", self._key)
        if milliseconds > 0:
            self._call_if_owned(lease, "PEXPIRE", milliseconds)
        else:
            self._call_if_owned(lease, "EXISTS")
        return True

    def reacquire(self) -> bool:
        """Begin the lock's timeout again, and return True."""
        return self.extend(self._timeout or 0, replace_ttl=True)

    def locked(self) -> bool:
        """Return whether anybody holds the lock."""
        return bool(_store.exists(self._key))

    def owned(self) -> bool:
        """Return whether this object, and with *thread_local* this thread, holds the lock."""
        acquisition = getattr(self._local, "acquisition", None)
        return acquisition is not None and _store.get(self._key) == acquisition.lease.value

    def __enter__(self) -> Self:
        if not self.acquire():
            raise LockError("the lock could not be acquired in time")
        return self

    def __exit__(self, *_: object) -> None:
        self.release()

    def _require_acquisition(self) -> _Acquisition:
        acquisition: _Acquisition | None = getattr(self._local, "acquisition", None)
        if acquisition is None:
            raise LockError(
                "the lock was not acquired. If another thread has acquired it, pass "
                "thread_local=False to cache.lock"
            )
        return acquisition

    def _call_if_owned(self, lease: HeldLease, name: str, *arguments: int) -> None:
        if _store.transaction({self._key: lease.value}, (name, self._key, *arguments)) is None:
            raise LockNotOwnedError("the lock has timed out, or was lost")


def _warn_of_loss(_key: str) -> None:
    log.warning("a cache.lock is lost: it could not be renewed in time, or its key was deleted")
