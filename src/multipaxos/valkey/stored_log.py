"""
Reads and writes the log and the snapshot in the cluster.

Every write is a transaction that replaces the head, on condition that the head is still what this
keeper last wrote. That one rule gives the log its order, ends a term when another begins, and makes
it safe to repeat a write whose outcome is unknown.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Any, TypeAlias, TypeVar

import msgspec

from multipaxos.client import (
    AsyncValue,
    AuthenticationError,
    ClientError,
    ClosedError,
    CommandError,
    RefusedError,
)
from multipaxos.front_end.log import Log
from multipaxos.valkey.errors import (
    DamagedError,
    FencedError,
    ForeignHeadError,
    FullError,
    KeeperError,
)
from multipaxos.valkey.records import (
    Head,
    Keys,
    Piece,
    Position,
    Report,
    cost_of,
    decode_head,
    decode_report,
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
KEYS_PER_CALL = 500
PROBE_BYTES = 64 * 1024
"""The cluster counts as full until this much fits below its quota."""
USES_RESERVE = ("EX", 100 * 365 * 24 * 3600)
"""Only keys with an expiry may use the reserve beyond the quota. This one is a century away."""
SPARE_BYTES = 128 * 1024
"""The size of the spare key. When the reserve is used up too, a write shrinks it to make room."""
FENCES_BYTES = SPARE_BYTES // 4
"""This much of the spare key is only for new terms, and for the head."""
REPORT_SECONDS = 4
"""A keeper's report expires after this time."""


class StoredLog:
    """The keys of one Valkey. A call waits for as long as the cluster does not answer."""

    def __init__(self, connect: Callable[[], Awaitable[AsyncValue]], name: str, log: Log) -> None:
        """Use the client that *connect* returns, and a new one whenever a login is refused."""
        self.name, self.keys = name, Keys(name)
        self.trouble = ""
        """Why the last call has failed; empty if it has succeeded."""
        self.is_at_quota = False
        """Whether the cluster has refused a write for its quota, so that we use the reserve."""
        self.spare_bytes = 0
        """The size of the spare key, as far as this keeper knows."""
        self.overflows = 0
        """How many terms have ended for lack of room, since the cluster last had some."""
        self.was_ours = False
        """Whether a valid head was read in this chain. A foreign one then counts as deleted."""
        self._connecting = asyncio.Lock()
        self._connect, self._log = connect, log
        self._store: AsyncValue | None = None

    async def head(self) -> Head | None:
        """Return the head; None if this Valkey has never been stored."""
        return (await self._read())[0]

    async def status(self) -> dict[str, Any]:
        """Return the status of a server."""
        return await self._ask(lambda store, limit: store.status(timeout_seconds=limit))

    async def chain(self) -> str:
        """Return the chain that our reads come from. A status may be another server's."""
        return (await self._ask(lambda store, _: store._member_list())).chain  # noqa: SLF001

    async def get(self, *keys: bytes) -> list[Any]:
        """Return the values of some *keys*."""
        return [*await self._ask(lambda store, limit: store.get_many(*keys, timeout_seconds=limit))]

    async def has_all(self, keys: Sequence[bytes]) -> bool:
        """Tell whether all these *keys* exist."""
        found = await self._ask(lambda store, limit: store.exists(*keys, timeout_seconds=limit))
        return found == len(keys)

    async def note(self, key: bytes, value: bytes, *options: str | int) -> None:
        """Write a key that is no part of the log, if there is room."""
        with suppress(FullError):
            await self._ask(
                lambda store, limit: store.transaction(
                    {}, ("SET", key, value, *options), timeout_seconds=limit
                )
            )

    async def exchange_reports(self, own: Report) -> list[Report]:
        """Store our *own* report, and return all. Of two that take one free key, one moves on."""
        reports = [*map(decode_report, await self.get(*self.keys.reports))]
        addresses = [report.address if report else None for report in reports]
        if (wanted := own.address if own.address in addresses else None) in addresses:
            key = self.keys.reports[addresses.index(wanted)]
            await self.note(key, msgspec.json.encode(own), "EX", REPORT_SECONDS)
        return [*filter(None, reports)]

    async def parts(self, head: Head) -> AsyncIterator[bytes]:
        """Yield the parts of the snapshot that *head* names."""
        for number in head.parts.live:
            now, (part,) = await self._read(self.keys.part(number))
            if now is None or (now.snapshot, now.parts.live) != (head.snapshot, head.parts.live):
                raise KeeperError("the snapshot was replaced while it was being read")
            if part is None:
                raise DamagedError(f"the key {self.keys.part(number).decode()} is missing")
            yield part

    async def read_on(self, position: Position, head: Head) -> tuple[bytes, Position]:
        """Return some of the stream between *position* and the end of *head*, and where it ends."""
        numbers = range(position.piece, head.pieces.end)
        fitting = len(numbers) * READ_BYTES // max(1, head.offset - position.offset)
        numbers = numbers[: min(max(1, fitting), PIECES_PER_READ_MAX)]
        now, values = await self._read(*map(self.keys.piece, numbers))
        if None in values:
            count = values.index(None)
            if not count:
                kind = DamagedError if now and numbers[0] in now.pieces.live else KeeperError
                raise kind("the log that it needs next is gone")
            numbers, values = numbers[:count], values[:count]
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
            is_done = await self._transact_with_reserve(expected, writes)
        except FullError:
            is_vital = old is None or old.term != new.term or not commands
            is_done = await self._transact_with_spare(expected, writes, is_vital=is_vital)
        # If the condition has failed, an earlier try of this very write may have succeeded.
        if not is_done and await self.head() != new:
            raise FencedError("another keeper has taken over, or the cluster was restored")

    async def probe_quota(self) -> None:
        """Find out whether there is room below the quota again."""
        key, filler = self.keys.probe, b"." * PROBE_BYTES
        with suppress(FullError):
            await self._ask(lambda store, limit: store.set(key, filler, timeout_seconds=limit))
            await self._ask(lambda store, limit: store.delete(key, timeout_seconds=limit))
            self.is_at_quota, self.overflows = False, 0

    async def close(self) -> None:
        """Close the client; the next call makes a new one."""
        store, self._store = self._store, None
        if store is not None:
            await store.close()

    async def _read(self, *keys: bytes) -> tuple[Head | None, list[Any]]:
        text, *values = await self.get(self.keys.head, *keys)
        try:
            head = decode_head(text, self.keys.head)
        except ForeignHeadError:
            if self.was_ours:
                return None, values
            raise
        self.was_ours |= head is not None
        return head, values

    async def _transact_with_reserve(
        self, expected: dict[bytes, Any], writes: Sequence[Command]
    ) -> bool:
        """Write below the quota if there may be room, and otherwise into the reserve."""
        if not self.is_at_quota:
            with suppress(FullError):
                return await self._transact(expected, writes)
            self.is_at_quota = True
        expiring = [(*one, *USES_RESERVE) if one[0] == "SET" else one for one in writes]
        return await self._transact(expected, expiring)

    async def _transact_with_spare(
        self, expected: dict[bytes, Any], writes: Sequence[Command], *, is_vital: bool
    ) -> bool:
        """Shrink the spare key by as much as is added: the cluster refuses only growth."""
        *added, head = (len(one[2]) for one in writes if one[0] == "SET")  # type: ignore[arg-type]
        growth = sum(added) + max(0, head - len(expected[self.keys.head] or b"")) + 3
        self.spare_bytes = len((await self.get(self.keys.spare))[0] or b"")
        left = self.spare_bytes - cost_of(growth, keys=len(added))
        if left < (0 if is_vital else FENCES_BYTES):
            raise FullError
        is_done = await self._transact(expected, [("SET", self.keys.spare, b"." * left), *writes])
        self.spare_bytes = left
        return is_done

    async def _transact(self, expected: dict[bytes, Any], commands: Sequence[Command]) -> bool:
        results = await self._ask(
            lambda store, limit: store.transaction(expected, *commands, timeout_seconds=limit)
        )
        return results is not None

    async def _ask(self, call: Callable[[AsyncValue, float], Awaitable[A]]) -> A:
        """Repeat *call*, with a client and a timeout, until it succeeds. Raises FullError."""
        seconds = FIRST_TRY_SECONDS
        while True:
            pause = RETRY_PAUSE_SECONDS
            try:
                result = await call(self._store or await self._connected(), seconds)
            except ClosedError:
                pass  # We have closed that client ourselves.
            except ClientError as error:
                if _is_out_of_room(error):
                    self._note_trouble("")
                    raise FullError from error
                if isinstance(error, AuthenticationError):
                    await self.close()
                    pause = FIRST_TRY_SECONDS / 2
                self._note_trouble(str(error))
            else:
                self._note_trouble("")
                return result
            seconds = min(2 * seconds, TRY_SECONDS_MAX)
            await asyncio.sleep(pause)

    async def _connected(self) -> AsyncValue:
        async with self._connecting:
            self._store = self._store or await self._connect()
            return self._store

    def _note_trouble(self, trouble: str) -> None:
        if trouble and not self.trouble:
            self._log.alert("cluster lost", f"cannot use the cluster, and keeps trying: {trouble}")
        elif self.trouble and not trouble:
            self._log.note("cluster found", "can use the cluster again")
        self.trouble = trouble


def _is_out_of_room(error: ClientError) -> bool:
    if isinstance(error, RefusedError):
        return error.code == "NO_MEMORY"
    return isinstance(error, CommandError) and str(error).startswith("OOM")
