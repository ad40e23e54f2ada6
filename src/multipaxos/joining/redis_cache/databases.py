"""
The databases that a process uses through ``redis_url``, each with a background thread.

The thread of a cache evicts keys. The thread of any other database keeps a *claim* on it: a key
that forbids eviction there, in case another process takes the database for a cache.
"""

from contextlib import suppress

from multipaxos.configuration.address import ConfigError
from multipaxos.joining.redis_cache.claims import DatabaseClaim
from multipaxos.joining.redis_cache.eviction_thread import EvictionThread
from multipaxos.joining.redis_cache.proxy_connection import ProxyConnector
from multipaxos.joining.settings import JoinSettings, is_isolated
from multipaxos.system.threads import start_daemon


class UsedDatabases:
    """The databases that this process has declared, and their threads."""

    def __init__(self) -> None:
        self.sizes_mib: dict[int, float | None] = {}
        """The size of each declared database that is a cache; None for the other databases."""
        self._thread_tokens: dict[int, object] = {}
        """A token for the thread of each database. A thread exits once its token is gone."""
        self._claims: dict[int, DatabaseClaim] = {}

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
        # setdefault is atomic, so of several callers only one starts the thread.
        if self._thread_tokens.setdefault(database, token) is not token:
            return

        def is_needed() -> bool:
            return self._thread_tokens.get(database) is token

        if size_mib is not None:
            with suppress(RuntimeError):  # Python is exiting.
                start_daemon(EvictionThread(settings, database, size_mib, is_needed).run)
        elif not is_isolated():  # A claim would appear in a test that expects no keys.
            claim = self._claims.setdefault(database, DatabaseClaim(database))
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
