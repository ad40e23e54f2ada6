"""The app's stores, which join the cluster at their first use."""

from asyncio import get_running_loop
from contextlib import suppress
from functools import cache

from django.core.exceptions import ImproperlyConfigured

from multipaxos import ConfigError
from multipaxos.client import BadArgumentError, ClientError
from multipaxos.django import isolation, options
from multipaxos.django.local_ports import await_free_ports
from multipaxos.joining import settings as join_settings
from multipaxos.joining.application.api import join, start_proxy, supervisor_of
from multipaxos.joining.application.stores import ISOLATED_TIMEOUT_SECONDS
from multipaxos.joining.settings import JoinSettings, cluster_addresses, is_isolated, read_settings
from multipaxos.stores.lazy_store import LazyStore
from multipaxos.stores.store import Store
from multipaxos.system.clock import boot_seconds
from multipaxos.system.fork_safe_log import log
from multipaxos.system.forking import ForkSafeLock
from multipaxos.system.log_once import LogOnce
from multipaxos.system.threads import gevent_safe_sleep_function

TIMEOUT_SECONDS = 5.0
"""How long a call waits for the cluster."""
SERVER_START_SECONDS_MAX = 30.0
START_PROBE_SECONDS = 1.0
START_POLL_SECONDS = 0.05

_joined_stores: dict[str, Store] = {}
"""The store of each cluster. A parallel test worker leaves its parent's cluster."""
_join_lock = ForkSafeLock()
_event_loop_warning = LogOnce()


def joined_store() -> Store:
    """Join unless this process has joined. It does not wait, and raises ImproperlyConfigured."""
    isolation.refuse_tests_on_real_data()
    if joined := _joined_stores.get(join_settings.isolated_directory):
        return joined
    with _join_lock:
        options.require_app()
        isolation.isolate_if_test_program()
        if join_settings.isolated_directory not in _joined_stores:
            _joined_stores[join_settings.isolated_directory] = join_cluster()
        return _joined_stores[join_settings.isolated_directory]


def join_cluster() -> Store:
    """Call ``join``, which needs none of Django's settings. Raises ImproperlyConfigured."""
    try:
        await_free_ports(read_settings())
        return join(timeout_seconds=ISOLATED_TIMEOUT_SECONDS if is_isolated() else TIMEOUT_SECONDS)
    except (BadArgumentError, ConfigError, OSError) as error:
        message = str(error).replace("pass peers, or ", "")
        raise ImproperlyConfigured(f"multipaxos cannot join its cluster: {message}") from None


def join_now() -> JoinSettings:
    """Do as :func:`joined_store`, but return the settings."""
    return supervisor_of(joined_store()).settings


def _started_store() -> Store:
    return await_start(joined_store())


@cache
def await_start(joined: Store) -> Store:
    """Wait while this replica's server is starting, unless the cluster answers without it."""
    supervisor = supervisor_of(joined)
    sleep = gevent_safe_sleep_function()
    deadline = boot_seconds() + SERVER_START_SECONDS_MAX
    while supervisor.is_server_starting and boot_seconds() < deadline:
        with suppress(ClientError):
            joined.exists("", timeout_seconds=START_PROBE_SECONDS)
            break
        sleep(START_POLL_SECONDS)
    return joined


def _projects_store() -> Store:
    if _is_in_event_loop() and _event_loop_warning.is_due():
        log.warning(
            "multipaxos.django.store was called from async code, and blocks the event loop "
            "until the cluster answers. In an async view, call the store, its dicts and its "
            "atomic functions through sync_to_async"
        )
    return _started_store()


def _is_in_event_loop() -> bool:
    try:
        get_running_loop()
    except RuntimeError:
        return False
    return True


cluster = LazyStore(_started_store, locate=cluster_addresses)
"""Database 0, for the app itself. Its ``outage`` is the only one in this process."""
store = LazyStore(_projects_store, locate=cluster_addresses, outage=cluster.outage)
"""The project's store, for dicts, atomic functions and recipes. It joins at its first use."""


def store_of(part: str) -> LazyStore:
    """Return a store of the database of *part*, such as "cache". In an outage, it fails at once."""
    return cluster.database(lambda: options.databases()[part], fails_fast=True)


def broker_url() -> str:
    """Join, and return the Redis URL of the broker's database, which this process then claims."""
    return start_proxy(supervisor_of(joined_store()), options.databases()["broker"], cache_mib=None)
