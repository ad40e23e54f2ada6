"""A standby: keeps its Valkey equal to the log, and takes over when the primary falls silent."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from io import BytesIO

from msgspec.structs import replace

from multipaxos.valkey.control import Valkey
from multipaxos.valkey.errors import FencedError, KeeperError
from multipaxos.valkey.records import EMPTY_RDB, SILENCE_SECONDS, Head, Position, Primary, Snapshot
from multipaxos.valkey.replication import RdbFile
from multipaxos.valkey.rescue import DELETED
from multipaxos.valkey.stored_log import StoredLog
from multipaxos.valkey.term import Term
from multipaxos.valkey.witness import POLL_SECONDS, Silence, Witness


class Standby:
    """Feeds the *stored* log to *valkey*, which has just been started."""

    def __init__(self, stored: StoredLog, valkey: Valkey, witness: Witness) -> None:
        self.stored, self.valkey, self._witness = stored, valkey, witness
        self.head: Head | None = None
        """The head up to which Valkey is being fed."""
        self.applied_offset = -1
        """How far Valkey is known to have applied the log; -1 while it loads the snapshot."""
        self.is_ready = False
        """Whether Valkey has caught up with the log once."""

    async def follow(self, candidate: Primary, *, on_ready: Callable[[Head], None]) -> Term:
        """
        Follow the log until this keeper can begin a term, in which it is *candidate*.

        *on_ready* gets the head with which Valkey first catches up.
        """
        self.head = first = await self._first_head()
        snapshot = first.snapshot
        assert snapshot is not None
        await self.valkey.load(self.stored.parts(first), size=snapshot.size, offset=snapshot.offset)
        position, silence = snapshot.log_start, Silence(SILENCE_SECONDS)
        while True:
            if (head := await self._look()) is None:
                raise KeeperError("the restored cluster does not have this Valkey")
            self.head = head
            is_vacant = silence.is_vacant(head)
            while position != head.end:
                position = await self._feed(position, head, snapshot)
            # While Valkey applies a long command or loads the snapshot, a quicker standby may win.
            self.applied_offset = await self.valkey.applied_offset()
            if self.applied_offset == head.offset:
                if not self.is_ready:
                    on_ready(head)
                self.is_ready = True
                if is_vacant and self._witness.are_old_leases_over:
                    primary = replace(candidate, is_protected=await self.valkey.is_protected())
                    with suppress(FencedError):
                        return await Term.begin(self.stored, head, primary)
            await asyncio.sleep(POLL_SECONDS)

    async def _look(self) -> Head | None:
        head = await self._witness.look()
        if self._witness.is_erased:
            raise KeeperError(DELETED)
        return head

    async def _feed(self, position: Position, head: Head, snapshot: Snapshot) -> Position:
        stream, after = await self.stored.read_on(position, head)
        in_snapshot = max(0, snapshot.offset - position.offset)
        await self.valkey.feed(stream[in_snapshot:])
        return after

    async def _first_head(self) -> Head:
        """Return a head that has a snapshot. If nobody stores a first one, store an empty one."""
        silence = Silence(SILENCE_SECONDS)
        while True:
            head = await self._look()
            if head is not None and head.snapshot is not None:
                return head
            if head is None or silence.is_vacant(head):
                with suppress(FencedError):
                    term = await Term.begin(self.stored, head, None)
                    await term.replace_all(RdbFile(BytesIO(EMPTY_RDB), len(EMPTY_RDB)))
            else:
                await asyncio.sleep(POLL_SECONDS)
