"""Connects the strategy ``local-copies`` to the change table, which a replica's processes read."""

from collections.abc import Callable
from pathlib import Path

from multipaxos.chain.effects import CopyReport
from multipaxos.loop.reactor import Scheduler, Timeout
from multipaxos.machines.keyspace.databases import split_qualified_key
from multipaxos.machines.texts import bytes_of
from multipaxos.server_status import CopiesStatus
from multipaxos.speed.local_copies import RENEWAL_SECONDS, LocalCopies
from multipaxos.system.change_table import FILE_NAME, ChangeTable, why_unsupported

KEYS_MAX = 2000
"""If more keys change at once, all copies are outdated, which takes no time."""


class CopyReporter:
    """Keeps the table of *replica*, once copies are allowed. *run* runs an event of the replica."""

    def __init__(
        self,
        replica: LocalCopies,
        directory: Path,
        clock: Scheduler,
        run: Callable[[Callable[[], None]], None],
    ) -> None:
        self._replica = replica
        self._directory = directory
        self._clock = clock
        self._run = run
        self._table: ChangeTable | None = None
        self._is_supported = why_unsupported() is None
        self._error = ""
        self._renewal = Timeout()

    def poll(self) -> None:
        """Renew the leases, and go on doing so for as long as a process wants copies."""
        if not self._replica.copied_databases:
            return
        if self._is_supported:
            self._create_table_if_missing()
        if self._table is not None and self._table.is_wanted:
            self._renewal.set(self._clock, RENEWAL_SECONDS, self.poll)
            self._run(self._replica.request_copy_leases)

    def _create_table_if_missing(self) -> None:
        try:
            if self._table is None or not (self._directory / FILE_NAME).exists():
                new_table = ChangeTable.create(self._directory, self._replica.copied_databases)
                if self._table is not None:
                    self._table.outdate_all(databases=())  # Processes may still have it open.
                self._table = new_table
        except OSError as error:
            self._error = str(error)
        else:
            self._error = ""

    def stop(self) -> None:
        """Renew no further lease."""
        self._renewal.cancel()

    def write(self, report: CopyReport) -> None:
        """Write *report* into the table."""
        assert self._table is not None, "only poll makes the server a holder"
        if report.changed_keys is None or len(report.changed_keys) > KEYS_MAX:
            self._table.outdate_all(report.databases)
        else:
            keys = map(split_qualified_key, report.changed_keys)
            self._table.outdate(bytes_of(key) for number, key in keys if number in report.databases)
        self._table.set_usable_until(report.usable_until)

    def status(self) -> CopiesStatus:
        """Return the databases that may have copies, and what keeps this server from using them."""
        problem = ""
        if self._error:
            problem = f"cannot create its table: {self._error}"
        elif uids := self._replica.peers_without_grant():
            problem = f"gets no lease from {', '.join(uids)}"
        return CopiesStatus(
            databases=sorted(self._replica.copied_databases),
            has_table=self._table is not None,
            problem=problem,
        )
