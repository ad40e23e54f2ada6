"""
A term: the writes of one primary to the stored log, and its lease for reads.

The lease. A standby ends a term only after it has seen one head for SILENCE_SECONDS, or one that
says that the primary has resigned. It cannot have seen a head before the primary first sent it. So
for somewhat less than that time after it sent a write that succeeded, the primary knows that no
other term has begun. It gives up the lease before it resigns. A restore or an import brings a head
that no primary has just written, so a standby waits as long after those: see ``witness``.
"""

import asyncio
import secrets
from contextlib import suppress
from math import inf
from typing import Any

from msgspec.structs import replace

from multipaxos.system.clock import boot_seconds
from multipaxos.valkey.errors import FencedError, FullError, KeeperError
from multipaxos.valkey.records import (
    CHUNK_BYTES,
    SILENCE_SECONDS,
    TERM_LENGTH,
    Head,
    Piece,
    Primary,
    Snapshot,
)
from multipaxos.valkey.replication import RdbFile
from multipaxos.valkey.stored_log import KEYS_PER_CALL, SPARE_BYTES, Command, StoredLog

LEASE_SECONDS = 0.75 * SILENCE_SECONDS


class Term:
    """
    The right to write the log, from :meth:`begin` until another term begins.

    Each method raises FencedError once that has happened. Writes take turns, in order of arrival.
    """

    def __init__(self, stored: StoredLog, head: Head) -> None:
        """Continue after *head*. Only :meth:`begin` calls this."""
        self.stored = stored
        self.head = head
        """What this term has last written."""
        self.written_at = asyncio.get_running_loop().time()
        self._writes = head.writes
        """Also counts the writes that have failed, because their earlier tries may still arrive."""
        self._turn = asyncio.Lock()
        self.uses_lease = False
        self._sent_at = -inf
        """When the last successful write was first sent, by a clock that counts a suspend."""

    @classmethod
    async def begin(cls, stored: StoredLog, seen: Head | None, primary: Primary | None) -> "Term":
        """End the term of the head that was *seen*, if nothing was written since. This *fences*."""
        old, keys = seen or Head(), stored.keys
        term = secrets.token_hex(TERM_LENGTH // 2)
        head = replace(
            old,
            term=term,
            writes=old.writes + 1,
            primary=primary,
            pieces=old.pieces.abandoned().with_one_more().completed(),
            parts=old.parts.abandoned(),
        )
        leftovers = [*map(keys.piece, old.pieces.incomplete), *map(keys.part, old.parts.incomplete)]
        leftovers += [keys.erased] if primary else []
        fence = ("SET", keys.piece(old.pieces.end), Piece(old.term, term, b"").encoded())
        await stored.replace_head(seen, head, ("DEL", keys.probe, *leftovers), fence)
        return cls(stored, head)

    async def append(self, chunk: bytes, *, end: int | None) -> None:
        """
        Add a piece to the log.

        *end* is the offset after *chunk*, if Valkey has reported that offset. Otherwise the piece
        may end within a command or a transaction, and only counts together with a later one.
        """
        assert len(chunk) <= CHUNK_BYTES
        async with self._turn:
            head = self.head
            value = Piece(head.term, head.term, chunk).encoded()
            write = ("SET", self.stored.keys.piece(head.pieces.staged), value)
            pieces = head.pieces.with_one_more()
            if end is None:
                await self._write(write, pieces=pieces)
            else:
                await self._write(write, pieces=pieces.completed(), offset=end)

    async def confirm(self) -> None:
        """Check that the term had not ended when this call began."""
        if self.uses_lease and boot_seconds() < self._sent_at + LEASE_SECONDS:
            return
        known = self.head
        head = await self.stored.head()
        if head is None or head.term != known.term or head.writes < known.writes:
            raise FencedError("another keeper has taken over, or the cluster was restored")

    async def announce(self) -> None:
        """Write the head, as a sign of life."""
        async with self._turn:
            await self._write()

    async def share(self, *, is_protected: bool, notifications: str | None) -> None:
        """Put these two settings into the head, if they have changed."""
        async with self._turn:
            head = self.head
            primary = head.primary and replace(head.primary, is_protected=is_protected)
            if (primary, notifications) != (head.primary, head.notifications):
                await self._write(primary=primary, notifications=notifications)

    async def resign(self) -> None:
        """Let a standby take over at once. A write of this term may just have been cancelled."""
        self.uses_lease = False
        async with self._turn:
            while (
                (head := await self.stored.head()) and head.term == self.head.term and head.primary
            ):
                with suppress(FencedError):
                    self.head = head
                    await self._write(primary=None)

    async def set_room_aside(self) -> None:
        """Fill up the spare key, if the cluster has room for that."""
        stored = self.stored
        async with self._turn:
            with suppress(FullError):
                await self._write(("SET", stored.keys.spare, b"." * SPARE_BYTES))
                stored.spare_bytes = SPARE_BYTES

    async def replace_all(self, file: RdbFile) -> None:
        """Make *file* the snapshot, with no log after it. Only for a term without a primary."""
        try:
            async for part in file.parts():
                await self.add_part(part)
        except KeeperError:
            await self.abandon_snapshot()
            raise
        end = self.head.end
        await self.complete_snapshot(Snapshot(size=file.size, offset=end.offset, log_start=end))

    async def add_part(self, chunk: bytes) -> None:
        """Stage the next part of a new snapshot."""
        async with self._turn:
            parts = self.head.parts
            write = ("SET", self.stored.keys.part(parts.staged), chunk)
            await self._write(write, parts=parts.with_one_more())

    async def complete_snapshot(self, snapshot: Snapshot) -> None:
        """Make the staged parts the *snapshot*. The one before and its log become obsolete."""
        async with self._turn:
            head = self.head
            assert snapshot.offset <= head.offset, "the snapshot has writes that the log lacks"
            assert snapshot.offset >= snapshot.log_start.offset, "a gap follows the snapshot"
            await self._write(
                snapshot=snapshot,
                parts=replace(head.parts.completed(), first=head.parts.end),
                pieces=replace(head.pieces, first=snapshot.log_start.piece),
            )

    async def abandon_snapshot(self) -> None:
        """Delete the staged parts."""
        async with self._turn:
            parts = self.head.parts
            if keys := [*map(self.stored.keys.part, parts.incomplete)]:
                await self._write(("DEL", *keys), parts=parts.abandoned())

    async def delete_obsolete(self) -> None:
        """Delete the obsolete parts and pieces, a few at a time."""
        for field, key_of in (("parts", self.stored.keys.part), ("pieces", self.stored.keys.piece)):
            while getattr(self.head, field).oldest < getattr(self.head, field).first:
                async with self._turn:
                    span = getattr(self.head, field)
                    numbers = range(span.oldest, span.first)[:KEYS_PER_CALL]
                    left = replace(span, oldest=numbers.stop)
                    await self._write(("DEL", *map(key_of, numbers)), **{field: left})

    async def _write(self, *commands: Command, **fields: Any) -> None:
        self._writes += 1
        head = replace(self.head, writes=self._writes, **fields)
        sent_at = boot_seconds()
        await self.stored.replace_head(self.head, head, *commands)
        self._sent_at = sent_at
        self.head, self.written_at = head, asyncio.get_running_loop().time()
