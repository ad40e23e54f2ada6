"""
Takes items from a queue, or waits until there are any.

A worker moves items to a new claim without reading them first, so workers never conflict. Before
that it *surveys* the queue: it promotes the delayed items that are due, and looks for abandoned
claims. An idle worker then watches the wake key and the leases of all claims.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from math import inf
from typing import NamedTuple

from multipaxos.errors import MultipaxosError
from multipaxos.machines.pipelines import expect_result, expect_value
from multipaxos.machines.state_machine import Command
from multipaxos.recipes.base.worker import SLEEP_SECONDS_MAX
from multipaxos.recipes.execution.calls import RecipeCall, is_refusal
from multipaxos.recipes.leasing.leases import HeldLease, LeaseSet, OnLost
from multipaxos.recipes.leasing.wait_queue import LOST_RACE, Blocked, ChangeWaiter
from multipaxos.recipes.queueing.layout import ClaimName, QueueLayout
from multipaxos.recipes.queueing.old_items import OldItems, has_old_items

CLAIM_ITEMS_MAX = 64
"""The most items that one write takes."""
PROMOTIONS_MAX = 128
"""The most delayed items that one write promotes."""
SURVEY_INTERVAL_SECONDS = 0.25
"""While items are waiting, a worker surveys the queue only this often."""
SUSPECT_DEATHS = 3
"""
After this many deaths of its worker, an item is a suspect, and a worker runs one suspect at a time.

Otherwise a job that kills its process would make the items that were claimed with it fail too.
"""


@dataclass(eq=False, slots=True)
class Claim:
    """The items that were taken with one write."""

    name: ClaimName
    lease: HeldLease
    stored_records: list[str]
    """The claim's list, as far as its holder knows. That list only shrinks."""


class _Source(NamedTuple):
    """A list from which to take up to *item_count* items for the claim *name*."""

    key: str
    item_count: int
    name: ClaimName
    conditions: Sequence[Command] = ()
    commands: Sequence[Command] = ()


class Claimer:
    """Makes claims in one queue. Only one thread or task may wait in it at a time."""

    def __init__(
        self, layout: QueueLayout, leases: LeaseSet, *, auto_renews: bool, on_lost: OnLost
    ) -> None:
        self.own_claims: set[ClaimName] = set()
        """The claims whose jobs the owner of this object runs, even if their leases are lost."""
        self._layout = layout
        self._leases = leases
        self._runner = leases.runner
        self._auto_renews = auto_renews
        self._on_lost = on_lost
        self._waiting_count = 0
        """The length of the waiting list, when it was last seen."""
        self._items_max = CLAIM_ITEMS_MAX
        """Halved after an error, because the items may be too large to be moved together."""
        self._next_survey_at = -inf
        self._next_due_ms = inf
        """When the first delayed item is due."""
        self._last_wakeup_link = 0

    @property
    def knows_waiting_items(self) -> bool:
        """Whether :meth:`claim_waiting_items` may be called without another survey."""
        return self._waiting_count > 0 and self._runner.now() < self._next_survey_at

    async def wait(self, blocked: Blocked, call: RecipeCall) -> None:
        """Return once a claim that was *blocked* may succeed, or at the deadline of *call*."""
        waiter = ChangeWaiter(call, poll_seconds=SLEEP_SECONDS_MAX)
        waiter.last_wakeup_link = self._last_wakeup_link
        seconds_until_due = self._next_due_ms / 1000 - self._runner.time_of_day()
        await waiter.wait(blocked, call.deadline.capped_at(seconds_until_due))
        self._last_wakeup_link = waiter.last_wakeup_link

    async def try_to_claim(self, count: int, call: RecipeCall) -> Claim | Blocked:
        """Survey the queue. Claim up to *count* items, or say what must change first."""
        count = min(count, self._items_max)
        layout = self._layout
        old_items = OldItems(layout, call)
        link, (self._waiting_count, first_delayed, claims, old_bounds) = await call.read_all(
            ("LLEN", layout.waiting),
            ("ZRANGE", layout.delayed, "0", "0", "WITHSCORES"),
            ("SMEMBERS", layout.claims),
            old_items.bounds_read,
        )
        self._next_due_ms = float(first_delayed[1]) if first_delayed else inf
        self._waiting_count += await self._promote_due_items(call)
        lease_values = await self._read_leases(claims, call)
        for name, lease_value in lease_values.items():
            if lease_value is None and self._may_take_over(name):
                return await self._take_over(name, count, call)
        is_migrating = has_old_items(old_bounds)
        if is_migrating:
            self._waiting_count += await old_items.adopt(old_bounds, count, self._runner.new_id())
        if self._waiting_count:
            if not is_migrating and self._next_due_ms > self._now_ms():
                self._next_survey_at = self._runner.now() + SURVEY_INTERVAL_SECONDS
            return await self.claim_waiting_items(count, call)
        if is_migrating:
            return LOST_RACE  # No item was moved, but the keys have changed.
        lease_keys = (layout.lease(name.serialized) for name in lease_values)
        observed_leases = dict(zip(lease_keys, lease_values.values(), strict=True))
        return Blocked(link, {layout.wake: None} | observed_leases)

    async def _promote_due_items(self, call: RecipeCall) -> int:
        """Move some delayed items that are due to the waiting list; return their number."""
        now_ms = self._now_ms()
        if now_ms < self._next_due_ms:
            return 0
        due_range = ("-inf", str(now_ms), "LIMIT", "0", str(PROMOTIONS_MAX))
        _, names = await call.execute("ZRANGEBYSCORE", self._layout.delayed, *due_range)
        return await self._promote(names, call) if names else 0

    async def _promote(self, names: Sequence[str], call: RecipeCall) -> int:
        wake = self._layout.wake_workers(self._runner.new_id())
        try:
            await call.transact({}, *self._layout.promote(names), wake)
        except MultipaxosError as error:
            if len(names) == 1 or not is_refusal(error):
                raise
            # The items may be too large to be moved together.
            return await self._promote(names[: len(names) // 2], call)
        return len(names)

    async def _read_leases(
        self, claims: Sequence[str], call: RecipeCall
    ) -> dict[ClaimName, str | None]:
        """Return the value of each claim's lease, oldest claim first."""
        names = sorted(map(ClaimName.parse, claims))
        if not names:
            return {}
        lease_keys = (self._layout.lease(name.serialized) for name in names)
        _, values = await call.execute("MGET", *lease_keys)
        return dict(zip(names, values, strict=True))

    def _may_take_over(self, name: ClaimName) -> bool:
        runs_suspect = any(own.deaths >= SUSPECT_DEATHS for own in self.own_claims)
        is_suspect = name.deaths + 1 >= SUSPECT_DEATHS
        return name not in self.own_claims and not (is_suspect and runs_suspect)

    async def _take_over(self, name: ClaimName, count: int, call: RecipeCall) -> Claim | Blocked:
        """Claim items of the claim *name*, which has no lease. It may also have ended just now."""
        layout = self._layout
        key = layout.claimed(name.serialized)
        _, (length, is_listed) = await call.read_all(
            ("LLEN", key), ("SISMEMBER", layout.claims, name.serialized)
        )
        delist = ("SREM", layout.claims, name.serialized)
        if not length:
            if is_listed:
                await call.execute(*delist)
            return LOST_RACE
        new_name = ClaimName(name.taken_at_us, name.deaths + 1, self._runner.new_id())
        count = 1 if new_name.deaths >= SUSPECT_DEATHS else min(count, length)
        has_no_lease = expect_value(layout.lease(name.serialized), None)
        commands = [delist] if count == length else []
        return await self._claim(_Source(key, count, new_name, [has_no_lease], commands), call)

    async def claim_waiting_items(
        self,
        count: int,
        call: RecipeCall,
        *,
        conditions: Sequence[Command] = (),
        commands: Sequence[Command] = (),
    ) -> Claim | Blocked:
        """Claim up to *count* items, in a write that also has these *conditions* and *commands*."""
        name = ClaimName(int(1e6 * self._runner.time_of_day()), 0, self._runner.new_id())
        count = min(count, self._waiting_count, self._items_max)
        source = _Source(self._layout.waiting, count, name, conditions, commands)
        return await self._claim(source, call)

    async def _claim(self, source: _Source, call: RecipeCall) -> Claim | Blocked:
        layout = self._layout
        name = source.name.serialized
        claimed = layout.claimed(name)
        lease = self._leases.new_lease(
            layout.lease(name), auto_renews=self._auto_renews, on_lost=self._on_lost
        )
        # A release returns the items, for example if the outcome of this write stays unknown.
        returns = [("LMOVE", claimed, layout.waiting, "RIGHT", "LEFT")] * source.item_count
        lease.release_commands = (*returns, *layout.end_claim(name))
        self._waiting_count = 0
        items_max, self._items_max = self._items_max, max(1, source.item_count // 2)
        reply = await self._leases.acquire(
            lease,
            {},
            *[("LMOVE", source.key, claimed, "LEFT", "RIGHT")] * source.item_count,
            ("LLEN", layout.waiting),
            ("SADD", layout.claims, name),
            *source.commands,
            conditions=[expect_result(("EXISTS", source.key), 1), *source.conditions],
            call=call,
        )
        self._items_max = min(items_max + 1, CLAIM_ITEMS_MAX)
        if reply is None:
            return LOST_RACE
        *moved, self._waiting_count = reply.result[: source.item_count + 1]
        return Claim(source.name, lease, [stored for stored in moved if stored is not None])

    def _now_ms(self) -> int:
        return int(1000 * self._runner.time_of_day())
