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
from collections.abc import Callable, Coroutine, Iterable, Sequence
from dataclasses import replace
from functools import partial
from math import ceil, inf
from operator import itemgetter
from typing import Any, Concatenate, Generic, Literal, Protocol, TypeVar, Unpack, cast, overload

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
from multipaxos.recipes.queueing import lookup, taking
from multipaxos.recipes.queueing.claiming import Claimer
from multipaxos.recipes.queueing.item import Item, ReferenceTracker
from multipaxos.recipes.queueing.layout import QUEUE_KEY_CHARACTERS_MAX, QueueLayout
from multipaxos.recipes.queueing.lookup import ItemStatus
from multipaxos.recipes.queueing.old_items import OldItems
from multipaxos.recipes.queueing.options import (
    Duration,
    PutOptions,
    check_name,
    to_pause,
    to_seconds,
    to_time_limit,
)
from multipaxos.recipes.queueing.outcomes import CannotStartError, Limits, Outcome
from multipaxos.recipes.queueing.putting import (
    NewItem,
    PutBatcher,
    add_in_attempt,
    split_into_writes,
)
from multipaxos.recipes.queueing.records import NUMBER_LIMIT, Entry, NumberSource, Record
from multipaxos.recipes.queueing.running import Job
from multipaxos.recipes.queueing.settling import Claim
from multipaxos.recipes.queueing.task import M_co, N_co, P, Pick, R, Task, TaskOptions
from multipaxos.recipes.queueing.worker import QueueWorker
from multipaxos.stores.user_functions import check_function, is_async_function
from multipaxos.system.forking import check_for_fork

T = TypeVar("T")
AnyTask = Task[..., Any, Any, Any]

KNOWN_KEYS_MAX = 100
known_keys: set[str] = set()
"""The keys of the first queues that this process has made. Django's admin page shows these."""


def _to_attempts(attempts: int) -> int:
    check_count("attempts", attempts)
    return attempts


_LIMIT_CONVERTERS: dict[str, Callable[[Any], Any]] = {
    "attempts": _to_attempts,
    "retry_seconds": to_pause,
    "time_limit_seconds": to_time_limit,
}


class _Decorator(Protocol[N_co, M_co]):
    def __call__(self, function: Callable[P, R], /) -> Task[P, R, N_co, M_co]: ...


class _ItemDecorator(Protocol[N_co, M_co]):
    def __call__(
        self, function: Callable[Concatenate[Item, P], R], /
    ) -> Task[P, R, N_co, M_co]: ...


class BaseQueue(WorkerRecipe[QueueWorker], Generic[N_co, M_co]):
    """Keeps items in order until a worker has finished them."""

    _noun = "queue"
    _number_limit = NUMBER_LIMIT

    def __init__(
        self,
        store: StoreOrSession,
        *,
        key: str,
        type: object = None,  # noqa: A002 - as in ReplicatedDict
        attempts: int = 10,
        retry_seconds: Duration = 10.0,
        time_limit_seconds: Duration | None = None,
        **options: Unpack[RecipeOptions],
    ) -> None:
        """
        Describe the queue, and send nothing yet.

        The items of ``put`` are strings, or objects of *type*, which are stored as JSON as in a
        dict.

        Under ``start``, a job that raises gets *attempts* attempts in all. The first pause lasts
        *retry_seconds*, and each further pause three times as long, up to a day. An attempt has
        failed once it has lasted *time_limit_seconds*.
        """
        super().__init__(store, key=key, **options)
        if len(self.key) > QUEUE_KEY_CHARACTERS_MAX:
            raise ValueError(f"a queue's key can have {QUEUE_KEY_CHARACTERS_MAX} characters")
        if len(known_keys) < KNOWN_KEYS_MAX:
            known_keys.add(self.key)
        self.layout = QueueLayout(self.key)
        self._codec = None if type is None else TypedCodec(type)
        self._limits = Limits(
            _to_attempts(attempts), to_pause(retry_seconds), to_time_limit(time_limit_seconds)
        )
        self._tasks: dict[str, AnyTask] = {}
        make_source = partial(NumberSource, self.runner, self._number_limit)
        self._numbers = self.runner.shared_object((NumberSource, self._number_limit), make_source)

    # -- tasks -------------------------------------------------------------------------------------

    @overload
    def task(
        self, function: Callable[P, R], /, **options: Unpack[TaskOptions]
    ) -> Task[P, R, N_co, M_co]: ...

    @overload
    def task(
        self, /, *, takes_item: Literal[False] = False, **options: Unpack[TaskOptions]
    ) -> _Decorator[N_co, M_co]: ...

    @overload
    def task(
        self, /, *, takes_item: Literal[True], **options: Unpack[TaskOptions]
    ) -> _ItemDecorator[N_co, M_co]: ...

    def task(self, function: Any = None, /, **options: Any) -> Any:
        """
        Register a function that ``start`` runs for the items of its ``put``. Use it as a decorator.

        With ``takes_item=True``, the function gets its :class:`Item` as a first argument. Raises
        ValueError if another function has the task's name.
        """
        if function is None:
            return partial(self._register, **options)
        return self._register(function, **options)

    def _register(
        self,
        function: Callable[..., object],
        *,
        takes_item: bool = False,
        name: str | None = None,
        priority: int = 0,
        **limits: Any,
    ) -> AnyTask:
        check_function(function, role="a task", may_be_async=self.is_async)
        name = getattr(function, "__name__", None) if name is None else name
        check_name("a task's name=", name)
        assert name is not None, "it was checked"
        if (other := self._tasks.get(name)) and not other.is_redefined_by(function):
            raise ValueError(f"{self.description} has a task {name!r} already: pass another name=")
        if unknown := limits.keys() - _LIMIT_CONVERTERS.keys():
            raise TypeError(f"a task has no option {min(unknown)!r}")
        changes = {option: _LIMIT_CONVERTERS[option](value) for option, value in limits.items()}
        own_limits = replace(self._limits, **changes)
        options = PutOptions(priority=priority)
        task: AnyTask = Task(
            function,
            self._put,
            name=name,
            takes_item=takes_item,
            limits=own_limits,
            options=options,
        )
        self._tasks[name] = task
        return task

    # -- putting -----------------------------------------------------------------------------------

    def put(
        self,
        text: Any,
        *,
        delay_seconds: Duration = 0,
        priority: int = 0,
        unique: str | None = None,
    ) -> N_co:
        """
        Add an item, and return its unique number. With a type, *text* is an object of that type.

        No worker gets the item before its clock says that *delay_seconds* have passed. Of the items
        that are due, those with the highest *priority*, from -100 to 100, start first. If an item
        with the text *unique* has not been claimed yet, this adds nothing, and returns its number.

        In an atomic function, the item is committed together with the function's writes. If a call
        outside raises UnknownOutcomeError, the item may or may not be in the queue.

        Under asyncio, await the call, except in an atomic function or in a thread without an event
        loop. There it writes before it returns.
        """
        options = PutOptions(delay_seconds=delay_seconds, priority=priority, unique=unique)
        return cast("N_co", self._put([self._encode(text)], None, options, itemgetter(0)))

    def put_many(
        self, texts: Iterable[Any], *, delay_seconds: Duration = 0, priority: int = 0
    ) -> M_co:
        """
        Add an item for each of *texts* like :meth:`put`, with few writes; return their numbers.

        All items are checked first. Outside an atomic function, an error of the store may leave the
        first items added.
        """
        if isinstance(texts, str | bytes):
            raise TypeError("put_many takes a list of items: for one item, call put")
        options = PutOptions(delay_seconds=delay_seconds, priority=priority)
        return cast("M_co", self._put([*map(self._encode, texts)], None, options, list))

    def _encode(self, value: Any) -> str:
        if isinstance(value, Task):
            raise TypeError(
                f"to add a call of a task, use its own put, as in {value.name}.put(...)"
            )
        if self._codec is not None:
            return self._codec.encode(self.key, value)
        (text,) = to_strings([value])
        if not isinstance(text, str):
            raise TypeError(
                f"the items of this queue are strings. To put a {type(value).__name__}, give the "
                "queue a type, as in Queue(store, key=..., type=dict)"
            )
        return text

    def _new_item(self, text: str, task: str | None, options: PutOptions) -> NewItem:
        layout = self.layout
        number, now_ms = self._numbers.next()
        delay_ms = ceil(1000 * to_seconds("delay_seconds", options.delay_seconds))
        record = Record(text, task, int(options.priority), options.unique)
        place = layout.place_after(record.priority, now_ms=now_ms, delay_ms=delay_ms)
        commands = *layout.add(number, record, place), layout.announce_new(number, place)
        type_check = ("ZSCORE", place.key, "")
        unique_item = (
            None if record.unique is None else (layout.unique(task, record.unique), number)
        )
        return NewItem(number, Addition(commands, type_check, unique_item))

    def _put(
        self, texts: Sequence[str], task: str | None, options: PutOptions, pick: Pick
    ) -> object:
        """Add items; return what *pick* makes of their numbers, or a coroutine for that."""
        items = [self._new_item(text, task, options) for text in texts]
        if current_attempt(self._store):
            return pick(self._add_in_attempt(items))
        if not self.is_async:
            return pick(run_blocking(self._send(items)))
        if self.runner.can_caller_await():
            return _then(partial(self._send, items), pick)
        make_atomic = self._store._atomic_without_loop  # noqa: SLF001 - not for users
        numbers = []
        for part in split_into_writes(items):
            numbers += make_atomic(partial(self._add_in_attempt, part))()
        return FinishedCoroutine(pick(numbers))

    def _add_in_attempt(self, items: Sequence[NewItem]) -> list[int]:
        attempt = current_attempt(self._store)
        assert attempt is not None, "this is an atomic function"
        return [add_in_attempt(attempt, item, self.layout) for item in items]

    async def _send(self, items: Sequence[NewItem]) -> list[int]:
        """Add *items*, which have the same options, outside an atomic function."""
        check_for_fork()
        if items and items[0].addition.unique_item is not None:
            numbers = self.store.atomic(partial(self._add_in_attempt, items))()
            return cast("list[int]", await numbers if self.is_async else numbers)
        for part in split_into_writes(items):
            type_check = part[0].addition.type_check
            batcher = self.runner.shared_object(type_check, partial(PutBatcher, self.runner))
            await batcher.put([item.addition for item in part])
        return [item.number for item in items]

    # -- finding -----------------------------------------------------------------------------------

    async def _find_number(
        self, number: int | None, unique: str | None, task: object, call: RecipeCall
    ) -> int | None:
        if (number is None) == (unique is None):
            raise TypeError("pass either an item's number or unique=")
        if unique is None:
            if not isinstance(number, int):
                raise TypeError(
                    f"an item's number is an int, not {number!r}: use int(), or unique="
                )
            return number
        check_name("unique", unique)
        if not isinstance(task, Task | None):
            raise TypeError(f"task must be what @task has returned, not {task!r}")
        names = [None, *self._tasks] if task is None else [task.name]
        return await lookup.find_by_unique(self.layout, names, unique, call)

    def _cancellation_commands(self, number: int) -> Sequence[Command]:  # noqa: ARG002 - for subclasses
        return ()

    # -- running jobs ------------------------------------------------------------------------------

    def start(self, job: Callable[[Item], object] | None = None, concurrency: int = 1) -> None:
        """
        Return at once, and run the items' tasks in the background, up to *concurrency* at a time.

        For an item without a task, call ``job(item)``. An item is done when its job returns, and is
        tried again later if the job raises. Jobs run in threads. Under asyncio, a coroutine
        function runs in the event loop instead.

        The worker outlasts any outage, but not a fork. Raises RuntimeError if it runs already.
        """
        if job is not None:
            check_job(job, "item", may_be_async=self.is_async)
        elif not self._tasks:
            raise TypeError(f"{self.description} has no tasks: import them first, or pass a job")
        check_count("concurrency", concurrency)
        job = _no_job if job is None else job
        self._start_worker(partial(QueueWorker, job, self, queue=self, concurrency=concurrency))

    @override
    async def _work_or_wait(self, worker: QueueWorker) -> None:
        await worker.work_or_wait()

    @override
    async def _wind_down(self, worker: QueueWorker, *, has_loop_ended: bool = False) -> None:
        await worker.wind_down(has_loop_ended=has_loop_ended)

    def make_item(self, claim: Claim, entry: Entry, text: str, *, is_for_job: bool) -> Item:
        """For a worker: return the item for *entry*, which *claim* holds."""
        assert entry.record is not None, "the item is not done"
        value, misfit = text, ""
        if self._codec is not None and entry.record.task is None:
            try:
                value = self._codec.decode_and_track(f"{self.key}/{entry.number}", text)
            except Exception as error:  # noqa: BLE001 - the type's validators may raise anything
                misfit = str(error) or repr(error)
        lease = claim.lease
        use = None if is_for_job else ReferenceTracker(lease)
        attempt = entry.record.failures + 1
        number = int(entry.number)
        return Item(
            number, text, lease.token, lease, attempt, value, misfit, is_for_job, use, entry
        )

    def job_for(self, item: Item, record: Record, plain_job: Job) -> Job:  # noqa: ARG002 - for subclasses
        """For a worker: return what runs *item*. Raises CannotStartError."""
        if record.task is None:
            if plain_job.function is _no_job:
                raise CannotStartError("the item has no task, and start() was given no job")
            return plain_job
        if record.task not in self._tasks:
            raise CannotStartError(f"this process has no task {record.task!r}")
        return self._tasks[record.task].job

    def plain_job(self, function: Callable[[Item], object]) -> Job:
        """For a worker: return the job that calls *function* within this queue's limits."""
        return Job(function, is_async_function(function), self._limits)

    def running_commands(self, item: Item) -> Sequence[Command]:  # noqa: ARG002 - for subclasses
        """For a worker: return a subclass's commands that record a long job's beginning."""
        return ()

    def closing_commands(self, item: Item, outcome: Outcome) -> Sequence[Command]:  # noqa: ARG002 - for subclasses
        """For a worker: return a subclass's commands that record the end of a job."""
        return ()


def _no_job(_: Item) -> None:
    """Stands for the job of a worker that only runs tasks."""


async def _then(work: Callable[[], Coroutine[Any, Any, T]], pick: Callable[[T], R]) -> R:
    return pick(await work())


class _NumberOrCoroutine(int, Coroutine[Any, Any, int], ABC):
    """For type checkers, which cannot know whether a caller of ``put`` is an atomic function."""


class _NumbersOrCoroutine(list[int], Coroutine[Any, Any, list[int]], ABC):
    """The same for ``put_many``."""


class AsyncQueue(BaseQueue[_NumberOrCoroutine, _NumbersOrCoroutine]):
    """:class:`Queue` for asyncio."""

    is_async = True

    async def stop(self, timeout_seconds: float | None = None) -> bool:
        """
        Take no more items in this process, and wait for its running jobs; return whether all ended.

        After *timeout_seconds*, the jobs go on and keep their items. But the end of the process no
        longer waits for them.
        """
        seconds = inf if timeout_seconds is None else to_seconds("timeout_seconds", timeout_seconds)
        return await self._stop_worker(max(0, seconds))

    async def cancel(
        self, number: int | None = None, *, unique: str | None = None, task: AnyTask | None = None
    ) -> bool:
        """
        Remove an item unless it is claimed; return whether this call has removed it.

        Pass the item's *number*, or a *unique* text, which names the newest item that has it. If
        several tasks use that text, also pass the *task*. After True, no new attempt starts.
        """
        with self._new_call() as call:
            found = await self._find_number(number, unique, task, call)
            commands = self._cancellation_commands
            return found is not None and await lookup.cancel(self.layout, found, commands, call)

    async def status(
        self, number: int | None = None, *, unique: str | None = None, task: AnyTask | None = None
    ) -> ItemStatus | None:
        """Return the status of an item, named as for :meth:`cancel`; None if it is gone."""
        with self._new_call() as call:
            if (found := await self._find_number(number, unique, task, call)) is None:
                return None
            return await lookup.read_status(self.layout, found, self.runner.time_of_day_ms(), call)

    async def length(self) -> int:
        """Return the number of items that wait, are delayed or are being worked on."""
        with self._new_call() as call:
            old = await OldItems(self.layout, self.runner, call).count(self.runner.time_of_day_ms())
            count = await lookup.count_unfinished(self.layout, call)
            return old.waiting + old.delayed + old.running + count

    async def take(self, *, timeout_seconds: float | None = None) -> Item | None:
        """Wait up to *timeout_seconds* for the first item that is due; return it, or None."""
        # A session, as in ZooKeeper, keeps all of its leases alive itself.
        auto_renews = self.session is None
        claimer = Claimer(self.layout, self.leases, auto_renews=auto_renews, on_lost=self.on_lost)
        with self._outage_tolerant_call(timeout_seconds) as call:
            return await call.retry_on_outage(partial(taking.take, self, claimer, call))
        return None

    async def done(self, item: Item) -> bool:
        """
        Remove the finished *item* from the queue; return whether this worker still had its claim.

        If the claim was lost, another worker may have begun to process the item again.

        In an outage this raises, and keeps trying in the background. A job of ``start`` need not
        call this: its item is done when the job returns.
        """
        with self._new_call() as call:
            return await taking.finish(self, item, call)

    async def give_back(self, item: Item) -> bool:
        """Return *item* to its old place; return False if the claim was lost."""
        with self._new_call() as call:
            return await taking.give_back(self, item, call)


class Queue(BaseQueue[int, list[int]]):
    """Keeps items in order until they are done. If a worker dies, another one gets its items."""

    stop = blocking(AsyncQueue.stop)
    cancel = blocking(AsyncQueue.cancel)
    status = blocking(AsyncQueue.status)
    length = blocking(AsyncQueue.length)
    take = blocking(AsyncQueue.take)
    done = blocking(AsyncQueue.done)
    give_back = blocking(AsyncQueue.give_back)

    def __len__(self) -> int:
        return self.length()

    def __bool__(self) -> bool:
        """Return True, so that a truth test sends no request."""
        return True
