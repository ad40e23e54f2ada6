"""Stores that call ``join`` at their first use."""
# ruff: noqa: SLF001 - a lazy store stands in for the private parts of a real store

import os
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from django.core.exceptions import ImproperlyConfigured

from multipaxos.client.base_value import TIMEOUT_SECONDS
from multipaxos.client.errors import BadArgumentError, ClientError
from multipaxos.client.value import Value
from multipaxos.django import isolation, options
from multipaxos.joining import isolated_cluster
from multipaxos.joining import settings as join_settings
from multipaxos.joining.api import join, supervisor_of
from multipaxos.joining.settings import JoinSettings, is_isolated

SERVER_START_SECONDS_MAX = 30.0

_join_locks: dict[int, threading.RLock] = {}
"""A lock for each process, because the parent's lock may have been held at a fork."""


def _from_joined_store(name: str) -> Any:
    return property(lambda lazy_store: getattr(lazy_store._join(), name))


class LazyStore(Value):
    """
    A store that gets its connections from *open_store*, when it first needs them.

    It is a real ``Value``, so dicts, recipes and atomic functions can be built on it at import.
    """

    _joins_at_first_use = True
    _awaits_server = True
    _pool = _from_joined_store("_pool")
    _unrouted_pool = _from_joined_store("_unrouted_pool")
    _coalescer = _from_joined_store("_coalescer")
    _servers_clock = _from_joined_store("_servers_clock")

    def __init__(
        self, open_store: Callable[[], Value], timeout_seconds: float = TIMEOUT_SECONDS
    ) -> None:
        self._timeout_seconds = timeout_seconds
        self._open_store = open_store
        self._stores: dict[str, Value] = {}
        """The store of each cluster. A parallel test worker leaves its parent's cluster."""

    @property  # type: ignore[explicit-override]
    def timeout_seconds(self) -> float:
        """How long a call waits. A test waits longer, because many servers may start at once."""
        # Callers compute their deadlines from this, and joining must not use up that time.
        self._join()
        return isolated_cluster.TIMEOUT_SECONDS if is_isolated() else self._timeout_seconds

    @timeout_seconds.setter
    def timeout_seconds(self, seconds: float) -> None:
        self._timeout_seconds = seconds

    def _join(self) -> Value:
        """Return the real store. Raises ImproperlyConfigured."""
        isolation.refuse_tests_on_real_data()
        if joined := self._stores.get(join_settings.isolated_port_and_directory):
            return joined
        with _join_locks.setdefault(os.getpid(), threading.RLock()):
            options.require_app()
            isolation.isolate_if_test_program()
            cluster = join_settings.isolated_port_and_directory
            if cluster not in self._stores:
                self._stores[cluster] = self._open_store()
            return self._stores[cluster]


def _join_cluster() -> Value:
    try:
        joined = join()
    except BadArgumentError as error:
        message = str(error).replace("pass peers, or ", "")
        raise ImproperlyConfigured(f"multipaxos cannot join its cluster: {message}") from None
    settings = supervisor_of(joined).settings
    is_only_voter = settings.is_local_only or settings.entries == (settings.me,)
    if is_only_voter and store._awaits_server and not settings.is_server_disabled:
        # Otherwise the first call of a test, or of a command on a laptop, could time out.
        with suppress(ClientError):
            joined.exists("", timeout_seconds=SERVER_START_SECONDS_MAX)
    return joined


def open_database(database: int, timeout_seconds: float = TIMEOUT_SECONDS) -> Value:
    """Return a store with its own connections to *database*."""
    make_pool = store._join()._make_pool
    assert make_pool is not None, "join sets it"
    pool = make_pool()
    pool.database = database
    pool.servers.explain_outage = store._pool.servers.explain_outage
    return Value(pool, timeout_seconds=timeout_seconds)


def join_now() -> JoinSettings:
    """Join unless this process has joined, and return the settings. It does not wait."""
    store._awaits_server = is_isolated()
    return supervisor_of(store).settings


store = LazyStore(_join_cluster)
"""The project's store, for dicts, atomic functions and recipes. It joins at its first use."""
