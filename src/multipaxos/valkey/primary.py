"""
The primary: holds back Valkey's output to clients until the writes that it reflects are durable.

The keeper appends Valkey's replication stream to a log in the Paxos cluster. This is why no client
sees a write that is later lost:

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

A replay of the log must reproduce the primary's data. ``deterministic_writes.py`` rewrites the few
commands for which it would not.

The log is committed only up to offsets that Valkey has reported, so it never ends within a
transaction or a script. No step depends on a clock: timeouts only decide when a standby tries to
take over.

Two exceptions have their own safety arguments. An optional lease (``term.py``) confirms a read by
the clock. While the cluster has no space at all, expired keys are not logged (``quota_guard.py``).

This is the output commit of Remus (Cully et al., NSDI 2008). docs/valkey.md lists the changes that
Valkey does not replicate, and that the argument therefore does not cover.

The argument also assumes:

- A later replay of the stream, or the loading of a snapshot, gives the same data or an error.
- All keepers run Valkey with the same settings and modules.
- No other program changes the keys under ``valkey/``. Only running keepers notice a deletion.
- With ``--lease-reads``, no keeper's clock runs 25 % or more slower than another's.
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
"""The primary writes at least this often, so that the standbys know that it is alive."""
UNLOGGED_BYTES_MAX = 4 * 2**20
"""While the log lags further behind Valkey than this, no requests are read from clients."""
PAUSED_BYTES_MAX = 256 * 2**20
"""The limit on the buffered stream while the log is paused for lack of space."""
BATCH_CLIENTS_MIN = 8
"""With at least this many busy clients, an append waits for their outputs, to batch them."""
BATCH_WAIT_SECONDS = 0.005
"""The longest time that an append waits for its batch to fill."""
IDLE_AFTER_SECONDS = 0.05
"""Valkey counts as idle if it has no output after this time, and answers the keeper within it."""

HeldOutputs: TypeAlias = list[tuple[Callable[[bytes], None], bytes]]
"""Bytes from Valkey in their order, each with the function that delivers them."""


class OutputGate:
    """Delays Valkey's output until it is durable. It releases nothing once its *term* has ended."""

    def __init__(
        self, term: Term, valkey: Valkey, stream: ReplicationStream, quota: QuotaGuard
    ) -> None:
        """Log the *stream* of *valkey*, which must begin where the log of *term* ends."""
        self.term = term
        self.valkey = valkey
        self.stream = stream
        self.quota = quota
        self._held_outputs: HeldOutputs = []
        self._resume_callbacks: list[Callable[[], None]] = []
        """What to call when the log has caught up."""
        self._has_work = asyncio.Event()
        self._batch_target = 0
        """The number of held outputs that wakes the commit loop."""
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
        """Serve until a KeeperError ends the term, as after *timeout_seconds* without a write."""
        await until_one_ends(
            self._commit(), self._send_heartbeats(timeout_seconds), self._publish_settings()
        )

    async def drain(self) -> None:
        """Wait until Valkey has answered the requests that it has, and all that is delivered."""
        clock = asyncio.get_running_loop().time
        is_busy = True
        while is_busy:
            await asyncio.sleep(IDLE_AFTER_SECONDS)
            # A lack of output may mean a slow command, which would delay our own calls too.
            had_output = self._has_output
            asked_at = clock()
            for _ in range(2):
                await self.valkey.offset()
            is_busy = had_output or clock() > asked_at + IDLE_AFTER_SECONDS
        while self._has_output:
            await asyncio.sleep(IDLE_AFTER_SECONDS)

    async def _commit(self) -> NoReturn:
        expected = 0
        while True:
            await self._has_work.wait()
            if expected >= BATCH_CLIENTS_MIN and len(self._held_outputs) < expected:
                await self._wait_for_batch(expected)
            self._has_work.clear()
            outputs = self._held_outputs
            self._held_outputs = []
            self._is_idle = False
            used_cluster = await self._make_durable(outputs)
            for deliver, output in outputs:
                deliver(output)
            self._is_idle = True
            expected = 0
            if used_cluster:
                expected = len(outputs) + len(self._held_outputs)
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
        """Do steps 1 and 2 of the safety argument. Return whether they need the cluster."""
        end = await self.valkey.offset()
        offset = self.term.head.offset  # Where the log ends.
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
            committed_end = end if offset == end else None
            await self.term.append(chunk, end=committed_end)
        return needs_cluster

    def _resume_clients(self) -> None:
        if self.is_congested:
            self._has_work.set()
            return
        waiting = self._resume_callbacks
        self._resume_callbacks = []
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
                    message = f"the cluster has accepted no write for {timeout_seconds:g} s"
                    raise KeeperError(message) from None

    async def _publish_settings(self) -> NoReturn:
        """Poll the settings that clients may change, and publish those that other keepers need."""
        while True:
            await asyncio.sleep(HEARTBEAT_SECONDS)
            await self.valkey.ping_outside_replicas()  # Replicas that a user has attached.
            self.valkey.script_permissions.clear()  # A cache of ACL checks.
            in_protected_mode = await self.valkey.is_protected()
            keyspace_events = await self.valkey.changed_notifications()
            await self.term.publish_settings(
                is_protected=in_protected_mode, notifications=keyspace_events
            )
