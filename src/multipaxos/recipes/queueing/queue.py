"""
A queue of jobs: each item is processed at least once, by one worker at a time.

>>> letters = Queue(store, key="letters")
>>> number = letters.put("to Ada")
>>> item = letters.take()
>>> item.text, letters.length(), letters.done(item), letters.length()
('to Ada', 1, True, 0)

:mod:`multipaxos.recipes.queueing` explains how it works.
"""

from abc import ABC
from collections.abc import Callable, Coroutine
from dataclasses import replace
from datetime import timedelta
from functools import partial
from math import ceil, inf
from typing import Any, Unpack, cast

from typing_extensions import override

from multipaxos.client.calls import to_strings
from multipaxos.client.transport.backend import blocking, run_blocking
from multipaxos.machines.state_machine import Command
from multipaxos.objects.atomic.attempt import Addition, current_attempt
from multipaxos.objects.codecs.typed import TypedCodec
from multipaxos.objects.loopless import FinishedCoroutine
from multipaxos.recipes.base.recipe import RecipeOptions, StoreOrSession
from multipaxos.recipes.base.worker import WorkerRecipe, check_count, check_job
from multipaxos.recipes.execution.calls import RecipeCall
from multipaxos.recipes.execution.limiter import ConcurrencyLimiter
from multipaxos.recipes.leasing.wait_queue import Blocked
from multipaxos.recipes.queueing.claiming import Claim, Claimer
from multipaxos.recipes.queueing.item import Item, ReferenceTracker
from multipaxos.recipes.queueing.layout import QueueLayout, Record, parse_record
from multipaxos.recipes.queueing.length import count_unfinished
from multipaxos.recipes.queueing.putting import PutBatcher
from multipaxos.recipes.queueing.worker import QueueWorker
from multipaxos.system.forking import check_for_fork

RETRY_FACTOR = 3
"""Each pause between attempts is this many times as long as the one before."""
RETRY_SECONDS_MAX = 24 * 3600
"""The pauses stop growing at this length."""
DELAY_SECONDS_MAX = 10**10
"""About 300 years."""


def _to_seconds(name: str, duration: object) -> float:
    """Return the argument *name* in seconds. Raises TypeError or ValueError."""
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if not isinstance(seconds, int | float):
        raise TypeError(f"{name} must be a number or a timedelta, not {duration!r}")
    if not -inf < seconds <= DELAY_SECONDS_MAX:
        raise ValueError(f"{name} must be under 300 years, not {duration!r}")
    return seconds


KNOWN_KEYS_MAX = 100
known_keys: set[str] = set()
"""The keys of the first queues that this process has made. Django's admin page shows these."""


class BaseQueue(WorkerRecipe[QueueWorker]):
    """Keeps items in order until a worker has finished them."""

    _noun = "queue"
    _number_limit = 2**53
    """An item's number is random. It is below this, so that JavaScript does not round it."""

    def __init__(
        self,
        store: StoreOrSession,
        *,
        key: str,
        type: object = None,  # noqa: A002 - as in ReplicatedDict
        attempts: int = 10,
        retry_seconds: float | timedelta = 10.0,
        **options: Unpack[RecipeOptions],
    ) -> None:
        """
        Describe the queue, and send nothing yet.

        The items are strings, or objects of *type*, which are stored as JSON as in a dict.

        Under ``start``, a job that raises gets *attempts* attempts in all. The first pause lasts
        *retry_seconds*, and each further pause three times as long, up to a day.
        """
        super().__init__(store, key=key, **options)
        if len(known_keys) < KNOWN_KEYS_MAX:
            known_keys.add(self.key)
        check_count("attempts", attempts)
        retry_seconds = _to_seconds("retry_seconds", retry_seconds)
        if retry_seconds < 0:
            raise ValueError(f"retry_seconds must be 0 or more, not {retry_seconds!r}")
        self.layout = QueueLayout(self.key)
        self._codec = None if type is None else TypedCodec(type)
        self._attempts_max = attempts
        self._retry_seconds = retry_seconds

    # -- putting -----------------------------------------------------------------------------------

    def _new_item(self, value: Any, delay_seconds: float | timedelta) -> tuple[int, Addition]:
        """Return the number of a new item, and the commands that add it."""
        delay_seconds = _to_seconds("delay_seconds", delay_seconds)
        is_delayed = delay_seconds > 0
        due_ms = ceil(1000 * (self.runner.time_of_day() + max(0, delay_seconds)))
        number = self._new_number()
        record = Record(number, due_ms, 0, 0, self._encode(value))
        commands = self.layout.add(record, is_delayed=is_delayed)
        return number, Addition(commands, self.layout.type_check(is_delayed=is_delayed))

    def _new_number(self) -> int:
        return int(self.runner.new_id(), 16) % self._number_limit

    def _encode(self, value: Any) -> str:
        if self._codec is not None:
            return self._codec.encode(self.key, value)
        (text,) = to_strings([value])
        if not isinstance(text, str):
            raise TypeError(
                f"the items of this queue are strings. To put a {type(value).__name__}, give the "
                "queue a type, as in Queue(store, key=..., type=dict)"
            )
        return text

    async def _send_put(self, number: int, addition: Addition) -> int:
        check_for_fork()
        batcher = self.runner.shared_object(addition.type_check, partial(PutBatcher, self.runner))
        await batcher.put(addition)
        return number

    # -- taking ------------------------------------------------------------------------------------

    async def _wait_for_claim(self, call: RecipeCall) -> Claim | None:
        # A session, as in ZooKeeper, keeps all of its leases alive itself.
        auto_renews = self.session is None
        claimer = Claimer(self.layout, self.leases, auto_renews=auto_renews, on_lost=self.on_lost)
        runner = self.runner
        # One caller of a store watches an empty queue, so that a new item does not wake them all.
        turns = runner.shared_object(self.layout, lambda: ConcurrencyLimiter(1, runner.new_event))
        turn = None
        try:
            while isinstance(result := await claimer.try_to_claim(1, call), Blocked):
                if result.has_lost_race:
                    continue  # Another worker was quicker.
                if call.deadline.has_passed:
                    return None
                turn = turn or turns.request_permit()
                if turn.is_set():
                    await claimer.wait(result, call)
                else:
                    await call.wait(turn, call.deadline.seconds_left)
            return result
        finally:
            if turn is not None:
                turns.release_permit(turn)

    def make_item(self, record: Record, claim: Claim) -> Item:
        """Return the item for *record*, which *claim* holds."""
        value, misfit = record.text, ""
        if self._codec is not None:
            try:
                value = self._codec.decode_and_track(f"{self.key}/{record.number}", record.text)
            except Exception as error:  # noqa: BLE001 - the type's validators may raise anything
                misfit = str(error) or repr(error)
        lease = claim.lease
        attempt = record.failures + 1
        return Item(record.number, record.text, lease.token, lease, attempt, value, misfit)

    # -- running jobs ------------------------------------------------------------------------------

    def _start(self, job: Callable[[Item], object], concurrency: int) -> None:
        check_job(job, "item", may_be_async=self.is_async)
        check_count("concurrency", concurrency)
        self._start_worker(partial(QueueWorker, job, self, queue=self, concurrency=concurrency))

    @override
    async def _work_or_wait(self, worker: QueueWorker) -> None:
        await worker.work_or_wait()

    @override
    async def _wind_down(self, worker: QueueWorker, *, has_loop_ended: bool = False) -> None:
        if has_loop_ended:
            await worker.put_back_unstarted()
        await worker.wind_down()

    def retry_seconds_after(self, item: Item, error: BaseException) -> float | None:  # noqa: ARG002 - for subclasses
        """Return the pause after the job for *item* has raised; None if the item has failed."""
        if item.attempt >= self._attempts_max:
            return None
        growth: int = RETRY_FACTOR ** min(item.attempt - 1, 100)
        return max(self._retry_seconds, min(self._retry_seconds * growth, RETRY_SECONDS_MAX))

    def report_failure(self, item: Item, error: BaseException) -> None:
        """Report that *item* is about to be kept as failed. Only subclasses do so."""

    def closing_commands(self, item: Item) -> tuple[Command, ...]:  # noqa: ARG002 - for subclasses
        """Return a subclass's commands for the write that records the end of a job."""
        return ()


class _NumberOrCoroutine(int, Coroutine[Any, Any, int], ABC):
    """For type checkers, which cannot know whether a caller of ``put`` is an atomic function."""


class AsyncQueue(BaseQueue):
    """:class:`Queue` for asyncio."""

    is_async = True

    def put(self, text: Any, *, delay_seconds: float | timedelta = 0) -> _NumberOrCoroutine:
        """
        Add an item like :meth:`Queue.put`. Await the call, except in an atomic function.

        In a thread without an event loop, it writes before it returns, and need not be awaited.
        """
        return cast("_NumberOrCoroutine", self._put(text, delay_seconds))

    def _put(self, text: Any, delay_seconds: float | timedelta) -> int | Coroutine[Any, Any, int]:
        number, addition = self._new_item(text, delay_seconds)
        if attempt := current_attempt(self._store):
            attempt.add(addition)
            return number
        if self.runner.can_caller_await():
            return self._send_put(number, addition)

        def add() -> None:
            attempt = current_attempt(self._store)
            assert attempt is not None, "this is an atomic function"
            attempt.add(addition)

        self._store._atomic_without_loop(add)()  # noqa: SLF001 - not for users
        return FinishedCoroutine(number)

    def start(self, job: Callable[[Item], object], concurrency: int = 1) -> None:
        """
        Start like :meth:`Queue.start`, in the running event loop.

        A coroutine function runs as a task. A plain function runs in a thread, so it may block.
        """
        self._start(job, concurrency)

    async def stop(self) -> None:
        """Take no more items in this process, and wait for the jobs that are running here."""
        await self._stop_worker()

    async def take(self, *, timeout_seconds: float | None = None) -> Item | None:
        """Wait up to *timeout_seconds* for the oldest item that is due; return it, or None."""
        with self._outage_tolerant_call(timeout_seconds) as call:
            if claim := await call.retry_on_outage(partial(self._wait_for_claim, call)):
                item = self.make_item(parse_record(claim.stored_records[0]), claim)
                return replace(item, _use=ReferenceTracker(claim.lease))
        return None

    async def done(self, item: Item) -> bool:
        """
        Remove the finished *item* from the queue; return whether this worker still had its claim.

        If the claim was lost, another worker may process the item again.

        In an outage this raises, and keeps trying in the background. A job of ``start`` need not
        call this: its item is done when the job returns.
        """
        claim = self.layout.claim_of_lease(item.hold.key)
        if item._is_for_job:  # noqa: SLF001 - part of the queue
            return self.leases.is_held(item.hold)
        item.hold.release_commands = self.layout.end_claim(claim)
        with self._new_call() as call:
            return await self.leases.release_now([item.hold], call)

    async def give_back(self, item: Item) -> bool:
        """Return *item* to the front of the queue; return False if the claim was lost."""
        layout = self.layout
        claim = layout.claim_of_lease(item.hold.key)
        if item._is_for_job:  # noqa: SLF001 - part of the queue
            raise TypeError("a job cannot give its item back: raise, and it is tried again later")
        if self.leases.is_held(item.hold):
            now_ms = int(1000 * self.runner.time_of_day())
            record = Record(item.number, now_ms, item.attempt, 0, item.text)
            item.hold.release_commands = layout.give_back(claim, record, self.runner.new_id())
        with self._new_call() as call:
            return await self.leases.release(item.hold, call=call)

    async def length(self) -> int:
        """Return the number of items that wait, are delayed or are being worked on."""
        with self._new_call() as call:
            return await count_unfinished(self.layout, call)


class Queue(BaseQueue):
    """Keeps items in order until they are done. If a worker dies, another one gets its items."""

    stop = blocking(AsyncQueue.stop)
    take = blocking(AsyncQueue.take)
    done = blocking(AsyncQueue.done)
    give_back = blocking(AsyncQueue.give_back)
    length = blocking(AsyncQueue.length)

    def put(self, text: Any, *, delay_seconds: float | timedelta = 0) -> int:
        """
        Append an item, and return its unique number. With a type, *text* is an object of that type.

        No worker gets the item before its clock says that *delay_seconds* have passed.

        In an atomic function, the item is committed together with the function's writes. If a call
        outside raises UnknownOutcomeError, the item may or may not be in the queue.
        """
        number, addition = self._new_item(text, delay_seconds)
        if attempt := current_attempt(self._store):
            attempt.add(addition)
            return number
        return run_blocking(self._send_put(number, addition))

    def start(self, job: Callable[[Item], object], concurrency: int = 1) -> None:
        """
        Return at once, and call ``job(item)`` for each item, in up to *concurrency* threads.

        An item is done when its job returns, and is tried again later if the job raises. The worker
        outlasts any outage, but not a fork. Raises RuntimeError if the queue has a job already.
        """
        self._start(job, concurrency)

    def __len__(self) -> int:
        return self.length()

    def __bool__(self) -> bool:
        """Return True, so that a truth test sends no request."""
        return True
