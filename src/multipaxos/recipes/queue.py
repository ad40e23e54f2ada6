"""
A work queue: each item is processed at least once, by one worker at a time.

>>> letters = Queue(store, key="letters")
>>> number = letters.put("to Ada")
>>> item = letters.take()
>>> item.text, letters.length(), letters.done(item), letters.length()
('to Ada', 1, True, 0)

Item n is in ``<key>/item/<n>`` until it is done, and its worker holds ``<key>/worker/<n>``.
``<key>/last`` has the newest number, and all items below ``<key>/first`` are done. An empty
queue has no keys, unless an older library uses it: that counts tokens in ``<key>/token``.

Workers wait in line, but need not wait for their turn: the third in line takes the third free item.
So they claim items side by side, and none races another.
"""
# ruff: noqa: SLF001 - the public classes wrap the private steps of their base

from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import compress
from typing import NamedTuple

from typing_extensions import override

from multipaxos.errors import MultipaxosError
from multipaxos.recipes.leases import Hold
from multipaxos.recipes.line import Blocked, Line, ticket_key
from multipaxos.recipes.recipe import KeyedRecipe, awaiting, blocking
from multipaxos.recipes.steps import NO_DEADLINE, Deadline, Steps, execute, is_refusal, transact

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


class Extent(NamedTuple):
    """The keys ``first``, ``last`` and ``token`` of a queue, as of *link*."""

    link: int
    first: str | None
    last: str | None
    token: str | None

    @property
    def numbers(self) -> range:
        """The numbers of all items that may not be done."""
        return range(int(self.first or 1), int(self.last or 0) + 1)

    @property
    def is_older(self) -> bool:
        """Whether an older library has begun the queue, or worked on it."""
        return self.first is None or self.token is not None


class BaseQueue(KeyedRecipe):
    """Keeps items in order until a worker says that they are done."""

    shares_leases = True

    def _put(self, text: str) -> Steps[int]:
        """Append an item and return its number. Raises UnknownOutcomeError if in doubt."""
        last_key = f"{self.key}/last"
        while True:
            link, last = yield from execute("GET", last_key)
            # Each item takes a link, so numbers go on growing after the queue was empty.
            number = int(last or link) + 1
            puts = [("SET", self._item_key(number), text), ("SET", last_key, str(number))]
            puts += [] if last else [("SET", f"{self.key}/first", str(number))]
            # An unknown outcome is left to the caller: a retry could add the item twice.
            if (yield from transact({last_key: last}, *puts)).result is not None:
                return number

    def _take(self, *, timeout_seconds: float | None = None) -> Steps[Item | None]:
        """Wait up to *timeout_seconds* for the oldest unclaimed item; return it, or None."""
        return self._poll(lambda deadline: WorkerLine(self, deadline).wait(), timeout_seconds)

    def _done(self, item: Item) -> Steps[bool]:
        """
        Mark *item* as done; return False if the claim was lost, so that it may be redone.

        In an outage this raises, and goes on trying in the background.
        """
        item.hold.release = (
            ("DEL", item.hold.key, self._item_key(item.number)),
            ("CAS", f"{self.key}/first", str(item.number), str(item.number + 1)),
        )
        was_held = yield from self.leases.release_now([item.hold])
        with suppress(MultipaxosError):  # The next worker tries again.
            yield from self._tidy((yield from self._extent(NO_DEADLINE)), NO_DEADLINE)
        return was_held

    def _extent(self, deadline: Deadline) -> Steps[Extent]:
        keys = (f"{self.key}/{name}" for name in ("first", "last", "token"))
        link, texts = yield from execute("MGET", *keys, deadline=deadline)
        return Extent(link, *texts)

    def _tidy(self, extent: Extent, deadline: Deadline) -> Steps[None]:
        """Delete the keys of the queue if it is empty."""
        if extent.last is None or extent.is_older or len(extent.numbers) > COUNTED_TOGETHER:
            return
        items = list(map(self._item_key, extent.numbers))
        if not (items and (yield from execute("EXISTS", items[-1], deadline=deadline)).result):
            ends = {f"{self.key}/first": extent.first, f"{self.key}/last": extent.last}
            yield from transact(ends | dict.fromkeys(items), ("DEL", *ends), deadline=deadline)

    def _give_back(self, item: Item) -> Steps[bool]:
        """Return *item* to the queue for another worker; return False if the claim was lost."""
        return self.leases.release(item.hold)

    def _length(self) -> Steps[int]:
        """Return the number of items that are not done, including those being worked on."""
        numbers, length = (yield from self._extent(NO_DEADLINE)).numbers, 0
        for at in range(0, len(numbers), COUNTED_TOGETHER):
            keys = map(self._item_key, numbers[at : at + COUNTED_TOGETHER])
            length += (yield from execute("EXISTS", *keys)).result
        return length

    def _attempt(self, deadline: Deadline, ticket: Hold | None) -> Steps[Item | Blocked]:
        extent = yield from self._extent(deadline)
        workers = yield from self._scan(extent.numbers, deadline)
        free = [number for number, worker in workers.items() if worker is None]
        if free:
            return (yield from self._claim_after(extent, min(workers), free[0], ticket, deadline))
        if not workers:
            yield from self._tidy(extent, deadline)
        seen = {self._worker_key(number): worker for number, worker in workers.items()}
        return Blocked(extent.link, {f"{self.key}/last": extent.last, **seen})

    def _attempt_behind(
        self, ahead: list[str], ticket: Hold | None, deadline: Deadline
    ) -> Steps[Item | Blocked | None]:
        """Leave a free item to each waiter *ahead*, and claim the next; None if there is none."""
        extent = yield from self._extent(deadline)
        numbers = extent.numbers[:CLAIMED_TOGETHER]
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
        return (yield from self._claim_after(extent, min(items), free[waiting], ticket, deadline))

    def _claim_after(
        self, extent: Extent, oldest: int, number: int, ticket: Hold | None, deadline: Deadline
    ) -> Steps[Item | Blocked]:
        """Claim the item *number*; move the front to the *oldest* item if it lags."""
        item = yield from self._claim(extent, number, ticket, deadline)
        first, finished = extent.first, range(extent.numbers.start, oldest)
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

    def _claim(
        self, extent: Extent, number: int, ticket: Hold | None, deadline: Deadline
    ) -> Steps[Item | Blocked]:
        key, item_key, leases = self._worker_key(number), self._item_key(number), self.leases
        hold = leases.new_hold(key, is_kept=self.session is None, on_lost=self.on_lost)
        take = partial(leases.take, hold, {key: None}, ("GET", item_key), deadline=deadline)
        counting = [("INCR", f"{self.key}/token")] if extent.is_older else []
        try:
            reply = yield from take(*counting, ticket=ticket)
        except MultipaxosError as error:
            if not is_refusal(error):
                raise
            # The store is full, and only finished items make room.
            try:
                reply = yield from take(by=("CLAIM", key, item_key, hold.text, leases.milliseconds))
            except MultipaxosError as second:
                raise error if is_refusal(second) else second from None
            if reply is not None and ticket is not None:
                leases.abandon(ticket)
        if reply is None:
            return Blocked()
        text, *counted = reply.result
        if text is None:
            leases.abandon(hold)  # Another worker finished the item after our read.
            return Blocked()
        return Item(number, text, max([reply.link, *counted]), hold)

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

    _has_turns_side_by_side = True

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
