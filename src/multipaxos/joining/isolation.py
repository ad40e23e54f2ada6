"""Gives each ``join`` in a test run, and in its subprocesses, one private cluster."""

import atexit
import os
import shutil
import socket
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from secrets import randbelow
from tempfile import mkdtemp

from multipaxos.client.errors import ClosedError
from multipaxos.client.value import Value
from multipaxos.configuration.address import ConfigError
from multipaxos.joining import settings
from multipaxos.joining.directory import CONFIG
from multipaxos.joining.entries import PEER_PORT_OFFSET, PROXY_PORT_OFFSET
from multipaxos.joining.stores import join, supervisors
from multipaxos.recipes.configuration import Configuration, live_views
from multipaxos.recipes.leases import all_leases

FIRST_PORT, BLOCKS = 12_000, 20
"""The ports lie below those that systems give to outgoing connections."""
PORT_ATTEMPTS = 100
PATIENCE_SECONDS = 60.0
"""The servers of many test processes may start at once."""


class Isolation:
    """From now until this process ends, ``join`` ignores its arguments and variables."""

    def __init__(self) -> None:
        """Start nothing yet. Raises ConfigError."""
        if supervisors:
            raise ConfigError(
                "join has run before the plugin, so the tests could reach a real cluster. Do not "
                "import the program from a plugin, or before pytest starts"
            )
        self._reservation = socket.socket(type=socket.SOCK_DGRAM)
        port, self._directory = self._reserve_port(), Path(mkdtemp(prefix="multipaxos-")).resolve()
        os.environ[settings.ISOLATED_VARIABLE] = settings.isolated = f"{port} {self._directory}"
        os.environ["MULTIPAXOS_CONFIG"] = str(self._directory / CONFIG)
        # Python calls this after the functions that the program registers, which may use the store.
        atexit.register(self._end, os.getpid())

    @cached_property
    def _store(self) -> Value:
        return join(timeout_seconds=PATIENCE_SECONDS)

    def empty(self) -> None:
        """Delete all data, free all locks, and bring the views up to date."""
        store, supervisor = self._store, supervisors[self._directory]
        for leases in [*all_leases]:
            if supervisor.serves(leases.runner.store):
                leases.forget_all()
        store.call("FLUSHALL")
        for key in store.keys("*"):  # A flush only revokes what is held.
            store.call("DEL", key)
        for view in live_views():
            if supervisor.serves(view.value) and isinstance(view, Configuration):
                with suppress(ClosedError):
                    view.refresh()

    def _reserve_port(self) -> int:
        """Return a free port for clients. Its twin for UDP keeps other test processes away."""
        offsets = (0, PEER_PORT_OFFSET, PROXY_PORT_OFFSET)
        for _ in range(PORT_ATTEMPTS):
            block = FIRST_PORT + len(offsets) * PEER_PORT_OFFSET * randbelow(BLOCKS)
            port = block + randbelow(PEER_PORT_OFFSET)
            with suppress(OSError):
                for offset in offsets:
                    socket.create_server(("127.0.0.1", port + offset)).close()
                self._reservation.bind(("127.0.0.1", port))
                return port
        raise ConfigError("no ports are free on loopback")

    def _end(self, owner: int) -> None:
        if os.getpid() == owner:
            for supervisor in supervisors.values():
                supervisor.stop()
            shutil.rmtree(self._directory, ignore_errors=True)
        self._reservation.close()
