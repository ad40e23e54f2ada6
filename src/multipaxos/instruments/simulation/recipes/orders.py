"""
A simulated shop, which puts items into a queue, and cancels some of them.

It also commits each order together with its job, whose text is the order's id. Each stored order
must get its job, and no other order may.
"""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict
from typing import Any

from multipaxos.client.errors import ClientError
from multipaxos.errors import MultipaxosError
from multipaxos.instruments.simulation.recipes.queue_checker import ORDERS_PREFIX, QueueChecker
from multipaxos.instruments.simulation.recipes.transfers import SimulatedStore
from multipaxos.machines.state_machine import Command
from multipaxos.objects.replicated_dict import ReplicatedDict
from multipaxos.recipes.queueing.options import PutOptions, to_seconds

COUNT_NAME = "count"
DELAYS_SECONDS = (0, 0, 1.5)
PRIORITIES = (-100, 0, 0, 1, 100)
TASK_UNIQUE_TEXT = "for the task"
UNIQUE_TEXTS = ("plain", TASK_UNIQUE_TEXT)
BURST_ITEMS = 12


class SoldOutError(Exception):
    """An order is refused after its job was put."""


class Shop:
    """One program's use of *queue*, which has *task*. The task takes a text as its argument."""

    def __init__(self, store: SimulatedStore, queue: Any, task: Any, items: QueueChecker) -> None:
        self._store = store
        self._program = store.program
        self._rng = store.program.rng
        self._queue = queue
        queue.store = store  # In a real program, the queue and the dict have the same store anyway.
        queue._cancellation_commands = self._note_cancellation  # noqa: SLF001
        self._task = task
        self._checker = items.checker
        self._items = items
        self._orders = ReplicatedDict(store, ORDERS_PREFIX, type=int)
        self._cancelling: set[int] = set()
        """The item that the current ``cancel`` has tried to remove, if any."""

    async def order(self) -> None:
        """Place an order at the next full second, when other programs do so too."""
        await self._program.sleep(1 - self._checker.now % 1)
        texts = [self._new_text(PutOptions())]
        if self._rng.random() < 1 / 3:
            texts.append(self._new_text(self._random_options(self._rng.choice(UNIQUE_TEXTS))))
        called_at = self._items.ordered_at[texts[0]] = self._checker.now
        is_sold_out = self._rng.random() < 1 / 4
        with suppress(SoldOutError, ClientError):
            numbers = await self._store.atomic(self._place)(texts, is_sold_out=is_sold_out)
            self._record_puts(texts, numbers, called_at)

    async def put_and_cancel(self) -> None:
        """Put an item, or a burst for the task. Often cancel one, just as a worker may claim it."""
        rng = self._rng
        called_at = self._checker.now
        is_burst = rng.random() < 1 / 5
        options = self._random_options(None if is_burst else rng.choice((None, *UNIQUE_TEXTS)))
        texts = [self._new_text(options) for _ in range(BURST_ITEMS if is_burst else 1)]
        with suppress(MultipaxosError):
            if is_burst:
                numbers = await self._task.using(**asdict(options)).put_many(zip(texts))
            else:
                numbers = [await self._put(texts[0])]
            self._record_puts(texts, numbers, called_at)
            if is_burst or rng.random() < 1 / 3:
                delay_seconds = to_seconds("the delay", options.delay_seconds)
                await self._program.sleep(rng.choice((0, delay_seconds)) + rng.random() / 8)
                await self._cancel(rng.choice(numbers), rng.choice((None, options.unique)))
        await self._program.sleep(rng.uniform(0, 3))

    def _random_options(self, unique: str | None) -> PutOptions:
        delay_seconds = self._rng.choice(DELAYS_SECONDS)
        priority = self._rng.choice(PRIORITIES)
        return PutOptions(delay_seconds=delay_seconds, priority=priority, unique=unique)

    def _new_text(self, options: PutOptions) -> str:
        text = self._program.new_id()
        self._items.options[text] = options
        return text

    def _put(self, text: str) -> Any:
        options = self._items.options[text]
        if options.unique == TASK_UNIQUE_TEXT:
            return self._task.using(**asdict(options)).put(text)
        return self._queue.put(text, **asdict(options))

    def _record_puts(self, texts: list[str], numbers: list[int], called_at: float) -> None:
        for text, number in zip(texts, numbers, strict=True):
            self._items.record_put(text, number, called_at)

    def _place(self, texts: list[str], *, is_sold_out: bool) -> list[int]:
        numbers = [*map(self._put, texts)]
        self._orders[texts[0]] = self._orders[COUNT_NAME] = self._orders.get(COUNT_NAME, 0) + 1
        if is_sold_out:
            raise SoldOutError
        return numbers

    async def _cancel(self, number: int, unique: str | None) -> None:
        """Cancel the newest item with *unique*, or else *number*. An error leaves it in doubt."""
        called_at = self._checker.now
        self._cancelling = set()
        if not await self._queue.cancel(None if unique else number, unique=unique):
            self._items.cancel_counts.subtract(self._cancelling)
            return
        if unique:
            (number,) = self._cancelling
        self._items.record_cancel(number, unique, called_at)

    def _note_cancellation(self, number: int) -> Sequence[Command]:
        """Learn which item a ``cancel`` is about to remove, because its result does not say."""
        self._items.cancel_counts.update({number} - self._cancelling)
        self._cancelling.add(number)
        return ()
