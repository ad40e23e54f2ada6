"""
Evicts keys from a database that the application has declared a cache.

The application's instances form their own cluster (``multipaxos.join``). It declares a cache when
it asks for the URL for its Redis client: ``redis_url(cache_mib=...)``.

The evictor is a thread in the application, and an ordinary client of the local Redis proxy. So the
cluster knows nothing of caches, and eviction ends with the last process that asks for it. A file
lock lets one process of each application instance (replica) do the work. The application may fork
at any moment, so the thread uses neither TLS nor this package's client.
"""

import logging
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import ceil
from pathlib import Path
from random import Random
from typing import Any

import hiredis

from multipaxos.client.wire import encode_resp
from multipaxos.configuration.address import ConfigError
from multipaxos.joining.directory import CACHE_LOCK_FILE, ByteLocks
from multipaxos.joining.fork_safe_log import log
from multipaxos.joining.generated_files import proxy_passwords
from multipaxos.joining.settings import JoinSettings
from multipaxos.system.clock import boot_seconds
from multipaxos.system.threads import gevent_safe_sleep_function, start_daemon

POLL_SECONDS = 0.2
TIMEOUT_SECONDS = 10.0
WARN_AFTER_SECONDS = 30.0
"""How long eviction must keep failing before a warning is logged."""
KEYS_PER_ROUND_MAX = 8000
"""The most keys in one DEL. With far fewer, eviction could not keep up with many writers."""
EXTRA_EVICTION_FRACTION = 0.02
"""A round may delete this fraction of the keys beyond the excess, so that rounds are rare."""
READ_BYTES = 2**16


def evict_some(call: Callable[..., Any], *, database: int, cursor: int, bytes_max: float) -> int:
    """
    Delete some keys if *database* is too large, and return the cursor for the next round.

    *call* runs a command in that database. Raises ConfigError if the server is too old.
    """
    lines = call("INFO", "keyspace", "memory", "multipaxos").decode().splitlines()
    fields = dict(line.split(":", 1) for line in lines if ":" in line)
    if f"db{database}" not in fields:
        return cursor
    if f"database_{database}_bytes" not in fields:
        raise ConfigError("servers before release 0.12.0 do not report the size of a database")
    size = int(fields[f"database_{database}_bytes"])
    if size <= bytes_max:
        return cursor

    keys_field, _, _ = fields[f"db{database}"].partition(",")
    key_count = int(keys_field.removeprefix("keys="))
    excess_keys = key_count * (size - bytes_max) / size
    # A busy server is slow to SCAN many small keys, and the other databases need free space.
    is_far_behind = size > 2 * bytes_max and excess_keys > KEYS_PER_ROUND_MAX
    is_half_full = int(fields["used_memory_dataset"]) > int(fields["maxmemory"]) / 2
    if is_far_behind and is_half_full:
        call("FLUSHDB")
        return cursor

    # Only half of the excess, because the other replicas evict at the same time.
    count = min(ceil(excess_keys / 2 + EXTRA_EVICTION_FRACTION * key_count), KEYS_PER_ROUND_MAX)
    next_cursor, keys = call("SCAN", cursor, "COUNT", count)
    # Earlier rounds have left the keys unevenly spread, so SCAN may return far too many.
    if len(keys) > count:
        keys = Random(cursor).sample(keys, count)
    if keys:
        call("DEL", *keys)
    return int(next_cursor)


class CacheDatabases:
    """The databases that this process has declared as caches, and their evictors."""

    def __init__(self, directory: Path) -> None:
        self._locks = ByteLocks(directory, CACHE_LOCK_FILE)
        self._sizes_mib: dict[int, float | None] = {}
        self._evictors: dict[int, Evictor] = {}

    def declare(self, database: int, cache_mib: float | None) -> None:
        """Record whether *database* is a cache. Raises ConfigError if an earlier call disagrees."""
        declared_mib = self._sizes_mib.setdefault(database, cache_mib)
        if declared_mib != cache_mib:
            raise ConfigError(
                f"redis_url got cache_mib={declared_mib} for database {database}, and now "
                f"cache_mib={cache_mib}. A cache loses keys, so give it a database of its own"
            )

    def start(self, settings: JoinSettings) -> None:
        """Start an evictor for each cache that has none."""
        for database, size_mib in self._sizes_mib.copy().items():
            if size_mib is None or settings.is_server_disabled:
                continue
            evictor = Evictor(settings, self._locks, database=database, size_mib=size_mib)
            if self._evictors.setdefault(database, evictor) is evictor:
                with suppress(RuntimeError):  # Python is exiting.
                    start_daemon(evictor.run)

    def restart(self, settings: JoinSettings) -> None:
        """Replace the evictors, after a fork or a change of the *settings*."""
        self._stop()
        self.start(settings)

    def clear(self) -> None:
        """Stop evicting, and forget the declarations."""
        self._sizes_mib = {}
        self._stop()

    def _stop(self) -> None:
        evictors = self._evictors
        self._evictors = {}
        for evictor in evictors.values():
            evictor.is_stopped = True


class Evictor:
    """Evicts from one database, while this process holds that database's byte of the lock file."""

    def __init__(
        self, settings: JoinSettings, locks: ByteLocks, *, database: int, size_mib: float
    ) -> None:
        self.is_stopped = False
        self._address = settings.proxy_address.endpoint
        self._password = proxy_passwords(settings)[0]
        self._locks = locks
        self._database = database
        self._bytes_max = size_mib * 2**20
        # Start at random, or workers that are often replaced would always evict the same keys.
        self._cursor = Random().getrandbits(32)
        self._warn_at: float | None = boot_seconds() + WARN_AFTER_SECONDS
        # Bind these now: if gevent monkey-patches them later, a native thread needs the originals.
        self._sleep = gevent_safe_sleep_function()
        self._new_socket = socket.socket

    def run(self) -> None:
        """Evict until *is_stopped* is set."""
        while not self.is_stopped:
            try:
                if self._take_lock():
                    self._evict_while_locked()
                self._warn_at = boot_seconds() + WARN_AFTER_SECONDS
            except Exception as error:  # noqa: BLE001 - or the cache would grow unnoticed
                if self._warn_at is not None and boot_seconds() > self._warn_at:
                    self._warn_at = None
                    text = f"nothing is evicted from database {self._database}: {error}"
                    log(logging.WARNING, text)
            with suppress(OSError):
                self._locks.release(self._database)
            self._sleep(POLL_SECONDS)

    def _take_lock(self) -> bool:
        self._locks.open()
        return self._locks.try_lock(self._database)

    def _evict_while_locked(self) -> None:
        with self._new_socket() as connection:
            connection.settimeout(TIMEOUT_SECONDS)
            connection.connect(self._address)
            call = partial(_call, connection)
            call("AUTH", self._password)
            call("SELECT", self._database)
            while not self.is_stopped and self._take_lock():
                cursor = self._cursor
                self._cursor = evict_some(
                    call, database=self._database, cursor=cursor, bytes_max=self._bytes_max
                )
                self._warn_at = boot_seconds() + WARN_AFTER_SECONDS
                if self._cursor == cursor:
                    self._sleep(POLL_SECONDS)


def _call(connection: socket.socket, *command: str | bytes | int) -> Any:
    """Return the reply to *command*. Raises OSError or hiredis.ReplyError."""
    connection.sendall(encode_resp(*command))
    reader = hiredis.Reader()
    while (reply := reader.gets()) is False:
        received = connection.recv(READ_BYTES)
        if not received:
            raise ConnectionError("the proxy has closed the connection")
        reader.feed(received)
    if isinstance(reply, hiredis.ReplyError):
        raise reply
    return reply
