"""
The main loop of a keeper.

It starts a Valkey, follows the log as a standby, and may become the primary for one term. After any
failure it starts again with a new Valkey.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import NoReturn

from multipaxos.configuration.address import ConfigError
from multipaxos.front_end.log import Log
from multipaxos.valkey.client_port import KeeperPort
from multipaxos.valkey.control import Valkey
from multipaxos.valkey.deletion_recovery import DeletionRecovery
from multipaxos.valkey.errors import ClusterFullError, KeeperError, MissingKeyError, ValkeyError
from multipaxos.valkey.head_monitor import POLL_SECONDS, HeadMonitor
from multipaxos.valkey.primary import OutputGate
from multipaxos.valkey.quota_guard import QuotaGuard
from multipaxos.valkey.snapshots import Snapshotter
from multipaxos.valkey.standby import Standby
from multipaxos.valkey.stored_format import KeeperReport, LogHead
from multipaxos.valkey.stored_log import StoredLog
from multipaxos.valkey.tasks import until_one_ends
from multipaxos.valkey.term import Term

RESIGN_SECONDS = 2.0
DRAIN_SECONDS = 20.0
"""How long a keeper that stops waits for the replies that are in flight."""
HANDOVER_SECONDS = 0.5
"""How long a primary that has resigned waits for a standby to take over."""
LAST_SNAPSHOT_SECONDS = 20.0
"""The timeout of the final snapshot, which a stopping primary stores if no standby takes over."""
RESTART_SECONDS = 0.1
RESTART_SECONDS_MAX = 10.0
"""The longest backoff between restarts. It doubles until a Valkey catches up with the log."""
FROZEN_SECONDS = 3
"""A keeper is not ready while its Valkey has been unresponsive for longer than this."""


class Keeper:
    """Routes the clients of *port* to the primary, and runs a Valkey that can take over."""

    def __init__(
        self, stored_log: StoredLog, port: KeeperPort, log: Log, *, command: str, uses_lease: bool
    ) -> None:
        """*command* is the command line that names this Valkey, for the advice in messages."""
        self.stored_log = stored_log
        self.port = port
        self.standby: Standby | None = None
        self.counts = Counter[str]()
        self._log = log
        self._command = command
        self._uses_lease = uses_lease
        self._monitor = HeadMonitor(stored_log)
        self.recovery = DeletionRecovery(stored_log, self._monitor, log, command)
        """Saves Valkey's data to local files if the log is erased from the cluster."""
        self._term: Term | None = None
        """The term that its current Valkey has begun, even if that has ended."""
        self._snapshots: Snapshotter | None = None
        """None unless this keeper is the primary."""
        self._failed_snapshot: int | None = None
        """The first chunk of the snapshot that Valkey failed to load, or to replay the log onto."""
        self._has_valkey = False
        self._is_stopping = False

    @property
    def has_caught_up(self) -> bool:
        """Whether the current Valkey process has reached the end of the log at least once."""
        return self.standby is not None and self.standby.is_ready

    @property
    def is_frozen(self) -> bool:
        """Whether its Valkey has stopped answering."""
        return (
            self.standby is not None and self.standby.valkey.unresponsive_seconds > FROZEN_SECONDS
        )

    @property
    def lag_bytes(self) -> int | None:
        """How much of the log a standby has yet to apply; None while it loads the snapshot."""
        if self.port.gate is not None:  # Only the primary has an output gate.
            return 0
        if self.standby is None or self.standby.applied_offset < 0 or self.port.head is None:
            return None
        return max(0, self.port.head.offset - self.standby.applied_offset)

    @property
    def _last_head(self) -> LogHead | None:
        """The last head that its Valkey has followed or written; None unless it has data."""
        if self.standby is None or self.standby.applied_offset < 0:
            return None
        return self._term.head if self._term else self.standby.head

    def why_not_ready(self) -> str | None:
        """Return None if clients are served, and this keeper could take over if it has a Valkey."""
        if self.stored_log.last_error:
            return f"it cannot use the cluster: {self.stored_log.last_error}"
        return self.recovery.problem or self._why_valkey_not_ready() or self.port.why_not_serving()

    async def watch_primary(self) -> NoReturn:
        """Tell the port who the primary is."""
        logged_term = None
        while True:
            head = await self._monitor.poll()
            is_erased = self._has_valkey and (self._monitor.is_erased or self.recovery.problem)
            self.port.follow(head, has_primary=self._monitor.has_primary and not is_erased)
            if head and head.term != logged_term and (primary := self.port.other_primary):
                logged_term = head.term
                address = primary.address
                self._log.info_event("follows", f"passes clients on to {address}", primary=address)
            await asyncio.sleep(POLL_SECONDS)

    async def supervise(self, run_valkey: Callable[[], Awaitable[None]]) -> None:
        """
        Run one Valkey after the other. Raises ConfigError if the very first does not start.

        *run_valkey* starts one, and calls :meth:`run_roles` with it.
        """
        self._has_valkey = True
        await until_one_ends(self._restart_loop(run_valkey), self._report_loop())

    async def stop(self) -> None:
        """Hand over. Unless the cluster surely has the data, wait until a copy is saved."""
        self._is_stopping = True
        await self._hand_over()
        standby = self.standby
        if standby is None or await self.recovery.is_stored():
            return
        while self._monitor.is_erased and self.standby is not None:
            await asyncio.sleep(POLL_SECONDS)
        if head := self._last_head:
            await self.recovery.save_as_precaution(standby.valkey, head)

    async def run_roles(self, valkey: Valkey) -> None:
        """Make a new *valkey* a standby, and then the primary, until a KeeperError ends that."""
        await valkey.prepare()
        self.counts["starts"] += 1
        await self.recovery.wait_for_data()
        self.standby = standby = Standby(self.stored_log, valkey, self._monitor)
        self._term = None
        try:
            following = standby.follow(
                self.port.advertised, on_ready=self.recovery.forget_saved_rdb_files
            )
            self._term = term = await until_one_ends(
                following, valkey.watch_for_replication_error()
            )
            try:
                await self._serve_as_primary(term, valkey)
            finally:
                self._snapshots = None
                await self._resign(term)
        except KeeperError:
            if head := self._last_head:
                await self.recovery.save_if_last_copy(valkey, head)
            raise

    async def _serve_as_primary(self, term: Term, valkey: Valkey) -> None:
        term.uses_lease = self._uses_lease
        quota = QuotaGuard(term, valkey, self._log)  # Limits writes if the cluster runs full.
        await quota.prepare()
        notify_keyspace_events = term.head.notifications
        stream = await valkey.promote(term.head.offset, notify_keyspace_events)
        gate = OutputGate(term, valkey, stream, quota)  # Delays replies until writes are durable.
        self._snapshots = Snapshotter(term, valkey, quota, self._log, self.counts)
        self.port.lead(gate)
        self.counts["terms"] += 1
        self._log.info_event("primary", "is the primary", term=term.head.term)
        await until_one_ends(
            stream.receive(),
            gate.run(self.port.timeout_seconds),
            quota.run(),
            self._snapshots.run(),
        )

    async def _hand_over(self) -> None:
        """Drain the requests in flight, and resign. If no standby takes over, store a snapshot."""
        self.port.stop_reading()
        gate = self.port.gate
        snapshots = self._snapshots
        with suppress(TimeoutError, KeeperError):
            async with asyncio.timeout(DRAIN_SECONDS):
                await self.port.drain()
        if gate is None or snapshots is None or not await self._resign(gate.term):
            return
        # Perhaps no standby has checked that this log replays, so replace it by a snapshot. If a
        # standby takes over after all, that ends run_roles().
        if snapshots.has_log and snapshots.storing_seconds < LAST_SNAPSHOT_SECONDS:
            await asyncio.sleep(HANDOVER_SECONDS)
            with suppress(TimeoutError, KeeperError):
                async with asyncio.timeout(LAST_SNAPSHOT_SECONDS):
                    await gate.term.confirm()
                    await snapshots.replace_log()

    async def _resign(self, term: Term) -> bool:
        self.port.lead(None)
        with suppress(TimeoutError, KeeperError):
            async with asyncio.timeout(RESIGN_SECONDS):
                await term.resign()
                return True
        return False

    async def _restart_loop(self, run_valkey: Callable[[], Awaitable[None]]) -> None:
        pause = RESTART_SECONDS
        while True:
            try:
                await run_valkey()
            except KeeperError as error:
                if not self.counts["starts"]:
                    raise ConfigError(f"{error}; its own message is above") from error
                if self._is_stopping:
                    self.standby = None
                    return
                self._record_failure(error)
            pause = min(2 * pause, RESTART_SECONDS_MAX)
            if self.has_caught_up:
                pause = RESTART_SECONDS
            self.standby = None
            await asyncio.sleep(pause)

    def _record_failure(self, error: KeeperError) -> None:
        standby = self.standby
        self._failed_snapshot = None
        if isinstance(error, ClusterFullError):
            self.stored_log.overflows += 1
        is_following = standby and not standby.valkey.is_primary
        is_replay_error = isinstance(error, ValkeyError | MissingKeyError)
        if standby and standby.head and is_following and is_replay_error:
            self._failed_snapshot = standby.head.parts.first
        advice = ""
        if self._failed_snapshot is not None and not self.has_caught_up:
            advice = self._recovery_advice()
        self._log.warning_event("restart", f"starts a new Valkey from the log: {error}{advice}")

    def _recovery_advice(self) -> str:
        if self.port.has_primary:
            return ". If a new snapshot does not help, give it the primary's version and settings"
        return (
            ". If no keeper can apply the log, even with the last primary's version and settings "
            f"and with room in TMPDIR, skip what fails with: {self._command} --repair"
        )

    def _why_valkey_not_ready(self) -> str | None:
        if self.has_caught_up or not self._has_valkey:
            return "its Valkey does not answer" if self.is_frozen else None
        if self._failed_snapshot is None:
            return "its Valkey has yet to load the data"
        return f"its Valkey has failed, and has yet to load the data again{self._recovery_advice()}"

    async def _report_loop(self) -> NoReturn:
        while True:
            await asyncio.sleep(1)
            gate = self.port.gate
            problem = self.why_not_ready()
            if not problem:
                problem = gate.quota.refusal if gate else None
            failed_snapshot = None if self.has_caught_up else self._failed_snapshot
            own_report = KeeperReport(
                address=self.port.advertised.address,
                is_primary=gate is not None,
                lag_bytes=self.lag_bytes,
                trouble=problem,
                failed_snapshot=failed_snapshot,
            )
            for report in await self.stored_log.exchange_reports(own_report):
                if (
                    gate
                    and self._snapshots
                    and report.failed_snapshot == gate.term.head.parts.first
                ):
                    self._snapshots.request_for_standby(report.address)
