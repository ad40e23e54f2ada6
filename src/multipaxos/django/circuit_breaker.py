"""
Lets the cache miss at once during an outage, so that a page waits for only one timeout.

The first call that times out *opens* the breaker. Reads then miss, and writes are dropped. A
dropped write leaves an old value in the cluster, so its key is recorded as *stale*. A thread waits
for the cluster, deletes the stale keys, and only then closes the breaker. So the process does not
read the values that it has tried to replace.

If an earlier process has left stale keys in a file, the breaker is open from the start.
"""

import os
import threading
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from multipaxos.client import ClientError, NotReachableError
from multipaxos.django.cache_eviction import PREFIX, delete_keys, delete_matching
from multipaxos.django.dropped_keys import DroppedKeysFile, delete_listed_keys, left_files
from multipaxos.django.stores import TIMEOUT_SECONDS, FailFastStore, open_part, outages
from multipaxos.system.fork_safe_log import log
from multipaxos.system.threads import gevent_safe_sleep_function, start_daemon

MISS_AFTER_SECONDS = 1.0
RETRY_SECONDS = 0.2
STALE_KEYS_MAX = 100_000
"""Beyond this, keys are no longer recorded, and the whole cache is cleared instead."""


class _OpenPeriod:
    """
    The time for which the breaker is open. It must also delete the keys in *left_files*.

    Its lock is made only now, because gevent may have patched the process since the import.
    """

    def __init__(self, reason: str, left_files: Sequence[Path] = ()) -> None:
        self.reason = reason
        self.left_files = left_files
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
        self.store = FailFastStore(lambda: open_part("cache"), MISS_AFTER_SECONDS)
        """The cache's database. By default, its calls time out quickly."""
        self._periods: dict[int, _OpenPeriod] = {}
        """The current period, by process id. A forked child leaves its parent's period alone."""
        self._started_pid = 0

    def start(self) -> None:
        """Once in each process, delete the stale keys of earlier ones. Wait as a read would."""
        if self._started_pid == os.getpid():
            return
        self.store.open()
        if paths := left_files():
            period = _OpenPeriod("an earlier process has left keys to delete", paths)
            period = self._begin(period)
            self._started_pid = os.getpid()
            if not period.ended.wait(self.store.timeout_seconds):
                log.warning("the cache misses until its cluster answers: %s", period.reason)
        self._started_pid = os.getpid()

    def _current_period(self) -> _OpenPeriod | None:
        self.start()
        return self._periods.get(os.getpid())

    @property
    def is_open(self) -> bool:
        """Whether calls should not be sent."""
        return self._current_period() is not None

    def wait_until_closed(self) -> None:
        """Raise NotReachableError in an outage, or unless the breaker closes in the usual time."""
        outages.raise_if_out()
        period = self._current_period()
        if period and not period.ended.wait(TIMEOUT_SECONDS):
            raise NotReachableError(f"the cache cannot reach its cluster: {period.reason}")

    def drop_if_open(self, keys: Collection[bytes]) -> bool:
        """Return whether the breaker is open. If so, record that writes to *keys* are dropped."""
        period = self._current_period()
        return period is not None and period.drop(keys)

    def open(self, error: ClientError, dropped_keys: Collection[bytes] = ()) -> None:
        """Open the breaker, because a call has failed with *error*."""
        while True:
            new_period = _OpenPeriod(str(error))
            period = self._begin(new_period)
            if period is new_period:
                log.warning("the cache misses until its cluster answers: %s", error)
            if not dropped_keys or period.drop(dropped_keys):
                return

    def _begin(self, new_period: _OpenPeriod) -> _OpenPeriod:
        """Begin *new_period* unless the breaker is open; return the current period."""
        # If two threads get here at once, setdefault gives both the same period.
        period = self._periods.setdefault(os.getpid(), new_period)
        if period is new_period:
            with suppress(RuntimeError):  # Python is exiting.
                start_daemon(partial(self._recover, period, gevent_safe_sleep_function()))
        return period

    def _recover(self, period: _OpenPeriod, sleep: Callable[[float], object]) -> None:
        # Under gevent, a forked child inherits this loop.
        while self._periods.get(os.getpid()) is period:
            try:
                self._close(period)
            except ClientError:
                sleep(RETRY_SECONDS)
            else:
                if period.dropped_count or not period.left_files:
                    count = period.dropped_count
                    log.warning("the cache works again; sets that it has dropped: %d", count)

    def _close(self, period: _OpenPeriod) -> None:
        # Probe with a write: a master that has just lost its majority still answers reads.
        delete_keys(self.store, [PREFIX])
        for path in period.left_files:
            delete_listed_keys(self.store, path)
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
