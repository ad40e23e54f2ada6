"""
The thread that keeps the background server of ``join()`` running, in each application process.

All processes of one replica share one server, and coordinate through file locks in its directory. A
replica runs a server if its address (``settings.me``) is an entry on the peer list. A fingerprint
is a hash of the settings.

The application may fork at any moment. So the thread imports nothing, and takes no lock that a
child would inherit.
"""

import _thread
import logging
import time
from collections.abc import Callable
from contextlib import suppress
from math import inf
from weakref import WeakSet

from multipaxos.client.servers import Endpoint
from multipaxos.client.sessions.pool import SessionPool
from multipaxos.configuration.address import ConfigError
from multipaxos.configuration.advice import two_voters_warning
from multipaxos.joining.application.launch import launch_server
from multipaxos.joining.application.log_forwarding import forward_log
from multipaxos.joining.application.proxy_supervisor import ProxySupervisor
from multipaxos.joining.directory import (
    LOG_FILE,
    LOG_FORWARDER_LOCK_BYTE,
    SERVER_LOCK_BYTE,
    STARTING,
    ByteLocks,
    network_namespace_id,
    read_status,
)
from multipaxos.joining.generated_files import write_files
from multipaxos.joining.identity import (
    ClientOnly,
    check_directory_owner,
    check_no_unexpanded_variables,
    check_startable,
    check_writable,
    find_local_entry,
    read_directory_owner,
)
from multipaxos.joining.invitation import Invitation
from multipaxos.joining.peer_list import Entry, format_entries
from multipaxos.joining.redis_cache.databases import UsedDatabases
from multipaxos.joining.settings import CLUSTER_NAME, DISABLE_SERVER_VARIABLE, JoinSettings
from multipaxos.system import shared_memory
from multipaxos.system.clock import boot_seconds
from multipaxos.system.fork_safe_log import log
from multipaxos.system.forking import reset_after_fork
from multipaxos.system.log_once import LogOnce
from multipaxos.system.native import native
from multipaxos.system.threads import gevent_safe_sleep_function

POLL_SECONDS = 0.25
STANDBY_POLL_SECONDS = 1.0
"""The interval in the processes that leave the close watch to the one that forwards the log."""
STOP_POLLS = 1000
STOP_POLL_SECONDS = 0.01
LOOKUP_SECONDS = 1.0
"""The interval between DNS lookups of the peer list while no server runs."""
CLIENT_LOOKUP_SECONDS = 30.0
"""The extra time between lookups once this replica is known to be only a client."""
RESTART_DELAY_SECONDS = 1.0
"""The time between two starts of the server. It doubles with each start."""
RESTART_DELAY_SECONDS_MAX = 15.0
STABLE_UPTIME_SECONDS = 10.0
"""A server that has run this long is restarted without a pause."""
STATUS_DELAY_SECONDS = 2.0
"""How long a new server may need to overwrite the previous server's status file."""
OUTDATED_SERVER_WARNING_SECONDS = 60.0
"""How long an old process may keep a server with old settings alive before a warning is logged."""
COLD_START_ADVICE = (
    "this process has never reached its cluster, which may still be starting: give a call at "
    "import a long timeout_seconds, because a replica that exits stops its server too"
)


class Supervisor:
    """Supervises the server of one directory, from the first call of :meth:`register_pool` on."""

    def __init__(self, settings: JoinSettings) -> None:
        self._directory = settings.directory
        self._locks = ByteLocks(self._directory)
        self._pools: WeakSet[SessionPool] = WeakSet()
        """The session pools of this process's stores. Supervision ends when all are closed."""
        self._newest_pool: SessionPool | None = None
        """Keeps one pool alive, so that a program that drops its store remains a voter."""
        self._thread_token: object = None
        """Identifies the current supervisor thread. Any thread with another token exits."""
        self._running_thread_tokens: set[object] = set()
        """The tokens of the threads that have not exited yet."""
        self._child_pids: list[int] = []
        self._proxy = ProxySupervisor(self._directory)
        self._databases = UsedDatabases()
        self._has_server = False
        self._invitation: Invitation | None = None
        # This also imports a codec, which the thread must not do.
        self._may_be_invited = shared_memory.is_supported()
        self._is_log_forwarder = False
        self._has_launched = False
        self._apply_settings(settings)
        reset_after_fork(self)

    def _apply_settings(self, settings: JoinSettings) -> None:
        self._settings = settings
        self._local_entry: Entry | ClientOnly | None = None
        """This replica's entry, or why it has none; None while that is unknown."""
        self._problem = ""
        """Why this process starts no server."""
        self._logged = LogOnce()
        """The lines that were logged since the server last ran steadily."""
        self._next_launch_check_at = -inf
        self._restart_delay_seconds = RESTART_DELAY_SECONDS
        self._server_started_at = boot_seconds()

    def register_pool(self, settings: JoinSettings, pool: SessionPool) -> None:
        """Supervise with *settings* until *pool* is closed. Raises ConfigError or OSError."""
        try:
            if settings.me in settings.entries or settings.is_local_only:
                check_no_unexpanded_variables(settings)
            if settings.me is not None and settings.me in settings.entries:
                check_directory_owner(self._directory, settings.me)
            self._locks.open()
            self._write_files_for_cli(settings)
        except (NotADirectoryError, FileExistsError):
            raise
        except OSError:
            pass  # The store works without a disk. The thread tries again, and logs the reason.
        if not self._is_used():
            self._databases.clear()
        if settings != self._settings:
            self._apply_settings(settings)
            self._databases.restart(settings)
        self._pools.add(pool)
        self._newest_pool = pool
        self._start_thread()

    @property
    def settings(self) -> JoinSettings:
        """The settings of the latest call of ``join``."""
        return self._settings

    @property
    def declared_databases(self) -> dict[int, float | None]:
        """The ``cache_mib`` of each database that this process uses through the proxy."""
        return self._databases.sizes_mib.copy()

    @property
    def is_server_starting(self) -> bool:
        """Whether this replica's server is about to be launched, or does not listen yet."""
        if self._problem or self._settings.is_server_disabled:
            return False
        status = read_status(self._directory)
        if not self._has_server:
            return not status.failure
        # For a moment, the file still has the status of the previous server.
        return status.trouble == STARTING or status.has_ended

    def inviting_server(self) -> Endpoint | None:
        """Return the address of this replica's server, if it invites the stores now."""
        invitation = self._invitation
        entry = self._local_entry
        if invitation is not None and invitation.is_valid and isinstance(entry, Entry):
            return entry.host, entry.port
        return None

    def owns_store(self, store: object) -> bool:
        """Return whether *store* is an open store of this replica."""
        pool = getattr(store, "_pool", None)
        return isinstance(pool, SessionPool) and pool in self._pools and not pool.is_closed

    def start_proxy(self, database: int, cache_mib: float | None) -> JoinSettings:
        """Keep our local Redis proxy running, and return its settings. Raises ConfigError."""
        self._databases.declare(database, cache_mib)
        self._proxy.start(self._settings)
        self._databases.start(self._settings)
        return self._settings

    def stop(self) -> None:
        """Stop supervising and release the locks, even if stores are still open."""
        self._thread_token = None
        self._pools.clear()
        for _ in range(STOP_POLLS):
            if self._running_thread_tokens:  # A poll in progress would take the locks again.
                time.sleep(STOP_POLL_SECONDS)
        self._release_locks()

    def after_fork(self) -> None:
        """Resume in a forked child, which has inherited neither the locks nor the thread."""
        self._child_pids = []
        self._running_thread_tokens = set()
        self._is_log_forwarder = False
        if self._is_used():
            self._start_thread()
            self._databases.restart(self._settings)

    def explain_outage(self) -> str:
        """Return what may be wrong with this replica, for the error message of a failed call."""
        reasons = [self._server_problem()]
        if not (self._settings.is_server_disabled or self._has_reached_cluster()):
            reasons.append(COLD_START_ADVICE)
        return "; ".join(filter(None, reasons))

    def _has_reached_cluster(self) -> bool:
        # A connection proves nothing, because a server also answers while it has no majority.
        for pool in tuple(self._pools):
            with pool.lock:
                if any(session.has_succeeded for session in pool.sessions):
                    return True
        return False

    def _server_problem(self) -> str:
        if self._problem or not isinstance(self._local_entry, Entry):
            return self._problem
        status = read_status(self._directory)
        server = f"this replica's server, {self._local_entry.uid},"
        if status.failure:
            return f"{server} has stopped: {status.failure.rstrip('.')}"
        if not self._has_server:
            return f"{server} does not run: see {self._directory / LOG_FILE}"
        if status.trouble:
            return f"{server} {status.trouble}"
        return ""

    def _write_files_for_cli(self, settings: JoinSettings) -> None:
        """Write the files that the command-line tools need, even if no server is going to run."""
        if self._locks.try_lock(SERVER_LOCK_BYTE):
            try:
                write_files(settings, read_directory_owner(self._directory))
            finally:
                self._locks.release(SERVER_LOCK_BYTE)

    def _is_used(self) -> bool:
        return not all(pool.is_closed for pool in tuple(self._pools))

    # -- the thread --------------------------------------------------------------------------------

    def _start_thread(self) -> None:
        self._thread_token = token = object()
        # Thread.start would wait, and under gevent that runs other code in the middle of a fork.
        _thread.start_new_thread(self._supervise, (token, gevent_safe_sleep_function()))

    def _supervise(self, token: object, sleep: Callable[[float], object]) -> None:
        self._running_thread_tokens.add(token)
        while self._thread_token is token:
            self._child_pids = [pid for pid in self._child_pids if not native.has_ended(pid)]
            try:
                if self._is_used():
                    self._proxy.poll(self._settings)
                    self._poll()
                elif self._release_locks():
                    break
            except Exception as error:  # noqa: BLE001 - nothing else would restart the server
                self._problem = f"this replica runs no server: {error}"
                is_process_specific = not isinstance(error, ConfigError)
                self._log_once(logging.WARNING, self._problem, from_any_process=is_process_specific)
            sleep(self._poll_seconds())
        self._running_thread_tokens.discard(token)

    def _poll_seconds(self) -> float:
        # While the server is down, each process must see every restart, so that all back off.
        is_settled = self._has_server or isinstance(self._local_entry, ClientOnly)
        return STANDBY_POLL_SECONDS if is_settled and not self._is_log_forwarder else POLL_SECONDS

    def _poll(self) -> None:
        try:
            self._locks.open()
        except OSError:
            # The error matters only to a replica that should run a server.
            is_check_due = boot_seconds() >= self._next_launch_check_at
            if is_check_due and self._identify_replica(from_any_process=True):
                raise
            return
        had_server = self._has_server
        self._has_server = self._locks.has_server()
        was_log_forwarder = self._is_log_forwarder
        self._is_log_forwarder = self._locks.try_lock(LOG_FORWARDER_LOCK_BYTE)
        if self._is_log_forwarder:
            # Skip what a server logged after the application's previous run had ended.
            is_log_stale = not (was_log_forwarder or self._has_server)
            with suppress(OSError):  # On a full disk, wait until the read position can be saved.
                forward_log(self._directory, self._locks, discards=is_log_stale)
        if self._settings.is_server_disabled:
            raise ConfigError(f"{DISABLE_SERVER_VARIABLE} is set")
        self._locks.mark_in_use(self._settings.fingerprint)
        if self._has_server != had_server:
            self._handle_server_start_or_exit()
        if self._has_server and self._local_entry is not None:
            self._check_running_server()
            self._reopen_lapsed_invitation()
        elif boot_seconds() >= self._next_launch_check_at:
            self._launch_if_needed()

    def _release_locks(self) -> bool:
        """Release the locks; return whether no child is left for this process to reap."""
        self._locks.mark_in_use(None)
        self._locks.release(LOG_FORWARDER_LOCK_BYTE)
        self._is_log_forwarder = False
        self._databases.clear()
        return self._proxy.disable() and not self._child_pids

    def _handle_server_start_or_exit(self) -> None:
        if self._has_server:
            self._server_started_at = boot_seconds()
            if self._local_entry is not None and not self._has_launched:
                # Another process has started the server.
                self._back_off()
            self._has_launched = False
        elif not read_status(self._directory).has_ended:
            check_writable(self._directory)  # On a full disk, a server cannot record why it exits.
            self._log_once(
                logging.WARNING, "this replica's server was killed, and is started again"
            )

    def _check_running_server(self) -> None:
        uptime_seconds = boot_seconds() - self._server_started_at
        status = read_status(self._directory)
        is_stable = uptime_seconds > STABLE_UPTIME_SECONDS
        if is_stable and self._restart_delay_seconds > RESTART_DELAY_SECONDS:
            self._restart_delay_seconds = RESTART_DELAY_SECONDS
            self._logged.forget()
        is_warning_due = uptime_seconds > OUTDATED_SERVER_WARNING_SECONDS
        if is_warning_due and status.fingerprint != self._settings.fingerprint:
            message = (
                "this replica's server still has another list, secret, setting or release, because "
                f"a process that was started with them still uses {self._directory}"
            )
            self._log_once(logging.WARNING, message, from_any_process=True)
        if uptime_seconds > STATUS_DELAY_SECONDS and _is_other_network_namespace(status.network):
            self._problem = (
                "this replica's server runs in another container, which also uses "
                f"{self._directory}. If that is a one-off container, stop it: the other replicas "
                "cannot reach the server there"
            )
            self._log_once(logging.WARNING, self._problem, from_any_process=True)
        else:
            self._problem = ""

    def _reopen_lapsed_invitation(self) -> None:
        """Look for the invitation of a new server. No call does that, as the disk may be slow."""
        if self._may_be_invited and self.inviting_server() is None:
            self._invitation = Invitation.open(self._directory)

    def _launch_if_needed(self) -> None:
        """Start this replica's server, if it should have one and has none."""
        local_entry = self._identify_replica()
        if local_entry and not self._has_server:
            check_startable(self._directory, local_entry)
            self._problem = ""
            self._has_launched = True
            self._back_off()
            self._child_pids.append(launch_server(self._settings, local_entry))

    def _identify_replica(self, *, from_any_process: bool = False) -> Entry | None:
        """Find out and log which entry this replica is; return None if it is only a client."""
        self._next_launch_check_at = boot_seconds() + LOOKUP_SECONDS
        settings = self._settings
        status = read_status(self._directory)
        local_entry = self._local_entry = find_local_entry(settings)
        is_retired = status.is_retired and status.fingerprint == settings.fingerprint
        if isinstance(local_entry, Entry) and is_retired:
            local_entry = ClientOnly(f"{local_entry} is neither on the list nor a member")
            self._local_entry = local_entry
        if isinstance(local_entry, ClientOnly):
            if local_entry.is_certain:
                self._next_launch_check_at += CLIENT_LOOKUP_SECONDS
            self._problem = f"this replica is only a client, because {local_entry.reason}"
            self._log_once(logging.WARNING, self._problem, from_any_process=from_any_process)
            return None
        if warning := check_no_unexpanded_variables(settings):
            self._log_once(logging.WARNING, warning, from_any_process=from_any_process)
        if len(settings.entries) == 2:  # noqa: PLR2004 - as the warning says
            self._log_once(logging.WARNING, two_voters_warning(CLUSTER_NAME))
        self._log_once(
            logging.INFO,
            f"this replica is {local_entry}; the list is {format_entries(settings.entries)}",
        )
        return local_entry

    def _back_off(self) -> None:
        self._next_launch_check_at = boot_seconds() + self._restart_delay_seconds
        doubled_seconds = 2 * self._restart_delay_seconds
        self._restart_delay_seconds = min(doubled_seconds, RESTART_DELAY_SECONDS_MAX)

    def _log_once(self, level: int, message: str, *, from_any_process: bool = False) -> None:
        """
        Log *message* once, and only in the process that forwards the server's log.

        Pass *from_any_process* for a problem that the other processes may not see.
        """
        if (self._is_log_forwarder or from_any_process) and self._logged.is_due(message):
            log.log(level, "%s", message)


def _is_other_network_namespace(namespace_id: int) -> bool:
    local_id = network_namespace_id()
    are_both_known = namespace_id != 0 and local_id != 0
    return are_both_known and namespace_id != local_id
