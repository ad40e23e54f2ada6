"""
Takes items from a queue, and knows when that is worth a try.

A worker moves the first waiting items to a new claim without reading them, so workers do not
conflict. About once a second it *surveys* the queue: it promotes the delayed items that are due,
and returns the items of abandoned claims. In between it relies on the replies to its claims, and on
the news in the wake key.
"""

from collections.abc import Sequence
from math import inf

from multipaxos.client.watching import Change
from multipaxos.machines.pipelines import expect_result
from multipaxos.machines.state_machine import Command
from multipaxos.recipes.execution.calls import RecipeCall, Reply
from multipaxos.recipes.leasing.leases import HeldLease, LeaseSet, OnLost
from multipaxos.recipes.queueing.layout import RELEASED, News, QueueLayout, due_ms_of, scores_until
from multipaxos.recipes.queueing.old_items import OldItems
from multipaxos.recipes.queueing.records import Entry, Record
from multipaxos.recipes.queueing.settling import Claim, Settlement, put_back

CLAIM_ITEMS_MAX = 256
"""The most items that one write takes."""
PROMOTIONS_MAX = 512
"""The most delayed items that one write promotes."""
SURVEY_INTERVAL_SECONDS = 1.0
SUSPECT_DEATHS = 4
"""
After this many deaths of its worker, an item is a suspect, which a worker runs alone.

An abandoned claim does not say which of its jobs has killed the worker, so it counts no further
deaths. The worker counts one before it starts a suspect, and takes it back if it survives.
Running alone holds up other jobs, and deployments also kill workers, so it comes as late as it can.
"""


class Claimer:
    """Makes claims in one queue, for one thread or task. Any other may call :meth:`note_wake`."""

    def __init__(
        self, layout: QueueLayout, leases: LeaseSet, *, auto_renews: bool, on_lost: OnLost
    ) -> None:
        self.own_claims: set[str] = set()
        """The claims whose jobs the owner of this object runs, even if their leases are lost."""
        self.link = 0
        """The link as of which this object knows the queue."""
        self.is_behind = False
        """Whether due items are still to be promoted, and might have to start first."""
        self._layout = layout
        self._leases = leases
        self._runner = leases.runner
        self._auto_renews = auto_renews
        self._on_lost = on_lost
        self._waiting_count = 0
        self._next_due_ms = inf
        """When the first delayed item is due."""
        self._next_survey_at = -inf
        self._news_links: dict[str, int] = {}
        """The link of the latest news of each kind."""

    # -- what is known -----------------------------------------------------------------------------

    @property
    def has_seen_items(self) -> bool:
        """Whether items were waiting at the last look."""
        return self._waiting_count > 0

    @property
    def expects_items(self) -> bool:
        """Whether a claim would probably get an item."""
        return self.has_seen_items or self._has_news(News.WAITING)

    @property
    def needs_survey(self) -> bool:
        """Whether a survey must come before the next claim."""
        return self._has_news(News.OTHER) or self.seconds_until_survey(is_watching=True) <= 0

    def seconds_until_survey(self, *, is_watching: bool) -> float:
        """Return how long an idle worker may rest. Only one that *is_watching* meets due times."""
        seconds = self._next_survey_at - self._runner.now()
        if is_watching:
            return min(seconds, self._next_due_ms / 1000 - self._runner.time_of_day())
        return seconds

    def note_wake(self, change: Change) -> None:
        """Take note of a *change* of the wake key."""
        if change.missed or change.value is not None:
            word = "" if change.missed else change.value.rpartition(" ")[2]
            kind = word if word in (News.WAITING, News.NOTHING) else News.OTHER
            self._news_links[kind] = change.link

    def forget(self) -> None:
        """Let a survey come next."""
        self._waiting_count = 0
        self._next_survey_at = -inf

    def _has_news(self, kind: News) -> bool:
        # A request may precede writes in its own link.
        return self._news_links.get(kind, -1) >= self.link

    @property
    def _state_reads(self) -> list[Command]:
        layout = self._layout
        return [("ZCARD", layout.waiting), ("ZRANGE", layout.delayed, "0", "0", "WITHSCORES")]

    def _observe(self, link: int, waiting_count: int, first_delayed: Sequence[str]) -> None:
        self.link = link
        self._waiting_count = waiting_count
        self._next_due_ms = due_ms_of(first_delayed[1]) if first_delayed else inf

    # -- surveying ---------------------------------------------------------------------------------

    async def survey(self, now_ms: int, call: RecipeCall) -> Sequence[str | None]:
        """Let each item wait that should by *now_ms*; return who has the watchers' seats."""
        layout = self._layout
        old_items = OldItems(layout, self._runner, call)
        self.forget()
        self._news_links.clear()
        link, (*state, has_old_items, seats, claims) = await call.read_all(
            *self._state_reads,
            old_items.presence_read,
            ("MGET", *layout.seats),
            ("SMEMBERS", layout.claims),
        )
        self._observe(link, *state)
        await self._recover_abandoned(sorted(set(claims) - self.own_claims), call)
        self.is_behind = self._next_due_ms <= now_ms and not await self._promote(now_ms, call)
        has_adopted = has_old_items and await old_items.adopt_some()
        if has_adopted:
            reply = await call.read_all(*self._state_reads)
            self._observe(reply.link, *reply.result)
        if not (self.is_behind or has_adopted):
            self._next_survey_at = self._runner.now() + SURVEY_INTERVAL_SECONDS
        return tuple(seats)

    async def _promote(self, now_ms: int, call: RecipeCall) -> bool:
        """Let delayed items wait that are due; return whether none is left."""
        layout = self._layout
        limit = ("WITHSCORES", "LIMIT", "0", str(PROMOTIONS_MAX))
        _, pairs = await call.execute(
            "ZRANGEBYSCORE", layout.delayed, *scores_until(now_ms), *limit
        )
        numbers, scores = tuple(pairs[::2]), tuple(pairs[1::2])
        if not numbers:
            return False  # Another worker was quicker.
        places = zip(numbers, map(layout.place_after_promotion, scores), strict=True)
        link, results = await call.transact(
            {},
            ("ZREM", layout.delayed, *numbers),
            *layout.put_in_places(places),
            *self._state_reads,
            layout.announce(News.WAITING, self._runner.new_id()),
            conditions=[expect_result(("ZMSCORE", layout.delayed, *numbers), scores)],
        )
        if results is not None:
            self._observe(link, *results[2:4])
        return self._next_due_ms > now_ms

    async def _recover_abandoned(self, names: Sequence[str], call: RecipeCall) -> None:
        if names:
            _, lease_values = await call.execute("MGET", *map(self._layout.lease, names))
            for name, lease_value in zip(names, lease_values, strict=True):
                if lease_value in (None, RELEASED):
                    await self._recover(name, lease_value, call)

    async def _recover(self, name: str, lease_value: str | None, call: RecipeCall) -> None:
        """Return the items of the claim *name*, which has no holder. It may have ended just now."""
        layout = self._layout
        _, (is_listed, pairs) = await call.read_all(
            ("SISMEMBER", layout.claims, name), _members_read(layout.claimed(name))
        )
        if not is_listed:
            return
        lease = HeldLease(layout.lease(name), RELEASED, ())
        claim = Claim(name, lease, _to_entries(pairs, await self._read_records(pairs, call)))
        endings = []
        for entry in claim.entries.values():
            record = entry.record
            if record is not None and lease_value is None and record.deaths < SUSPECT_DEATHS:
                record = record._replace(deaths=record.deaths + 1)
            endings.append(put_back(claim, entry, record, layout))
        settlement = Settlement(endings, layout, self._runner.new_id())
        commands = settlement.commands or layout.end_claim(name)
        await call.transact({lease.key: lease_value}, *commands, conditions=settlement.conditions)
        self._waiting_count += len(endings)

    async def _read_records(self, pairs: Sequence[str], call: RecipeCall) -> Sequence[str | None]:
        if not pairs:
            return ()
        reply = await call.execute("MGET", *map(self._layout.record, pairs[::2]))
        return tuple(reply.result)

    # -- claiming ----------------------------------------------------------------------------------

    async def claim(
        self, count: int, due_by_ms: int, call: RecipeCall, settlement: Settlement | None = None
    ) -> Claim | None:
        """
        Claim up to *count* items, unless a delayed item that is *due_by_ms* awaits its promotion.

        The same write has the *settlement*. If this returns None, a survey must come next.
        """
        layout = self._layout
        name = self._runner.new_id()
        lease = self._leases.new_lease(
            layout.lease(name), auto_renews=self._auto_renews, on_lost=self._on_lost
        )
        # A release returns the items, for example if the outcome of this write stays unknown.
        lease.release_commands = ("SET", lease.key, RELEASED), layout.announce(News.OTHER, name)
        conditions = [
            expect_result(("EXISTS", layout.waiting), 1),
            expect_result(("ZCOUNT", layout.delayed, *scores_until(due_by_ms)), 0),
        ]
        commands = self._claim_commands(name, min(count, CLAIM_ITEMS_MAX))
        own_results = slice(None)
        if settlement is not None:
            # The items that it returns come first, because they may be the next to start.
            own_results = slice(len(settlement.moves), len(settlement.moves) + len(commands))
            conditions += settlement.conditions
            commands = [*settlement.moves, *commands, *settlement.last_commands]
        next_survey_at = self._next_survey_at
        self.forget()
        self._news_links.pop(News.WAITING, None)
        reply = await self._leases.acquire(lease, {}, *commands, conditions=conditions, call=call)
        if reply is None:
            return None
        try:
            entries = await self._read_claim(Reply(reply.link, reply.result[own_results]), call)
        except BaseException:
            self._leases.release_in_background(lease)
            raise
        self._next_survey_at = next_survey_at
        return Claim(name, lease, entries)

    async def survey_and_claim_one(self, call: RecipeCall) -> Claim | None:
        """Claim the first item that is due, if there is any."""
        self.forget()
        while self.needs_survey or self.expects_items:
            now_ms = self._runner.time_of_day_ms()
            await self.survey(now_ms, call)
            if self.is_behind and not call.deadline.has_passed:
                continue
            claim = self.expects_items and await self.claim(
                1, -1 if self.is_behind else now_ms, call
            )
            if claim and all(entry.record for entry in claim.entries.values()):
                return claim
            if claim:
                await self.drop(claim, call)
        return None

    async def drop(self, claim: Claim, call: RecipeCall) -> None:
        """End *claim*, whose items are all done."""
        claim.lease.release_commands = tuple(self._layout.end_claim(claim.name))
        await self._leases.release_now([claim.lease], call)

    def _claim_commands(self, name: str, count: int) -> list[Command]:
        layout = self._layout
        claimed = layout.claimed(name)
        first_items = layout.waiting, "0", str(count - 1)
        commands = [
            ("ZRANGESTORE", claimed, *first_items),
            ("ZREMRANGEBYRANK", *first_items),
            ("SADD", layout.claims, name),
            *self._state_reads,
            _members_read(claimed),
        ]
        if "*" not in layout.key:  # SORT would take that star for the place of the number.
            commands.append(("SORT_RO", claimed, "BY", "nosort", "GET", layout.record("*")))
        return commands

    async def _read_claim(self, reply: Reply, call: RecipeCall) -> dict[str, Entry]:
        waiting_count, first_delayed, pairs, *sort_results = reply.result[3:]
        self._observe(reply.link, waiting_count, first_delayed)
        records = sort_results[0] if sort_results else await self._read_records(pairs, call)
        return _to_entries(pairs, records)


def _members_read(key: str) -> Command:
    return "ZRANGE", key, "0", "-1", "WITHSCORES"


def _to_entries(pairs: Sequence[str], records: Sequence[str | None]) -> dict[str, Entry]:
    """Return the entries for numbers that alternate with their scores, and for their *records*."""
    return {
        number: Entry(number, score, None if stored is None else Record.parse(stored))
        for number, score, stored in zip(pairs[::2], pairs[1::2], records, strict=True)
    }
