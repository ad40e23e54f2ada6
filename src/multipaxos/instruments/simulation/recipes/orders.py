"""
A simulated shop, which commits each order together with its job in a queue.

The job's text is the order's id. Each stored order must get its job, and no other order may.
"""

from dataclasses import dataclass, field
from typing import Any

from multipaxos.client.errors import ClientError
from multipaxos.instruments.simulation.recipes.checker import ATOMICITY, EXCLUSION, RecipeChecker
from multipaxos.instruments.simulation.recipes.programs import ClientProgram
from multipaxos.instruments.simulation.recipes.transfers import SimulatedStore
from multipaxos.objects.replicated_dict import ReplicatedDict
from multipaxos.recipes import Item
from multipaxos.recipes.queueing.layout import QueueLayout
from multipaxos.recipes.queueing.records import Record

QUEUE = QueueLayout("queue")
ORDERS_PREFIX = "orders/"
COUNT_NAME = "count"


class SoldOutError(Exception):
    """An order is refused after its job was put."""


@dataclass
class ItemHistory:
    """What has happened to the items of the queue, by their texts."""

    put_at: dict[str, float] = field(default_factory=dict)
    """The acknowledged items, with the virtual time at which each put began."""
    ordered_at: dict[str, float] = field(default_factory=dict)
    """The same for all orders, whatever their outcome."""
    processed_by: dict[str, ClientProgram] = field(default_factory=dict)
    """The items that a worker has finished."""
    numbers: dict[str, int] = field(default_factory=dict)
    """The numbers of the items that a worker has got."""

    def check_start(self, checker: RecipeChecker, item: Item) -> None:
        """Fail if no worker should get *item* now."""
        feed = checker.feed
        text = item.text
        if self.numbers.setdefault(text, item.number) != item.number:
            checker.fail(ATOMICITY, f"the item {text} was put twice")
        is_order = self.ordered_at.get(text, feed.erased_at) > feed.erased_at
        if is_order and ORDERS_PREFIX + text not in feed.state:
            checker.fail(ATOMICITY, f"the order {text} has a job, but was never committed")
        earlier = self.processed_by.get(text)
        if earlier and not earlier.is_dead and self.put_at.get(text, 0) >= checker.fault_free_from:
            checker.fail(EXCLUSION, f"the item {text} is repeated without any failure")

    def unprocessed(self, checker: RecipeChecker) -> list[str]:
        """Return the acknowledged items and the stored orders that have neither run nor failed."""
        feed = checker.feed
        # A restore, a recovery or FLUSHDB may have erased older items, but only with their orders.
        expected = {text for text, at in self.put_at.items() if at > feed.erased_at}
        expected |= {text for text in self.ordered_at if ORDERS_PREFIX + text in feed.state}
        expected -= self.processed_by.keys()
        for key, value in feed.string_values.items() if expected else ():
            if key.startswith(QUEUE.record("")) and (record := Record.parse(str(value))).traceback:
                expected.discard(str(record.text))
        return sorted(expected)


class Shop:
    """One program's orders, whose jobs go into *queue*."""

    def __init__(
        self, store: SimulatedStore, queue: Any, checker: RecipeChecker, history: ItemHistory
    ) -> None:
        self._store = store
        self._queue = queue
        queue.store = store  # In a real program, the queue and the dict have the same store anyway.
        self._checker = checker
        self._history = history
        self._orders = ReplicatedDict(store, ORDERS_PREFIX, type=int)

    async def order(self) -> None:
        """Place an order at the next full second, when other programs do so too."""
        program = self._store.program
        await program.sleep(1 - self._checker.now % 1)
        text = program.new_id()
        called_at = self._history.ordered_at[text] = self._checker.now
        is_sold_out = program.rng.random() < 1 / 4
        try:
            await self._store.atomic(self._place)(text, is_sold_out=is_sold_out)
        except (SoldOutError, ClientError):
            return
        self._history.put_at[text] = called_at

    def _place(self, text: str, *, is_sold_out: bool) -> None:
        self._queue.put(text)
        self._orders[text] = self._orders[COUNT_NAME] = self._orders.get(COUNT_NAME, 0) + 1
        if is_sold_out:
            raise SoldOutError
