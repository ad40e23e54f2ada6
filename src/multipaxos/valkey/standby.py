"""A standby: keeps its Valkey equal to the log, and takes over when the primary falls silent."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress

from msgspec.structs import replace

from multipaxos.valkey.child import Valkey
from multipaxos.valkey.errors import FencedError, KeeperError
from multipaxos.valkey.records import Head, Position, Primary, Snapshot
from multipaxos.valkey.stored_log import StoredLog, Term

POLL_SECONDS = 0.1
SILENCE_SECONDS = 2.0
"""A standby takes over when the head has not changed for this long."""
EMPTY_RDB = b"REDIS0009\xff" + bytes(8)
"""The version, the end mark, and the checksum that stands for none."""


class Silence:
    """Measures for how long the head has not changed, although the cluster has answered."""

    def __init__(self, limit_seconds: float) -> None:
        self._limit_seconds = limit_seconds
        self._head: Head | None = None
        self._seconds = 0.0
        self._seen_at = 0.0

    def is_vacant(self, head: Head) -> bool:
        """Take the *head* that was just read, and tell whether the primary seems to be gone."""
        now = asyncio.get_running_loop().time()
        # While the cluster does not answer us, it may not answer the primary either. So a long
        # time between two reads counts only a little.
        passed = min(now - self._seen_at, 3 * POLL_SECONDS)
        self._seconds = self._seconds + passed if head == self._head else 0.0
        self._head, self._seen_at = head, now
        has_resigned = head.primary is None and head.snapshot is not None
        return has_resigned or self._seconds >= self._limit_seconds


class Standby:
    """Feeds the *stored* log to *valkey*, which has just been started."""

    def __init__(self, stored: StoredLog, valkey: Valkey) -> None:
        self.stored, self.valkey = stored, valkey
        self.is_ready = False
        """Whether Valkey has caught up with the log once."""

    async def follow(self, candidate: Primary) -> Term:
        """Follow the log until this keeper can begin a term, in which it is *candidate*."""
        first = await self._first_head()
        snapshot = first.snapshot
        assert snapshot is not None
        await self.valkey.load(self.stored.parts(first), size=snapshot.size, offset=snapshot.offset)
        position, silence = snapshot.log_start, Silence(SILENCE_SECONDS)
        while True:
            if (head := await self.stored.head()) is None:
                raise KeeperError("its keys were deleted from the cluster")
            is_vacant = silence.is_vacant(head)
            while position != head.end:
                position = await self._feed(position, head, snapshot)
            # While Valkey applies a long command or loads the snapshot, a quicker standby may win.
            if await self.valkey.applied_offset() == head.offset:
                self.is_ready = True
                if is_vacant:
                    primary = replace(candidate, is_protected=await self.valkey.is_protected())
                    with suppress(FencedError):
                        return await Term.begin(self.stored, head, primary)
            await asyncio.sleep(POLL_SECONDS)

    async def _feed(self, position: Position, head: Head, snapshot: Snapshot) -> Position:
        stream, after = await self.stored.read_on(position, head)
        in_snapshot = max(0, snapshot.offset - position.offset)
        await self.valkey.feed(stream[in_snapshot:])
        return after

    async def _first_head(self) -> Head:
        """Return a head that has a snapshot. If nobody stores a first one, store an empty one."""
        silence = Silence(SILENCE_SECONDS)
        while True:
            head = await self.stored.head()
            if head is not None and head.snapshot is not None:
                return head
            if head is None or silence.is_vacant(head):
                with suppress(FencedError):
                    await found(self.stored, head, _only(EMPTY_RDB))
            else:
                await asyncio.sleep(POLL_SECONDS)


async def found(stored: StoredLog, seen: Head | None, parts: AsyncIterator[bytes]) -> None:
    """Store the first snapshot, in a term without a primary. *seen* is a head that has none."""
    assert seen is None or seen.snapshot is None, "this would replace data"
    term, size = await Term.begin(stored, seen, None), 0
    try:
        async for part in parts:
            await term.add_part(part)
            size += len(part)
    except KeeperError:
        await term.abandon_snapshot()
        raise
    await term.complete_snapshot(Snapshot(size=size, offset=0, log_start=term.head.end))


async def _only(part: bytes) -> AsyncIterator[bytes]:
    yield part
