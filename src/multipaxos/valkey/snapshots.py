"""
Compacts a Valkey's log in the cluster into snapshots, so that the data stays small and loadable.

A snapshot is due when the log is long, when its replay would be slow, when a standby has failed to
load the data, and when somebody has deleted a chunk. It replaces the log only after a second Valkey
has loaded it. The cost of the snapshot and the log is the bytes that they take of the cluster's
storage quota.
"""

import asyncio
from collections import Counter
from contextlib import aclosing
from math import inf
from tempfile import TemporaryFile
from typing import IO, NoReturn

from multipaxos.front_end.log import Log
from multipaxos.valkey.control import Valkey
from multipaxos.valkey.errors import ClusterFullError, ValkeyError
from multipaxos.valkey.quota_guard import CHECK_SECONDS, QuotaGuard
from multipaxos.valkey.stored_format import (
    CHUNK_BYTES,
    QUOTA_FRACTION_MAX,
    ValkeySnapshot,
    snapshot_quota_cost,
)
from multipaxos.valkey.stored_log import KEYS_PER_CALL
from multipaxos.valkey.tasks import until_one_ends
from multipaxos.valkey.term import Term

LOG_BYTES_MIN = 8 * 2**20
"""A log is replaced when it is larger than its snapshot, and than this."""
REPLAY_SECONDS_MIN = 5.0
"""A log is replaced when its replay would take longer than storing a snapshot, and than this."""
STORED_BYTES_PER_SECOND = 5 * 2**20
PEAK_QUOTA_FRACTION = 2 * QUOTA_FRACTION_MAX
"""The fraction of the quota that a snapshot, its log and the next snapshot may take together."""
GRACE_SECONDS = 1.0
"""Obsolete chunks stay this long, for the standbys that have yet to read them."""
RETRY_SECONDS_MAX = 30.0
REQUEST_BACKOFF = 4
"""Each snapshot for a failing standby waits this many times as long as the one before."""
BACKOFF_RESET_SECONDS = 300.0
"""The backoff is reset when no standby has failed for this long."""


class Snapshotter:
    """Stores snapshots during one primary's *term*."""

    def __init__(
        self, term: Term, valkey: Valkey, quota: QuotaGuard, log: Log, counts: Counter[str]
    ) -> None:
        self._term = term
        self._valkey = valkey
        self._quota = quota
        self._log = log
        self._counts = counts
        self._clock = asyncio.get_running_loop().time
        self._requested_from_chunk: int | None = None
        """A snapshot is due while the current snapshot begins before this chunk number."""
        self._replay_seconds = 0.0
        self._last_overflow = -1, inf
        """The end of the log and the cluster's free bytes, when a snapshot last did not fit."""
        self._standby_failed_at = -inf
        self._granted_at = -inf
        self._request_pause_seconds = 1.0

    @property
    def storing_seconds(self) -> float:
        """An estimate of the time that a snapshot takes."""
        return self._term.head.snapshot_cost / STORED_BYTES_PER_SECOND

    @property
    def has_log(self) -> bool:
        """Whether a new Valkey would have to replay any write."""
        head = self._term.head
        return head.snapshot is None or head.offset > head.snapshot.offset

    async def run(self) -> None:
        """Work until an error ends the term."""
        await until_one_ends(self._snapshot_loop(), self._watch_replay_time(), self._watch_keys())

    async def replace_log(self) -> None:
        """Wait until a snapshot has all writes so far, or one has failed."""
        end = self._term.head.offset
        failures = self._counts["failed_snapshots"]
        self._last_overflow = -1, inf
        while (snapshot := self._term.head.snapshot) and snapshot.offset < end:
            if self._counts["failed_snapshots"] > failures:
                return
            self._request_snapshot()
            await asyncio.sleep(CHECK_SECONDS)

    def request_for_standby(self, address: str) -> None:
        """Request a snapshot, with backoff, because the standby's own settings may be at fault."""
        now = self._clock()
        if now > self._standby_failed_at + BACKOFF_RESET_SECONDS:
            self._request_pause_seconds = 1.0
        self._standby_failed_at = now
        if now >= self._granted_at + self._request_pause_seconds and not self._is_requested():
            self._granted_at = now
            self._request_pause_seconds *= REQUEST_BACKOFF
            message = f"replaces the log, because the standby {address} has failed to apply it"
            self._log.warning_event("standby failed", message, standby=address)
            self._request_snapshot()

    def _request_snapshot(self) -> None:
        self._requested_from_chunk = self._term.head.parts.end

    def _is_requested(self) -> bool:
        return (
            self._requested_from_chunk is not None
            and self._term.head.parts.first < self._requested_from_chunk
        )

    def _is_due(self) -> bool:
        head = self._term.head
        quota = self._quota
        assert head.snapshot is not None
        offset, free_bytes = self._last_overflow
        if head.offset == offset and quota.space.free_bytes < free_bytes + CHUNK_BYTES:
            return False
        # The less space there is, the sooner the log must be compacted.
        limit = min(max(head.snapshot_cost, LOG_BYTES_MIN), quota.free_bytes)
        is_long = head.offset > head.snapshot.log_start.offset and head.log_cost > limit
        is_slow = self._replay_seconds > max(REPLAY_SECONDS_MIN, self.storing_seconds)
        return is_long or (is_slow and self.has_log) or self._is_requested()

    async def _snapshot_loop(self) -> NoReturn:
        pause = GRACE_SECONDS
        while True:
            await asyncio.sleep(pause)
            await self._term.delete_obsolete()
            while not self._is_due():
                await asyncio.sleep(CHECK_SECONDS)
            before = self._term.head.offset, self._quota.space.free_bytes
            try:
                with TemporaryFile() as file:
                    await self._store_snapshot(file)
                self._quota.is_oversized = False
                pause = GRACE_SECONDS
            except ClusterFullError as error:
                self._quota.is_oversized = True
                self._last_overflow = before
                await self._abandon_snapshot(error)
            except (ValkeyError, OSError) as error:
                pause = min(2 * pause, max(RETRY_SECONDS_MAX, self.storing_seconds))
                await self._abandon_snapshot(error)

    async def _abandon_snapshot(self, error: Exception) -> None:
        self._log.warning_event(
            "snapshot failed", f"cannot store a new snapshot, and keeps the log: {error}"
        )
        await self._term.abandon_snapshot()
        self._counts["failed_snapshots"] += 1

    async def _store_snapshot(self, spool: IO[bytes]) -> None:
        term = self._term
        old_head = self._term.head
        replay_seconds = self._replay_seconds
        async with aclosing(await self._valkey.dump()) as dump:
            if dump.offset < old_head.offset:
                # The writes between that file and the start of the new log would be lost.
                raise ValkeyError("Valkey has offered an older file, which a client had asked for")
            cost = snapshot_quota_cost(dump.size)
            stored_cost = old_head.snapshot_cost + old_head.log_cost
            available = PEAK_QUOTA_FRACTION * self._quota.space.limit_bytes - stored_cost
            if cost > max(stored_cost, available):
                raise ClusterFullError(
                    f"its {dump.size:,} bytes do not fit into the cluster's quota"
                )
            file = await dump.save(spool)
        await self._valkey.check_rdb(file)
        async for chunk in file.chunks():
            await term.add_snapshot_chunk(chunk)
        while term.head.offset < dump.offset:
            if self._quota.pause_offset is not None:  # Valkey is refusing all writes.
                raise ClusterFullError
            await asyncio.sleep(CHECK_SECONDS)
        snapshot = ValkeySnapshot(size=dump.size, offset=dump.offset, log_start=old_head.end)
        await term.complete_snapshot(snapshot)
        self._replay_seconds -= replay_seconds
        self._counts["snapshots"] += 1
        self._log.info_event(
            "snapshot", f"has stored a snapshot of {dump.size:,} bytes", size=dump.size
        )

    async def _watch_replay_time(self) -> NoReturn:
        total = 0.0
        while True:
            before = total
            total = await self._valkey.write_seconds()
            if total >= before:
                self._replay_seconds += total - before
            else:  # A client has reset the statistics.
                self._replay_seconds += total
            await asyncio.sleep(1)

    async def _watch_keys(self) -> NoReturn:
        """Check a batch of chunks each second, and request a snapshot if any was deleted."""
        stored_log = self._term.stored_log
        cursors = Counter[str]()
        while True:
            await asyncio.sleep(1)
            head = self._term.head
            keys: list[bytes] = []
            for field, key_of in (
                ("parts", stored_log.keys.snapshot_chunk),
                ("pieces", stored_log.keys.log_chunk),
            ):
                live = getattr(head, field).live
                start = cursors[field] if cursors[field] in live else live.start
                keys += map(key_of, range(start, live.stop)[:KEYS_PER_CALL])
                cursors[field] = start + KEYS_PER_CALL
            is_intact = await stored_log.has_all(keys)
            was_replaced = self._term.head.parts.first != head.parts.first
            if not (is_intact or was_replaced or self._is_requested()):
                self._counts["deletions"] += 1
                self._log.warning_event(
                    "keys deleted", "stores its data again: some of its keys are gone"
                )
                self._request_snapshot()
