"""
Lets the cache miss at once during an outage, so that a page waits for only one timeout.

The first call that times out *opens* the breaker. Reads then miss, and writes are dropped. A
dropped write leaves an old value in the cluster, so its key is recorded as *stale*. A thread waits
for the cluster, deletes the stale keys, and only then closes the breaker. So the process does not
read the values that it has tried to replace.
"""

import os
import threading
import time
from collections.abc import Collection
from contextlib import suppress

from multipaxos.client import ClientError, NotReachableError, Value
from multipaxos.django.cache_eviction import PREFIX, delete_all, delete_keys
from multipaxos.django.stores import TIMEOUT_SECONDS, AppStore, open_part
from multipaxos.system.fork_safe_log import log
from multipaxos.system.threads import start_daemon

MISS_AFTER_SECONDS = 1.0
RETRY_SECONDS = 0.2
STALE_KEYS_MAX = 100_000
"""Beyond this, keys are no longer recorded, and the whole cache is cleared instead."""


class _Outage:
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

    def drop(self, keys: Collection[bytes]) -> bool:
        """Record that writes to *keys* are dropped; return False if the outage has ended."""
        with self.lock:
            if self.ended.is_set():
                return False
            if len(self.stale_keys) < STALE_KEYS_MAX:
                self.stale_keys.update(keys)
            is_first_drop = self.dropped_count == 0
            self.dropped_count += len(keys)
        # A handler of the log may use the cache, so nothing is logged under the lock.
        if is_first_drop:
            log.warning(
                "the cache has dropped a set of %r. It counts further dropped sets, and deletes "
                "all their keys when the cluster is back",
                min(keys).decode(errors="replace"),
            )
        return True


class CircuitBreaker:
    """One for each process, because Django makes a cache object for each thread or request."""

    def __init__(self) -> None:
        self.store: Value = AppStore(lambda: open_part("cache"), MISS_AFTER_SECONDS)
        """The cache's database. By default, its calls time out quickly."""
        self._outages: dict[int, _Outage] = {}
        """The current outage, by process id. A forked child leaves its parent's outage alone."""

    @property
    def is_open(self) -> bool:
        """Whether calls should not be sent."""
        return os.getpid() in self._outages

    def wait_until_closed(self) -> None:
        """Raise NotReachableError unless the breaker closes within the usual timeout."""
        outage = self._outages.get(os.getpid())
        if outage and not outage.ended.wait(TIMEOUT_SECONDS):
            raise NotReachableError(f"the cache cannot reach its cluster: {outage.reason}")

    def drop_if_open(self, keys: Collection[bytes]) -> bool:
        """Return whether the breaker is open. If so, record that writes to *keys* are dropped."""
        outage = self._outages.get(os.getpid())
        return outage is not None and outage.drop(keys)

    def open(self, error: ClientError, dropped_keys: Collection[bytes] = ()) -> None:
        """Open the breaker, because a call has failed with *error*."""
        pid = os.getpid()
        new_outage = _Outage(str(error))
        while True:
            # If two threads get here at once, setdefault gives both the same outage.
            outage = self._outages.setdefault(pid, new_outage)
            if not dropped_keys or outage.drop(dropped_keys):
                break
        if outage is new_outage:
            with suppress(RuntimeError):  # Python is exiting.
                start_daemon(lambda: self._recover(outage, pid))
            log.warning("the cache misses until its cluster answers: %s", error)

    def _recover(self, outage: _Outage, pid: int) -> None:
        while not outage.ended.is_set():
            try:
                self._try_to_close(outage, pid)
            except ClientError:
                time.sleep(RETRY_SECONDS)
        log.warning("the cache works again; sets that it has dropped: %d", outage.dropped_count)

    def _try_to_close(self, outage: _Outage, pid: int) -> None:
        # Probe with a write: a master that has just lost its majority still answers reads.
        delete_keys(self.store, [PREFIX])
        # Writers wait meanwhile. Otherwise they could add stale keys for ever.
        with outage.lock:
            if len(outage.stale_keys) >= STALE_KEYS_MAX:
                delete_all(self.store, PREFIX)
            else:
                delete_keys(self.store, [*outage.stale_keys])
            del self._outages[pid]
            outage.ended.set()


breaker = CircuitBreaker()
