"""
Migrates the items that earlier releases have stored, and may still store. Nothing else knows them.

Release 0.15.0 keeps whole records in lists: ``#waiting``, one for each delayed item, and one for
each claim. A failed item is a string. In release 0.14.0, item n is the string ``<key>/item/<n>``,
``<key>/last`` has the newest number, and all items below ``<key>/first`` are done. The programs of
0.14.0 must have stopped.

A worker moves all old items to today's keys, a few at each survey, except those of a claim that
still has its lease. Each write requires that the old keys are as they were read. A waiting item
grows when it moves, so in a full store it moves only shortly before its turn.
"""

import re
from collections.abc import Awaitable, Callable, Sequence
from itertools import compress
from typing import Any, NamedTuple

from multipaxos.errors import MultipaxosError
from multipaxos.machines.pipelines import expect_result, expect_value
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts.patterns import prefix_pattern
from multipaxos.objects.atomic.attempt import Addition, merge_additions
from multipaxos.recipes.execution.calls import RecipeCall, RecipeRunner, is_refusal, none_if_refused
from multipaxos.recipes.queueing.layout import (
    PRIORITY_STEP_MS,
    News,
    Place,
    QueueLayout,
    scores_until,
)
from multipaxos.recipes.queueing.records import NUMBER_LIMIT, NumberSource, Record
from multipaxos.stores.store import Store

FIRST_SUFFIX = "/first"
COLLECTION_SUFFIXES = "/#waiting", "/#delayed", "/#claims", "/#failed"
ITEMS_PER_WRITE = 128, 8, 1
"""If a write is refused, the store may have room for fewer items, and the next count is tried."""
CHARACTERS_PER_WRITE = 256 * 1024
"""The items of one write have at most this many characters, unless there is only one."""
ITEMS_PER_EXISTS = 2048
TIE_STEP_MS = 1 / 1024
"""Keeps the items of one millisecond in the order of their list."""
UNDATED_MS_MAX = 10**11
"""An item of release 0.14.0 has no due time. Its number, which is below this, stands for one."""

_RECORD = re.compile(r"([0-9]{1,20}) ([0-9]{1,20}) ([0-9]{1,20}) ([0-9]{1,20}) (.*)", re.DOTALL)


class OldItem(NamedTuple):
    """An old item in today's terms. Its *record* has the text, however long."""

    number: int
    record: Record
    time_ms: float
    """When it is due, or has failed."""


class OldCounts(NamedTuple):
    """How many old items are in each state, and when the first waiting ones became due."""

    waiting: int = 0
    delayed: int = 0
    running: int = 0
    failed: int = 0
    due_times_ms: Sequence[float] = ()


def _parse(stored: str, *, further_deaths: int = 0) -> OldItem:
    """Parse a record of 0.15.0. Text that somebody has pushed by hand has the number 0."""
    match = _RECORD.fullmatch(stored)
    if match is None:
        return OldItem(0, Record(stored), 0)
    number, due_ms, failures, deaths = map(int, match.groups()[:-1])
    deaths += further_deaths
    was_claimed = bool(failures or deaths)
    record = Record(match[5], was_claimed=was_claimed, failures=failures, deaths=deaths)
    return OldItem(number, record, min(due_ms, PRIORITY_STEP_MS - 1) or number % UNDATED_MS_MAX)


class OldItems:
    """The old items of one queue, as *call* sees them."""

    def __init__(self, layout: QueueLayout, runner: RecipeRunner, call: RecipeCall) -> None:
        self._layout = layout
        self._runner = runner
        self._call = call
        collections = [layout.key + suffix for suffix in COLLECTION_SUFFIXES]
        self._waiting, self._delayed, self._claims, self._failed = collections
        self._first = layout.key + FIRST_SUFFIX
        self._last = f"{layout.key}/last"
        self.presence_read = ("EXISTS", *collections, self._last)
        """A read whose result is 0 if there are no old items."""

    # -- reading -----------------------------------------------------------------------------------

    async def count(self, now_ms: int) -> OldCounts:
        """Count the items. One that moves meanwhile may count twice, but is not missed."""
        if not await self._read(*self.presence_read):
            return OldCounts()
        _, (waiting, due, delayed, failed, front, first_due, claims) = await self._call.read_all(
            ("LLEN", self._waiting),
            ("ZCOUNT", self._delayed, *scores_until(now_ms)),
            ("ZCARD", self._delayed),
            ("ZCARD", self._failed),
            ("LRANGE", self._waiting, "0", "0"),
            ("ZRANGE", self._delayed, "0", "0", "WITHSCORES"),
            ("SMEMBERS", self._claims),
        )
        running = 0
        for claim in claims:
            length, has_lease = await self._read_claim(claim)
            # A claim that has just ended may have been followed by another.
            running += max(1, length) if has_lease or not length else 0
            waiting += 0 if has_lease else length
        for block in _split(await self._numbers_of_0_14(), ITEMS_PER_EXISTS):
            waiting += await self._read("EXISTS", *map(self._key_in_0_14, block))
        due_times_ms = [_parse(stored).time_ms for stored in front]
        due_times_ms += map(float, first_due[1:] if due else ())
        return OldCounts(waiting + due, delayed - due, running, failed, due_times_ms)

    async def newest_failed(self, count: int) -> list[OldItem]:
        """Return up to *count* failed items."""
        newest_first = ("+inf", "-inf", "WITHSCORES", "LIMIT", "0", str(count))
        pairs = await self._read("ZREVRANGEBYSCORE", self._failed, *newest_first)
        items = []
        for number, score in zip(pairs[::2], pairs[1::2], strict=True):
            if stored := await self._read("GET", f"{self._failed}/{number}"):
                items.append(_parse_failed(stored, score))
        return items

    # -- moving ------------------------------------------------------------------------------------

    async def adopt_some(self) -> bool:
        """Move some items of each kind; return whether there may be more that can be moved."""
        has_more = False
        for move in self._move_0_14, self._move_unclaimed, self._move_delayed, self._move_failed:
            try:
                has_more |= await _with_fewer_if_refused(move)
            except MultipaxosError as error:
                # The worker must go on to the waiting items, because finishing them makes room.
                if not (is_refusal(error) and await self._read("EXISTS", self._layout.waiting)):
                    raise
        return has_more

    async def adopt_failed(self) -> None:
        """Move all failed items."""
        while await _with_fewer_if_refused(self._move_failed):
            pass

    async def _move_unclaimed(self, count: int) -> bool:
        """Move the items of an abandoned claim. If there is none, make one of waiting items."""
        for claim in sorted(await self._read("SMEMBERS", self._claims)):
            length, has_lease = await self._read_claim(claim)
            if not has_lease:
                return await self._move_claim(claim, length, count)
        if not (count := len(await self._read_front(self._waiting, count))):
            return False
        # Others change both ends of the waiting list, so only a claim can keep the items still.
        claim = f"0:-1:{self._runner.new_id()}"  # To 0.15.0, this is a claim that was given back.
        moves = [("LMOVE", self._waiting, self._claimed(claim), "LEFT", "RIGHT")] * count
        await self._call.transact({}, *moves, ("SADD", self._claims, claim), self._announcement())
        length, _ = await self._read_claim(claim)
        return await self._move_claim(claim, length, count)

    async def _move_claim(self, claim: str, length: int, count: int) -> bool:
        key = self._claimed(claim)
        deaths = int(claim.split(":")[1]) + 1
        records = await self._read_front(key, count)
        items = await self._break_ties([_parse(each, further_deaths=deaths) for each in records])
        removal: list[Command] = [("LTRIM", key, str(len(items)), "-1")]
        if length <= len(items):
            removal.append(("SREM", self._claims, claim))
        # A claim's list only shrinks, so the same length means the same items.
        conditions = [
            expect_result(("LLEN", key), length),
            expect_value(self._layout.lease(claim), None),
        ]
        return await self._move(items, self._place_when_due, removal, conditions)

    async def _break_ties(self, items: Sequence[OldItem]) -> list[OldItem]:
        """Let each item follow the earlier ones of its millisecond, also those that have moved."""
        if not items:
            return []
        first_ms = items[0].time_ms
        last_of_first_ms = f"({first_ms + 1}", str(first_ms), "WITHSCORES", "LIMIT", "0", "1"
        pair = await self._read("ZREVRANGEBYSCORE", self._layout.waiting, *last_of_first_ms)
        last_times_ms = {first_ms: float(pair[1])} if pair else {}
        ordered = []
        for item in items:
            last_ms = last_times_ms.get(item.time_ms)
            time_ms = item.time_ms if last_ms is None else last_ms + TIE_STEP_MS
            last_times_ms[item.time_ms] = time_ms
            ordered.append(item._replace(time_ms=time_ms))
        return ordered

    async def _move_delayed(self, count: int) -> bool:
        if not (names := await self._read("ZRANGE", self._delayed, "0", str(count - 1))):
            return False
        keys = [f"{self._delayed}/{name}" for name in names]
        records = await self._read_for_one_write([("LINDEX", key, "0") for key in keys])
        names, keys = names[: len(records)], keys[: len(records)]
        items = [_parse(stored) for stored in records if stored is not None]
        removal = [("DEL", *keys), ("ZREM", self._delayed, *names)]
        # No name is used twice.
        conditions = [expect_result(("EXISTS", *keys), len(items))]
        return await self._move(items, self._place_until_due, removal, conditions)

    async def _move_failed(self, count: int) -> bool:
        pairs = await self._read("ZRANGE", self._failed, "0", str(count - 1), "WITHSCORES")
        if not pairs:
            return False
        keys = [f"{self._failed}/{number}" for number in pairs[::2]]
        records = await self._read_for_one_write([("GET", key) for key in keys])
        keys, pairs = keys[: len(records)], tuple(pairs[: 2 * len(records)])
        numbers, scores = pairs[::2], pairs[1::2]
        failures = zip(records, scores, strict=True)
        items = [_parse_failed(stored, score) for stored, score in failures if stored is not None]
        removal = [("DEL", *keys), ("ZREM", self._failed, *numbers)]
        conditions = [expect_result(("ZMSCORE", self._failed, *numbers), scores)]
        return await self._move(items, self._place_when_failed, removal, conditions)

    async def _move_0_14(self, count: int) -> bool:
        first, last = await self._read("MGET", self._first, self._last)
        if last is None:
            return False
        bounds = {self._first: first, self._last: last}
        numbers = await self._first_in_0_14(_between(first, last), count)
        if not numbers:
            await self._call.transact(bounds, ("DEL", *bounds, f"{self._layout.key}/token"))
            return False
        keys = [*map(self._key_in_0_14, numbers)]
        texts = await self._read_for_one_write([("GET", key) for key in keys])
        numbers, keys = numbers[: len(texts)], keys[: len(texts)]
        items = [
            OldItem(number, Record(text), number)
            for number, text in zip(numbers, texts, strict=True)
            if text is not None
        ]
        removal = [("DEL", *keys), ("SET", self._first, str(numbers[-1] + 1))]
        conditions = [expect_result(("EXISTS", *keys), len(keys))]
        return await self._move(items, self._place_when_due, removal, conditions)

    async def _first_in_0_14(self, numbers: range, count: int) -> list[int]:
        """Return those of the first *numbers* whose items exist, but at most *count*."""
        for block in _split(numbers, ITEMS_PER_EXISTS):
            if await self._read("EXISTS", *map(self._key_in_0_14, block)):
                for chunk in _split(block, ITEMS_PER_WRITE[0]):
                    reads = (("EXISTS", self._key_in_0_14(number)) for number in chunk)
                    _, exist = await self._call.read_all(*reads)
                    if any(exist):
                        return [*compress(chunk, exist)][:count]
        return []

    async def _move(
        self,
        items: Sequence[OldItem],
        place_of: Callable[[float], Place],
        removal: Sequence[Command],
        conditions: Sequence[Command],
    ) -> bool:
        """Add *items* in one write with their *removal*. Return True, also after a conflict."""
        layout = self._layout
        numbers = await self._unused_numbers(items)
        places = [place_of(item.time_ms) for item in items]
        additions = (
            Addition(tuple(layout.add(number, item.record, place)), ())
            for number, item, place in zip(numbers, items, places, strict=True)
        )
        announcement = self._announcement()
        if items and await self._is_far_from_front(places[0]):
            announcement = layout.announce_new(numbers[0], places[0])  # A full store refuses this.
        commands = *removal, *merge_additions(additions), announcement
        await self._call.transact({}, *commands, conditions=conditions)
        return True

    async def _is_far_from_front(self, place: Place) -> bool:
        """Return whether many waiting items come before one at *place*."""
        if place.key != self._layout.waiting:
            return False
        earlier_count: int = await self._read("ZCOUNT", place.key, "-inf", place.score)
        return earlier_count >= ITEMS_PER_WRITE[0]

    async def _unused_numbers(self, items: Sequence[OldItem]) -> list[int]:
        """Return the items' numbers. An item gets a new one if it has none, or if that is taken."""
        reads = [("EXISTS", self._layout.record(item.number)) for item in items]
        are_taken = (await self._call.read_all(*reads)).result if reads else ()
        source = NumberSource(self._runner, NUMBER_LIMIT)
        numbers: list[int] = []
        for item, is_taken in zip(items, are_taken, strict=True):
            is_usable = item.number and not is_taken and item.number not in numbers
            numbers.append(item.number if is_usable else source.next()[0])
        return numbers

    def _place_when_due(self, due_ms: float) -> Place:
        return self._layout.place_when_due(0, due_ms)

    def _place_until_due(self, due_ms: float) -> Place:
        return self._layout.place_until_due(0, int(due_ms))

    def _place_when_failed(self, failed_ms: float) -> Place:
        return Place(self._layout.failed, str(failed_ms))

    def _announcement(self) -> Command:
        return self._layout.announce(News.OTHER, self._runner.new_id())

    async def _read_claim(self, claim: str) -> tuple[int, bool]:
        reads = ("LLEN", self._claimed(claim)), ("EXISTS", self._layout.lease(claim))
        _, (length, has_lease) = await self._call.read_all(*reads)
        return length, bool(has_lease)

    async def _read_front(self, key: str, count: int) -> list[str]:
        """Return up to *count* records from the front of the list *key*, as fit into a write."""
        count = min(count, await self._read("LLEN", key))
        reads = [("LINDEX", key, str(index)) for index in range(count)]
        return [stored for stored in await self._read_for_one_write(reads) if stored is not None]

    async def _read_for_one_write(self, reads: Sequence[Command]) -> list[str | None]:
        """Return the results of as many of the first *reads* as fit into a write."""
        results: list[str | None] = []
        characters = 0
        # The sizes are unknown, so each request at most doubles the number of results.
        while characters < CHARACTERS_PER_WRITE and (
            part := reads[len(results) :][: len(results) + 1]
        ):
            for result in (await self._call.read_all(*part)).result:
                if results and characters + len(result or "") > CHARACTERS_PER_WRITE:
                    return results
                results.append(result)
                characters += len(result or "")
        return results

    async def _numbers_of_0_14(self) -> range:
        return _between(*await self._read("MGET", self._first, self._last))

    async def _read(self, *command: str) -> Any:
        return (await self._call.execute(*command)).result

    def _claimed(self, claim: str) -> str:
        return f"{self._layout.key}/#claimed/{claim}"

    def _key_in_0_14(self, number: int) -> str:
        return f"{self._layout.key}/item/{number}"


def is_queue_of_0_14(store: Store, key: str) -> bool:
    """Return whether *key* is that of a queue with items of release 0.14.0."""
    bounds = store.call("MGET", key + FIRST_SUFFIX, f"{key}/last")
    has_bounds = all(bound and bound.isdecimal() for bound in bounds)
    return has_bounds and next(store.scan(prefix_pattern(f"{key}/item/")), None) is not None


async def _with_fewer_if_refused(move: Callable[[int], Awaitable[bool]]) -> bool:
    for count in ITEMS_PER_WRITE[:-1]:
        if (has_more := await none_if_refused(move(count))) is not None:
            return has_more
    return await move(ITEMS_PER_WRITE[-1])


def _parse_failed(stored: str, score: str) -> OldItem:
    error, _, stored_record = stored.partition("\n")
    number, record, _ = _parse(stored_record)
    return OldItem(number, record._replace(error=error, was_claimed=True), float(score))


def _between(first: str | None, last: str | None) -> range:
    return range(int(first or 1), int(last or 0) + 1)


def _split(numbers: range, size: int) -> list[range]:
    return [numbers[start : start + size] for start in range(0, len(numbers), size)]
