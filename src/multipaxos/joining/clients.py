"""Further clients of a joined cluster: a store that joins at its first use, and other databases."""
# ruff: noqa: SLF001 - join builds its stores from their private parts

import os
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from typing_extensions import override

from multipaxos.chain.outcomes import Outcome, Refused, Unknown
from multipaxos.client.base_value import TIMEOUT_SECONDS
from multipaxos.client.deferred_value import DeferredValue
from multipaxos.client.errors import ClientError
from multipaxos.client.sessions.request_state import FINAL_UNKNOWN_CODES, RETRYABLE_CODES
from multipaxos.client.transport.backend import run_blocking
from multipaxos.client.value import Store
from multipaxos.joining import settings as join_settings
from multipaxos.joining.api import ISOLATED_TIMEOUT_SECONDS, supervisor_of
from multipaxos.joining.settings import is_isolated
from multipaxos.machines.pipelines import expect_result, pack_conditional_transaction
from multipaxos.machines.state_machine import Command

SERVER_START_SECONDS_MAX = 30.0

_open_locks: dict[int, threading.RLock] = {}
"""A lock for each process, because the parent's lock may have been held at a fork."""


class LazyStore(DeferredValue):
    """A store that gets its connections from *open_store*, when it first needs them."""

    def __init__(
        self, open_store: Callable[[], Store], timeout_seconds: float = TIMEOUT_SECONDS
    ) -> None:
        self._timeout_seconds = timeout_seconds
        self._open_store = open_store
        self._stores: dict[str, Store] = {}
        """The store of each cluster. A parallel test worker leaves its parent's cluster."""

    @property  # type: ignore[explicit-override]
    def timeout_seconds(self) -> float:
        """How long a call waits. A test waits longer, because many servers may start at once."""
        # Callers compute their deadlines from this, and joining must not use up that time.
        self.open()
        return ISOLATED_TIMEOUT_SECONDS if is_isolated() else self._timeout_seconds

    @timeout_seconds.setter
    def timeout_seconds(self, seconds: float) -> None:
        self._timeout_seconds = seconds

    @override
    def open(self) -> Store:
        if opened := self._stores.get(join_settings.isolated_directory):
            return opened
        with _open_locks.setdefault(os.getpid(), threading.RLock()):
            if join_settings.isolated_directory not in self._stores:
                opened = self._open_store()  # This may give a test run its private cluster.
                self._stores[join_settings.isolated_directory] = opened
            return self._stores[join_settings.isolated_directory]


def await_lone_server(store: Store) -> None:
    """If this replica is the only voter, wait until its server has started."""
    settings = supervisor_of(store).settings
    is_only_voter = settings.is_local_only or settings.entries == (settings.me,)
    if is_only_voter and not settings.is_server_disabled:
        with suppress(ClientError):
            store.exists("", timeout_seconds=SERVER_START_SECONDS_MAX)


def open_database(
    store: LazyStore, database: int, timeout_seconds: float = TIMEOUT_SECONDS
) -> Store:
    """Return a store with its own connections to *database*, in the cluster of *store*."""
    joined = store.open()
    assert joined._make_pool is not None, "join sets it"
    pool = joined._make_pool()
    pool.database = database
    # What one store has learned about the servers spares the others a wait for a frozen server.
    pool.servers = joined._pool.servers
    pool.route = joined._pool.route
    return Store(pool, timeout_seconds=timeout_seconds)


def find_working_server(store: Store, timeout_seconds: float) -> None:
    """Read from any server, which all databases' stores then try first. Raises ClientError."""
    store.exists("", timeout_seconds=timeout_seconds)
    servers = store._pool.servers
    success_times = servers.last_success_at.copy()
    servers.preferred = max(success_times, key=success_times.__getitem__)


def database_bytes(store: Store, database: int) -> int:
    """Return the size of *database*, as the quota charges it. Raises ClientError."""
    # Ask the server that has just answered a write. Any other server may be far behind.
    status = run_blocking(store._query_status(avoids_routing=False))
    return int(status.get("database_bytes", {}).get(str(database), 0))


def why_unanswered(outcome: Outcome) -> str | None:
    """Return why the cluster gave no answer in time; None if *outcome* is its answer."""
    match outcome:
        case Unknown() if outcome.code not in FINAL_UNKNOWN_CODES:
            return outcome.reason
        case Refused() if outcome.code in RETRYABLE_CODES:
            return outcome.reason
        case _:
            return None


def only_if_exists(name: str, key: Any, *arguments: Any) -> Command:
    """Return a transaction that runs the command *name*, unless its *key* is missing."""
    exists = expect_result(("EXISTS", key), 1)
    return pack_conditional_transaction([exists], [(name, key, *arguments)])
