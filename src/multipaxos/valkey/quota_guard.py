"""
Makes Valkey refuse writes before the cluster that stores its log runs out of space.

A write that Valkey has applied can no longer be refused. So its keeper acts early, in two steps.

1. Valkey refuses *growth* while there is still space for deletions, and for one more snapshot. The
   cluster has a reserve beyond its quota, and keys with a TTL may use half of it. Valkey lets a
   script continue once it has deleted something, so if the data keeps growing, scripts may only
   read.
2. If other clients have used up the reserve too, each write shrinks the ballast key, which exists
   only to set space aside. Before the ballast is gone, Valkey refuses *all writes*. Its replication
   stream then has only Pub/Sub messages and removals of expired keys, which the next primary would
   remove too. The log pauses, so that a read needs no space.
"""

import asyncio
from typing import NoReturn

from multipaxos.front_end.log import Log
from multipaxos.valkey.control import Valkey
from multipaxos.valkey.errors import HOW_TO_FREE_SPACE, KeeperError
from multipaxos.valkey.stored_format import QUOTA_FRACTION_MAX, ClusterSpace
from multipaxos.valkey.stored_log import BALLAST_BYTES
from multipaxos.valkey.tasks import until_one_ends
from multipaxos.valkey.term import Term

CHECK_SECONDS = 0.05
SPACE_POLL_SECONDS = 0.5
"""How often the cluster is asked how full it is."""
POLICY = "maxmemory-policy"
NO_EVICTION_SETTINGS = {POLICY: "noeviction", "maxmemory-clients": "0"}
"""These settings depend on ``maxmemory``, so clients cannot change them while we override it."""
NO_GROWTH = {**NO_EVICTION_SETTINGS, "maxmemory": "1"}
"""With these settings, Valkey refuses just the commands that may need more memory."""
NO_WRITES = {"min-replicas-to-write": "1000000"}
ALL_WRITES = {"min-replicas-to-write": "0"}


class QuotaGuard:
    """Monitors the cluster's free space during one primary's *term*, and limits Valkey's writes."""

    def __init__(self, term: Term, valkey: Valkey, log: Log) -> None:
        self.space = ClusterSpace()
        self.is_oversized = False
        """Whether the last snapshot did not fit. A short command, such as COPY, can add much."""
        self.is_full = False
        """Whether Valkey refuses growth."""
        self.scripts_are_read_only = False
        self.pause_offset: int | None = None
        """While Valkey refuses all writes: an offset after the last write that it accepted."""
        self._term = term
        self._valkey = valkey
        self._log = log
        self._user_limits: dict[str, str] = {}
        """The user's values of the settings that NO_GROWTH has replaced."""

    @property
    def free_bytes(self) -> float:
        """How much more may be stored; negative if there is too much."""
        if self._term.stored_log.is_at_quota or self.is_oversized or self._is_exhausted:
            return -1
        log_metadata = self._term.head
        return self.space.budget_left(log_metadata)

    @property
    def refusal(self) -> str | None:
        """A description of the writes that Valkey refuses; None if it accepts all."""
        if self.pause_offset is not None:
            return "has no room in the cluster even for deletions, so it refuses all writes"
        if self.is_full:
            writes = "writes that need more memory"
            if self.scripts_are_read_only:
                writes += ", and all writes of scripts,"
            return f"is at the cluster's quota or a server's memory, so {writes} get OOM"
        return None

    @property
    def _is_exhausted(self) -> bool:
        # An overflow is a term that ended for lack of space. A second overflow means that refusing
        # growth was not enough, as when very many keys expire.
        stored_log = self._term.stored_log
        return stored_log.ballast_bytes < BALLAST_BYTES // 2 or stored_log.overflows > 1

    async def prepare(self) -> None:
        """Apply the limits, before Valkey is promoted."""
        stored_log = self._term.stored_log
        (ballast,) = await stored_log.get(stored_log.keys.ballast)
        stored_log.ballast_bytes = len(ballast or b"")
        await self._measure()
        await self._limit_writes()

    async def run(self) -> None:
        """Work until a KeeperError ends the term."""
        await until_one_ends(self._keep_limiting(), self._keep_measuring())

    async def check_nothing_evicted(self) -> None:
        """
        End the term if Valkey may have evicted keys for our ``maxmemory``, before that is logged.

        A client's CONFIG SET may have been in flight, or in a transaction, when the limit was set.
        """
        current = await self._valkey.settings(*NO_GROWTH)
        if current["maxmemory"] == NO_GROWTH["maxmemory"] and current[POLICY] != NO_GROWTH[POLICY]:
            raise KeeperError(f"a client has set {POLICY} at the quota, which would evict all keys")

    async def _keep_limiting(self) -> NoReturn:
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            await self._limit_writes()

    async def _keep_measuring(self) -> NoReturn:
        while True:
            await asyncio.sleep(SPACE_POLL_SECONDS)
            await self._measure()

    async def _measure(self) -> None:
        stored_log = self._term.stored_log
        self.space = ClusterSpace.from_status(await stored_log.status())
        if self.space.free_bytes <= 0:
            stored_log.is_at_quota = True
        elif stored_log.is_at_quota:
            await stored_log.probe_quota()
        if stored_log.ballast_bytes < BALLAST_BYTES:
            await self._term.refill_ballast()

    async def _limit_writes(self) -> None:
        old_refusal = self.refusal
        is_exhausted = self._is_exhausted
        log_metadata = self._term.head
        stored_bytes = log_metadata.snapshot_cost + log_metadata.log_cost
        self.scripts_are_read_only = stored_bytes > QUOTA_FRACTION_MAX * self.space.limit_bytes
        is_full = self.free_bytes < 0
        # Allow writes before clearing `is_full`, which is needed to explain a refusal to a client.
        if self.pause_offset is not None and not is_exhausted:
            self.pause_offset = None
            await self._valkey.configure(ALL_WRITES)
        if is_full or self.is_full:
            await self._refuse_growth(is_full=is_full)
        if is_exhausted and self.pause_offset is None:
            await self._valkey.configure(NO_WRITES)
            if self._valkey.is_primary:
                self.pause_offset = await self._valkey.offset()
            else:
                self.pause_offset = self._term.head.offset
        if self.refusal not in (old_refusal, None):
            self._log.warning_event("full", f"{self.refusal}: {HOW_TO_FREE_SPACE}")
        elif self.refusal != old_refusal:
            self._log.info_event("room", "is below the cluster's quota again")

    async def _refuse_growth(self, *, is_full: bool) -> None:
        self.is_full = True
        current = await self._valkey.settings(*NO_GROWTH)
        # A client may have changed a limit meanwhile, and that value is then the one to keep.
        for name, value in current.items():
            if value != NO_GROWTH[name] or name not in self._user_limits:
                self._user_limits[name] = value
        wanted = NO_GROWTH if is_full else self._user_limits
        if current != wanted:
            await self.check_nothing_evicted()
            await self._valkey.configure(wanted)
        if not is_full:
            self.is_full = False
            self._user_limits = {}
