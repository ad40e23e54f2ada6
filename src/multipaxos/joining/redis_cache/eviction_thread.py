"""The thread that keeps a cache within its size, in turns with the replica's other processes."""

import time
from collections.abc import Callable
from functools import cache
from pathlib import Path
from random import Random

from multipaxos.joining.directory import CACHE_LOCK_FILE, ByteLocks
from multipaxos.joining.redis_cache.claims import ClaimedError
from multipaxos.joining.redis_cache.eviction import Evictor
from multipaxos.joining.redis_cache.proxy_connection import ProxyConnector
from multipaxos.joining.settings import JoinSettings
from multipaxos.system.clock import boot_seconds
from multipaxos.system.fork_safe_log import log
from multipaxos.system.log_once import LogOnce
from multipaxos.system.threads import gevent_safe_sleep_function

STANDBY_SECONDS = 1.0
"""How often a process tries to take the turn that another process has."""
RETRY_SECONDS = 0.5
FIRST_EVICTION_DELAY_SECONDS = 3.0
"""How long a new cache waits once it has reached the cluster, so that claims arrive first."""
TURN_SECONDS = 5.0
"""How long one process evicts for its replica, and so how long a frozen process delays eviction."""
WARN_AFTER_SECONDS = 30.0
"""How long eviction must keep failing before a warning is logged."""
LOG_INTERVAL_SECONDS = 600.0
"""The least time between two warnings, or between two counts of evicted keys."""


class EvictionThread:
    """
    Evicts from *database*, taking turns with the other processes of the replica.

    Time is divided into turns, and each turn has its own byte of a lock file. So a process that is
    frozen while it holds a lock blocks only one turn.
    """

    def __init__(
        self, settings: JoinSettings, database: int, size_mib: float, is_needed: Callable[[], bool]
    ) -> None:
        self._is_needed = is_needed
        self._proxy = ProxyConnector(settings)
        self._sleep = gevent_safe_sleep_function()
        self._lock_path = settings.directory / CACHE_LOCK_FILE.format(database=database)
        self._locks = _locks_on(self._lock_path)
        # Start at random, or workers that are often replaced would always evict the same keys.
        cursor = Random().getrandbits(32)
        self._evictor = Evictor(database=database, bytes_max=size_mib * 2**20, cursor=cursor)
        self._has_awaited_claims = False
        self._log = _EvictionLog(database, size_mib)

    def run(self) -> None:
        """Evict for as long as this thread is needed."""
        while self._is_needed():
            try:
                if not self._has_awaited_claims:
                    self._await_claims()
                self._try_turn()
            except Exception as error:  # noqa: BLE001 - or the cache would grow unnoticed
                self._log.note_failure(error)
                self._sleep(RETRY_SECONDS)
            self._log.report_if_due()

    def _await_claims(self) -> None:
        """
        Delay the replica's first eviction from this database.

        The delay counts from the creation of the lock file. If each process waited for itself,
        short-lived processes would never evict.
        """
        if not self._lock_path.exists():
            with self._proxy.connect() as pipeline:
                pipeline(("DBSIZE",))  # A read needs a majority.
            self._locks.open()  # This creates the file.
        age_seconds = max(0.0, time.time() - self._lock_path.stat().st_mtime)
        self._sleep(max(0.0, FIRST_EVICTION_DELAY_SECONDS - age_seconds))
        self._has_awaited_claims = True

    def _try_turn(self) -> None:
        """Evict until the current turn ends, or stand by if another process has that turn."""
        turn = _current_turn()
        self._locks.open()
        if not self._locks.try_lock(turn):
            self._sleep(STANDBY_SECONDS)
            return
        try:
            self._evict_during(turn)
        finally:
            self._locks.release(turn)

    def _evict_during(self, turn: int) -> None:
        with self._proxy.connect() as pipeline:
            while self._is_needed() and _current_turn() == turn:
                evicted_count = self._evictor.evict_some(pipeline)
                self._log.note_success(evicted_count or 0)
                if evicted_count is None:  # The cache is within its size.
                    self._log.report_if_due()
                    self._sleep(self._evictor.pause_seconds)


class _EvictionLog:
    """Logs how many keys a thread has evicted, and why it fails, but neither of them often."""

    def __init__(self, database: int, size_mib: float) -> None:
        self._database = database
        self._size_mib = size_mib
        self._unreported_keys = 0
        self._failing_since: float | None = None
        self._logged = LogOnce(LOG_INTERVAL_SECONDS)

    def note_success(self, evicted_count: int) -> None:
        self._failing_since = None
        self._unreported_keys += evicted_count

    def report_if_due(self) -> None:
        if self._unreported_keys and self._logged.is_due("evictions"):
            log.info(
                "this process has evicted %d keys from database %d, to keep it within %g MiB",
                self._unreported_keys,
                self._database,
                self._size_mib,
            )
            self._unreported_keys = 0

    def note_failure(self, error: Exception) -> None:
        now = boot_seconds()
        if self._failing_since is None:
            self._failing_since = now
        has_lasted = now > self._failing_since + WARN_AFTER_SECONDS
        if (has_lasted or isinstance(error, ClaimedError)) and self._logged.is_due("failure"):
            log.warning("nothing is evicted from database %d: %s", self._database, error)


def _current_turn() -> int:
    return int(boot_seconds() / TURN_SECONDS)


@cache
def _locks_on(path: Path) -> ByteLocks:
    """Return the locks on *path*. Its descriptor is never closed, so threads must share it."""
    return ByteLocks(path.parent, path.name)
