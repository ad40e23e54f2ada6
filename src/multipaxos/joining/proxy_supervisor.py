"""Keeps the replica's proxy running, once this process has called ``redis_url``."""

import logging
import time
from math import inf
from pathlib import Path

from multipaxos.joining.directory import PROXY_LOCKS, Locks
from multipaxos.joining.launch import launch_proxy
from multipaxos.joining.program_log import log
from multipaxos.joining.settings import Settings
from multipaxos.system.clock import boot_seconds
from multipaxos.system.native import native

START_SECONDS = 20.0
"""How long ``redis_url`` waits for the port. On an idle machine, it takes a tenth of a second."""
POLL_SECONDS = 0.01
PAUSE_SECONDS = 3.0
"""The least time between two starts by one process."""


class ProxySupervisor:
    """Does for the proxy in *directory* what a supervisor does for the server, in its thread."""

    def __init__(self, directory: Path) -> None:
        self._locks = Locks(directory, PROXY_LOCKS)
        self._is_wanted = False
        self._child: int | None = None
        self._launch_at = -inf
        self._trouble = ""

    def start(self, settings: Settings) -> None:
        """Want a proxy, and wait until it has opened its port, or has failed."""
        self._launch_at = -inf
        self._launch_if_missing(settings)
        self._is_wanted, end = True, boot_seconds() + START_SECONDS
        while self._has_child() and not self._locks.has_server() and boot_seconds() < end:
            time.sleep(POLL_SECONDS)

    def take_turn(self, settings: Settings) -> None:
        """Start the proxy if it is wanted and missing."""
        if self._is_wanted:
            self._launch_if_missing(settings)

    def leave(self) -> bool:
        """Want no proxy; return whether no child is left for this process to reap."""
        self._is_wanted = False
        self._locks.want(None)
        return not self._has_child()

    def _has_child(self) -> bool:
        if (child := self._child) is not None and native.has_ended(child):
            self._child = None
        return self._child is not None

    def _launch_if_missing(self, settings: Settings) -> None:
        if settings.is_stopped:
            return
        try:
            self._locks.open()
            self._locks.want(settings.fingerprint)
            is_missing = not (self._has_child() or self._locks.has_server())
            if is_missing and boot_seconds() >= self._launch_at:
                self._launch_at = boot_seconds() + PAUSE_SECONDS
                self._child = launch_proxy(settings)
        except OSError as error:
            if str(error) != self._trouble:
                self._trouble = str(error)
                log(logging.WARNING, f"this process cannot start the proxy of redis_url: {error}")
