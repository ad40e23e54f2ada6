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
# ruff: noqa: SLF001 - a worker's line takes the private attempts of its queue

from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import compress
from typing import NamedTuple, Self
from weakref import finalize

from typing_extensions import override

from multipaxos.client.shell import blocking
from multipaxos.errors import MultipaxosError
from multipaxos.recipes.calls import Call, is_refusal
from multipaxos.recipes.leases import Hold
from multipaxos.recipes.line import Blocked, Line, ticket_key
from multipaxos.recipes.recipe import KeyedRecipe

READ_TOGETHER = 32
"""The most items whose texts one request reads."""
COUNTED_TOGETHER = 2048
"""The most items whose existence one request checks."""
CLAIMED_TOGETHER = 64
"""How many items at the front a worker considers while others are ahead of it."""
SKIPPED_MAX = 8
"""A worker that has to skip this many finished items at the front moves the front."""


class _Use:
    """Lives as long as an item or any copy of that item, and then marks its *hold* as dropped."""

    def __init__(self, hold: Hold) -> None:
        # A finalizer may run in a thread that holds any lock, so it only sets a flag.
        self._finalizer = finalize(self, setattr, hold, "is_dropped", True)  # noqa: FBT003
        self._finalizer.atexit = False

    @override
    def __reduce__(self) -> tuple[type[None], tuple[()]]:
        """Keep the claim for good, because nobody can tell how long a pickled copy is in use."""
        self._finalizer.detach()
        return type(None), ()

    def __deepcopy__(self, _: object) -> Self:
        return self


@dataclass(frozen=True, slots=True)
class Item:
    """
    An item that this worker has taken: its *number* in the queue, and its *text*.

    The *token* is higher than any earlier worker's on this item. Anything that the work changes
    should refuse a token lower than one it has seen, because a paused worker does not know that
    another has taken over. *hold* is this worker's claim on the item. The claim runs out once
    nothing refers to the item or to a copy of it.
    """

    number: int
    text: str
    token: int
    hold: Hold = field(repr=False)
    _use: _Use | None = field(default=None, repr=False, compare=False)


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

    async def _extent(self, call: Call) -> Extent:
        keys = (f"{self.key}/{name}" for name in ("first", "last", "token"))
        link, texts = await call.execute("MGET", *keys)
        return Extent(link, *texts)

    async def _tidy(self, extent: Extent, call: Call) -> None:
        """Delete the keys of the queue if it is empty."""
        if extent.last is None or extent.is_older or len(extent.numbers) > COUNTED_TOGETHER:
            return
        items = list(map(self._item_key, extent.numbers))
        if not (items and (await call.execute("EXISTS", items[-1])).result):
            ends = {f"{self.key}/first": extent.first, f"{self.key}/last": extent.last}
            await call.transact(ends | dict.fromkeys(items), ("DEL", *ends))

    async def _attempt(self, call: Call, ticket: Hold | None) -> Item | Blocked:
        extent = await self._extent(call)
        workers = await self._scan(extent.numbers, call)
        free = [number for number, worker in workers.items() if worker is None]
        if free:
            return await self._claim_after(extent, min(workers), free[0], ticket, call)
        if not workers:
            await self._tidy(extent, call)
        seen = {self._worker_key(number): worker for number, worker in workers.items()}
        return Blocked(extent.link, {f"{self.key}/last": extent.last, **seen})

    async def _attempt_behind(
        self, ahead: list[str], ticket: Hold | None, call: Call
    ) -> Item | Blocked | None:
        """Leave a free item to each waiter *ahead*, and claim the next; None if there is none."""
        extent = await self._extent(call)
        numbers = extent.numbers[:CLAIMED_TOGETHER]
        if len(numbers) <= len(ahead):
            return None
        # One transaction, because a waiter that claims an item leaves the line at the same instant.
        _, (waiting, workers, *exist) = await call.transact(
            {},
            ("EXISTS", *(ticket_key(self.key, name) for name in ahead)),
            ("MGET", *map(self._worker_key, numbers)),
            *(("EXISTS", self._item_key(number)) for number in numbers),
        )
        items = dict(compress(zip(numbers, workers, strict=True), exist))
        free = [number for number, worker in items.items() if worker is None]
        if len(free) <= waiting:
            return None
        return await self._claim_after(extent, min(items), free[waiting], ticket, call)

    async def _claim_after(
        self, extent: Extent, oldest: int, number: int, ticket: Hold | None, call: Call
    ) -> Item | Blocked:
        """Claim the item *number*; move the front to the *oldest* item if it lags."""
        item = await self._claim(extent, number, ticket, call)
        first, finished = extent.first, range(extent.numbers.start, oldest)
        if isinstance(item, Item) and (first is None or len(finished) >= SKIPPED_MAX):
            try:
                await self._move_front(finished[:COUNTED_TOGETHER], first, item, call)
            except BaseException:
                self.leases.abandon(item.hold)
                raise
        return item

    async def _scan(self, numbers: range, call: Call) -> dict[int, str | None]:
        """Return the worker's text of each item, up to a free one; it is None for a free item."""
        workers: dict[int, str | None] = {}
        size = 2
        while numbers and None not in workers.values():
            part = numbers[:size]
            keys = list(map(self._item_key, part))
            if size <= READ_TOGETHER:
                keys += map(self._worker_key, part)
                _, texts = await call.execute("MGET", *keys)
                found = zip(part, texts, texts[len(part) :], strict=False)
                workers |= {number: worker for number, text, worker in found if text is not None}
            elif (await call.execute("EXISTS", *keys)).result:
                size //= 2
                continue
            numbers, size = numbers[size:], min(2 * size, COUNTED_TOGETHER)
        return workers

    async def _claim(
        self, extent: Extent, number: int, ticket: Hold | None, call: Call
    ) -> Item | Blocked:
        key, item_key, leases = self._worker_key(number), self._item_key(number), self.leases
        hold = leases.new_hold(key, is_kept=self.session is None, on_lost=self.on_lost)
        take = partial(leases.take, hold, {key: None}, ("GET", item_key), call=call)
        counting = [("INCR", f"{self.key}/token")] if extent.is_older else []
        try:
            reply = await take(*counting, ticket=ticket)
        except MultipaxosError as error:
            if not is_refusal(error):
                raise
            # The store is full, and only finished items make room.
            try:
                reply = await take(by=("CLAIM", key, item_key, hold.text, leases.milliseconds))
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
        return Item(number, text, max([reply.link, *counted]), hold, _Use(hold))

    async def _move_front(self, finished: range, first: str | None, item: Item, call: Call) -> None:
        # The claim on a later item proves that these numbers are in use, even after a restore.
        watched = {f"{self.key}/first": first, item.hold.key: item.hold.text}
        watched |= dict.fromkeys(map(self._item_key, finished))
        moving = ("SET", f"{self.key}/first", str(finished.stop))
        with suppress(MultipaxosError):  # The next worker tries again.
            await call.transact(watched, moving)

    def _item_key(self, number: int) -> str:
        return f"{self.key}/item/{number}"

    def _worker_key(self, number: int) -> str:
        return f"{self.key}/worker/{number}"


class WorkerLine(Line[Item]):
    """A worker's way through the line of *queue*."""

    _has_turns_side_by_side = True

    def __init__(self, queue: BaseQueue, call: Call) -> None:
        """Stand outside the line."""
        super().__init__(queue.leases, queue.key, queue._attempt, call)
        self._queue = queue

    @override
    async def _look_from_behind(self, link: int) -> Item | Blocked:
        found = await self._queue._attempt_behind(self._ahead, self._ticket, self._call)
        if isinstance(found, Item):
            self._ticket = None
        return found or self._behind(link)


class AsyncQueue(BaseQueue):
    """:class:`Queue` for asyncio."""

    is_async = True

    async def put(self, text: str) -> int:
        """
        Append an item and return its number.

        The numbers are not always consecutive: they jump ahead after the queue has been empty.
        If this raises UnknownOutcomeError, the item may or may not be in the queue.
        """
        last_key = f"{self.key}/last"
        with self._call() as call:
            while True:
                link, last = await call.execute("GET", last_key)
                # Each item takes a link, so numbers go on growing after the queue was empty.
                number = int(last or link) + 1
                puts = [("SET", self._item_key(number), text), ("SET", last_key, str(number))]
                puts += [] if last else [("SET", f"{self.key}/first", str(number))]
                # An unknown outcome is left to the caller: a retry could add the item twice.
                if (await call.transact({last_key: last}, *puts)).result is not None:
                    return number

    async def take(self, *, timeout_seconds: float | None = None) -> Item | None:
        """
        Wait up to *timeout_seconds* for the oldest unclaimed item; return it, or None.

        Workers that have been waiting longer get their items first.
        """
        with self._poll(timeout_seconds) as call:
            return await WorkerLine(self, call).wait()
        return None

    async def done(self, item: Item) -> bool:
        """
        Remove the finished *item* from the queue; return whether this worker still had its claim.

        If the claim was lost, another worker may process the item again.

        In an outage this raises, and goes on trying in the background.
        """
        item.hold.release = (
            ("DEL", item.hold.key, self._item_key(item.number)),
            ("CAS", f"{self.key}/first", str(item.number), str(item.number + 1)),
        )
        with self._call() as call:
            was_held = await self.leases.release_now([item.hold], call)
            with suppress(MultipaxosError):  # The next worker tries again.
                await self._tidy(await self._extent(call), call)
        return was_held

    async def give_back(self, item: Item) -> bool:
        """Return *item* to the queue for another worker; return False if the claim was lost."""
        with self._call() as call:
            return await self.leases.release(item.hold, call=call)

    async def length(self) -> int:
        """Return the number of items that are not done, including those being worked on."""
        with self._call() as call:
            numbers, length = (await self._extent(call)).numbers, 0
            for at in range(0, len(numbers), COUNTED_TOGETHER):
                keys = map(self._item_key, numbers[at : at + COUNTED_TOGETHER])
                length += (await call.execute("EXISTS", *keys)).result
        return length


class Queue(BaseQueue):
    """Keeps items in order until they are done. If a worker dies, another one gets its item."""

    put = blocking(AsyncQueue.put)
    take = blocking(AsyncQueue.take)
    done = blocking(AsyncQueue.done)
    give_back = blocking(AsyncQueue.give_back)
    length = blocking(AsyncQueue.length)

    def __len__(self) -> int:
        return self.length()

    def __bool__(self) -> bool:
        """Return True: a test of the object sends no request."""
        return True
