"""Tracks when each key expires, and proposes the links that remove expired keys."""

from collections import Counter
from math import inf
from typing import Any

from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.chain.effects import Timer
from multipaxos.chain.evaluation import ComputeEffect
from multipaxos.chain.expiry_index import ExpiryIndex
from multipaxos.chain.ledger import LinkEffect
from multipaxos.chain.links import Link, RequestID, Snapshot, Update, Updates
from multipaxos.machines.keyspace.databases import FlushChanges, has_garbage, split_qualified_key
from multipaxos.machines.keyspace.entries import SECOND
from multipaxos.machines.state_machine import EXPIRED
from multipaxos.strategies.expiry.clock import ChainClock

REMOVALS_PER_LINK_MAX = 500
"""The most keys that one link removes, so that it does not delay other updates."""
INLINE_INDEX_KEYS_MAX = 8192
"""A link that is applied in a thread also updates the index there if it changes more expiries."""
IDLE_TICK_SECONDS = 10.0
"""
How often an idle chain records the time while it has expiring keys.

If too few voters have an estimate after a crash, keys live longer by the time since the last link.
"""
FIRST_IDLE_TICK_SECONDS = 1.0
"""The first interval after a start. It then doubles, so that time passes between crashes too."""
REMOVAL_DELAY_SECONDS = 0.005
"""How long a removal waits, so that keys that expire together share a link."""


class KeyRemoval(ChainClock):
    """
    Removes expired keys.

    The leader proposes the removal of expired keys; if it is late, any server does. A key exists
    until a link removes it, because another server could still find it. So a master removes the
    keys that are due before it answers a read. Removals also continue while a deleted collection
    has tree pages left (garbage), because each write frees only some pages.
    """

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._expiries = ExpiryIndex()
        """The expiry time of each key."""
        self._prebuilt_expiries: tuple[Snapshot, ExpiryIndex] | None = None
        """A snapshot that was loaded from disk or computed in a thread, with its expiry index."""
        self._scheduled_expiry: int | None = None
        """The expiry time that the timer is set for."""
        self._removal_request_id: RequestID | None = None
        """The newest request to remove keys."""
        # Build the index while the server loads. In start(), it would keep clients waiting.
        if self.machine.keeps_time:
            index = ExpiryIndex.from_state(self.machine, self.snapshot.value)
            self._prebuilt_expiries = self.snapshot, index

    @property
    def expiring_keys(self) -> Counter[int]:
        """How many keys of each database have a TTL, or expire together with another key."""
        databases = self._expiries.databases
        with_ttl = Counter({number: len(database.by_key) for number, database in databases.items()})
        attached = Counter(split_qualified_key(key)[0] for key in self._expiries.attached_to)
        return with_ttl + attached

    # -- the time for reads ------------------------------------------------------------------------

    @override
    def time_to_read_at(self) -> int:
        """Return the current time, but stop short of any expiry that no link has applied."""
        next_expiry = self._expiries.earliest_time
        link_time = super().time_to_read_at()
        now = link_time + self._elapsed_microseconds()
        if next_expiry is None or now < next_expiry:
            return now
        return max(link_time, next_expiry - 1)

    @override
    def keys_to_remove(self, count_max: int) -> list[str] | None:
        keys = self._expiries.expired_keys(self.time_to_read_at(), count_max + 1)
        return keys if len(keys) <= count_max else None

    def time_unless_expired(self) -> int | None:
        """Return the current time; None if a key has expired that no link has removed yet."""
        now = self.snapshot.time + self._elapsed_microseconds()
        next_expiry = self._expiries.earliest_time
        return now if next_expiry is None or now < next_expiry else None

    @override
    def _seconds_until_expiry(self) -> float:
        next_expiry = self._expiries.earliest_time
        now = self.snapshot.time + self._elapsed_microseconds()
        return inf if next_expiry is None else (next_expiry - now) / SECOND

    # -- proposing removals ------------------------------------------------------------------------

    @override
    def take_update(self, update: Update, *, origin: PeerID) -> None:
        if (
            self._expiries.earliest_time is not None
            and self.lease is not None
            and self.machine.is_read(update.command)
        ):
            self._propose_key_removal()
        super().take_update(update, origin=origin)

    def timeout_expiry(self) -> None:
        """Propose the removal of expired keys, and set the timer again."""
        self._propose_key_removal()
        self._schedule_next_expiry()

    @override
    def prepare_to_stop(self) -> None:
        super().prepare_to_stop()
        if self._expiries.earliest_time is not None and self.is_member:
            self._propose_key_removal(records_time=True)

    def _propose_key_removal(self, *, records_time: bool = False) -> None:
        if self._removal_request_id in self.queue:
            return
        now = super().time_to_read_at() + self._elapsed_microseconds()
        expired_keys = self._expiries.expired_keys(now, REMOVALS_PER_LINK_MAX)
        is_due = (
            self._is_expiry_leader()
            and self._elapsed_microseconds() >= self._idle_tick_seconds() * SECOND
        )
        has_expiring_keys = self._expiries.earliest_time is not None
        if not expired_keys and has_expiring_keys and (records_time or is_due):
            # This removes nothing, but records the time, which a restart might lose.
            expired_keys = [self._expiries.earliest_key]
        if not expired_keys and has_garbage(self.snapshot.value):
            expired_keys = [""]  # Any key will do.
        if expired_keys:
            incarnation_id = self.birth
            self._removal_request_id = RequestID(f"{incarnation_id}.expiry", self.instance)
            command = (EXPIRED, *expired_keys)
            update = Update(
                request_id=self._removal_request_id, command=command, since=self.instance
            )
            self.take_update(update, origin=self.uid)
            self.propose_next()

    def _idle_tick_seconds(self) -> float:
        """Return how long after the last updates this server records the time."""
        uptime_seconds = self._last_updates_at - self._started_at
        return min(IDLE_TICK_SECONDS, max(FIRST_IDLE_TICK_SECONDS, uptime_seconds))

    def _is_expiry_leader(self) -> bool:
        """Return whether this server is responsible for removing keys."""
        return (self.leader() or self.voters[0]) == self.uid

    # -- the index and its timer -------------------------------------------------------------------

    @override
    def instance_began(self, *, learned: Link | None) -> None:
        if learned is None:
            self._rebuild_expiry_index()
        elif isinstance(learned, Updates):
            self._update_expiry_index()
        super().instance_began(learned=learned)

    def track_applied_updates(self, *, are_own: bool) -> None:
        """Count time from the accepted updates, which were just applied, and track their keys."""
        proposed_at = self._proposed_at.pop(self.instance - 1, self.now)
        self._newest_updates = self.instance - 1
        self._count_from(proposed_at if are_own else self._accepted_at)
        if self.snapshot.retimed != ():  # The keys whose expiry may have changed; None for any.
            self._update_expiry_index()

    def _rebuild_expiry_index(self) -> None:
        prebuilt = self._prebuilt_expiries
        self._prebuilt_expiries = None
        self._expiries = ExpiryIndex()
        if not self.machine.keeps_time:
            return
        if prebuilt and prebuilt[0] is self.snapshot:
            self._expiries = prebuilt[1]
        else:
            self._expiries = ExpiryIndex.from_state(self.machine, self.snapshot.value)
        self._adjust_timer()

    def _update_expiry_index(self) -> None:
        """Track the expiry of the newest link's keys."""
        keys = self.snapshot.retimed
        prebuilt = self._prebuilt_expiries
        self._prebuilt_expiries = None
        if keys == () or not self.machine.keeps_time:
            return
        if keys is None:
            self._expiries = ExpiryIndex.from_state(self.machine, self.snapshot.value)
        elif prebuilt and prebuilt[0] is self.snapshot:
            self._expiries = prebuilt[1]
        else:
            self._expiries.update_keys(self.machine, self.snapshot.value, keys)
        self._adjust_timer()

    @override
    def _with_index_updates(self, work: ComputeEffect) -> ComputeEffect:
        """Reindex many keys in a copy of the index, which no other link can change meanwhile."""
        apply = super()._with_index_updates(work)
        expiries = self._expiries
        machine = self.machine

        def apply_and_index() -> LinkEffect:
            effect = apply()
            after = effect.snapshot
            keys = after.retimed or ()
            changed_keys = keys.qualified_keys if isinstance(keys, FlushChanges) else keys
            if len(changed_keys) > INLINE_INDEX_KEYS_MAX:
                prebuilt = expiries.copy()
                prebuilt.update_keys(machine, after.value, keys)
                self._prebuilt_expiries = after, prebuilt
            return effect

        return apply_and_index

    def _adjust_timer(self) -> None:
        is_outdated = self._expiries.earliest_time != self._scheduled_expiry
        if is_outdated or has_garbage(self.snapshot.value):
            self._schedule_next_expiry()

    def _schedule_next_expiry(self) -> None:
        next_expiry = 0 if has_garbage(self.snapshot.value) else self._expiries.earliest_time
        self._scheduled_expiry = next_expiry
        if next_expiry is None:
            self.cancel_timer(Timer.EXPIRY)
            return
        now = super().time_to_read_at() + self._elapsed_microseconds()
        delay_seconds = max(0.0, (next_expiry - now) / SECOND)
        if self._removal_request_id in self.queue:
            self._scheduled_expiry = None  # Its link may leave keys with the same expiry time.
        if self._removal_request_id in self.queue or not self._is_expiry_leader():
            delay_seconds += self.settings.retransmit_seconds
        tick_seconds = self._idle_tick_seconds()
        self.set_timer(Timer.EXPIRY, min(delay_seconds, tick_seconds) + REMOVAL_DELAY_SECONDS)
