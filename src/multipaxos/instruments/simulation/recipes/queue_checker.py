"""
Checks the guarantees of a queue.

The checker hears from the programs what they put, cancel and start. It also looks at the stored
queue after each write, because no program sees a claim or the items that it leaves waiting.
"""

import re
from collections import Counter
from dataclasses import dataclass, field
from functools import lru_cache
from math import inf
from typing import Any, NamedTuple

from multipaxos.instruments.simulation.recipes.checker import (
    ATOMICITY,
    CANCELLATION,
    CLAIMS_AHEAD,
    EXCLUSION,
    PRIORITY_ORDER,
    TOLERATED_DELAY_SECONDS,
    UNIQUE_ITEMS,
    RecipeChecker,
)
from multipaxos.instruments.simulation.recipes.programs import ClientProgram
from multipaxos.machines.state_machine import State
from multipaxos.recipes import Item
from multipaxos.recipes.leasing.lock_record import parse_holder
from multipaxos.recipes.queueing.claiming import SUSPECT_DEATHS
from multipaxos.recipes.queueing.layout import QueueLayout, due_ms_of
from multipaxos.recipes.queueing.options import PutOptions
from multipaxos.recipes.queueing.records import Record

QUEUE = QueueLayout("queue")
ORDERS_PREFIX = "orders/"

_parse_record = lru_cache(maxsize=1024)(Record.parse)


class StoredItem(NamedTuple):
    """An item in the sorted set *key*. *text* is what the program put, without a task's JSON."""

    key: str
    score: str
    record: Record
    text: str

    @property
    def is_claimed(self) -> bool:
        """Whether a claim has the item."""
        return self.key.startswith(QUEUE.claimed(""))


@dataclass
class QueueChecker:
    """Knows what has happened to each item. Texts are random ids, and times are virtual."""

    checker: RecipeChecker
    programs: dict[str | None, ClientProgram] = field(default_factory=dict)
    """The programs that use the queue, by name."""
    options: dict[str, PutOptions] = field(default_factory=dict)
    """The options with which each text was put, whatever the outcome."""
    ordered_at: dict[str, float] = field(default_factory=dict)
    """When the order with each text began, whatever the outcome."""
    processed_by: dict[int, ClientProgram] = field(default_factory=dict)
    """The items that a worker has finished."""
    cancel_counts: Counter[int] = field(default_factory=Counter)
    """How many calls of ``cancel`` may have removed each item."""

    def __post_init__(self) -> None:
        self._feed = self.checker.feed
        self._feed.observers.append(self._check_write)
        self._put_at: dict[int, float] = {}
        """When the latest put began that has returned each number."""
        self._started_at: dict[int, float] = {}
        """When the latest attempt at each item began."""
        self._cancelled_at: dict[int, float] = {}
        """When the ``cancel`` began that has returned True for each item."""
        self._unique_texts: dict[int, str] = {}
        """The unique text of the puts that have returned each number."""
        self._numbers: dict[str, int] = {}
        """The number of each text that was ever stored."""
        self._ever_claimed: set[int] = set()
        self._starts: set[tuple[str, int]] = set()
        """Each started item with its claim's key. After a restore, the claim may be seen again."""
        self._unstarted: dict[tuple[str, int], tuple[float, ClientProgram | None]] = {}
        """The time and the holder of a claim, by its key and each item that it has not started."""
        self._items: dict[int, StoredItem] = {}
        self._items_read_at = -inf

    # -- what the programs report ------------------------------------------------------------------

    def record_put(self, text: str, number: int, called_at: float) -> None:
        """Record that the put of *text* has returned *number*."""
        self._put_at[number] = max(called_at, self._put_at.get(number, called_at))
        if (unique := self.options[text].unique) is not None:
            self._unique_texts[number] = unique

    def record_cancel(self, number: int, unique: str | None, called_at: float) -> None:
        """Record that a ``cancel``, perhaps by the text *unique*, has removed the item *number*."""
        self._cancelled_at[number] = called_at
        self.cancel_counts[number] += 1
        if unique is not None and self._unique_texts.get(number, unique) != unique:
            self.checker.fail(CANCELLATION, f"item {number} was cancelled by another's text")

    def check_start(self, item: Item, claimed_at: float) -> None:
        """Fail if no attempt at *item*, claimed no earlier than *claimed_at*, should start now."""
        checker = self.checker
        feed = self._feed
        number = item.number
        self._started_at[number] = checker.now
        start = QUEUE.claimed(QUEUE.claim_of_lease(item.hold.key)), number
        self._starts.add(start)
        self._unstarted.pop(start, None)
        is_order = self.ordered_at.get(item.text, feed.erased_at) > feed.erased_at
        if is_order and ORDERS_PREFIX + item.text not in feed.state:
            checker.fail(ATOMICITY, f"the order {item.text} has a job, but was never committed")
        earlier = self.processed_by.get(number)
        is_fault_free = self._put_at.get(number, 0) >= checker.fault_free_from
        if earlier and not earlier.is_dead and is_fault_free:
            checker.fail(EXCLUSION, f"item {number} is repeated without any failure")
        # A restore or a recovery may undo a cancellation, or a claim whose worker goes on.
        if min(self._cancelled_at.get(number, -inf), claimed_at) > feed.chain_replaced_at:
            checker.fail(CANCELLATION, f"item {number} starts although it was cancelled")

    def check_now(self) -> None:
        """Fail if a claimed item has waited too long for its start."""
        for (key, number), (claimed_at, _) in self._unstarted.items():
            is_late = self.checker.now > claimed_at + TOLERATED_DELAY_SECONDS
            if is_late and self._is_undisturbed(key, number):
                self.checker.fail(CLAIMS_AHEAD, f"item {number} has neither started nor gone back")

    def _is_undisturbed(self, key: str, number: int) -> bool:
        claimed_at, holder = self._unstarted[key, number]
        is_alive = holder is not None and not holder.is_dead
        return is_alive and claimed_at >= self.checker.fault_free_from

    # -- what the store shows ----------------------------------------------------------------------

    def _check_write(self, old: State, new: State, changed_keys: list[str]) -> None:
        if not any(key.startswith(f"{QUEUE.key}/") for key in changed_keys):
            return
        is_current = self._items_read_at > self._feed.chain_replaced_at
        before = self._items if is_current else self._read_items(old)
        after = self._items = self._read_items(new)
        self._items_read_at = self.checker.now
        for number, item in after.items():
            if self._numbers.setdefault(item.text, number) != number:
                self.checker.fail(ATOMICITY, f"the item {item.text} was put twice")
            if number not in before or before[number].key == item.key:
                continue
            if (before[number].key, number) in self._unstarted:
                self._check_return(number, before[number], item)
            if item.is_claimed:
                self._check_claim(number, item, before, new)
        self._unstarted = {
            (key, number): claim
            for (key, number), claim in self._unstarted.items()
            if number in after and after[number].key == key
        }
        self._check_unique_texts()

    def _check_claim(
        self, number: int, item: StoredItem, before: dict[int, StoredItem], state: State
    ) -> None:
        now = self.checker.now
        self._ever_claimed.add(number)
        # A suspect waits until it can run alone.
        if item.record.deaths < SUSPECT_DEATHS and (item.key, number) not in self._starts:
            lease_key = QUEUE.lease(item.key.removeprefix(QUEUE.claimed("")))
            holder = parse_holder(self._feed.read(state, "GET", lease_key))
            self._unstarted[item.key, number] = now, self.programs.get(holder)
        for other_number in sorted(before.keys() & self._items.keys()):
            old_key, other = before[other_number].key, self._items[other_number]
            # A delayed item that is due counts too, unless a fault may have held up the claim.
            due_at = max(due_ms_of(other.score) / 1000, self.checker.fault_free_from)
            is_due = other.key == QUEUE.delayed and now > due_at + TOLERATED_DELAY_SECONDS
            # So does an item that goes back with this very write, without having started.
            was_waiting = old_key == other.key or (old_key, other_number) in self._unstarted
            is_waiting = was_waiting and (other.key == QUEUE.waiting or is_due)
            if is_waiting and self._rank(other) < self._rank(item):
                self.checker.fail(PRIORITY_ORDER, f"item {number} has overtaken {other_number}")

    def _rank(self, item: StoredItem) -> tuple[int, int]:
        return -self.options[item.text].priority, due_ms_of(item.score)

    def _check_return(self, number: int, claimed: StoredItem, item: StoredItem) -> None:
        # The write that returns an item may also claim it again.
        if item.score != claimed.score or not (item.key == QUEUE.waiting or item.is_claimed):
            self.checker.fail(CLAIMS_AHEAD, f"item {number} has lost its place without a start")
        has_died = item.record.deaths > claimed.record.deaths
        has_failed = item.record.failures > claimed.record.failures
        if has_failed or (has_died and self._is_undisturbed(claimed.key, number)):
            self.checker.fail(CLAIMS_AHEAD, f"item {number} has lost an attempt without a start")

    def _check_unique_texts(self) -> None:
        never_claimed: dict[str, int] = {}
        for number, item in self._items.items():
            unique = self.options[item.text].unique
            if unique and self._unique_texts.get(number, unique) != unique:
                self.checker.fail(UNIQUE_ITEMS, f"item {number} has absorbed another unique text")
            is_new = number not in self._ever_claimed
            if unique and is_new and never_claimed.setdefault(unique, number) != number:
                self.checker.fail(UNIQUE_ITEMS, f"two new items have the text {unique!r}")

    def _read_items(self, state: State) -> dict[int, StoredItem]:
        read = self._feed.read
        claims = map(QUEUE.claimed, read(state, "SMEMBERS", QUEUE.claims))
        items = {}
        for key in (QUEUE.waiting, QUEUE.delayed, QUEUE.failed, *claims):
            pairs = read(state, "ZRANGE", key, "0", "-1", "WITHSCORES") if key in state else ()
            values = read(state, "MGET", *map(QUEUE.record, pairs[::2])) if pairs else ()
            for number, score, value in zip(pairs[::2], pairs[1::2], values, strict=True):
                if value is not None:  # Otherwise an earlier worker has finished the item.
                    record = _parse_record(value)
                    match: Any = re.search("[0-9a-f]{12}", record.text or "")
                    items[int(number)] = StoredItem(key, score, record, match[0])
        return items

    # -- at the end of a run -----------------------------------------------------------------------

    def unprocessed(self) -> list[int]:
        """Return the acknowledged items and the stored orders' jobs that are still to be run."""
        # A restore, a recovery or FLUSHDB may have erased older items, but only with their orders.
        expected = {number for number, at in self._put_at.items() if at > self._feed.erased_at}
        state = self._feed.state
        orders = (text for text in self.ordered_at if ORDERS_PREFIX + text in state)
        expected.update(self._numbers.get(text, 0) for text in orders)
        return sorted(filter(self._is_owed, expected - self.processed_by.keys()))

    def missed_changes(self) -> list[int]:
        """Return the unique items that have not started since a put returned their numbers."""
        return [
            number
            for number in filter(self._is_owed, self._unique_texts)
            if self._put_at[number] > max(self._feed.erased_at, self._started_at.get(number, 0))
        ]

    def _is_owed(self, number: int) -> bool:
        has_failed = number in self._items and self._items[number].key == QUEUE.failed
        return not (has_failed or self.cancel_counts[number])

    def keys_of_failed_items(self) -> set[str]:
        """Return the only keys that the queue may keep once its work is done."""
        keys = set()
        for number, (key, _, record, _) in self._read_items(self._feed.state).items():
            if key == QUEUE.failed:
                keys |= {key, QUEUE.record(number)}
                if record.unique is not None:
                    keys.add(QUEUE.unique(record.task, record.unique))
        return keys
