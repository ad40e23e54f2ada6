"""
The temporary single-server cluster of a test run.

In the test run and its subprocesses, every call of ``join`` connects to this cluster instead of the
application's real cluster.

``MULTIPAXOS_CONFIG`` names this cluster too, for the commands.
"""

import atexit
import os
import shutil
import socket
from contextlib import suppress
from functools import cache, cached_property
from pathlib import Path
from secrets import randbelow
from tempfile import mkdtemp

from multipaxos.client.errors import ClosedError
from multipaxos.client.value import Value
from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.certificates import derive_ca
from multipaxos.joining import settings
from multipaxos.joining.api import join, supervisors
from multipaxos.joining.directory import CONFIG_FILE
from multipaxos.joining.peer_list import PEER_PORT_OFFSET, PROXY_PORT_OFFSET
from multipaxos.joining.proxy_connection import ProxyConnector
from multipaxos.recipes.configuration import Configuration, live_views
from multipaxos.recipes.leasing.leases import all_lease_sets

FIRST_PORT = 12_000
"""All ports lie below the ephemeral range that systems use for outgoing connections."""
PORT_BLOCKS = 20
"""The number of port ranges to choose from. Each has client, peer and Redis proxy ports."""
PORT_ATTEMPTS = 100
TIMEOUT_SECONDS = 60.0
"""Generous, because the servers of many test processes may start at once."""


class IsolatedTestCluster:
    """Once this is created, ``join`` ignores its arguments and environment variables."""

    def __init__(self) -> None:
        """Reserve a port and a directory, without starting the server. Raises ConfigError."""
        if supervisors and not settings.is_isolated():
            raise ConfigError(
                "join has run before the plugin, so the tests could reach a real cluster. Do not "
                "import the program from a plugin, or before pytest starts"
            )
        # cryptography keeps the class datetime of its first use, so that must not be freezegun's.
        derive_ca("first use", bytes(32))
        self._port_reservation = socket.socket(type=socket.SOCK_DGRAM)
        port = self._reserve_port()
        self._directory = Path(mkdtemp(prefix="multipaxos-")).resolve()
        port_and_directory = f"{port} {self._directory}"
        os.environ[settings.ISOLATED_VARIABLE] = port_and_directory
        settings.isolated_port_and_directory = port_and_directory
        os.environ["MULTIPAXOS_CONFIG"] = str(self._directory / CONFIG_FILE)
        # Python calls this after the functions that the program registers, which may use the store.
        atexit.register(self.clean_up, os.getpid())

    @cached_property
    def _store(self) -> Value:
        return join(timeout_seconds=TIMEOUT_SECONDS)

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

    def _reserve_port(self) -> int:
        """Return a free TCP port. Binding the same UDP port reserves it against other test runs."""
        offsets = (0, PEER_PORT_OFFSET, PROXY_PORT_OFFSET)
        for _ in range(PORT_ATTEMPTS):
            block = FIRST_PORT + len(offsets) * PEER_PORT_OFFSET * randbelow(PORT_BLOCKS)
            port = block + randbelow(PEER_PORT_OFFSET)
            with suppress(OSError):
                for offset in offsets:
                    socket.create_server(("127.0.0.1", port + offset)).close()
                self._port_reservation.bind(("127.0.0.1", port))
                return port
        raise ConfigError("no ports are free on loopback")

    def clean_up(self, owner_pid: int) -> None:
        """End the cluster, if this is the process *owner_pid* and not a forked child."""
        if os.getpid() == owner_pid:
            for supervisor in supervisors.values():
                supervisor.stop()
            shutil.rmtree(self._directory, ignore_errors=True)
        self._port_reservation.close()


@cache
def private_cluster() -> IsolatedTestCluster:
    """Return this test process's cluster, which the first call creates. Raises ConfigError."""
    return IsolatedTestCluster()
