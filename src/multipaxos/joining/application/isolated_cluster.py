"""
The temporary single-server cluster of a test run.

In the test run and its subprocesses, every call of ``join`` connects to this cluster instead of the
application's real cluster.

``MULTIPAXOS_CONFIG`` names this cluster too, for the commands.
"""

import atexit
import os
import shutil
from contextlib import suppress
from functools import cache, cached_property
from pathlib import Path
from tempfile import mkdtemp

from multipaxos.client.errors import ClosedError
from multipaxos.client.transport.blocking_backend import BlockingBackend
from multipaxos.joining import settings
from multipaxos.joining.application.stores import ISOLATED_TIMEOUT_SECONDS, open_store, supervisors
from multipaxos.joining.directory import CONFIG_FILE
from multipaxos.joining.redis_cache.proxy_connection import ProxyConnector
from multipaxos.recipes.configuration import Configuration, live_views
from multipaxos.recipes.leasing.leases import all_lease_sets
from multipaxos.stores.store import Store


class IsolatedTestCluster:
    """Once this is created, ``join`` ignores its arguments and environment variables."""

    def __init__(self) -> None:
        """Choose a directory, without starting the server."""
        directory = settings.pytest_directory()
        if not directory:
            directory = os.path.realpath(mkdtemp(prefix=f"multipaxos-{os.getpid()}-"))
            # Python calls this after the program's own handlers, which may use the store.
            atexit.register(self.clean_up, os.getpid())
        self._directory = Path(directory)
        os.environ[settings.ISOLATED_VARIABLE] = directory
        settings.isolated_directory = directory

    @cached_property
    def _store(self) -> Store:
        return open_store(
            Store,
            lambda tls: BlockingBackend(tls.open_socket),
            settings.read_settings,
            ISOLATED_TIMEOUT_SECONDS,
        )

    def _is_started(self) -> bool:
        return (self._directory / CONFIG_FILE).exists()

    def start_proxy(self, database: int) -> None:
        """Start the server and the proxy, and wait until they answer."""
        self._store.exists("")
        supervisor = supervisors[self._directory]
        ProxyConnector(supervisor.start_proxy(database, None)).call("DBSIZE")

    def has_data(self) -> bool:
        """Return whether any database has a key. This starts no server."""
        return self._is_started() and bool(self._store.status().get("quota_used_bytes"))

    def reset_if_started(self) -> None:
        """Reset the cluster, unless no process has joined it yet."""
        if self._is_started():
            self.reset()

    def reset(self) -> None:
        """Delete all data, free all locks, and refresh each ``Configuration`` (cached settings)."""
        store = self._store
        supervisor = supervisors[self._directory]
        for leases in [*all_lease_sets]:  # Each lock holder's record of its leases.
            if supervisor.owns_store(leases.runner.store):
                leases.forget_all()
        store.call("FLUSHALL")
        for key in store.keys("*"):  # FLUSHALL revokes held locks, but leaves their keys.
            store.call("DEL", key)
        for view in live_views():
            view_store = view.store
            if supervisor.owns_store(view_store) and isinstance(view, Configuration):
                with suppress(ClosedError):
                    view.refresh()

    def clean_up(self, owner_pid: int) -> None:
        """End the cluster, if this is the process *owner_pid* and not a forked child."""
        if os.getpid() == owner_pid:
            for supervisor in supervisors.values():
                supervisor.stop()
            shutil.rmtree(self._directory, ignore_errors=True)


@cache
def private_cluster() -> IsolatedTestCluster:
    """Return this test process's cluster. The first call also points commands at it."""
    cluster = IsolatedTestCluster()
    os.environ["MULTIPAXOS_CONFIG"] = str(Path(settings.isolated_directory, CONFIG_FILE))
    return cluster
