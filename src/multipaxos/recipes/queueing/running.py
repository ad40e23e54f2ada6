"""One attempt at a claimed item: from reading its text to the ending that records its outcome."""

import sys
import threading
from collections.abc import Awaitable, Callable, Iterator, Sequence
from inspect import iscoroutine
from itertools import takewhile
from math import ceil
from traceback import StackSummary, walk_stack
from types import FrameType
from typing import Any, NamedTuple, Protocol

from multipaxos.machines.state_machine import Command
from multipaxos.recipes.execution.calls import RecipeCall, log
from multipaxos.recipes.execution.limiter import EventLike
from multipaxos.recipes.leasing.leases import LeaseSet, OnLost
from multipaxos.recipes.queueing.item import Item
from multipaxos.recipes.queueing.layout import Place, QueueLayout
from multipaxos.recipes.queueing.outcomes import GiveUp, Limits, Outcome, Retry, Verdict
from multipaxos.recipes.queueing.records import Entry, Record
from multipaxos.recipes.queueing.settling import Claim, Ending, put_back
from multipaxos.recipes.queueing.slots import Slot


class Job(NamedTuple):
    """The *function* that a worker calls with an item."""

    function: Callable[[Item], object]
    is_async: bool
    limits: Limits


class WorkerQueue(Protocol):
    """What a worker needs of its queue."""

    layout: QueueLayout
    leases: LeaseSet
    on_lost: OnLost

    def make_item(self, claim: Claim, entry: Entry, text: str, *, is_for_job: bool) -> Item:
        """Return the item for *entry*."""

    def plain_job(self, function: Callable[[Item], object]) -> Job:
        """Return the job for the items that have no task."""

    def job_for(self, item: Item, record: Record, plain_job: Job) -> Job:
        """Return what runs *item*. Raises CannotStartError."""

    def running_commands(self, item: Item) -> Sequence[Command]:
        """Return the commands that record that the job for *item* runs, once that has lasted."""

    def closing_commands(self, item: Item, outcome: Outcome) -> Sequence[Command]:
        """Return further commands for the write that records the *outcome* of *item*."""


class Run:
    """The item of *entry* on its way through a worker."""

    def __init__(self, claim: Claim, entry: Entry, record: Record) -> None:
        self.claim = claim
        self.entry = entry
        self.record = record
        self.item: Item | None = None
        self.job: Job | None = None
        self.slot: Slot | None = None
        self.started_at = 0.0
        self.is_announced = False
        """Whether the queue knows that this run is a long one."""
        self.leave_events: Sequence[EventLike] = ()
        self._thread_id: int | None = None
        self._coroutine: Any = None

    def call(self) -> object:
        """Call the job's function, and remember where it runs."""
        assert self.item is not None, "the run is prepared"
        assert self.job is not None, "the run is prepared"
        self.item.value  # noqa: B018 - it raises if the item does not fit the queue's type
        self._thread_id = threading.get_ident()
        try:
            result = self.job.function(self.item)
            if not iscoroutine(result):
                return _raise_if_request(result)
            self._coroutine = result
            return _await_and_raise_if_request(result)
        finally:
            self._thread_id = None

    @property
    def is_executing(self) -> bool:
        """Whether the job's function or its coroutine has not ended."""
        return self._thread_id is not None or bool(self._coroutine and self._coroutine.cr_frame)

    def leave_behind(self) -> None:
        """Under asyncio, cancel the job's coroutine, or end the wait for its thread."""
        for event in self.leave_events:
            event.set()

    def format_stack(self) -> str:
        """Return where the job is now, in the form of a traceback."""
        frames = [*_awaiting_frames(self._coroutine)]
        if frame := sys._current_frames().get(self._thread_id or 0):  # noqa: SLF001 - documented
            in_job = takewhile(
                lambda each: each[0].f_code is not Run.call.__code__, walk_stack(frame)
            )
            frames = [*in_job][::-1]
        return "".join(StackSummary.extract(frames).format())

    def ending(self, outcome: Outcome, queue: WorkerQueue, now_ms: int) -> Ending:
        """Log *outcome*, and return the ending that records it."""
        layout = queue.layout
        record = outcome.record
        ending = Ending(self.claim, self.entry)
        if outcome.verdict is Verdict.PUT_BACK:
            ending = put_back(self.claim, self.entry, record, layout)
        elif outcome.verdict is Verdict.RETRY:
            self._log_retry(outcome, layout.key)
            delay_ms = ceil(1000 * outcome.pause_seconds)
            place = layout.place_after(record.priority, now_ms=now_ms, delay_ms=delay_ms)
            ending = ending._replace(kept=(record, place))
        elif outcome.verdict is Verdict.FAILED:
            message = "%s has failed, and is kept: see 'multipaxos queues'"
            log.error(message, self.describe(layout.key), exc_info=outcome.error)
            ending = ending._replace(kept=(record, Place(layout.failed, str(now_ms))))
        try:
            if self.item is not None and (commands := queue.closing_commands(self.item, outcome)):
                return ending._replace(commands=commands)
        except BaseException:  # noqa: BLE001 - without its ending, the item would stay claimed
            log.exception("the result of %s could not be recorded", self.describe(layout.key))
        return ending

    def describe(self, queue_key: str) -> str:
        """Return what the log calls the item."""
        task = "" if self.record.task is None else f" (task {self.record.task!r})"
        return f"item {self.entry.number}{task} of the queue {queue_key!r}"

    def _log_retry(self, outcome: Outcome, queue_key: str) -> None:
        item = self.describe(queue_key)
        seconds = outcome.pause_seconds
        if outcome.record.failures > self.record.failures:
            message = "attempt %d at %s has raised; the next follows in %g seconds"
            log.warning(message, outcome.record.failures, item, seconds, exc_info=outcome.error)
        elif outcome.record.postponed_since_ms is not None:
            message = "%s cannot start here, and is tried again in %g seconds: %s"
            log.warning(message, item, seconds, outcome.error)


async def read_text(
    layout: QueueLayout, number: str, record: Record, call: RecipeCall
) -> str | None:
    """Return the text of an item; None if it is long, and the item has gone meanwhile."""
    if record.text is not None:
        return record.text
    text: str | None = (await call.execute("GET", layout.long_text(number))).result
    return text


def _raise_if_request(result: object) -> object:
    """Return a job's *result*. A job that returns Retry or GiveUp means to raise it."""
    if isinstance(result, Retry | GiveUp):
        raise result
    if result is Retry or result is GiveUp:
        raise result()
    return result


async def _await_and_raise_if_request(coroutine: Awaitable[object]) -> None:
    _raise_if_request(await coroutine)


def _awaiting_frames(coroutine: Any) -> Iterator[tuple[FrameType, int]]:
    while frame := getattr(coroutine, "cr_frame", None):
        yield frame, frame.f_lineno
        coroutine = coroutine.cr_await
