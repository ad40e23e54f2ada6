"""
The primary: holds back whatever Valkey sends to clients, until it can no longer be lost.

Why that is safe:

1. The keeper takes the held bytes, and *then* asks Valkey for its replication offset. Valkey
   answers between two commands, so whatever those bytes show was written before that offset.
2. It releases them once the log reaches that offset, and the cluster has confirmed its term. The
   confirmation is an append or a read that was first sent after the bytes were taken.
3. A standby takes over only when it has applied the whole log, by a write that fails if the log has
   changed since. That write ends the old term, so none of its appends or confirmations succeeds
   afterwards.
4. So no client has seen a write that the new primary lacks, and no client reads from the old
   primary once the new one serves. The old primary's Valkey may have writes that never reached the
   log, so its keeper throws it away.

A replay of the log must give the primary's data. ``results`` sees to the few writes that would not.

The log counts only up to offsets that Valkey has reported, so it never ends within a transaction or
a script. No step depends on a clock: timeouts only decide when a standby tries to take over.

Two exceptions have arguments of their own. An optional lease (``term``) confirms a read by the
clock. And while the cluster has no room at all, expired keys are not logged (``room``).

This is the output commit of Remus (Cully et al., NSDI 2008). docs/valkey.md lists the changes that
Valkey does not replicate, and that the argument therefore does not cover.
"""

import asyncio
from collections.abc import Callable
from typing import NoReturn, TypeAlias

from multipaxos.valkey.control import Valkey
from multipaxos.valkey.errors import ClusterFullError, KeeperError
from multipaxos.valkey.quota_guard import QuotaGuard
from multipaxos.valkey.replication import ReplicationStream
from multipaxos.valkey.stored_format import CHUNK_BYTES
from multipaxos.valkey.tasks import until_one_ends
from multipaxos.valkey.term import Term

HEARTBEAT_SECONDS = 0.3
"""The primary writes at least this often, so that the standbys know that it lives."""
UNLOGGED_BYTES_MAX = 4 * 2**20
"""While the log lags further behind Valkey than this, no requests are read from clients."""
PAUSED_BYTES_MAX = 256 * 2**20
"""The most of the stream that is kept while the log pauses."""
BATCH_CLIENTS_MIN, BATCH_WAIT_SECONDS = 8, 0.005
"""While this many clients are busy, an append waits up to this long for the rest of them."""
QUIET_SECONDS = 0.05
"""Valkey counts as idle if it has no output after this time, and answers the keeper within it."""

HeldOutputs: TypeAlias = list[tuple[Callable[[bytes], None], bytes]]
"""Bytes from Valkey in their order, each with the function that delivers them."""


class OutputGate:
    """Stands between Valkey and the clients for one *term*. Nothing passes once that has ended."""

    def __init__(
        self, term: Term, valkey: Valkey, stream: ReplicationStream, quota: QuotaGuard
    ) -> None:
        """Log the *stream* of *valkey*, which must begin where the log of *term* ends."""
        self.term, self.valkey, self.stream, self.quota = term, valkey, stream, quota
        self._held_outputs: HeldOutputs = []
        self._resume_callbacks: list[Callable[[], None]] = []
        """What to call when the log has caught up."""
        self._has_work = asyncio.Event()
        self._batch_target = 0
        """How many outputs must be held before they are work."""
        self._is_idle = True

    @property
    def is_congested(self) -> bool:
        """Whether clients must wait before they send more."""
        return len(self.stream) > UNLOGGED_BYTES_MAX and self.quota.pause_offset is None

    @property
    def _has_output(self) -> bool:
        return bool(self._held_outputs) or not self._is_idle

    def hold(self, deliver: Callable[[bytes], None], output: bytes) -> None:
        """Call *deliver* with Valkey's *output* once that is safe, or never."""
        self._held_outputs.append((deliver, output))
        if len(self._held_outputs) >= self._batch_target:
            self._has_work.set()

    def when_uncongested(self, resume: Callable[[], None]) -> None:
        """Call *resume* once the gate is no longer congested."""
        self._resume_callbacks.append(resume)
        self._has_work.set()

    async def run(self, timeout_seconds: float) -> None:
        """Serve until a KeeperError ends the term, as *timeout_seconds* without a write do."""
        await until_one_ends(
            self._commit(), self._send_heartbeats(timeout_seconds), self._publish_settings()
        )

    async def drain(self) -> None:
        """Wait until Valkey has answered the requests that it has, and all that is delivered."""
        clock, is_busy = asyncio.get_running_loop().time, True
        while is_busy:
            await asyncio.sleep(QUIET_SECONDS)
            # Silence may be a long command. In that case, our own calls have to wait too.
            had_output, asked_at = self._has_output, clock()
            for _ in range(2):
                await self.valkey.offset()
            is_busy = had_output or clock() > asked_at + QUIET_SECONDS
        while self._has_output:
            await asyncio.sleep(QUIET_SECONDS)

    async def _commit(self) -> NoReturn:
        expected = 0
        while True:
            await self._has_work.wait()
            if expected >= BATCH_CLIENTS_MIN and len(self._held_outputs) < expected:
                await self._wait_for_batch(expected)
            self._has_work.clear()
            outputs, self._held_outputs, self._is_idle = self._held_outputs, [], False
            used_cluster = await self._make_durable(outputs)
            for deliver, output in outputs:
                deliver(output)
            self._is_idle, expected = (
                True,
                len(outputs) + len(self._held_outputs) if used_cluster else 0,
            )
            self._resume_clients()

    async def _wait_for_batch(self, count: int) -> None:
        """
        Wait a moment for *count* outputs, because clients that were just answered soon ask again.

        Otherwise they would form two groups that take turns, and need twice as many appends.
        """
        self._batch_target = count
        self._has_work.clear()
        timer = asyncio.get_running_loop().call_later(BATCH_WAIT_SECONDS, self._has_work.set)
        await self._has_work.wait()
        timer.cancel()
        self._batch_target = 0

    async def _make_durable(self, outputs: HeldOutputs) -> bool:
        """Do steps 1 and 2 of the argument. Tell whether such outputs need the cluster."""
        end = await self.valkey.offset()
        offset = self.term.head.offset
        if end < offset:
            raise KeeperError("Valkey's replication offset has gone back")
        if end > offset and self.quota.is_full:
            await self.quota.check_nothing_evicted()
        if self.quota.pause_offset is not None:
            end = min(end, max(offset, self.quota.pause_offset))
            if len(self.stream) > PAUSED_BYTES_MAX:
                raise ClusterFullError
        needs_cluster = end > offset or not self.term.uses_lease
        if end == offset and outputs:
            await self.term.confirm()
        while offset < end:
            chunk = await self.stream.take(min(end - offset, CHUNK_BYTES))
            offset += len(chunk)
            await self.term.append(chunk, end=end if offset == end else None)
        return needs_cluster

    def _resume_clients(self) -> None:
        if self.is_congested:
            self._has_work.set()
            return
        waiting, self._resume_callbacks = self._resume_callbacks, []
        for resume in waiting:
            resume()

    async def _send_heartbeats(self, timeout_seconds: float) -> NoReturn:
        clock = asyncio.get_running_loop().time
        while True:
            written_at = self.term.written_at
            await asyncio.sleep(written_at + HEARTBEAT_SECONDS - clock())
            self.stream.acknowledge()
            if len(self.stream):
                # No reply announces these writes, such as those of keys that have expired.
                self._has_work.set()
            if self.term.written_at == written_at:
                try:
                    async with asyncio.timeout(timeout_seconds):
                        await self.term.heartbeat()
                except TimeoutError:
                    message = f"the cluster has taken no write for {timeout_seconds:g} s"
                    raise KeeperError(message) from None

    async def _publish_settings(self) -> NoReturn:
        """Follow the settings that clients change, and tell the other keepers of two of them."""
        while True:
            await asyncio.sleep(HEARTBEAT_SECONDS)
            await self.valkey.ping_outside_replicas()
            self.valkey.script_permissions.clear()
            is_protected = await self.valkey.is_protected()
            notifications = await self.valkey.changed_notifications()
            await self.term.publish_settings(is_protected=is_protected, notifications=notifications)
