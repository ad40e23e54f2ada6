"""
Keeps the stored data bounded: replaces the log by new snapshots, and stops growth before the quota.

A write that Valkey has applied can no longer be refused. So Valkey is told to refuse growth while
there is still room for deletions, and for one more snapshot beside the old one. That room is the
half of the cluster's reserve that keys with an expiry may use, which is at least half the quota.
"""

import asyncio
from collections import Counter
from contextlib import aclosing
from math import inf
from typing import NoReturn

from multipaxos.front_end.log import Log
from multipaxos.valkey.child import Valkey
from multipaxos.valkey.errors import FullError, ValkeyError
from multipaxos.valkey.records import CHUNK_BYTES, Snapshot, cost_of
from multipaxos.valkey.stored_log import Term
from multipaxos.valkey.tasks import until_one_ends

LOG_BYTES_MIN = 8 * 2**20
"""A log is replaced when it is larger than its snapshot, and than this."""
QUOTA_SHARE = 0.45
"""The share of the quota that a snapshot and its log may take."""
PEAK_SHARE = 1.4
"""The share that they may take together with the next snapshot."""
CHECK_SECONDS = 0.05
QUOTA_SECONDS = 1.0
"""How often the cluster is asked for its quota."""
GRACE_SECONDS = 1.0
"""Obsolete pieces stay this long, for the standbys that have yet to read them."""


class Snapshots:
    """Watches the size of what one *term* stores."""

    def __init__(self, term: Term, valkey: Valkey, log: Log, counts: Counter[str]) -> None:
        """Take snapshots of *valkey*, and add them to the *counts* for the metrics."""
        self.term, self.valkey = term, valkey
        self.is_full = False
        """Whether Valkey refuses writes that need more memory."""
        self._log, self._counts = log, counts
        self._quota_bytes = inf
        self._is_oversized = False
        """Whether the last snapshot did not fit. A short command, such as COPY, can add much."""
        self._tried_at = -1
        """The end of the log when the last snapshot began."""

    @property
    def room_bytes(self) -> float:
        """How much more may be stored; negative if there is too much."""
        if self.term.stored.is_at_quota or self._is_oversized:
            return -1
        head = self.term.head
        return QUOTA_SHARE * self._quota_bytes - head.snapshot_cost - head.log_cost

    async def prepare(self) -> None:
        """Apply the quota, before the first client comes."""
        await self._read_quota()
        await self._limit_growth()

    async def run(self) -> None:
        """Work until a KeeperError ends the term."""
        await until_one_ends(self._renew(), self._watch_room(), self._watch_quota())

    def _is_due(self) -> bool:
        head = self.term.head
        assert head.snapshot is not None
        has_news = head.offset > max(head.snapshot.log_start.offset, self._tried_at)
        # The less room there is, the more often the log must give its share back.
        limit = min(max(head.snapshot_cost, LOG_BYTES_MIN), self.room_bytes)
        return has_news and head.log_cost > limit

    async def _renew(self) -> NoReturn:
        while True:
            await asyncio.sleep(GRACE_SECONDS)
            await self.term.delete_obsolete()
            while not self._is_due():
                await asyncio.sleep(CHECK_SECONDS)
            try:
                await self._store_snapshot()
            except (FullError, ValkeyError) as error:
                self._is_oversized = isinstance(error, FullError)
                self._counts["failed_snapshots"] += 1
                self._log.alert("snapshot failed", f"cannot store a new snapshot: {error}")
                await self.term.abandon_snapshot()

    async def _store_snapshot(self) -> None:
        term, before = self.term, self.term.head
        async with aclosing(await self.valkey.dump()) as dump:
            if dump.offset < before.offset:
                # The writes between that file and the start of the new log would be lost.
                raise ValkeyError("Valkey has offered an older file, which a client had asked for")
            self._tried_at = before.offset
            cost = cost_of(dump.size, keys=dump.size // CHUNK_BYTES + 1)
            if cost + before.snapshot_cost + before.log_cost > PEAK_SHARE * self._quota_bytes:
                raise FullError(f"its {dump.size:,} bytes do not fit into the cluster's quota")
            async for part in dump.parts():
                await term.add_part(part)
        while term.head.offset < dump.offset:
            await asyncio.sleep(CHECK_SECONDS)
        snapshot = Snapshot(size=dump.size, offset=dump.offset, log_start=before.end)
        await term.complete_snapshot(snapshot)
        self._is_oversized = False
        self._counts["snapshots"] += 1
        self._log.note("snapshot", f"has stored a snapshot of {dump.size:,} bytes", size=dump.size)

    async def _watch_room(self) -> NoReturn:
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            await self._limit_growth()

    async def _limit_growth(self) -> None:
        was_full, self.is_full = self.is_full, self.room_bytes < 0
        if self.is_full or was_full:
            await self.valkey.refuse_growth(is_full=self.is_full)
        if self.is_full and not was_full:
            self._log.alert(
                "full",
                "is at the cluster's quota, so writes that need more memory get OOM: delete keys, "
                "or raise it with 'multipaxos rules set quota_mib'",
            )
        elif was_full and not self.is_full:
            self._log.note("room", "is below the cluster's quota again")

    async def _watch_quota(self) -> NoReturn:
        while True:
            await asyncio.sleep(QUOTA_SECONDS)
            await self._read_quota()

    async def _read_quota(self) -> None:
        stored, before = self.term.stored, self._quota_bytes
        self._quota_bytes = await stored.quota_bytes() or inf
        if self._quota_bytes > before:
            self._tried_at = -1
        if stored.is_at_quota:
            await stored.probe_quota()
