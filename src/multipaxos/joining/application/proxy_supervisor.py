"""
Keeps this replica's proxy running.

An application that has joined the cluster starts the proxy by asking for its URL, ``redis_url``.

After a reload with other settings or secrets, the old proxy serves until it ends. The port is then
closed for a moment.
"""

import os
import time
from math import inf
from pathlib import Path

from multipaxos.configuration.address import ConfigError
from multipaxos.joining.application.launch import launch_proxy
from multipaxos.joining.directory import PROXY_LOCK_FILE, ByteLocks
from multipaxos.joining.peer_list import PROXY_PORT_OFFSET
from multipaxos.joining.ports import RELEASE_SECONDS, is_port_taken
from multipaxos.joining.settings import JoinSettings
from multipaxos.system.clock import boot_seconds
from multipaxos.system.fork_safe_log import log
from multipaxos.system.log_once import LogOnce
from multipaxos.system.native import native

START_TIMEOUT_SECONDS = 20.0
"""How long ``redis_url`` waits for the port. On an idle machine, it takes a tenth of a second."""
POLL_SECONDS = 0.01
RESTART_DELAY_SECONDS = 3.0
"""The least time between two starts by one process."""


class ProxySupervisor:
    """
    Starts and restarts the proxy for the local server's data *directory*.

    The thread that supervises that server polls this object. Byte-range file locks show whether
    the proxy is running (``has_server``), and whether any process still needs it.
    """

    def __init__(self, directory: Path) -> None:
        self._locks = ByteLocks(directory, PROXY_LOCK_FILE)
        self._is_enabled = False
        self._child_pid: int | None = None
        self._next_launch_at = -inf
        self._errors = LogOnce()

    def start(self, settings: JoinSettings) -> None:
        """
        Enable the proxy, and wait until it has opened its port or has failed.

        Raises ConfigError if another program has the port.
        """
        self._await_port(settings)
        self._next_launch_at = -inf
        self._launch_if_missing(settings)
        deadline = boot_seconds() + START_TIMEOUT_SECONDS
        self._is_enabled = True
        while self._has_child() and not self._locks.has_server() and boot_seconds() < deadline:
            time.sleep(POLL_SECONDS)

    def poll(self, settings: JoinSettings) -> None:
        """Start the proxy if it is enabled but not running."""
        if self._is_enabled:
            self._launch_if_missing(settings)

    def disable(self) -> bool:
        """Stop using the proxy; return whether no child is left for this process to reap."""
        self._is_enabled = False
        self._locks.mark_in_use(None)
        return not self._has_child()

    def _await_port(self, settings: JoinSettings) -> None:
        """Wait until the port is free or our proxy has it. Clients send their password there."""
        address = settings.proxy_address
        deadline = boot_seconds() + RELEASE_SECONDS
        while not self._is_running(settings) and is_port_taken(*address.endpoint):
            if boot_seconds() >= deadline:
                raise ConfigError(
                    f"another program has the port of redis_url's proxy, {address}. Stop it, or "
                    f"change this replica's port: the proxy uses that port plus "
                    f"{PROXY_PORT_OFFSET}. If it is the proxy of another replica on this host, "
                    "give both the same directory, or give each a port of its own in me"
                )
            time.sleep(POLL_SECONDS)

    def _is_running(self, settings: JoinSettings) -> bool:
        try:
            self._locks.open()
        except OSError:
            # As for root in another user's directory. The proxy is then that user's to start.
            return os.path.lexists(settings.directory / PROXY_LOCK_FILE)
        return self._locks.has_server()

    def _has_child(self) -> bool:
        pid = self._child_pid
        if pid is not None and native.has_ended(pid):
            self._child_pid = None
        return self._child_pid is not None

    def _launch_if_missing(self, settings: JoinSettings) -> None:
        if settings.is_server_disabled:
            return
        try:
            self._locks.open()
            self._locks.mark_in_use(settings.fingerprint)  # A hash of the settings.
            is_missing = not (self._has_child() or self._locks.has_server())
            if is_missing and boot_seconds() >= self._next_launch_at:
                self._next_launch_at = boot_seconds() + RESTART_DELAY_SECONDS
                self._child_pid = launch_proxy(settings)
        except OSError as error:
            if self._errors.is_due(str(error)):
                log.warning("this process cannot start the proxy of redis_url: %s", error)
