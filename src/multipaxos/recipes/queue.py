"""
A work queue: each item is processed at least once, by one worker at a time.

>>> letters = Queue(store, key="letters")
>>> number = letters.put("to Ada")
>>> item = letters.take()
>>> item.text, letters.length(), letters.done(item), letters.length()
('to Ada', 1, True, 0)

Item n is in ``<key>/item/<n>`` until it is done, and its worker holds ``<key>/worker/<n>``.
``<key>/last`` has the newest number, and all items below ``<key>/first`` are done. An empty
queue has no keys, unless an older client library uses it, which keeps a counter for fencing tokens
in ``<key>/token``.

Idle workers join a wait queue, but need not reach its front: the third waiter takes the third free
item. So workers claim items in parallel, without racing each other.
"""
# ruff: noqa: SLF001 - QueuedWorker calls private methods of its queue

from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import compress
from typing import NamedTuple, Self
from weakref import finalize

from typing_extensions import override

from multipaxos.client.transport.backend import blocking
from multipaxos.errors import MultipaxosError
from multipaxos.recipes.base.recipe import KeyedRecipe
from multipaxos.recipes.execution.calls import RecipeCall, is_refusal
from multipaxos.recipes.leasing.leases import HeldLease
from multipaxos.recipes.leasing.wait_queue import Blocked, QueuedWaiter, queue_entry_key

ITEMS_PER_MGET = 32
"""The most items whose texts one request reads."""
ITEMS_PER_EXISTS = 2048
"""The most items whose existence one request checks."""
CLAIM_WINDOW_ITEMS = 64
"""How many items at the front a worker considers while others are ahead of it."""
SKIPPED_MAX = 8
"""A worker that has to skip this many finished items advances the head, ``<key>/first``."""


class _ReferenceTracker:
    """Marks *lease* as unreferenced once its item and all copies have been garbage collected."""

    def __init__(self, lease: HeldLease) -> None:
        # A finalizer may run in a thread that holds any lock, so it only sets a flag.
        self._finalizer = finalize(self, setattr, lease, "is_unreferenced", True)  # noqa: FBT003
        self._finalizer.atexit = False

    @override
    def __reduce__(self) -> tuple[type[None], tuple[()]]:
        """Keep the claim forever, because nobody can tell how long a pickled copy is in use."""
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
    another has taken over. *hold* is this worker's lease on the item. The lease expires once
    nothing refers to the item or to a copy of it.
    """

    number: int
    text: str
    token: int
    hold: HeldLease = field(repr=False)
    _use: _ReferenceTracker | None = field(default=None, repr=False, compare=False)


class QueueBounds(NamedTuple):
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
    def is_legacy(self) -> bool:
        """Whether an older client library has created the queue, or worked on it."""
        return self.first is None or self.token is not None


class BaseQueue(KeyedRecipe):
    """Keeps items in order until a worker says that they are done."""

    shares_leases = True  # Queues with equal options renew their leases in one request.

    async def _read_bounds(self, call: RecipeCall) -> QueueBounds:
        keys = (f"{self.key}/{name}" for name in ("first", "last", "token"))
        link, values = await call.execute("MGET", *keys)
        return QueueBounds(link, *values)

    async def _delete_if_empty(self, bounds: QueueBounds, call: RecipeCall) -> None:
        """Delete the keys of the queue if it is empty."""
        if bounds.last is None or bounds.is_legacy or len(bounds.numbers) > ITEMS_PER_EXISTS:
            return
        items = list(map(self._item_key, bounds.numbers))
        if items:
            _, newest_exists = await call.execute("EXISTS", items[-1])
            if newest_exists:
                return
        bound_values = {f"{self.key}/first": bounds.first, f"{self.key}/last": bounds.last}
        await call.transact(bound_values | dict.fromkeys(items), ("DEL", *bound_values))

    async def _attempt(self, call: RecipeCall, queue_entry: HeldLease | None) -> Item | Blocked:
        """
        Try to claim an item. *queue_entry* is this worker's entry in the wait queue, if any.

        Blocked lists the values that must change before a retry. Without any, retry at once.
        """
        bounds = await self._read_bounds(call)
        workers = await self._scan_claims(bounds.numbers, call)
        unclaimed = [number for number, worker in workers.items() if worker is None]
        if unclaimed:
            return await self._claim_and_advance_head(
                bounds, min(workers), unclaimed[0], queue_entry, call
            )
        if not workers:
            await self._delete_if_empty(bounds, call)
        observed_values = {self._worker_key(number): worker for number, worker in workers.items()}
        return Blocked(bounds.link, {f"{self.key}/last": bounds.last, **observed_values})

    async def _claim_behind_predecessors(
        self, predecessors: list[str], queue_entry: HeldLease | None, call: RecipeCall
    ) -> Item | Blocked | None:
        """Leave a free item to each of the *predecessors*, and claim the next item, if any."""
        bounds = await self._read_bounds(call)
        numbers = bounds.numbers[:CLAIM_WINDOW_ITEMS]
        if len(numbers) <= len(predecessors):
            return None
        # One transaction, because a waiter claims an item and leaves the wait queue atomically.
        _, (waiter_count, workers, *exists_flags) = await call.transact(
            {},
            ("EXISTS", *(queue_entry_key(self.key, name) for name in predecessors)),
            ("MGET", *map(self._worker_key, numbers)),
            *(("EXISTS", self._item_key(number)) for number in numbers),
        )
        items = dict(compress(zip(numbers, workers, strict=True), exists_flags))
        unclaimed = [number for number, worker in items.items() if worker is None]
        if len(unclaimed) <= waiter_count:
            return None
        return await self._claim_and_advance_head(
            bounds, min(items), unclaimed[waiter_count], queue_entry, call
        )

    async def _claim_and_advance_head(
        self,
        bounds: QueueBounds,
        oldest: int,
        number: int,
        queue_entry: HeldLease | None,
        call: RecipeCall,
    ) -> Item | Blocked:
        """Claim the item *number*; advance the head to the *oldest* unfinished item if it lags."""
        item = await self._claim(bounds, number, queue_entry, call)
        first = bounds.first
        finished = range(bounds.numbers.start, oldest)
        if isinstance(item, Item) and (first is None or len(finished) >= SKIPPED_MAX):
            try:
                await self._advance_head(finished[:ITEMS_PER_EXISTS], first, item, call)
            except BaseException:
                self.leases.release_in_background(item.hold)
                raise
        return item

    async def _scan_claims(self, numbers: range, call: RecipeCall) -> dict[int, str | None]:
        """Map item numbers to their workers' lease values, until a free item (None) is found."""
        workers: dict[int, str | None] = {}
        size = 2
        while numbers and None not in workers.values():
            batch = numbers[:size]
            keys = list(map(self._item_key, batch))
            if size <= ITEMS_PER_MGET:
                keys += map(self._worker_key, batch)
                _, values = await call.execute("MGET", *keys)
                rows = zip(batch, values, values[len(batch) :], strict=False)
                workers |= {number: worker for number, text, worker in rows if text is not None}
            elif (await call.execute("EXISTS", *keys)).result:
                size //= 2  # Large batches only serve to skip finished items.
                continue
            numbers = numbers[size:]
            size = min(2 * size, ITEMS_PER_EXISTS)
        return workers

    async def _claim(
        self, bounds: QueueBounds, number: int, queue_entry: HeldLease | None, call: RecipeCall
    ) -> Item | Blocked:
        key = self._worker_key(number)
        item_key = self._item_key(number)
        leases = self.leases
        # A session, as in ZooKeeper, keeps all of its leases alive itself.
        lease = leases.new_lease(key, auto_renews=self.session is None, on_lost=self.on_lost)
        take = partial(leases.acquire, lease, {key: None}, ("GET", item_key), call=call)
        token_commands = [("INCR", f"{self.key}/token")] if bounds.is_legacy else []
        try:
            reply = await take(*token_commands, queue_entry=queue_entry)
        except MultipaxosError as error:
            if not is_refusal(error):
                raise
            # The store is full, and only finishing items frees space. Our command CLAIM works even
            # then: it sets the worker's key if that is missing and the item exists.
            try:
                reply = await take(set_command=("CLAIM", key, item_key, lease.value, leases.ttl_ms))
            except MultipaxosError as claim_error:
                if is_refusal(claim_error):
                    raise error from None
                raise claim_error from None
            if reply is not None and queue_entry is not None:
                leases.release_in_background(queue_entry)
        if reply is None:
            return Blocked()
        text, *legacy_tokens = reply.result
        if text is None:
            leases.release_in_background(lease)  # Another worker finished the item after our read.
            return Blocked()
        token = max([reply.link, *legacy_tokens])
        return Item(number, text, token, lease, _ReferenceTracker(lease))

    async def _advance_head(
        self, finished: range, first: str | None, item: Item, call: RecipeCall
    ) -> None:
        # The claim on a later item proves that these numbers are in use, even if the cluster was
        # restored from a backup.
        watched = {f"{self.key}/first": first, item.hold.key: item.hold.value}
        watched |= dict.fromkeys(map(self._item_key, finished))
        set_head = ("SET", f"{self.key}/first", str(finished.stop))
        with suppress(MultipaxosError):  # The next worker tries again.
            await call.transact(watched, set_head)

    def _item_key(self, number: int) -> str:
        return f"{self.key}/item/{number}"

    def _worker_key(self, number: int) -> str:
        return f"{self.key}/worker/{number}"


class QueuedWorker(QueuedWaiter[Item]):
    """A worker that waits for an item of *queue*."""

    _allows_parallel_attempts = True

    def __init__(self, queue: BaseQueue, call: RecipeCall) -> None:
        super().__init__(queue.leases, queue.key, queue._attempt, call)
        self._queue = queue

    @override
    async def _attempt_behind_predecessors(self, link: int) -> Item | Blocked:
        result = await self._queue._claim_behind_predecessors(
            self._predecessors, self._queue_entry, self._call
        )
        if isinstance(result, Item):
            self._queue_entry = None
        return result or self._blocked_by_predecessor(link)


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
        with self._new_call() as call:
            while True:
                link, last = await call.execute("GET", last_key)
                # Each item takes a link, so numbers keep growing after the queue was empty.
                number = int(last or link) + 1
                commands = [("SET", self._item_key(number), text), ("SET", last_key, str(number))]
                if not last:
                    commands.append(("SET", f"{self.key}/first", str(number)))
                # An unknown outcome is left to the caller: a retry could add the item twice.
                reply = await call.transact({last_key: last}, *commands)
                if reply.result is not None:
                    return number

    async def take(self, *, timeout_seconds: float | None = None) -> Item | None:
        """
        Wait up to *timeout_seconds* for the oldest unclaimed item; return it, or None.

        Workers that have been waiting longer get their items first.
        """
        with self._outage_tolerant_call(timeout_seconds) as call:
            return await QueuedWorker(self, call).wait()
        return None

    async def done(self, item: Item) -> bool:
        """
        Remove the finished *item* from the queue; return whether this worker still had its claim.

        If the claim was lost, another worker may process the item again.

        In an outage this raises, and keeps trying in the background.
        """
        item.hold.release_commands = (
            ("DEL", item.hold.key, self._item_key(item.number)),
            ("CAS", f"{self.key}/first", str(item.number), str(item.number + 1)),
        )
        with self._new_call() as call:
            was_held = await self.leases.release_now([item.hold], call)
            with suppress(MultipaxosError):  # The next worker tries again.
                await self._delete_if_empty(await self._read_bounds(call), call)
        return was_held

    async def give_back(self, item: Item) -> bool:
        """Return *item* to the queue for another worker; return False if the claim was lost."""
        with self._new_call() as call:
            return await self.leases.release(item.hold, call=call)

    async def length(self) -> int:
        """Return the number of items that are not done, including those being worked on."""
        with self._new_call() as call:
            bounds = await self._read_bounds(call)
            numbers = bounds.numbers
            length = 0
            for start in range(0, len(numbers), ITEMS_PER_EXISTS):
                keys = map(self._item_key, numbers[start : start + ITEMS_PER_EXISTS])
                _, count = await call.execute("EXISTS", *keys)
                length += count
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
        """Return True, so that a truth test sends no request."""
        return True
