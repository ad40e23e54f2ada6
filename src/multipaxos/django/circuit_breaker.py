"""
Lets the cache miss at once during an outage, so that a page waits for only one timeout.

The first call that times out *opens* the breaker. Reads then miss, and writes are dropped. A
dropped write leaves an old value in the cluster, so its key is recorded as *stale*. A thread waits
for the cluster, deletes the stale keys, and only then closes the breaker. So the process does not
read the values that it has tried to replace.

The stale keys are also written to a file, in case the process exits. Each process deletes the keys
in such files before its first call, and looks for new files every few seconds.
"""

import os
import threading
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from math import inf

from multipaxos.client import ClientError, NotReachableError
from multipaxos.django.cache_eviction import PREFIX, delete_keys, delete_matching
from multipaxos.django.dropped_keys import DroppedKeysFile, delete_listed_keys, left_files
from multipaxos.django.stores import TIMEOUT_SECONDS, store_of
from multipaxos.system.clock import boot_seconds
from multipaxos.system.fork_safe_log import log
from multipaxos.system.threads import gevent_safe_sleep_function, start_daemon

MISS_AFTER_SECONDS = 1.0
RETRY_SECONDS = 0.2
LOOK_INTERVAL_SECONDS = 2.0
"""How often a process that uses the cache looks for the files of others."""
STALE_KEYS_MAX = 100_000
"""Beyond this, keys are no longer recorded, and the whole cache is cleared instead."""


class _OpenPeriod:
    """
    The time for which the breaker is open.

    Its lock is made only now, because gevent may have patched the process since the import.
    """

    def __init__(self, reason: str) -> None:
        self.reason = reason
        self.lock = threading.Lock()
        self.ended = threading.Event()
        self.stale_keys: set[bytes] = set()
        self.dropped_count = 0
        self.file = DroppedKeysFile()
        self._has_file_failed = False

    def drop(self, keys: Collection[bytes]) -> bool:
        """Record that writes to *keys* are dropped; return False if the period has ended."""
        with self.lock:
            if self.ended.is_set():
                return False
            file_error = self._record(keys)
            is_first_drop = self.dropped_count == 0
            self.dropped_count += len(keys)
        # A handler of the log may use the cache, so nothing is logged under the lock.
        if is_first_drop:
            log.warning(
                "the cache has dropped a set of %r. It counts further dropped sets, and deletes "
                "all their keys when the cluster is back",
                min(keys).decode(errors="replace"),
            )
        if file_error:
            log.warning("old values stay cached if this process exits too soon: %s", file_error)
        return True

    def _record(self, keys: Collection[bytes]) -> OSError | None:
        """Record *keys* as stale. Return the first error of the file, which is then given up."""
        new_keys = [key for key in keys if key not in self.stale_keys]
        if not new_keys or len(self.stale_keys) >= STALE_KEYS_MAX:
            return None
        self.stale_keys.update(new_keys)
        if not self._has_file_failed:
            try:
                self.file.append(new_keys)
            except OSError as error:
                self._has_file_failed = True
                return error
        return None


class CircuitBreaker:
    """One for each process, because Django makes a cache object for each thread or request."""

    def __init__(self) -> None:
        self.store = store_of("cache")
        self.store.timeout_seconds = MISS_AFTER_SECONDS
        """The cache's database. By default, its calls time out quickly."""
        self._periods: dict[int, _OpenPeriod] = {}
        """The current period, by process id. A forked child leaves its parent's period alone."""
        self._next_look_at = -inf

    def delete_left_keys(self) -> None:
        """Delete the stale keys of other processes, if it is time to look. Or open the breaker."""
        if boot_seconds() < self._next_look_at or os.getpid() in self._periods:
            return
        self.store.open()  # On a laptop, this waits for the server.
        try:
            if paths := left_files():
                self.store.delete(PREFIX)  # In an outage, this call fails quickly.
                delete_listed_keys(self.store, paths)
        except ClientError as error:
            self.open(error)
        else:
            self._next_look_at = boot_seconds() + LOOK_INTERVAL_SECONDS

    def _current_period(self) -> _OpenPeriod | None:
        self.delete_left_keys()
        return self._periods.get(os.getpid())

    @property
    def is_open(self) -> bool:
        """Whether calls should not be sent."""
        return self._current_period() is not None

    def wait_until_closed(self) -> None:
        """Raise NotReachableError in an outage, or unless the breaker closes in the usual time."""
        self.store.outage.raise_if_out()
        period = self._current_period()
        if period and not period.ended.wait(TIMEOUT_SECONDS):
            raise NotReachableError(f"the cache cannot reach its cluster: {period.reason}")

    def drop_if_open(self, keys: Collection[bytes]) -> bool:
        """Return whether the breaker is open. If so, record that writes to *keys* are dropped."""
        period = self._current_period()
        return period is not None and period.drop(keys)

    def open(self, error: ClientError, dropped_keys: Collection[bytes] = ()) -> None:
        """Open the breaker, because a call has failed with *error*."""
        new_period = _OpenPeriod(str(error))
        while True:
            # If two threads get here at once, setdefault gives both the same period.
            period = self._periods.setdefault(os.getpid(), new_period)
            if not dropped_keys or period.drop(dropped_keys):
                break
        if period is new_period:
            with suppress(RuntimeError):  # Python is exiting.
                start_daemon(partial(self._recover, period, gevent_safe_sleep_function()))
            log.warning("the cache misses until its cluster answers: %s", error)

    def _recover(self, period: _OpenPeriod, sleep: Callable[[float], object]) -> None:
        # Under gevent, a forked child inherits this loop.
        while self._periods.get(os.getpid()) is period:
            try:
                self._close(period)
            except ClientError:
                sleep(RETRY_SECONDS)
            else:
                count = period.dropped_count
                log.warning("the cache works again; sets that it has dropped: %d", count)

    def _close(self, period: _OpenPeriod) -> None:
        # Probe with a write: a master that has just lost its majority still answers reads.
        delete_keys(self.store, [PREFIX])
        delete_listed_keys(self.store, [path for path in left_files() if path != period.file.path])
        # Writers wait meanwhile. Otherwise they could add stale keys for ever.
        with period.lock:
            if len(period.stale_keys) >= STALE_KEYS_MAX:
                delete_matching(self.store, PREFIX + b"*")
            else:
                delete_keys(self.store, [*period.stale_keys])
            period.file.remove()
            del self._periods[os.getpid()]
            period.ended.set()


breaker = CircuitBreaker()
