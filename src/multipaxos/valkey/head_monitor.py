"""
Polls the head record of a Valkey's stored log, to detect a failed primary, a restore or a deletion.

The primary rewrites the head with each append and heartbeat. A single reading proves little. In a
test copy of a cluster, the head names the production primary. It is missing both before the first
start and after a deletion. A restore from a backup, or a forced recovery after quorum loss, also
changes the head, but begins a new chain. So only changes *within one chain* are evidence.
"""

import asyncio
from math import inf

from multipaxos.valkey.stored_format import FAILOVER_SECONDS, LogHead
from multipaxos.valkey.stored_log import StoredLog

POLL_SECONDS = 0.1
SUSPECT_SECONDS = 1.0
"""New clients wait once the primary has not written for this long, as a failover may follow."""
CHAIN_CHECK_SECONDS = 1.0
"""How often the chain's name is checked while nothing unusual happens."""


class FailureDetector:
    """Measures for how long the head has not changed, although the cluster has answered."""

    def __init__(self, limit_seconds: float) -> None:
        self._limit_seconds = limit_seconds
        self._head: LogHead | None = None
        self._unchanged_seconds = 0.0
        self._seen_at = 0.0

    def is_primary_gone(self, head: LogHead) -> bool:
        """Record the latest *head*, and return whether the primary has resigned or timed out."""
        now = asyncio.get_running_loop().time()
        # While the cluster does not answer us, it may not answer the primary either. So a long
        # time between two reads counts only a little.
        elapsed = min(now - self._seen_at, 3 * POLL_SECONDS)
        if head == self._head:
            self._unchanged_seconds += elapsed
        else:
            self._unchanged_seconds = 0.0
        self._head = head
        self._seen_at = now
        has_resigned = head.primary is None and head.snapshot is not None
        return has_resigned or self._unchanged_seconds >= self._limit_seconds


class HeadMonitor:
    """Reads the head of *stored_log*, and compares it with the previous reading."""

    def __init__(self, stored_log: StoredLog) -> None:
        self.has_primary = False
        """Whether the primary in the last head has lately been seen to write in this chain."""
        self.is_erased = False
        """Whether the head was deleted or rolled back within this chain."""
        self.chain = ""
        """The chain in which the last head was read."""
        self._stored_log = stored_log
        self._lock = asyncio.Lock()
        self._head: LogHead | None = None
        self._detector = FailureDetector(SUSPECT_SECONDS)
        self._checked_at = -inf
        self._continuous_since = inf
        """The time of the first reading after a start, a change of chain or a deletion."""

    @property
    def are_old_leases_over(self) -> bool:
        """Whether no primary from before a restore, a recovery or a deletion can have a lease."""
        return asyncio.get_running_loop().time() >= self._continuous_since + FAILOVER_SECONDS

    async def poll(self) -> LogHead | None:
        """Read the head."""
        async with self._lock:
            clock = asyncio.get_running_loop().time
            head = await self._stored_log.head()
            while not (self._is_expected(head, clock()) or await self._is_same_chain(clock())):
                head = await self._stored_log.head()
            previous = self._head
            self._head = head
            if previous is not None and (head is None or head.writes < previous.writes):
                self.is_erased = True
                self._continuous_since = inf
                previous = None
            self._continuous_since = min(self._continuous_since, clock())
            has_written = previous is not None and (self.has_primary or head != previous)
            self.has_primary = (
                head is not None and not self._detector.is_primary_gone(head) and has_written
            )
            return head

    def _is_expected(self, head: LogHead | None, now: float) -> bool:
        previous = self._head
        if now > self._checked_at + CHAIN_CHECK_SECONDS:
            return False
        if head and previous and self.has_primary and head.primary:
            return head.term == previous.term and head.writes >= previous.writes
        return head == previous

    async def _is_same_chain(self, now: float) -> bool:
        """Return whether the chain's name is unchanged. If it has changed, reset the monitor."""
        chain = await self._stored_log.chain()
        if chain == self.chain:
            self._checked_at = now
            return True
        if chain:  # Otherwise that server has no state yet.
            self.chain = chain
            self._head = None
            self._continuous_since = inf
            self.has_primary = False
            self.is_erased = False
            self._stored_log.has_seen_valid_head = False
        return False
