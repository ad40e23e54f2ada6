"""
The databases that a process uses through ``redis_url``, each with a background thread.

The thread of a cache evicts keys. The thread of any other database keeps a claim on it.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from math import inf
from pathlib import Path
from random import Random

from multipaxos.configuration.address import ConfigError
from multipaxos.joining.claims import Claim, ClaimedError
from multipaxos.joining.directory import CACHE_LOCK_FILE, ByteLocks
from multipaxos.joining.eviction import Evictor
from multipaxos.joining.proxy_connection import ProxyConnector
from multipaxos.joining.settings import JoinSettings, is_isolated
from multipaxos.system.clock import boot_seconds
from multipaxos.system.fork_safe_log import log
from multipaxos.system.threads import gevent_safe_sleep_function, start_daemon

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


class UsedDatabases:
    """The databases that this process has declared, and their threads."""

    def __init__(self) -> None:
        self.sizes_mib: dict[int, float | None] = {}
        self._thread_tokens: dict[int, object] = {}
        """Identifies the thread of each database. Any thread with another token exits."""
        self._claims: dict[int, Claim] = {}

    def declare(self, database: int, cache_mib: float | None) -> None:
        """Record whether *database* is a cache. Raises ConfigError if an earlier call disagrees."""
        declared_mib = self.sizes_mib.setdefault(database, cache_mib)
        if declared_mib != cache_mib:
            raise ConfigError(
                f"redis_url got cache_mib={declared_mib} for database {database}, and now "
                f"cache_mib={cache_mib}. A cache loses keys, so give it a database of its own"
            )

    def start(self, settings: JoinSettings) -> None:
        """Start a thread for each database that has none."""
        if not settings.is_server_disabled:
            for database, size_mib in self.sizes_mib.copy().items():
                self._start_thread(settings, database, size_mib)

    def _start_thread(self, settings: JoinSettings, database: int, size_mib: float | None) -> None:
        token = object()
        if self._thread_tokens.setdefault(database, token) is not token:
            return

        def is_needed() -> bool:
            return self._thread_tokens.get(database) is token

        if size_mib is not None:
            with suppress(RuntimeError):  # Python is exiting.
                start_daemon(EvictionThread(settings, database, size_mib, is_needed).run)
        elif not is_isolated():  # A claim would appear in a test that expects no keys.
            claim = self._claims.setdefault(database, Claim(database))
            claim.keep(ProxyConnector(settings), is_needed=is_needed)

    def restart(self, settings: JoinSettings) -> None:
        """Replace the threads, after a fork or a change of the *settings*."""
        self._thread_tokens = {}
        self.start(settings)

    def clear(self) -> None:
        """Stop the threads, and forget the declarations."""
        self.sizes_mib = {}
        self._claims = {}
        self._thread_tokens = {}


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
        self._database = database
        self._proxy = ProxyConnector(settings)
        self._sleep = gevent_safe_sleep_function()
        self._size_mib = size_mib
        self._lock_path = settings.directory / CACHE_LOCK_FILE.format(database=database)
        self._locks = _locks_on(self._lock_path)
        # Start at random, or workers that are often replaced would always evict the same keys.
        cursor = Random().getrandbits(32)
        self._evictor = Evictor(database=database, bytes_max=size_mib * 2**20, cursor=cursor)
        self._has_awaited_claims = False
        self._failing_since: float | None = None
        self._unreported_keys = 0
        self._next_report_at = self._next_warning_at = -inf

    def run(self) -> None:
        """Evict for as long as this thread is needed."""
        while self._is_needed():
            try:
                if not self._has_awaited_claims:
                    self._await_claims()
                self._try_turn()
            except Exception as error:  # noqa: BLE001 - or the cache would grow unnoticed
                self._warn(error)
                self._sleep(RETRY_SECONDS)
            self._report()

    def _await_claims(self) -> None:
        """
        Delay the replica's first eviction from this database.

        The delay counts from the creation of the lock file. If each process waited for itself,
        short-lived processes would never evict.
        """
        if not self._lock_path.exists():
            with self._proxy.connect() as pipeline:
                pipeline(("DBSIZE",))  # A read needs a majority.
            self._locks.open()
        age_seconds = max(0.0, time.time() - self._lock_path.stat().st_mtime)
        self._sleep(max(0.0, FIRST_EVICTION_DELAY_SECONDS - age_seconds))
        self._has_awaited_claims = True

    def _try_turn(self) -> None:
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
                self._failing_since = None
                if evicted_count is None:
                    self._report()
                    self._sleep(self._evictor.pause_seconds)
                else:
                    self._unreported_keys += evicted_count

    def _report(self) -> None:
        if self._unreported_keys and boot_seconds() >= self._next_report_at:
            log.info(
                "this process has evicted %d keys from database %d, to keep it within %g MiB",
                self._unreported_keys,
                self._database,
                self._size_mib,
            )
            self._unreported_keys = 0
            self._next_report_at = boot_seconds() + LOG_INTERVAL_SECONDS

    def _warn(self, error: Exception) -> None:
        now = boot_seconds()
        if self._failing_since is None:
            self._failing_since = now
        has_lasted = now > self._failing_since + WARN_AFTER_SECONDS
        if (has_lasted or isinstance(error, ClaimedError)) and now >= self._next_warning_at:
            self._next_warning_at = now + LOG_INTERVAL_SECONDS
            log.warning("nothing is evicted from database %d: %s", self._database, error)


def _current_turn() -> int:
    return int(boot_seconds() / TURN_SECONDS)


@cache
def _locks_on(path: Path) -> ByteLocks:
    """Return the locks on *path*. Its descriptor is never closed, so threads must share it."""
    return ByteLocks(path.parent, path.name)
