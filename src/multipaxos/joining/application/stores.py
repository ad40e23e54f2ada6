"""Builds the stores that ``join`` returns, and keeps the supervisors of their servers."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TypeVar

from multipaxos.client.errors import BadArgumentError, ClientError
from multipaxos.client.sessions.master_route import MasterRoute
from multipaxos.client.sessions.pool import SessionPool
from multipaxos.client.transport.backend import IOBackend
from multipaxos.client.transport.blocking_backend import BlockingBackend
from multipaxos.client.transport.tls import TlsConnector
from multipaxos.configuration.address import ConfigError
from multipaxos.joining.application.isolated_pool import PrivatePool
from multipaxos.joining.application.supervisor import Supervisor
from multipaxos.joining.generated_files import client_credentials
from multipaxos.joining.python_environment import check_uwsgi
from multipaxos.joining.settings import (
    JoinSettings,
    cluster_addresses,
    is_isolated,
)
from multipaxos.joining.tls import SharedSecretTlsConnector, build_server_list
from multipaxos.stores.network_store import NetworkStore
from multipaxos.stores.store import Store

S = TypeVar("S", bound=NetworkStore)

ISOLATED_TIMEOUT_SECONDS = 60.0
"""How long a test waits for its private cluster. The servers of many tests may start at once."""

supervisors: dict[Path, Supervisor] = {}
"""
For each directory, this process's supervisor, which keeps the background server running.

Two supervisors of one directory would release each other's file locks.
"""


def open_store(
    store_type: type[S],
    make_backend: Callable[[TlsConnector], IOBackend],
    load_settings: Callable[[], JoinSettings],
    seconds: float,
) -> S:
    """Start supervising this replica's server, and return a store that is not connected yet."""
    with convert_to_bad_argument_error():
        check_uwsgi()
        settings = load_settings()
        pool = _build_pool(make_backend, settings)
        directory = settings.directory.resolve()
        is_first_call = directory not in supervisors
        if is_first_call:
            # If two threads get here at once, setdefault gives both the same supervisor.
            supervisors.setdefault(directory, Supervisor(settings))
        supervisor = supervisors[directory]
        supervisor.register_pool(settings, pool)
    if is_first_call and is_isolated():
        _await_private_server(settings)
    pool.servers.explain_outage = supervisor.explain_outage
    # A master that reads under its lease answers at once, so the own server would only add a hop.
    if not settings.tuning.get("lease_reads"):
        pool.route.inviting_server = supervisor.inviting_server
    store = store_type(pool, timeout_seconds=seconds)
    store._make_pool = partial(_build_pool, make_backend, settings)  # noqa: SLF001 - only join sets it
    store._joined_addresses = cluster_addresses(settings.entries)  # noqa: SLF001
    return store


def _await_private_server(settings: JoinSettings) -> None:
    """Wait for a test run's server, or the test's first call could time out on a busy machine."""
    pool = _build_pool(lambda tls: BlockingBackend(tls.open_socket), settings)
    with Store(pool, timeout_seconds=ISOLATED_TIMEOUT_SECONDS) as store, suppress(ClientError):
        store.exists("")


def _build_pool(
    make_backend: Callable[[TlsConnector], IOBackend], settings: JoinSettings
) -> SessionPool:
    servers = build_server_list(settings)
    tls = SharedSecretTlsConnector(settings, *client_credentials(settings))
    pool_type = PrivatePool if is_isolated() else SessionPool
    return pool_type(
        name="client",
        servers=servers,
        password=None,
        route=MasterRoute(servers.configured),
        make_backend=lambda: make_backend(tls),
    )


@contextmanager
def convert_to_bad_argument_error() -> Iterator[None]:
    """Raise BadArgumentError in place of the block's ConfigError or OSError."""
    try:
        yield
    except ConfigError as error:
        raise BadArgumentError(str(error)) from None
    except OSError as error:
        raise BadArgumentError(f"the replica's directory cannot be used: {error}") from error
