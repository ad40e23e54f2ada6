"""
Lets the cache miss at once during an outage, so that a page waits for only one timeout.

The first call that times out *opens* the breaker. Reads then miss, and writes are dropped. A
dropped write leaves an old value in the cluster, so its key is recorded as *stale*. A thread waits
for the cluster, deletes the stale keys, and only then closes the breaker. So the process does not
read the values that it has tried to replace.
"""

import threading
import time
from collections.abc import Collection
from contextlib import suppress

from multipaxos.client.base_value import TIMEOUT_SECONDS
from multipaxos.client.errors import ClientError, NotReachableError
from multipaxos.client.value import Value
from multipaxos.django import options
from multipaxos.django.cache_eviction import PREFIX, delete_all, delete_keys
from multipaxos.django.stores import LazyStore, join_now, open_database
from multipaxos.system.fork_safe_log import log
from multipaxos.system.forking import reset_after_fork
from multipaxos.system.threads import start_daemon

MISS_AFTER_SECONDS = 1.0
RETRY_SECONDS = 0.2
STALE_KEYS_MAX = 100_000
"""Beyond this, keys are no longer recorded, and the whole cache is cleared instead."""


class CircuitBreaker:
    """One for each process, because Django makes a cache object for each thread or request."""

    def __init__(self) -> None:
        self.store: Value = LazyStore(self._open_store, MISS_AFTER_SECONDS)
        """The cache's database. By default, its calls time out quickly."""
        self.may_await_server_start = True
        """False in a web server, where a miss is better than a wait."""
        self.after_fork()
        reset_after_fork(self)

    def after_fork(self) -> None:
        """Leave the stale keys to the parent, which has the thread."""
        self._lock = threading.Lock()
        self._closed = threading.Event()
        self._closed.set()
        self._stale_keys: set[bytes] = set()
        self._dropped_count = 0
        self._reason = ""

    def _open_store(self) -> Value:
        store = open_database(options.databases()["cache"])
        settings = join_now()
        starts_whole_cluster = len(settings.entries) == 1 and not settings.is_server_disabled
        if starts_whole_cluster and self.may_await_server_start:
            # Otherwise a command on a laptop would always find its cache in an outage.
            with suppress(ClientError):
                store.exists(PREFIX)
        return store

    @property
    def is_open(self) -> bool:
        """Whether calls should not be sent."""
        return not self._closed.is_set()

    def wait_until_closed(self) -> None:
        """Raise NotReachableError unless the breaker closes within the usual timeout."""
        if not self._closed.wait(TIMEOUT_SECONDS):
            raise NotReachableError(f"the cache cannot reach its cluster: {self._reason}")

    def drop_if_open(self, keys: Collection[bytes]) -> bool:
        """Return whether the breaker is open. If so, record that writes to *keys* are dropped."""
        with self._lock:
            if not self.is_open:
                return False
            is_first_drop = self._record_dropped(keys)
        if is_first_drop:
            _log_first_drop(keys)
        return True

    def open(self, error: ClientError, dropped_keys: Collection[bytes] = ()) -> None:
        """Open the breaker, because a call has failed with *error*."""
        with self._lock:
            was_open = self.is_open
            self._closed.clear()
            self._reason = str(error)
            is_first_drop = self._record_dropped(dropped_keys)
        if not was_open:
            with suppress(RuntimeError):  # Python is exiting.
                start_daemon(self._recover)
            # A handler of the log may use the cache, so nothing is logged under the lock.
            log.warning("the cache misses until its cluster answers: %s", error)
        if is_first_drop:
            _log_first_drop(dropped_keys)

    def _record_dropped(self, keys: Collection[bytes]) -> bool:
        """Return whether these are the first writes that this outage drops."""
        if len(self._stale_keys) < STALE_KEYS_MAX:
            self._stale_keys.update(keys)
        is_first = bool(keys) and not self._dropped_count
        self._dropped_count += len(keys)
        return is_first

    def _recover(self) -> None:
        while True:
            try:
                dropped_count = self._try_to_close()
            except ClientError:
                time.sleep(RETRY_SECONDS)
            else:
                log.warning("the cache works again; sets that it has dropped: %d", dropped_count)
                return

    def _try_to_close(self) -> int:
        """Return the number of dropped writes. Raises ClientError."""
        # A write, because a master still answers reads for a moment after it has lost its majority.
        delete_keys(self.store, [PREFIX])
        # Writers wait meanwhile. Otherwise they could add stale keys for ever.
        with self._lock:
            if len(self._stale_keys) >= STALE_KEYS_MAX:
                delete_all(self.store, PREFIX)
            else:
                delete_keys(self.store, [*self._stale_keys])
            self._stale_keys = set()
            dropped_count, self._dropped_count = self._dropped_count, 0
            self._closed.set()
        return dropped_count


def _log_first_drop(keys: Collection[bytes]) -> None:
    log.warning(
        "the cache has dropped a set of %r. It counts further dropped sets, and deletes all their "
        "keys when the cluster is back",
        min(keys).decode(errors="replace"),
    )


breaker = CircuitBreaker()
