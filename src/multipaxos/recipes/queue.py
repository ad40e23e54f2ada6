"""
A work queue: each item is processed at least once, by one worker at a time.

>>> letters = Queue(store, key="letters")
>>> number = letters.put("to Ada")
>>> item = letters.take()
>>> item.text, letters.length(), letters.done(item), letters.length()
('to Ada', 1, True, 0)

Item n is in ``<key>/item/<n>`` until it is done, and its worker holds ``<key>/worker/<n>``.
``<key>/last`` has the newest number, and all items below ``<key>/first`` are done.

Workers wait in line, but need not wait for their turn: the third in line takes the third free item.
So they claim items side by side, and none races another.
"""
# ruff: noqa: SLF001 - the public classes wrap the private steps of their base

from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import compress

from typing_extensions import override

from multipaxos.errors import MultipaxosError
from multipaxos.recipes.leases import Hold
from multipaxos.recipes.line import Blocked, Line, ticket_key
from multipaxos.recipes.recipe import KeyedRecipe
from multipaxos.recipes.runners import awaiting, blocking
from multipaxos.recipes.steps import Deadline, Steps, execute, transact

READ_TOGETHER = 32
"""The most items whose texts one request reads."""
COUNTED_TOGETHER = 2048
"""The most items whose existence one request checks."""
CLAIMED_TOGETHER = 64
"""How many items at the front a worker considers while others are ahead of it."""
SKIPPED_MAX = 8
"""A worker that has to skip this many finished items at the front moves the front."""


@dataclass(frozen=True, slots=True)
class Item:
    """
    An item that this worker has taken: its *number* in the queue, and its *text*.

    The *token* is higher than any earlier worker's on this item. Anything that the work changes
    should refuse a token lower than one it has seen, because a paused worker does not know that
    another has taken over. *hold* is this worker's claim on the item.
    """

    number: int
    text: str
    token: int
    hold: Hold = field(repr=False)


class BaseQueue(KeyedRecipe):
    """Keeps items in order until a worker says that they are done."""

    def _put(self, text: str) -> Steps[int]:
        """Append an item and return its number. Raises UnknownOutcomeError if in doubt."""
        last_key = f"{self.key}/last"
        while True:
            _, last = yield from execute("GET", last_key)
            number = int(last or 0) + 1
            item, counted = ("SET", self._item_key(number), text), ("SET", last_key, str(number))
            # An unknown outcome is left to the caller: a retry could add the item twice.
            if (yield from transact({last_key: last}, item, counted)).result is not None:
                return number

    def _take(self, *, timeout_seconds: float | None = None) -> Steps[Item | None]:
        """Wait up to *timeout_seconds* for the oldest unclaimed item; return it, or None."""
        return WorkerLine(self, self._deadline(timeout_seconds)).wait()

    def _done(self, item: Item) -> Steps[bool]:
        """
        Mark *item* as done; return False if the claim was lost, so that it may be redone.

        In an outage this raises, and goes on trying in the background.
        """
        item.hold.release = (
            ("DEL", item.hold.key, self._item_key(item.number)),
            ("CAS", f"{self.key}/first", str(item.number), str(item.number + 1)),
        )
        return self.leases.release_now([item.hold])

    def _give_back(self, item: Item) -> Steps[bool]:
        """Return *item* to the queue for another worker; return False if the claim was lost."""
        return self.leases.release(item.hold)

    def _length(self) -> Steps[int]:
        """Return the number of items that are not done, including those being worked on."""
        _, (first, last) = yield from execute("MGET", f"{self.key}/first", f"{self.key}/last")
        numbers, length = range(int(first or 1), int(last or 0) + 1), 0
        for at in range(0, len(numbers), COUNTED_TOGETHER):
            keys = map(self._item_key, numbers[at : at + COUNTED_TOGETHER])
            length += (yield from execute("EXISTS", *keys)).result
        return length

    def _attempt(self, deadline: Deadline, ticket: Hold | None) -> Steps[Item | Blocked]:
        last_key = f"{self.key}/last"
        link, (first, last) = yield from execute(
            "MGET", f"{self.key}/first", last_key, deadline=deadline
        )
        numbers = range(int(first or 1), int(last or 0) + 1)
        workers = yield from self._scan(numbers, deadline)
        free = [number for number, worker in workers.items() if worker is None]
        if not free:
            seen = {self._worker_key(number): worker for number, worker in workers.items()}
            return Blocked(link, {last_key: last, **seen})
        return (yield from self._claim_after(first, min(workers), free[0], ticket, deadline))

    def _attempt_behind(
        self, ahead: list[str], ticket: Hold | None, deadline: Deadline
    ) -> Steps[Item | Blocked | None]:
        """Leave a free item to each waiter *ahead*, and claim the next; None if there is none."""
        _, (first, last) = yield from execute(
            "MGET", f"{self.key}/first", f"{self.key}/last", deadline=deadline
        )
        numbers = range(int(first or 1), int(last or 0) + 1)[:CLAIMED_TOGETHER]
        if len(numbers) <= len(ahead):
            return None
        # One transaction, because a waiter that claims an item leaves the line at the same instant.
        _, (waiting, workers, *exist) = yield from transact(
            {},
            ("EXISTS", *(ticket_key(self.key, name) for name in ahead)),
            ("MGET", *map(self._worker_key, numbers)),
            *(("EXISTS", self._item_key(number)) for number in numbers),
            deadline=deadline,
        )
        items = dict(compress(zip(numbers, workers, strict=True), exist))
        free = [number for number, worker in items.items() if worker is None]
        if len(free) <= waiting:
            return None
        return (yield from self._claim_after(first, min(items), free[waiting], ticket, deadline))

    def _claim_after(
        self, first: str | None, oldest: int, number: int, ticket: Hold | None, deadline: Deadline
    ) -> Steps[Item | Blocked]:
        """Claim the item *number*; move the front from *first* to the *oldest* item if it lags."""
        item = yield from self._claim(number, ticket, deadline)
        finished = range(int(first or 1), oldest)
        if isinstance(item, Item) and (first is None or len(finished) >= SKIPPED_MAX):
            try:
                yield from self._move_front(finished[:COUNTED_TOGETHER], first, item, deadline)
            except BaseException:
                self.leases.abandon(item.hold)
                raise
        return item

    def _scan(self, numbers: range, deadline: Deadline) -> Steps[dict[int, str | None]]:
        """Return the worker's text of each item, up to a free one; it is None for a free item."""
        workers: dict[int, str | None] = {}
        size = 2
        while numbers and None not in workers.values():
            part = numbers[:size]
            keys = list(map(self._item_key, part))
            if size <= READ_TOGETHER:
                keys += map(self._worker_key, part)
                _, texts = yield from execute("MGET", *keys, deadline=deadline)
                found = zip(part, texts, texts[len(part) :], strict=False)
                workers |= {number: worker for number, text, worker in found if text is not None}
            elif (yield from execute("EXISTS", *keys, deadline=deadline)).result:
                size //= 2
                continue
            numbers, size = numbers[size:], min(2 * size, COUNTED_TOGETHER)
        return workers

    def _claim(self, number: int, ticket: Hold | None, deadline: Deadline) -> Steps[Item | Blocked]:
        key = self._worker_key(number)
        hold = self.leases.new_hold(key, is_kept=self.session is None, on_lost=self.on_lost)
        # Older libraries count their tokens in this key.
        commands = [("GET", self._item_key(number)), ("INCR", f"{self.key}/token")]
        reply = yield from self.leases.take(
            hold, {key: None}, *commands, ticket=ticket, deadline=deadline
        )
        if reply is None:
            return Blocked()
        text, counted = reply.result
        if text is None:
            self.leases.abandon(hold)  # Another worker finished the item after our read.
            return Blocked()
        return Item(number, text, max(reply.link, counted), hold)

    def _move_front(
        self, finished: range, first: str | None, item: Item, deadline: Deadline
    ) -> Steps[None]:
        # The claim on a later item proves that these numbers are in use, even after a restore.
        watched = {f"{self.key}/first": first, item.hold.key: item.hold.text}
        watched |= dict.fromkeys(map(self._item_key, finished))
        moving = ("SET", f"{self.key}/first", str(finished.stop))
        with suppress(MultipaxosError):  # The next worker tries again.
            yield from transact(watched, moving, deadline=deadline)

    def _item_key(self, number: int) -> str:
        return f"{self.key}/item/{number}"

    def _worker_key(self, number: int) -> str:
        return f"{self.key}/worker/{number}"


class WorkerLine(Line[Item]):
    """A worker's way through the line of *queue*."""

    def __init__(self, queue: BaseQueue, deadline: Deadline) -> None:
        """Stand outside the line."""
        super().__init__(queue.leases, queue.key, partial(queue._attempt, deadline), deadline)
        self._queue = queue

    @override
    def _look_from_behind(self, link: int) -> Steps[Item | Blocked]:
        found = yield from self._queue._attempt_behind(self._ahead, self._ticket, self._deadline)
        if isinstance(found, Item):
            self._ticket = None
        return found or self._behind(link)


class Queue(BaseQueue):
    """Keeps items in order until they are done. If a worker dies, another one gets its item."""

    put = blocking(BaseQueue._put)
    take = blocking(BaseQueue._take)
    done = blocking(BaseQueue._done)
    give_back = blocking(BaseQueue._give_back)
    length = blocking(BaseQueue._length)

    def __len__(self) -> int:
        return self.length()

    def __bool__(self) -> bool:
        """Return True: a test of the object sends no request."""
        return True


class AsyncQueue(BaseQueue):
    """:class:`Queue` for asyncio."""

    is_async = True
    put = awaiting(BaseQueue._put)
    take = awaiting(BaseQueue._take)
    done = awaiting(BaseQueue._done)
    give_back = awaiting(BaseQueue._give_back)
    length = awaiting(BaseQueue._length)
