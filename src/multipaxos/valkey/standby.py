"""
The standby role of a keeper: applies the replicated log to its Valkey.

The standby polls the log's head record, which says how much of the log is committed. It takes over
when the primary stops updating that record.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from io import BytesIO

from msgspec.structs import replace

from multipaxos.valkey.control import Valkey
from multipaxos.valkey.deletion_recovery import KEYS_DELETED
from multipaxos.valkey.errors import FencedError, KeeperError
from multipaxos.valkey.head_monitor import POLL_SECONDS, FailureDetector, HeadMonitor
from multipaxos.valkey.replication import RdbFile
from multipaxos.valkey.stored_format import (
    EMPTY_RDB,
    FAILOVER_SECONDS,
    LogHead,
    LogPosition,
    PrimaryEndpoint,
    ValkeySnapshot,
)
from multipaxos.valkey.stored_log import StoredLog
from multipaxos.valkey.term import Term


class Standby:
    """Feeds *stored_log* to *valkey*, which has just been started."""

    def __init__(self, stored_log: StoredLog, valkey: Valkey, monitor: HeadMonitor) -> None:
        self.stored_log = stored_log
        self.valkey = valkey
        self._monitor = monitor
        self.head: LogHead | None = None
        """The head up to which Valkey is being fed."""
        self.applied_offset = -1
        """How far Valkey is known to have applied the log; -1 while it loads the snapshot."""
        self.is_ready = False
        """Whether Valkey has caught up with the log once."""

    async def follow(
        self, candidate: PrimaryEndpoint, *, on_ready: Callable[[LogHead], None]
    ) -> Term:
        """
        Follow the log until this keeper can begin a term as the primary, at endpoint *candidate*.

        *on_ready* gets the head with which Valkey first catches up.
        """
        self.head = first_head = await self._first_head()
        snapshot = first_head.snapshot
        assert snapshot is not None
        await self.valkey.load(
            self.stored_log.snapshot_chunks(first_head), size=snapshot.size, offset=snapshot.offset
        )
        position = snapshot.log_start
        detector = FailureDetector(FAILOVER_SECONDS)
        while True:
            head = await self._poll_head()
            if head is None:
                raise KeeperError("the restored cluster does not have this Valkey")
            self.head = head
            is_primary_gone = detector.is_primary_gone(head)
            while position != head.end:
                position = await self._feed(position, head, snapshot)
            # While Valkey applies a long command or loads the snapshot, a quicker standby may win.
            self.applied_offset = await self.valkey.applied_offset()
            if self.applied_offset == head.offset:
                if not self.is_ready:
                    on_ready(head)
                self.is_ready = True
                # A primary from before the log was restored or deleted may still have a lease.
                if is_primary_gone and self._monitor.are_old_leases_over:
                    # In protected mode, Valkey admits only local clients.
                    primary = replace(candidate, is_protected=await self.valkey.is_protected())
                    with suppress(FencedError):
                        return await Term.begin(self.stored_log, head, primary)
            await asyncio.sleep(POLL_SECONDS)

    async def _poll_head(self) -> LogHead | None:
        head = await self._monitor.poll()
        if self._monitor.is_erased:
            raise KeeperError(KEYS_DELETED)
        return head

    async def _feed(
        self, position: LogPosition, head: LogHead, snapshot: ValkeySnapshot
    ) -> LogPosition:
        stream, next_position = await self.stored_log.read_log(position, head)
        overlap_bytes = max(0, snapshot.offset - position.offset)
        await self.valkey.feed(stream[overlap_bytes:])
        return next_position

    async def _first_head(self) -> LogHead:
        """Return a head that has a snapshot. If nobody stores a first one, store an empty one."""
        detector = FailureDetector(FAILOVER_SECONDS)
        while True:
            head = await self._poll_head()
            if head is not None and head.snapshot is not None:
                return head
            if head is None or detector.is_primary_gone(head):
                with suppress(FencedError):
                    term = await Term.begin(self.stored_log, head, None)
                    await term.replace_all(RdbFile(BytesIO(EMPTY_RDB), len(EMPTY_RDB)))
            else:
                await asyncio.sleep(POLL_SECONDS)
