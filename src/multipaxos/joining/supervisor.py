"""
A thread in each of the program's processes, which keeps the replica's server running.

The program may fork at any moment. So the thread imports nothing, and takes no lock that a child
would inherit.
"""

import _thread
import logging
import time
from collections.abc import Callable
from contextlib import suppress
from math import inf
from weakref import WeakSet

from multipaxos.client.pool import Pool
from multipaxos.configuration.address import ConfigError
from multipaxos.joining.directory import LOG, RELAY, SERVER, Locks, own_network, read_status
from multipaxos.joining.entries import Entry, listed
from multipaxos.joining.eviction import Caches
from multipaxos.joining.files import write_files
from multipaxos.joining.identity import (
    NoVoter,
    check_expanded,
    check_owner,
    check_startable,
    check_writable,
    find_own,
    owner_of,
)
from multipaxos.joining.launch import launch_server
from multipaxos.joining.program_log import log
from multipaxos.joining.proxy_supervisor import ProxySupervisor
from multipaxos.joining.relay import relay_log
from multipaxos.joining.settings import STOPPED_VARIABLE, Settings
from multipaxos.system.clock import boot_seconds
from multipaxos.system.forking import tell_after_fork
from multipaxos.system.native import native
from multipaxos.system.threads import sleep_for_new_thread

TURN_SECONDS = 0.25
STOP_POLLS, STOP_POLL_SECONDS = 1000, 0.01
LOOKUP_SECONDS, CLIENT_LOOKUP_SECONDS = 1.0, 30.0
"""How often names are looked up while no server runs: in general, and once all are elsewhere."""
PAUSE_SECONDS, PAUSE_SECONDS_MAX = 1.0, 15.0
"""The time between two starts of the server. It doubles with each start."""
STEADY_SECONDS = 10.0
"""A server that has run this long is restarted without a pause."""
STATUS_SECONDS = 2.0
"""By then, a new server has replaced the status of the previous server."""
HELD_UP_SECONDS = 60.0
"""How long an old process may keep its own server alive before the log says so."""
COLD_START_ADVICE = (
    "this process has never reached its cluster, which may still be starting: give a call at "
    "import a long timeout_seconds, because a replica that exits takes its server along"
)


class Supervisor:
    """The part that this process plays in the replica with the directory of *settings*."""

    def __init__(self, settings: Settings) -> None:
        """Do nothing before :meth:`use`."""
        self._directory = settings.directory
        self._locks = Locks(self._directory)
        self._pools: WeakSet[Pool] = WeakSet()
        """The pools of this process's stores. It leaves the replica when all are closed."""
        self._newest_pool: Pool | None = None
        """Keeps one pool alive, so that a program that drops its store remains a voter."""
        self._thread: object = None
        """Stands for the one thread that may go on."""
        self._running: set[object] = set()
        """Stands for the threads that have not ended."""
        self._children: list[int] = []
        self._proxy = ProxySupervisor(self._directory)
        self._caches = Caches(self._directory)
        self._has_server = self._is_relay = self._has_launched = False
        self._adopt(settings)
        tell_after_fork(self)

    def _adopt(self, settings: Settings) -> None:
        self._settings = settings
        self._own: Entry | NoVoter | None = None
        """What this replica is; None while that is unknown."""
        self._trouble = ""
        """Why this process starts no server."""
        self._said: set[str] = set()
        """The lines that were logged since the server last ran steadily."""
        self._look_at, self._pause_seconds = -inf, PAUSE_SECONDS
        self._runs_since = boot_seconds()

    def use(self, settings: Settings, pool: Pool) -> None:
        """Take part with *settings* until *pool* is closed. Raises ConfigError or OSError."""
        try:
            if settings.me in settings.entries or settings.is_private:
                check_expanded(settings)
            if settings.me is not None and settings.me in settings.entries:
                check_owner(self._directory, settings.me)
            self._locks.open()
            self._write_files_for_commands(settings)
        except (NotADirectoryError, FileExistsError):
            raise
        except OSError:
            pass  # The store works without a disk. The thread tries again, and logs the reason.
        if not self._is_used():
            self._caches.clear()
        if settings != self._settings:
            self._adopt(settings)
            self._caches.restart(settings)
        self._pools.add(pool)
        self._newest_pool = pool
        self._start_thread()

    def serves(self, store: object) -> bool:
        """Tell whether *store* is an open store of this replica."""
        pool = getattr(store, "_pool", None)
        return isinstance(pool, Pool) and pool in self._pools and not pool.is_closed

    def start_proxy(self, database: int, cache_mib: float | None) -> Settings:
        """Keep a proxy running from now on, and return its settings. Raises ConfigError."""
        self._caches.declare(database, cache_mib)
        self._proxy.start(self._settings)
        self._caches.start(self._settings)
        return self._settings

    def stop(self) -> None:
        """Leave the replica, although stores are still open."""
        self._thread = None
        self._pools.clear()
        for _ in range(STOP_POLLS):
            if self._running:  # A turn in progress would take the locks again.
                time.sleep(STOP_POLL_SECONDS)
        self._leave()

    def after_fork(self) -> None:
        """Take part as another process: neither the locks nor the thread were inherited."""
        self._children, self._running, self._is_relay = [], set(), False
        if self._is_used():
            self._start_thread()
            self._caches.restart(self._settings)

    def explain(self) -> str:
        """Say what may be wrong with this replica, for the error of a call."""
        reasons = [self._server_trouble()]
        if not (self._settings.is_stopped or self._has_reached_cluster()):
            reasons.append(COLD_START_ADVICE)
        return "; ".join(filter(None, reasons))

    def _has_reached_cluster(self) -> bool:
        # A connection proves nothing, because a server also answers while it has no majority.
        for pool in tuple(self._pools):
            with pool.lock:
                if any(session.has_succeeded for session in pool.sessions):
                    return True
        return False

    def _server_trouble(self) -> str:
        if self._trouble or not isinstance(self._own, Entry):
            return self._trouble
        status, server = read_status(self._directory), f"this replica's server, {self._own.uid},"
        if status.failure:
            return f"{server} has stopped: {status.failure.rstrip('.')}"
        if not self._has_server:
            return f"{server} does not run: see {self._directory / LOG}"
        return status.trouble and f"{server} {status.trouble}"

    def _write_files_for_commands(self, settings: Settings) -> None:
        """Give the operator's commands their files, even if no server is going to run."""
        if self._locks.take(SERVER):
            try:
                write_files(settings, owner_of(self._directory))
            finally:
                self._locks.release(SERVER)

    def _is_used(self) -> bool:
        return not all(pool.is_closed for pool in tuple(self._pools))

    # -- the thread --------------------------------------------------------------------------------

    def _start_thread(self) -> None:
        self._thread = thread = object()
        # Thread.start would wait, and under gevent that runs other code in the middle of a fork.
        _thread.start_new_thread(self._keep, (thread, sleep_for_new_thread()))

    def _keep(self, thread: object, sleep: Callable[[float], object]) -> None:
        self._running.add(thread)
        while self._thread is thread:
            self._children = [child for child in self._children if not native.has_ended(child)]
            try:
                if self._is_used():
                    self._proxy.take_turn(self._settings)
                    self._take_turn()
                elif self._leave():
                    break
            except Exception as error:  # noqa: BLE001 - nothing else would restart the server
                self._trouble = f"this replica runs no server: {error}"
                is_own = not isinstance(error, ConfigError)
                self._say(logging.WARNING, self._trouble, by_anybody=is_own)
            sleep(TURN_SECONDS)
        self._running.discard(thread)

    def _take_turn(self) -> None:
        try:
            self._locks.open()
        except OSError:
            if boot_seconds() >= self._look_at and self._find_own(by_anybody=True):
                raise
            return
        had_server, self._has_server = self._has_server, self._locks.has_server()
        was_relay, self._is_relay = self._is_relay, self._locks.take(RELAY)
        if self._is_relay:
            with suppress(OSError):  # The lines wait until the disk has room for the position.
                # What an earlier run's server has said after that run ended is out of date.
                relay_log(self._directory, self._locks, skips=not (was_relay or self._has_server))
        if self._settings.is_stopped:
            raise ConfigError(f"{STOPPED_VARIABLE} is set")
        self._locks.want(self._settings.fingerprint)
        if self._has_server != had_server:
            self._note_change()
        if self._has_server and self._own is not None:
            self._watch()
        elif boot_seconds() >= self._look_at:
            self._look()

    def _leave(self) -> bool:
        """Give up the locks; return whether no child is left for this process to reap."""
        self._locks.want(None)
        self._locks.release(RELAY)
        self._is_relay = False
        self._caches.clear()
        return self._proxy.leave() and not self._children

    def _note_change(self) -> None:
        """Take note that a server has appeared, or has gone."""
        if self._has_server:
            self._runs_since = boot_seconds()
            if self._own is not None and not self._has_launched:  # Another process has started it.
                self._back_off()
            self._has_launched = False
        elif not read_status(self._directory).has_ended:
            check_writable(self._directory)  # On a full disk, a server cannot note why it ends.
            self._say(logging.WARNING, "this replica's server was killed, and is started again")

    def _watch(self) -> None:
        seconds, status = boot_seconds() - self._runs_since, read_status(self._directory)
        if seconds > STEADY_SECONDS and self._pause_seconds > PAUSE_SECONDS:
            self._pause_seconds, self._said = PAUSE_SECONDS, set()
        if seconds > HELD_UP_SECONDS and status.fingerprint != self._settings.fingerprint:
            text = (
                "this replica's server still has another list, secret, setting or release, because "
                f"a process that was started with them still uses {self._directory}"
            )
            self._say(logging.WARNING, text, by_anybody=True)
        if seconds > STATUS_SECONDS and status.network not in (0, own_network() or status.network):
            self._trouble = (
                "this replica's server runs in another container, which also uses "
                f"{self._directory}. If that is a one-off container, stop it: the other replicas "
                "cannot reach the server there"
            )
            self._say(logging.WARNING, self._trouble, by_anybody=True)
        else:
            self._trouble = ""

    def _look(self) -> None:
        """Start this replica's server, if it should have one and has none."""
        if (own := self._find_own()) and not self._has_server:
            check_startable(self._directory, own)
            self._trouble, self._has_launched = "", True
            self._back_off()
            self._children.append(launch_server(self._settings, own))

    def _find_own(self, *, by_anybody: bool = False) -> Entry | None:
        """Find out and log which entry this replica is; return None if it is only a client."""
        self._look_at = boot_seconds() + LOOKUP_SECONDS
        settings, status = self._settings, read_status(self._directory)
        own = self._own = find_own(settings)
        is_retired = status.is_retired and status.fingerprint == settings.fingerprint
        if isinstance(own, Entry) and is_retired:
            own = self._own = NoVoter(f"{own} is neither on the list nor a member")
        if isinstance(own, NoVoter):
            self._look_at += CLIENT_LOOKUP_SECONDS * own.is_certain
            self._trouble = f"this replica is only a client, because {own.reason}"
            self._say(logging.WARNING, self._trouble, by_anybody=by_anybody)
            return None
        if warning := check_expanded(settings):
            self._say(logging.WARNING, warning, by_anybody=by_anybody)
        self._say(logging.INFO, f"this replica is {own}; the list is {listed(settings.entries)}")
        return own

    def _back_off(self) -> None:
        self._look_at = boot_seconds() + self._pause_seconds
        self._pause_seconds = min(2 * self._pause_seconds, PAUSE_SECONDS_MAX)

    def _say(self, level: int, text: str, *, by_anybody: bool = False) -> None:
        """Log *text* once. One process speaks for the replica, unless only this one can know."""
        if (self._is_relay or by_anybody) and text not in self._said:
            self._said.add(text)
            log(level, text)
