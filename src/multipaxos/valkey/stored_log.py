"""
Reads and writes a Valkey's log and snapshot in the cluster, for its keeper.

In the head's lists of chunks, ``live`` is the range of chunk numbers in use.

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
    AuthenticationError,
    ClientError,
    ClosedError,
    CommandError,
    RefusedError,
)
from multipaxos.front_end.log import Log
from multipaxos.server_status import ServerStatus
from multipaxos.stores.async_store import AsyncStore
from multipaxos.valkey.errors import (
    ClusterFullError,
    FencedError,
    ForeignHeadError,
    KeeperError,
    MissingKeyError,
)
from multipaxos.valkey.stored_format import (
    KeeperReport,
    LogChunk,
    LogHead,
    LogPosition,
    StorageKeys,
    decode_head,
    decode_report,
    encode_head,
    quota_cost,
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
CHUNKS_PER_READ_MAX = 64
READ_BYTES = 2**20
"""A read asks for fewer chunks if their estimated total size would exceed this."""
KEYS_PER_CALL = 500
PROBE_BYTES = 64 * 1024
"""The cluster counts as full until this much fits below its quota."""
RESERVE_TTL_OPTION = ("EX", 100 * 365 * 24 * 3600)
"""Only keys with a TTL may use the reserve space beyond the quota. This TTL is a century."""
BALLAST_BYTES = 128 * 1024
"""The size of the ballast key. When the reserve is used up too, writes shrink it to free space."""
FENCING_BALLAST_BYTES = BALLAST_BYTES // 4
"""This much of the ballast is only for beginning a term, and for writes of the head alone."""
REPORT_TTL_SECONDS = 4
"""A keeper's status report expires after this time."""


class StoredLog:
    """The keys of one Valkey. A call waits for as long as the cluster does not answer."""

    def __init__(self, connect: Callable[[], Awaitable[AsyncStore]], name: str, log: Log) -> None:
        """Get a cluster client from *connect*, and a new client whenever a login is refused."""
        self.name = name
        self.keys = StorageKeys(name)
        self.last_error = ""
        """Why the last call has failed; empty if it has succeeded."""
        self.is_at_quota = False
        """Whether the cluster has refused a write for its quota, so that we use the reserve."""
        self.ballast_bytes = 0
        """The size of the ballast key, as far as this keeper knows."""
        self.overflows = 0
        """How many terms have ended for lack of space, since the cluster was last below quota."""
        self.has_seen_valid_head = False
        """Whether a valid head was read in this chain. An invalid head then counts as deleted."""
        self._connecting = asyncio.Lock()
        self._connect = connect
        self._log = log
        self._store: AsyncStore | None = None

    async def head(self) -> LogHead | None:
        """Return the head; None if this Valkey has never been stored."""
        head, _ = await self._read_with_head()
        return head

    async def status(self) -> ServerStatus:
        """Return the status of a server."""
        fields = await self._call_with_retries(
            lambda store, timeout: store.status(timeout_seconds=timeout)
        )
        return ServerStatus.from_dict(fields)

    async def chain(self) -> str:
        """Return the chain that our reads come from. A status may be another server's."""
        member_list = await self._call_with_retries(lambda store, _: store._member_list())  # noqa: SLF001
        return member_list.chain

    async def get(self, *keys: bytes) -> list[Any]:
        """Return the values of some *keys*."""
        values = await self._call_with_retries(
            lambda store, timeout: store.get_many(*keys, timeout_seconds=timeout)
        )
        return list(values)

    async def has_all(self, keys: Sequence[bytes]) -> bool:
        """Return whether all these *keys* exist."""
        count = await self._call_with_retries(
            lambda store, timeout: store.exists(*keys, timeout_seconds=timeout)
        )
        return count == len(keys)

    async def set_if_space(self, key: bytes, value: bytes, *options: str | int) -> None:
        """Write a key outside the log, unless the cluster is full."""
        with suppress(ClusterFullError):
            await self._call_with_retries(
                lambda store, timeout: store.transaction(
                    {}, ("SET", key, value, *options), timeout_seconds=timeout
                )
            )

    async def exchange_reports(self, own_report: KeeperReport) -> list[KeeperReport]:
        """Store *own_report*, and return the reports of all keepers."""
        reports = [*map(decode_report, await self.get(*self.keys.reports))]
        addresses = [report.address if report else None for report in reports]
        # Use our own slot, or else the first free one. If two keepers take the same slot, the
        # keeper whose report was overwritten takes another slot next time.
        slot_owner = own_report.address if own_report.address in addresses else None
        if slot_owner in addresses:
            key = self.keys.reports[addresses.index(slot_owner)]
            await self.set_if_space(key, msgspec.json.encode(own_report), "EX", REPORT_TTL_SECONDS)
        return [*filter(None, reports)]

    async def snapshot_chunks(self, head: LogHead) -> AsyncIterator[bytes]:
        """Yield the chunks of the snapshot that *head* names."""
        for number in head.parts.live:
            key = self.keys.snapshot_chunk(number)
            current_head, (chunk,) = await self._read_with_head(key)
            if (
                current_head is None
                or current_head.snapshot != head.snapshot
                or current_head.parts.live != head.parts.live
            ):
                raise KeeperError("the snapshot was replaced while it was being read")
            if chunk is None:
                raise MissingKeyError(f"the key {key.decode()} is missing")
            yield chunk

    async def read_log(self, position: LogPosition, head: LogHead) -> tuple[bytes, LogPosition]:
        """Return some of the stream between *position* and the end of *head*, and where it ends."""
        numbers = range(position.piece, head.pieces.end)
        chunk_count = len(numbers) * READ_BYTES // max(1, head.offset - position.offset)
        numbers = numbers[: min(max(1, chunk_count), CHUNKS_PER_READ_MAX)]
        current_head, values = await self._read_with_head(*map(self.keys.log_chunk, numbers))
        if None in values:
            count = values.index(None)
            if not count:
                message = "the log that it needs next is gone"
                if current_head and numbers[0] in current_head.pieces.live:
                    raise MissingKeyError(message)
                raise KeeperError(message)
            numbers = numbers[:count]
            values = values[:count]
        chunks = [LogChunk.decode(value) for value in values]
        terms = [position.term, *(chunk.term for chunk in chunks)]
        # A term writes each chunk once, so equal terms mean equal logs (Raft's log matching).
        is_continued = [chunk.previous_term for chunk in chunks] == terms[:-1]
        is_committed = current_head and numbers and numbers.stop <= current_head.pieces.end
        if not (is_committed and is_continued):
            raise KeeperError("the log has gone back, as after a restore of the cluster")
        stream = b"".join(chunk.stream for chunk in chunks)
        offset = position.offset + len(stream)
        return stream, LogPosition(piece=numbers.stop, offset=offset, term=terms[-1])

    async def replace_head(self, old: LogHead | None, new: LogHead, *commands: Command) -> None:
        """
        Run *commands* and write the *new* head atomically, if the head is still *old*.

        Raises FencedError if it is not, and ClusterFullError if there is no space.
        """
        expected = {self.keys.head: encode_head(old)}
        writes = [*commands, ("SET", self.keys.head, encode_head(new) or b"")]
        try:
            is_done = await self._transact_with_reserve(expected, writes)
        except ClusterFullError:
            is_vital = old is None or old.term != new.term or not commands
            is_done = await self._transact_with_ballast(expected, writes, is_vital=is_vital)
        # If the condition has failed, an earlier try of this very write may have succeeded.
        if not is_done and await self.head() != new:
            raise FencedError("another keeper has taken over, or the cluster was restored")

    async def probe_quota(self) -> None:
        """Check whether there is space below the quota again."""
        key = self.keys.probe
        filler = b"." * PROBE_BYTES
        with suppress(ClusterFullError):
            await self._call_with_retries(
                lambda store, timeout: store.set(key, filler, timeout_seconds=timeout)
            )
            await self._call_with_retries(
                lambda store, timeout: store.delete(key, timeout_seconds=timeout)
            )
            self.is_at_quota = False
            self.overflows = 0

    async def close(self) -> None:
        """Close the client; the next call makes a new one."""
        store = self._store
        self._store = None
        if store is not None:
            await store.close()

    async def _read_with_head(self, *keys: bytes) -> tuple[LogHead | None, list[Any]]:
        raw_head, *values = await self.get(self.keys.head, *keys)
        try:
            head = decode_head(raw_head, self.keys.head)
        except ForeignHeadError:
            if self.has_seen_valid_head:
                return None, values
            raise
        self.has_seen_valid_head |= head is not None
        return head, values

    async def _transact_with_reserve(
        self, expected: dict[bytes, Any], writes: Sequence[Command]
    ) -> bool:
        """Write below the quota if there may be space, and otherwise into the reserve."""
        if not self.is_at_quota:
            with suppress(ClusterFullError):
                return await self._transact(expected, writes)
            self.is_at_quota = True
        expiring = list(writes)
        for index, write in enumerate(writes):
            if write[0] == "SET":
                expiring[index] = (*write, *RESERVE_TTL_OPTION)
        return await self._transact(expected, expiring)

    async def _transact_with_ballast(
        self, expected: dict[bytes, Any], writes: Sequence[Command], *, is_vital: bool
    ) -> bool:
        """Shrink the ballast key by as much as is added: the cluster refuses only growth."""
        *added, head_bytes = (len(write[2]) for write in writes if write[0] == "SET")  # type: ignore[arg-type]
        old_head_bytes = len(expected[self.keys.head] or b"")
        growth = sum(added) + max(0, head_bytes - old_head_bytes) + 3
        (ballast,) = await self.get(self.keys.ballast)
        self.ballast_bytes = len(ballast or b"")
        ballast_left = self.ballast_bytes - quota_cost(growth, keys=len(added))
        ballast_min = 0 if is_vital else FENCING_BALLAST_BYTES
        if ballast_left < ballast_min:
            raise ClusterFullError
        is_done = await self._transact(
            expected, [("SET", self.keys.ballast, b"." * ballast_left), *writes]
        )
        self.ballast_bytes = ballast_left
        return is_done

    async def _transact(self, expected: dict[bytes, Any], commands: Sequence[Command]) -> bool:
        results = await self._call_with_retries(
            lambda store, timeout: store.transaction(expected, *commands, timeout_seconds=timeout)
        )
        return results is not None

    async def _call_with_retries(self, call: Callable[[AsyncStore, float], Awaitable[A]]) -> A:
        """Retry *call*, with a client and a timeout, until it succeeds. Raises ClusterFullError."""
        seconds = FIRST_TRY_SECONDS
        while True:
            pause = RETRY_PAUSE_SECONDS
            try:
                result = await call(self._store or await self._ensure_connected(), seconds)
            except ClosedError:
                pass  # We have closed that client ourselves.
            except ClientError as error:
                if _is_out_of_space(error):
                    self._record_error("")
                    raise ClusterFullError from error
                if isinstance(error, AuthenticationError):
                    await self.close()
                    pause = FIRST_TRY_SECONDS / 2
                self._record_error(str(error))
            else:
                self._record_error("")
                return result
            seconds = min(2 * seconds, TRY_SECONDS_MAX)
            await asyncio.sleep(pause)

    async def _ensure_connected(self) -> AsyncStore:
        async with self._connecting:
            self._store = self._store or await self._connect()
            return self._store

    def _record_error(self, error: str) -> None:
        if error and not self.last_error:
            self._log.warning_event(
                "cluster lost", f"cannot use the cluster, and keeps trying: {error}"
            )
        elif self.last_error and not error:
            self._log.info_event("cluster found", "can use the cluster again")
        self.last_error = error


def _is_out_of_space(error: ClientError) -> bool:
    if isinstance(error, RefusedError):
        return error.code == "NO_MEMORY"
    return isinstance(error, CommandError) and str(error).startswith("OOM")
