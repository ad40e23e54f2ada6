"""
Migrates the items that release 0.14.0 or an earlier one has stored.

There, item n is the string ``<key>/item/<n>``. ``<key>/last`` has the newest number, and all items
below ``<key>/first`` are done. The programs of those releases must have stopped.

Old items are older than the waiting ones, so they move to the front of the waiting list. A worker
moves only as many as it is about to claim, which keeps them in order.
"""

from collections.abc import Iterator, Sequence
from itertools import compress
from typing import TypeAlias

from multipaxos.machines.pipelines import expect_result
from multipaxos.machines.texts.patterns import prefix_pattern
from multipaxos.recipes.execution.calls import RecipeCall
from multipaxos.recipes.queueing.layout import QueueLayout, Record, parse_record
from multipaxos.stores.store import Store

FIRST_SUFFIX = "/first"
ITEMS_PER_SCAN = 64
ITEMS_PER_EXISTS = 2048

Bounds: TypeAlias = Sequence[str | None]
"""The values of the keys ``first`` and ``last``."""


class OldItems:
    """The old items of one queue, as *call* sees them."""

    def __init__(self, layout: QueueLayout, call: RecipeCall) -> None:
        self._layout = layout
        self._call = call
        self._first_key = layout.key + FIRST_SUFFIX
        self._last_key = f"{layout.key}/last"
        self.bounds_read = ("MGET", self._first_key, self._last_key)

    async def count(self, bounds: Bounds) -> int:
        """Return the number of old items that are not done."""
        blocks = _split(_numbers(bounds), ITEMS_PER_EXISTS)
        return sum([await self._count_items(block) for block in blocks])

    async def adopt(self, bounds: Bounds, count: int, unique_id: str) -> int:
        """Move up to *count* items to the waiting list, and return their number."""
        first, last = bounds
        _, front = await self._call.execute("LINDEX", self._layout.waiting, "0")
        if front is not None and parse_record(front).due_ms == 0:
            return 0  # An older item has been moved already.
        if numbers := await self._first_numbers(_numbers(bounds), count):
            return await self._move(numbers, first, unique_id)
        bound_values = {self._first_key: first, self._last_key: last}
        token_key = f"{self._layout.key}/token"
        await self._call.transact(bound_values, ("DEL", *bound_values, token_key))
        return 0

    async def _first_numbers(self, numbers: range, count: int) -> list[int]:
        """Return the first *count* of *numbers* whose items exist."""
        found: list[int] = []
        for block in _split(numbers, ITEMS_PER_EXISTS):
            if not await self._count_items(block):
                continue
            for chunk in _split(block, ITEMS_PER_SCAN):
                reads = (("EXISTS", self._item_key(number)) for number in chunk)
                _, exist = await self._call.read_all(*reads)
                found += compress(chunk, exist)
                if len(found) >= count:
                    return found[:count]
        return found

    async def _move(self, numbers: list[int], first: str | None, unique_id: str) -> int:
        head = str(numbers[-1] + 1)
        item_keys = [*map(self._item_key, numbers)]
        _, texts = await self._call.read_all(*(("GET", key) for key in item_keys))
        items = zip(numbers, texts, strict=True)
        records = [Record(number, 0, 0, 0, text).serialized for number, text in items]
        reply = await self._call.transact(
            {},
            ("DEL", *item_keys),
            ("LPUSH", self._layout.waiting, *reversed(records)),
            ("CAS", self._first_key, first, head) if first else ("SETNX", self._first_key, head),
            self._layout.wake_workers(unique_id),
            conditions=[expect_result(("EXISTS", *item_keys), len(item_keys))],
        )
        return 0 if reply.result is None else len(numbers)

    async def _count_items(self, numbers: range) -> int:
        _, count = await self._call.execute("EXISTS", *map(self._item_key, numbers))
        return int(count)

    def _item_key(self, number: int) -> str:
        return f"{self._layout.key}/item/{number}"


def has_old_items(bounds: Bounds) -> bool:
    """Return whether a queue with these *bounds* may still have old items."""
    _, last = bounds
    return last is not None


def is_old_queue(store: Store, key: str) -> bool:
    """Return whether *key* is that of a queue with old items."""
    bounds = store.call("MGET", key + FIRST_SUFFIX, f"{key}/last")
    has_bounds = all(bound and bound.isdecimal() for bound in bounds)
    return has_bounds and next(store.scan(prefix_pattern(f"{key}/item/")), None) is not None


def _numbers(bounds: Bounds) -> range:
    first, last = bounds
    return range(int(first or 1), int(last or 0) + 1)


def _split(numbers: range, size: int) -> Iterator[range]:
    return (numbers[start : start + size] for start in range(0, len(numbers), size))
