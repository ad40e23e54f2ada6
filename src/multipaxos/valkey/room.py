"""
Makes Valkey refuse writes before the cluster has no room for them.

A write that Valkey has applied can no longer be refused. So there are two steps.

1. Valkey refuses *growth* while there is still room for deletions, and for one more snapshot. That
   room is the half of the cluster's reserve that keys with an expiry may use. Valkey lets a script
   go on once it has deleted something, so if the data keeps growing, scripts may only read.
2. If others have used that up too, the keeper shrinks its spare key with each write. Before that is
   gone, Valkey refuses *all writes*. Its stream then has only messages and the removal of expired
   keys, which a next primary would remove too. The log pauses, so that a read needs no room.
"""

import asyncio
from typing import NoReturn

from multipaxos.front_end.log import Log
from multipaxos.valkey.control import Valkey
from multipaxos.valkey.errors import HOW_TO_MAKE_ROOM, KeeperError
from multipaxos.valkey.records import QUOTA_SHARE_MAX, Space
from multipaxos.valkey.stored_log import SPARE_BYTES
from multipaxos.valkey.tasks import until_one_ends
from multipaxos.valkey.term import Term

CHECK_SECONDS = 0.05
SPACE_SECONDS = 0.5
"""How often the cluster is asked how full it is."""
POLICY = "maxmemory-policy"
NO_EVICTION = {POLICY: "noeviction", "maxmemory-clients": "0"}
"""These settings depend on ``maxmemory``, so clients cannot change them while we borrow that."""
NO_GROWTH = {**NO_EVICTION, "maxmemory": "1"}
"""With these settings, Valkey refuses just the commands that may need more memory."""
NO_WRITES, ALL_WRITES = ({"min-replicas-to-write": count} for count in ("1000000", "0"))


class Room:
    """Watches the room for what one *term* stores."""

    def __init__(self, term: Term, valkey: Valkey, log: Log) -> None:
        self.space = Space()
        self.is_oversized = False
        """Whether the last snapshot did not fit. A short command, such as COPY, can add much."""
        self.is_full = False
        """Whether Valkey refuses growth."""
        self.stops_scripts = False
        """Whether scripts may only read."""
        self.pauses_at: int | None = None
        """While Valkey refuses all writes: an offset after the last one that it has taken."""
        self._term, self._valkey, self._log = term, valkey, log
        self._own_limits: dict[str, str] = {}
        """The user's values of the settings that NO_GROWTH has replaced."""

    @property
    def free_bytes(self) -> float:
        """How much more may be stored; negative if there is too much."""
        if self._term.stored.is_at_quota or self.is_oversized or self._is_exhausted:
            return -1
        return self.space.share_left(self._term.head)

    @property
    def refusal(self) -> str | None:
        """Which writes Valkey refuses, in words."""
        if self.pauses_at is not None:
            return "has no room in the cluster even for deletions, so it refuses all writes"
        if self.is_full:
            writes = "writes that need more memory" + ", and all of scripts," * self.stops_scripts
            return f"is at the cluster's quota or a server's memory, so {writes} get OOM"
        return None

    @property
    def _is_exhausted(self) -> bool:
        # A second overflow came although growth was refused, as when very many keys expire.
        stored = self._term.stored
        return stored.spare_bytes < SPARE_BYTES // 2 or stored.overflows > 1

    async def prepare(self) -> None:
        """Apply the limits, before Valkey is promoted."""
        stored = self._term.stored
        stored.spare_bytes = len((await stored.get(stored.keys.spare))[0] or b"")
        await self._measure()
        await self._limit_writes()

    async def run(self) -> None:
        """Work until a KeeperError ends the term."""
        await until_one_ends(self._keep_limiting(), self._keep_measuring())

    async def check_nothing_evicted(self) -> None:
        """
        End the term if Valkey may have evicted keys for our ``maxmemory``, before that is logged.

        A client's CONFIG SET may have been on its way, or in a transaction, when it became full.
        """
        now = await self._valkey.settings(*NO_GROWTH)
        if now["maxmemory"] == NO_GROWTH["maxmemory"] and now[POLICY] != NO_GROWTH[POLICY]:
            raise KeeperError(f"a client has set {POLICY} at the quota, which would evict all keys")

    async def _keep_limiting(self) -> NoReturn:
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            await self._limit_writes()

    async def _keep_measuring(self) -> NoReturn:
        while True:
            await asyncio.sleep(SPACE_SECONDS)
            await self._measure()

    async def _measure(self) -> None:
        stored = self._term.stored
        self.space = Space.of(await stored.status())
        if self.space.free_bytes <= 0:
            stored.is_at_quota = True
        elif stored.is_at_quota:
            await stored.probe_quota()
        if stored.spare_bytes < SPARE_BYTES:
            await self._term.set_room_aside()

    async def _limit_writes(self) -> None:
        before, is_exhausted = self.refusal, self._is_exhausted
        head = self._term.head
        self.stops_scripts = (
            head.snapshot_cost + head.log_cost > QUOTA_SHARE_MAX * self.space.limit_bytes
        )
        is_full = self.free_bytes < 0
        # Allow writes before `is_full` is cleared: the port needs it to explain a refusal.
        if self.pauses_at is not None and not is_exhausted:
            self.pauses_at = None
            await self._valkey.configure(ALL_WRITES)
        if is_full or self.is_full:
            await self._refuse_growth(is_full=is_full)
        if is_exhausted and self.pauses_at is None:
            await self._valkey.configure(NO_WRITES)
            has_served = self._valkey.is_primary
            self.pauses_at = await self._valkey.offset() if has_served else self._term.head.offset
        if self.refusal not in (before, None):
            self._log.alert("full", f"{self.refusal}: {HOW_TO_MAKE_ROOM}")
        elif self.refusal != before:
            self._log.note("room", "is below the cluster's quota again")

    async def _refuse_growth(self, *, is_full: bool) -> None:
        self.is_full = True
        now = await self._valkey.settings(*NO_GROWTH)
        # A client may have changed a limit meanwhile, and that value is then the one to keep.
        for name, value in now.items():
            if value != NO_GROWTH[name] or name not in self._own_limits:
                self._own_limits[name] = value
        if now != (wanted := NO_GROWTH if is_full else self._own_limits):
            await self.check_nothing_evicted()
            await self._valkey.configure(wanted)
        if not is_full:
            self.is_full, self._own_limits = False, {}
