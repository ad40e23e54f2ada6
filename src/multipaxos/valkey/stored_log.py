"""
Reads and writes the log and the snapshot in the cluster.

Every write is a transaction that replaces the head, on condition that the head is still what this
keeper last wrote. That one rule gives the log its order, ends a term when another begins, and makes
it safe to repeat a write whose outcome is unknown.
"""

import asyncio
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any, TypeAlias, TypeVar

from msgspec.structs import replace

from multipaxos.client import AsyncValue, AuthenticationError, ClientError, CommandError
from multipaxos.front_end.log import Log
from multipaxos.valkey.errors import FencedError, FullError, KeeperError
from multipaxos.valkey.records import (
    CHUNK_BYTES,
    TERM_LENGTH,
    Head,
    Keys,
    Piece,
    Position,
    Primary,
    Snapshot,
    decode_head,
    encode_head,
)

A = TypeVar("A")
Command: TypeAlias = Sequence[str | bytes | int]

FIRST_TRY_SECONDS = 2.1
"""
The timeout of a call's first try, which the client divides among the servers.

So the primary leaves a frozen server well before a standby would take over.
"""
TRY_SECONDS_MAX = 20.0
RETRY_PAUSE_SECONDS = 0.1
PIECES_PER_READ_MAX = 64
READ_BYTES = 2**20
"""A read asks for fewer pieces if they would be longer than this together, on average."""
KEYS_PER_DELETE = 500
PROBE_BYTES = 64 * 1024
"""The cluster counts as full until this much fits below its quota."""
USES_RESERVE = ("EX", 100 * 365 * 24 * 3600)
"""Only keys with an expiry may use the reserve beyond the quota. This one is a century away."""


class StoredLog:
    """The keys of one Valkey. A call waits for as long as the cluster does not answer."""

    def __init__(self, connect: Callable[[], Awaitable[AsyncValue]], name: str, log: Log) -> None:
        """Use the client that *connect* returns, and a new one whenever a login is refused."""
        self.keys = Keys(name)
        self.trouble = ""
        """Why the last call has failed; empty if it has succeeded."""
        self.is_at_quota = False
        """Whether the cluster has refused a write for its quota, so that we use the reserve."""
        self._connect, self._log = connect, log
        self._store: AsyncValue | None = None

    async def head(self) -> Head | None:
        """Return the head; None if this Valkey has never been stored."""
        return (await self._read())[0]

    async def quota_bytes(self) -> int:
        """Return the cluster's quota; 0 if it has none."""
        rules = await self._ask(lambda store, _: store.rules())
        return rules.get("quota_mib", 0) * 2**20

    async def parts(self, head: Head) -> AsyncIterator[bytes]:
        """Yield the parts of the snapshot that *head* names."""
        for number in head.parts.live:
            now, (part,) = await self._read(self.keys.part(number))
            if now is None or (now.snapshot, now.parts.live) != (head.snapshot, head.parts.live):
                raise KeeperError("the snapshot was replaced while it was being read")
            if part is None:
                raise KeeperError(f"the key {self.keys.part(number).decode()} is missing")
            yield part

    async def read_on(self, position: Position, head: Head) -> tuple[bytes, Position]:
        """Return some of the stream between *position* and the end of *head*, and where it ends."""
        numbers = range(position.piece, head.pieces.end)
        fitting = len(numbers) * READ_BYTES // max(1, head.offset - position.offset)
        numbers = numbers[: min(max(1, fitting), PIECES_PER_READ_MAX)]
        now, values = await self._read(*map(self.keys.piece, numbers))
        if None in values:
            raise KeeperError("the log that it needs next is gone")
        pieces = [Piece.decoded(value) for value in values]
        terms = [position.term, *(piece.term for piece in pieces)]
        # A term writes each piece once, so equal terms mean equal logs (Raft's log matching).
        is_continued = [piece.follows for piece in pieces] == terms[:-1]
        if not (now and numbers and numbers.stop <= now.pieces.end and is_continued):
            raise KeeperError("the log has gone back, as after a restore of the cluster")
        stream = b"".join(piece.stream for piece in pieces)
        offset = position.offset + len(stream)
        return stream, Position(piece=numbers.stop, offset=offset, term=terms[-1])

    async def replace_head(self, old: Head | None, new: Head, *commands: Command) -> None:
        """
        Run *commands* and write the *new* head atomically, if the head is still *old*.

        Raises FencedError if it is not, and FullError if there is no room.
        """
        expected = {self.keys.head: encode_head(old)}
        writes = [*commands, ("SET", self.keys.head, encode_head(new) or b"")]
        try:
            is_done = await self._transact(expected, writes)
        except FullError:
            if self.is_at_quota:
                raise
            self.is_at_quota = True
            is_done = await self._transact(expected, writes)
        # If the condition has failed, an earlier try of this very write may have succeeded.
        if not is_done and await self.head() != new:
            raise FencedError("another keeper has taken over, or the cluster was restored")

    async def probe_quota(self) -> None:
        """Find out whether there is room below the quota again."""
        key, filler = self.keys.probe, b"." * PROBE_BYTES
        with suppress(FullError):
            await self._ask(lambda store, limit: store.set(key, filler, timeout_seconds=limit))
            await self._ask(lambda store, limit: store.delete(key, timeout_seconds=limit))
            self.is_at_quota = False

    async def close(self) -> None:
        """Close the client; the next call makes a new one."""
        store, self._store = self._store, None
        if store is not None:
            await store.close()

    async def _read(self, *keys: bytes) -> tuple[Head | None, list[Any]]:
        head, *values = await self._ask(
            lambda store, limit: store.get_many(self.keys.head, *keys, timeout_seconds=limit)
        )
        return decode_head(head, self.keys.head), values

    async def _transact(self, expected: dict[bytes, Any], commands: Sequence[Command]) -> bool:
        if self.is_at_quota:
            commands = [(*one, *USES_RESERVE) if one[0] == "SET" else one for one in commands]
        results = await self._ask(
            lambda store, limit: store.transaction(expected, *commands, timeout_seconds=limit)
        )
        return results is not None

    async def _ask(self, call: Callable[[AsyncValue, float], Awaitable[A]]) -> A:
        """Repeat *call*, with a client and a timeout, until it succeeds. Raises FullError."""
        seconds = FIRST_TRY_SECONDS
        while True:
            try:
                self._store = self._store or await self._connect()
                result = await call(self._store, seconds)
            except ClientError as error:
                if isinstance(error, CommandError) and str(error).startswith("OOM"):
                    raise FullError("the cluster's quota and its reserve are used up") from error
                if isinstance(error, AuthenticationError):
                    await self.close()
                self._note_trouble(str(error))
            else:
                self._note_trouble("")
                return result
            seconds = min(2 * seconds, TRY_SECONDS_MAX)
            await asyncio.sleep(RETRY_PAUSE_SECONDS if self._store else FIRST_TRY_SECONDS / 2)

    def _note_trouble(self, trouble: str) -> None:
        if trouble and not self.trouble:
            self._log.alert("cluster lost", f"cannot use the cluster, and keeps trying: {trouble}")
        elif self.trouble and not trouble:
            self._log.note("cluster found", "can use the cluster again")
        self.trouble = trouble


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
        known = self.head
        head = await self.stored.head()
        if head is None or head.term != known.term or head.writes < known.writes:
            raise FencedError("another keeper has taken over, or the cluster was restored")

    async def announce(self, **fields: Any) -> None:
        """Change these *fields* of the head. Even without any, that is a sign of life."""
        async with self._turn:
            await self._write(**fields)

    async def resign(self) -> None:
        """Let a standby take over at once. A write of this term may just have been cancelled."""
        while (head := await self.stored.head()) and head.term == self.head.term and head.primary:
            with suppress(FencedError):
                self.head = head
                await self.announce(primary=None)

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
                    numbers = range(span.oldest, span.first)[:KEYS_PER_DELETE]
                    left = replace(span, oldest=numbers.stop)
                    await self._write(("DEL", *map(key_of, numbers)), **{field: left})

    async def _write(self, *commands: Command, **fields: Any) -> None:
        self._writes += 1
        head = replace(self.head, writes=self._writes, **fields)
        await self.stored.replace_head(self.head, head, *commands)
        self.head, self.written_at = head, asyncio.get_running_loop().time()
