"""Answers the cache's reads from local copies, if MULTIPAXOS_LOCAL_CACHE_MIB allows any."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from math import inf

from multipaxos import ConfigError
from multipaxos.client import ClientError
from multipaxos.django import options
from multipaxos.django.cache.local_copies import Copies
from multipaxos.django.cache.requests import cache_store
from multipaxos.django.stores import cluster, join_now
from multipaxos.joining.settings import JoinSettings, is_isolated
from multipaxos.system.change_table import ChangeTable, why_unsupported
from multipaxos.system.clock import boot_seconds
from multipaxos.system.fork_safe_log import log
from multipaxos.system.log_once import LogOnce
from multipaxos.system.threads import start_daemon

LOOK_SECONDS = 1.0
"""How often a process that reads tells its server so, and looks for the table if it has none."""
INQUIRY_SECONDS = 10.0
"""How often a process that can use no copies asks the servers why."""


class CacheCopies:
    """One for each process, because Django makes a cache object for each thread or request."""

    def __init__(self) -> None:
        self._copies: Copies | None = None
        self._database = 0
        self._table: ChangeTable | None = None
        self._next_look_at = self._next_inquiry_at = -inf
        self._reasons = LogOnce()

    def get_many(self, names: Sequence[bytes]) -> Sequence[bytes | None]:
        """Return the values of *names*, from the copies or the cluster. Raises ClientError."""
        now = boot_seconds()
        if now >= self._next_look_at:
            self._look(now)
        table = self._table
        stamps = None if table is None else table.stamps(self._database, names)
        if stamps is None or self._copies is None:
            return _fetch_values(names)
        self._next_inquiry_at = now + INQUIRY_SECONDS
        return self._copies.get_many(names, stamps)

    def _look(self, now: float) -> None:
        self._next_look_at = now + LOOK_SECONDS
        bytes_max = options.local_cache_bytes_max()
        # A test's cluster is emptied too often for copies to begin.
        if not bytes_max or is_isolated():
            self._copies = self._table = None
            return
        settings = join_now()
        if self._copies is None:
            self._database = options.databases()["cache"]
            self._copies = Copies(_fetch_values, bytes_max)
        table = self._table
        if table is None or table.stamps(self._database, ()) is None:
            # A new server has a new table.
            table = None if why_unsupported() else ChangeTable.open(settings.directory)
            self._table = table
            self._inquire_if_due(settings, now)
        if table is not None:
            table.want()

    def _inquire_if_due(self, settings: JoinSettings, now: float) -> None:
        if now < self._next_inquiry_at:
            return
        self._next_inquiry_at = now + INQUIRY_SECONDS
        # This import is slow, and most projects use no copies.
        from multipaxos.django.cache.copy_conditions import allow_copies  # noqa: PLC0415

        allow = partial(allow_copies, cluster, settings, self._database)
        with suppress(RuntimeError):  # Python is exiting.
            start_daemon(partial(self._inquire, allow))

    def _inquire(self, allow_copies: Callable[[], str | None]) -> None:
        """Allow copies in the cluster, or log why they cannot be used."""
        try:
            reason = allow_copies()
        except (ClientError, ConfigError, OSError) as error:
            reason = str(error)
        if not reason:
            self._reasons.forget()
        elif self._reasons.is_due(reason):
            log.warning("the cache uses no local copies, because %s", reason)


def _fetch_values(names: Sequence[bytes]) -> list[bytes | None]:
    if len(names) == 1:
        return [cache_store.call("GET", *names)]
    return [*cache_store.call("MGET", *names)]


cache_copies = CacheCopies()
