"""
The distributed configuration store (DCS) for Patroni.

Patroni's ``AbstractDCS`` documents each method.

A timeout, a refusal and an unknown outcome are all failures. Loading the cluster, and acquiring or
renewing the leader key, then raise DCSError: False would claim that somebody else leads, and
failsafe mode could not keep the primary. All other methods return False, and Patroni tries again.
"""

import atexit
import json
import logging
import sys
import threading
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from math import inf
from typing import Any

from patroni import dcs
from patroni.exceptions import DCSError, PatroniFatalException
from typing_extensions import override

import multipaxos
from multipaxos.chain.settings import CLOCK_RATE_ERROR
from multipaxos.client import Change, ClientError, Version
from multipaxos.client.calls import Timeout, version_stamp_command
from multipaxos.errors import MultipaxosError
from multipaxos.patroni.config_section import DcsSettings, read_section
from multipaxos.patroni.connection import Connection
from multipaxos.patroni.health import watch_health
from multipaxos.stores.store import Store

_log = logging.getLogger(__name__)

# Patroni's defaults for ttl and retry_timeout.
TTL_SECONDS = 30
RETRY_SECONDS = 10

BOOTSTRAP_CLAIMANT_KEY = "claimant"
"""A key of our own: the name of the Patroni that has claimed the first bootstrap."""
RECONNECT_SECONDS = 1.0
IDLE_SECONDS = 30.0
"""A watch without changes checks this often whether Patroni has stopped."""
REPLICA_DELAY_SECONDS = 0.5
"""A replica sleeps this much longer than the leader, whose next write then wakes it."""


class Multipaxos(dcs.AbstractDCS):
    """Keeps Patroni's keys in a multipaxos cluster, and optionally embeds one of its servers."""

    def __init__(self, config: dict[str, Any], mpp: Any) -> None:
        """Read our section of Patroni's configuration. Exit with a message if it is unusable."""
        super().__init__(config, mpp)
        self._ttl = int(config.get("ttl") or TTL_SECONDS)
        self._is_bootstrapping = False
        self._stop_event = threading.Event()
        try:
            section = read_section(config)
            retry_seconds = config.get("retry_timeout") or RETRY_SECONDS
            self._connection = Connection(section.connect, retry_seconds)
            if self._ctl:  # This process is patronictl.
                # Test the connection now: only here does patronictl print an error as a message.
                with self._connection.call() as (store, time_left):
                    store.exists(self.leader_path, timeout_seconds=time_left())
                return
            self._server = _start_server(section)
        except (MultipaxosError, ImportError) as error:
            if self._ctl:
                raise PatroniFatalException(f"multipaxos: {error}") from None
            sys.exit(f"multipaxos: {error}")  # As Patroni does for a mistake in its own sections.
        threading.Thread(target=self._watch_changes, args=[section.connect], daemon=True).start()
        threading.Thread(
            target=watch_health, args=[section, self.leader_path, self._stop_event], daemon=True
        ).start()

    # -- settings ----------------------------------------------------------------------------------

    @property
    @override
    def ttl(self) -> int:
        return self._ttl

    @override
    def set_ttl(self, ttl: int) -> None:
        if self._ttl != int(ttl):
            self._ttl = int(ttl)
            self.event.set()  # Renew now: the old keys may not outlast a longer loop_wait.

    @override
    def set_retry_timeout(self, retry_timeout: int) -> None:
        self._connection.retry_seconds = retry_timeout

    def prepare_for_shutdown(self) -> None:
        """End our threads and shorten all further calls, because Patroni shuts down."""
        self._stop_event.set()
        self._connection.is_stopping = True

    # -- reading -----------------------------------------------------------------------------------

    @override
    def _load_cluster(self, path: str, loader: Callable[[str], Any]) -> Any:
        return loader(path)

    @override
    def _postgresql_cluster_loader(self, path: str) -> dcs.Cluster:
        return self._build_cluster(self._read(path))

    @override
    def _mpp_cluster_loader(self, path: str) -> dict[int, dcs.Cluster]:
        """Load each group of a sharded (massively parallel, MPP) cluster, such as Citus."""
        groups: dict[int, dict[str, Version]] = defaultdict(dict)
        for key, version in self._read(path).items():
            group, _, name = key.partition("/")
            if name and self._mpp.group_re.match(group):
                groups[int(group)][name] = version
        return {group: self._build_cluster(keys) for group, keys in groups.items()}

    def _read(self, path: str) -> dict[str, Version]:
        """Return the keys below *path*, with version stamps where Patroni uses compare-and-set."""
        versioned_keys = (self.config_path, self.failover_path, self.sync_path)
        keys = [key for key in versioned_keys if key.startswith(path)]
        with self._call("read the cluster") as (store, time_left):
            while True:
                # In this order, a stamp is never newer than the rest of what Patroni sees.
                versions = store.get_versions(*keys, timeout_seconds=time_left())
                values = store.get_prefix(path, timeout_seconds=time_left())
                if all(values.get(key) == versions[key].value for key in keys):
                    break
        return {
            key.removeprefix(path): versions.get(key, Version(value, None))
            for key, value in values.items()
        }

    def _build_cluster(self, keys: Mapping[str, Version]) -> dcs.Cluster:
        def value(name: str) -> Any:
            return keys[name].value if name in keys else None

        def parsed(name: str, node_type: Any) -> Any:
            return node_type.from_node(keys[name], value(name)) if name in keys else None

        members = {}
        for key, version in keys.items():
            name = key.removeprefix(self._MEMBERS)
            if name != key and "/" not in name:
                members[name] = dcs.Member.from_node(version, name, None, value(key))  # type: ignore[arg-type]
        leader = failsafe = None
        if name := value(self._LEADER):
            leader = dcs.Leader(name, None, members.get(name, dcs.Member(-1, name, None, {})))
        with suppress(TypeError, ValueError):
            failsafe = json.loads(value(self._FAILSAFE))
        return dcs.Cluster(
            self._effective_initialize_value(value),
            parsed(self._CONFIG, dcs.ClusterConfig),
            leader,
            dcs.Status.from_node(value(self._STATUS) or value(self._LEADER_OPTIME)),
            list(members.values()),
            parsed(self._FAILOVER, dcs.Failover),
            parsed(self._SYNC, dcs.SyncState) or dcs.SyncState.empty(),
            parsed(self._HISTORY, dcs.TimelineHistory),
            failsafe,
        )

    # -- the leader key ----------------------------------------------------------------------------

    @override
    def attempt_to_acquire_leader(self) -> bool:
        return self._write_leader_key({self.leader_path: None})

    @override
    def _update_leader(self, leader: dcs.Leader) -> bool:
        # If the key has expired and nobody took it, this server is still the only primary.
        return self._write_leader_key({self.leader_path: self._name}, {self.leader_path: None})

    @override
    def take_leader(self) -> bool:
        with suppress(DCSError):
            return self._write_leader_key({})
        return False

    @override
    def _delete_leader(self, leader: dcs.Leader) -> bool:
        self._connection.leader_key_expires_at = -inf
        return bool(self._write({self.leader_path: self._name}, ("DEL", self.leader_path)))

    def _write_leader_key(self, *alternatives: Mapping[str, str | None]) -> bool:
        """
        Write the leader key if any of the *alternatives* holds; return whether it was written.

        Each alternative maps keys to their expected values; None means that the key is absent.
        """
        ttl = self._ttl
        started_at = self._connection.clock()
        write = ("SET", self.leader_path, self._name, "EX", ttl)
        with self._call("write the leader key") as (store, time_left):
            is_leader = any(
                store.transaction(condition, write, timeout_seconds=time_left())
                for condition in alternatives
            )
        shortest_ttl = ttl / (1 + CLOCK_RATE_ERROR)  # The servers' clock may run fast.
        self._connection.leader_key_expires_at = started_at + shortest_ttl if is_leader else -inf
        return is_leader

    # -- the other keys ----------------------------------------------------------------------------

    @override
    def touch_member(self, data: dict[str, Any]) -> bool:
        value = json.dumps(data, separators=(",", ":"))
        return bool(self._write({}, ("SET", self.member_path, value, "EX", self._ttl)))

    @override
    def initialize(self, create_new: bool = True, sysid: str = "") -> bool:
        key = self.initialize_path
        claimant = self.client_path(BOOTSTRAP_CLAIMANT_KEY)
        first_condition: dict[str, str | None] = {key: None} if create_new else {}
        conditions = [first_condition]
        if create_new and not self._is_bootstrapping:
            conditions.append({key: "", claimant: self._name})
        claimant_command = ("DEL", claimant) if sysid else ("SET", claimant, self._name)
        is_done = any(
            self._write(condition, ("SET", key, sysid), claimant_command)
            for condition in conditions
        )
        if is_done and not sysid:
            self._is_bootstrapping = True
        return is_done

    def _effective_initialize_value(self, value: Callable[[str], Any]) -> Any:
        """
        Return the key ``initialize``, which is empty while a Patroni claims the first bootstrap.

        A claim never expires, and its claimant may not know of it, after an unknown outcome or a
        restart. All nodes would then wait for ever. So the claim is hidden from such a claimant,
        which then claims again.
        """
        initialize_value = value(self._INITIALIZE)
        claimant = value(BOOTSTRAP_CLAIMANT_KEY)
        if initialize_value != "" or claimant is None:
            return initialize_value
        if claimant == self._name:
            return initialize_value if self._is_bootstrapping else None
        if value(self._MEMBERS + claimant) is None:
            _log.warning(
                "%s has claimed the first bootstrap, and is not running. Start it; if it is gone "
                "for good, run 'patronictl remove' for this cluster",
                claimant,
            )
        return initialize_value

    @override
    def cancel_initialization(self) -> bool:
        self._is_bootstrapping = False
        claimant_key = self.client_path(BOOTSTRAP_CLAIMANT_KEY)
        return bool(self._write({}, ("DEL", self.initialize_path, claimant_key)))

    @override
    def delete_cluster(self) -> bool:
        with suppress(DCSError), self._call("delete the cluster") as (store, time_left):
            store.delete_prefix(self.client_path(""), timeout_seconds=time_left())
            return True
        return False

    @override
    def set_config_value(self, value: str, version: Version | None = None) -> bool:
        return self._set(self.config_path, value, version)

    @override
    def set_failover_value(self, value: str, version: Version | None = None) -> bool:
        return self._set(self.failover_path, value, version)

    @override
    def set_sync_state_value(self, value: str, version: Version | None = None) -> Version | bool:
        key = self.sync_path
        condition = _version_condition(key, version)
        results = self._write(condition, ("SET", key, value), version_stamp_command(key))
        return Version(value, results[-1]) if results else False

    @override
    def delete_sync_state(self, version: Version | None = None) -> bool:
        condition = _version_condition(self.sync_path, version)
        return bool(self._write(condition, ("DEL", self.sync_path)))

    @override
    def set_history_value(self, value: str) -> bool:
        return self._set(self.history_path, value)

    @override
    def _write_status(self, value: str) -> bool:
        return self._set(self.status_path, value)

    @override
    def _write_failsafe(self, value: str) -> bool:
        return self._set(self.failsafe_path, value)

    @override
    def _write_leader_optime(self, last_lsn: str) -> bool:
        return self._set(self.leader_optime_path, last_lsn)

    def _set(self, key: str, value: str, version: Version | None = None) -> bool:
        return bool(self._write(_version_condition(key, version), ("SET", key, value)))

    def _write(self, watched: Mapping[str, Any], *commands: tuple[Any, ...]) -> list[Any] | None:
        """Return the results of *commands*; None unless they were certainly applied."""
        first_key = commands[0][1]
        purpose = f"write {first_key}"
        with suppress(DCSError), self._call(purpose, is_critical=False) as (store, time_left):
            return store.transaction(watched, *commands, timeout_seconds=time_left())
        return None

    @contextmanager
    def _call(
        self, purpose: str, *, is_critical: bool = True
    ) -> Iterator[tuple[Store, Callable[[], Timeout]]]:
        try:
            with self._connection.call(is_critical=is_critical) as call:
                yield call
        except ClientError as error:
            reason = f"multipaxos could not {purpose}: {error}"
            _log.warning("%s", reason)  # Patroni does not log the text of a DCSError.
            raise DCSError(reason) from None

    # -- waking Patroni's loop ---------------------------------------------------------------------

    @override
    def watch(self, leader_version: Any, timeout: float) -> bool:
        if leader_version:
            timeout += REPLICA_DELAY_SECONDS
        try:
            return super().watch(None, timeout)
        finally:
            self.event.clear()

    def _watch_changes(self, connect: Callable[..., Store]) -> None:
        # A change that is missed here is seen within loop_wait, and other calls log the errors.
        has_waited = False
        while not self._stop_event.is_set():
            with (
                suppress(ClientError),
                connect() as store,
                store.watch(prefix=self.client_path(""), yield_missed=True) as watch,
            ):
                if has_waited:
                    self.event.set()  # Anything may have changed meanwhile.
                while not self._stop_event.is_set():
                    change = watch.next(IDLE_SECONDS)
                    if change and self._should_wake_loop(change):
                        self.event.set()
            has_waited = not self._stop_event.wait(RECONNECT_SECONDS)

    def _should_wake_loop(self, change: Change) -> bool:
        if change.key == self.leader_path:
            return bool(change.value != self._name)
        if change.key in (self.status_path, self.sync_path):
            return self._connection.leader_key_expires_at < self._connection.clock()
        # ``missed`` marks a gap in the watch, in which any key may have changed.
        return change.missed or change.key == self.config_path


def _version_condition(key: str, version: Version | None) -> dict[str, Version]:
    return {} if version is None else {key: version}


def _start_server(section: DcsSettings) -> Any:
    """Start the server that *section* embeds, if any; it stops when Patroni exits."""
    if section.directory is None:
        return None
    server = multipaxos.BlockingReplicatedValue(
        section.uid,
        section.config,
        directory=section.directory,
        master=True,  # The multipaxos servers elect a master.
        restarts=True,  # Start again after a failure, unless it needs an operator.
        on_halt=lambda reason: _log.error("this Patroni's multipaxos server stopped: %s", reason),
    )
    server.start()
    atexit.register(server.stop)
    return server
