"""
A term: the writes of one primary Valkey to its log in our Paxos cluster, and its lease for reads.

Each write is a compare-and-swap on the head record. Each of its two lists is a range of chunk
numbers: obsolete from ``oldest``, committed from ``first``, and uncommitted from ``end`` up to
``staged``.

Why the lease is safe: a standby ends a term only after it has seen the same head for
FAILOVER_SECONDS, or a head in which the primary has resigned. It cannot have seen a head before the
primary first sent it. So for somewhat less than that time after it sent a write that succeeded, the
primary knows that no other term has begun. It gives up the lease before it resigns. Restoring a
backup or importing an RDB file brings a head that no primary has just written, so a standby then
waits just as long: see ``head_monitor``.
"""

import asyncio
import secrets
from contextlib import suppress
from math import inf
from typing import Any

from msgspec.structs import replace

from multipaxos.system.clock import boot_seconds
from multipaxos.valkey.errors import ClusterFullError, FencedError, KeeperError
from multipaxos.valkey.replication import RdbFile
from multipaxos.valkey.stored_format import (
    CHUNK_BYTES,
    FAILOVER_SECONDS,
    TERM_LENGTH,
    LogChunk,
    LogHead,
    PrimaryEndpoint,
    ValkeySnapshot,
)
from multipaxos.valkey.stored_log import BALLAST_BYTES, KEYS_PER_CALL, Command, StoredLog

LEASE_SECONDS = 0.75 * FAILOVER_SECONDS


class Term:
    """
    The right to write the log, from :meth:`begin` until another term begins.

    Each method raises FencedError once that has happened. Writes run one at a time, in order.
    """

    def __init__(self, stored_log: StoredLog, head: LogHead) -> None:
        """Continue after *head*. Only :meth:`begin` calls this."""
        self.stored_log = stored_log
        self.head = head
        """What this term has last written."""
        self.written_at = asyncio.get_running_loop().time()
        self._writes = head.writes
        """Also counts the writes that have failed, because their earlier tries may still arrive."""
        self._write_lock = asyncio.Lock()
        self.uses_lease = False
        self._sent_at = -inf
        """When the last successful write was first sent, by a clock that counts a suspend."""

    @classmethod
    async def begin(
        cls, stored_log: StoredLog, seen_head: LogHead | None, primary: PrimaryEndpoint | None
    ) -> "Term":
        """Fence off the term of *seen_head* and begin a new term, if the head is unchanged."""
        old = seen_head or LogHead()
        keys = stored_log.keys
        term = secrets.token_hex(TERM_LENGTH // 2)
        head = replace(
            old,
            term=term,
            writes=old.writes + 1,
            primary=primary,
            pieces=old.pieces.abandoned().with_one_more().completed(),
            parts=old.parts.abandoned(),
        )
        leftovers = [
            *map(keys.log_chunk, old.pieces.incomplete),
            *map(keys.snapshot_chunk, old.parts.incomplete),
        ]
        if primary:
            leftovers.append(keys.deletion_notice)  # Written after an accidental deletion.
        fence = ("SET", keys.log_chunk(old.pieces.end), LogChunk(old.term, term, b"").encode())
        # The probe key may be left over from a test for free space.
        await stored_log.replace_head(seen_head, head, ("DEL", keys.probe, *leftovers), fence)
        return cls(stored_log, head)

    async def append(self, chunk: bytes, *, end: int | None) -> None:
        """
        Add a chunk to the log.

        *end* is the offset after *chunk*, if Valkey has reported that offset. Otherwise the chunk
        may end within a command or a transaction, and is committed only with a later chunk.
        """
        assert len(chunk) <= CHUNK_BYTES
        async with self._write_lock:
            head = self.head
            value = LogChunk(head.term, head.term, chunk).encode()
            write = ("SET", self.stored_log.keys.log_chunk(head.pieces.staged), value)
            pieces = head.pieces.with_one_more()
            if end is None:
                await self._write(write, pieces=pieces)
            else:
                await self._write(write, pieces=pieces.completed(), offset=end)

    async def confirm(self) -> None:
        """Check that the term had not ended when this call began."""
        if self.uses_lease and boot_seconds() < self._sent_at + LEASE_SECONDS:
            return
        written_head = self.head
        head = await self.stored_log.head()
        if head is None or head.term != written_head.term or head.writes < written_head.writes:
            raise FencedError("another keeper has taken over, or the cluster was restored")

    async def heartbeat(self) -> None:
        """Rewrite the head, to show the standbys that the primary is alive."""
        async with self._write_lock:
            await self._write()

    async def publish_settings(self, *, is_protected: bool, notifications: str | None) -> None:
        """Put Valkey's protected mode and ``notify-keyspace-events`` into the head, if changed."""
        async with self._write_lock:
            head = self.head
            primary = head.primary and replace(head.primary, is_protected=is_protected)
            if (primary, notifications) != (head.primary, head.notifications):
                await self._write(primary=primary, notifications=notifications)

    async def resign(self) -> None:
        """Let a standby take over at once. A write of this term may just have been cancelled."""
        self.uses_lease = False
        async with self._write_lock:
            while True:
                head = await self.stored_log.head()
                if not (head and head.term == self.head.term and head.primary):
                    return
                with suppress(FencedError):
                    self.head = head
                    await self._write(primary=None)

    async def refill_ballast(self) -> None:
        """Refill the ballast key, which sets space aside for when the cluster is full."""
        stored_log = self.stored_log
        async with self._write_lock:
            with suppress(ClusterFullError):
                await self._write(("SET", stored_log.keys.ballast, b"." * BALLAST_BYTES))
                stored_log.ballast_bytes = BALLAST_BYTES

    async def replace_all(self, file: RdbFile) -> None:
        """Make *file* the snapshot, with no log after it. Only for a term without a primary."""
        try:
            async for chunk in file.chunks():
                await self.add_snapshot_chunk(chunk)
        except KeeperError:
            await self.abandon_snapshot()
            raise
        end = self.head.end
        await self.complete_snapshot(
            ValkeySnapshot(size=file.size, offset=end.offset, log_start=end)
        )

    async def add_snapshot_chunk(self, chunk: bytes) -> None:
        """Stage the next chunk of a new snapshot."""
        async with self._write_lock:
            parts = self.head.parts
            write = ("SET", self.stored_log.keys.snapshot_chunk(parts.staged), chunk)
            await self._write(write, parts=parts.with_one_more())

    async def complete_snapshot(self, snapshot: ValkeySnapshot) -> None:
        """Commit the staged chunks as *snapshot*. The old snapshot and its log become obsolete."""
        async with self._write_lock:
            head = self.head
            assert snapshot.offset <= head.offset, "the snapshot has writes that the log lacks"
            assert snapshot.offset >= snapshot.log_start.offset, "a gap follows the snapshot"
            await self._write(
                snapshot=snapshot,
                parts=replace(head.parts.completed(), first=head.parts.end),
                pieces=replace(head.pieces, first=snapshot.log_start.piece),
            )

    async def abandon_snapshot(self) -> None:
        """Delete the staged chunks of the snapshot."""
        async with self._write_lock:
            parts = self.head.parts
            if keys := [*map(self.stored_log.keys.snapshot_chunk, parts.incomplete)]:
                await self._write(("DEL", *keys), parts=parts.abandoned())

    async def delete_obsolete(self) -> None:
        """Delete the obsolete snapshot and log chunks, in batches."""
        for field, key_of in (
            ("parts", self.stored_log.keys.snapshot_chunk),
            ("pieces", self.stored_log.keys.log_chunk),
        ):
            while getattr(self.head, field).oldest < getattr(self.head, field).first:
                async with self._write_lock:
                    chunks = getattr(self.head, field)
                    numbers = range(chunks.oldest, chunks.first)[:KEYS_PER_CALL]
                    remaining = replace(chunks, oldest=numbers.stop)
                    await self._write(("DEL", *map(key_of, numbers)), **{field: remaining})

    async def _write(self, *commands: Command, **fields: Any) -> None:
        self._writes += 1
        head = replace(self.head, writes=self._writes, **fields)
        sent_at = boot_seconds()
        await self.stored_log.replace_head(self.head, head, *commands)
        self._sent_at = sent_at
        self.head = head
        self.written_at = asyncio.get_running_loop().time()
