"""Shows the queues to an operator, and retries or deletes their failed items. It runs no job."""

from collections.abc import Callable, Coroutine, Iterator, Sequence
from dataclasses import dataclass
from math import inf
from typing import Any, TypeVar

from multipaxos.client.transport.backend import run_blocking
from multipaxos.machines.pipelines import expect_result
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts.patterns import prefix_pattern
from multipaxos.recipes.execution.calls import RecipeCall
from multipaxos.recipes.execution.thread_runner import ThreadRunner
from multipaxos.recipes.leasing.lock_record import parse_lease_fields
from multipaxos.recipes.queueing import old_items
from multipaxos.recipes.queueing.layout import (
    PRIORITY_STEP_MS,
    RETRIED,
    News,
    QueueLayout,
    due_ms_of,
    scores_until,
)
from multipaxos.recipes.queueing.old_items import OldItems
from multipaxos.recipes.queueing.records import Entry, Record
from multipaxos.stores.store import Store
from multipaxos.units import format_duration

T = TypeVar("T")

STUCK_SECONDS = 600
"""A queue is stuck if a due item has waited this long."""
ITEMS_PER_REQUEST = 32


@dataclass(frozen=True, kw_only=True)
class FailedItem:
    """A failed item as ``multipaxos queues --json`` shows it."""

    number: int
    failed_at: float
    """A Unix time."""
    attempts: int
    """How often its job has raised."""
    error: str
    traceback: str | None
    task: str | None
    text: str

    @property
    def call(self) -> str:
        """The text, after the task's name unless it has that already."""
        has_name = self.task is None or f'"{self.task}"' in self.text
        return self.text if has_name else f"{self.task} {self.text}"


@dataclass(frozen=True, kw_only=True)
class RunningItem:
    """A claimed item as ``multipaxos queues --json`` shows it."""

    number: int
    task: str | None
    worker: str
    since: int
    """The Unix time of its claim."""


@dataclass(frozen=True, kw_only=True)
class QueueStatus:
    """A queue as ``multipaxos queues --json`` shows it. A dead worker's items count as waiting."""

    key: str
    waiting: int
    delayed: int
    running: int
    failed: int
    oldest_seconds: float | None
    """How long the oldest waiting item has been due; None if that is unknown, or none waits."""
    failed_items: list[FailedItem]
    """The newest of the failed items."""
    running_items: list[RunningItem]
    """The running items, oldest first."""

    @property
    def has_items(self) -> bool:
        """Whether there is an item in any state."""
        return any((self.waiting, self.delayed, self.running, self.failed))

    @property
    def is_stuck(self) -> bool:
        """Whether a due item has waited too long."""
        return (self.oldest_seconds or 0) >= STUCK_SECONDS

    @property
    def oldest_as_text(self) -> str:
        """How long the oldest waiting item has been due, for a table."""
        if self.oldest_seconds is None:
            return "unknown" if self.waiting else "-"
        return format_duration(self.oldest_seconds)


def find_queues(store: Store, prefix: str = "") -> list[str]:
    """Return the keys of the queues that begin with *prefix*. An empty queue is not stored."""
    layout = QueueLayout("")
    suffixes = [layout.waiting, layout.delayed, layout.claims, layout.failed]
    suffixes += old_items.COLLECTION_SUFFIXES
    first = old_items.FIRST_SUFFIX
    found = store.keys(_pattern_for(prefix, (*suffixes, first)))
    keys = {
        key.removesuffix(suffix) for key in found for suffix in suffixes if key.endswith(suffix)
    }
    old_keys = (key.removesuffix(first) for key in found if key.endswith(first))
    keys.update(key for key in old_keys if old_items.is_queue_of_0_14(store, key))
    return sorted(key for key in keys if key.startswith(prefix))


def _pattern_for(prefix: str, suffixes: Sequence[str]) -> str:
    """Return one pattern for the keys with *prefix* and any of *suffixes*, and a few others."""
    length = min(map(len, suffixes))
    columns = zip(*(suffix[-length:] for suffix in suffixes), strict=True)
    return prefix_pattern(prefix) + "".join(f"[{''.join(column)}]" for column in columns)


class QueueInspector:
    """The queue *key* in the blocking *store*. The methods raise the store's errors."""

    def __init__(self, store: Store, key: str) -> None:
        self._store = store
        self._layout = QueueLayout(key)
        self._runner = ThreadRunner(store)

    def read_status(self, *, now: float, failed_items_max: int) -> QueueStatus:
        """Return the status at the Unix time *now*. Its parts are read one after the other."""
        layout = self._layout
        now_ms = int(1000 * now)
        old = self._with_old_items(lambda items: items.count(now_ms))
        running_items, abandoned_scores = self._read_claims()
        waiting, due, delayed, failed, first_delayed = self._read_all(
            ("ZCARD", layout.waiting),
            ("ZCOUNT", layout.delayed, *scores_until(now_ms)),
            ("ZCARD", layout.delayed),
            ("ZCARD", layout.failed),
            ("ZRANGE", layout.delayed, "0", "0", "WITHSCORES"),
        )
        scores = [*self._first_scores(), *abandoned_scores, *(first_delayed[1:] if due else ())]
        due_times_ms = [*map(due_ms_of, scores), *old.due_times_ms]
        due_times_ms = [due_ms for due_ms in due_times_ms if due_ms > old_items.UNDATED_MS_MAX]
        return QueueStatus(
            key=layout.key,
            waiting=waiting + due + len(abandoned_scores) + old.waiting,
            delayed=delayed - due + old.delayed,
            running=len(running_items) + old.running,
            failed=failed + old.failed,
            oldest_seconds=max(0, now_ms - min(due_times_ms)) / 1000 if due_times_ms else None,
            failed_items=self._read_failed_items(failed_items_max) if failed + old.failed else [],
            running_items=running_items,
        )

    def failed_numbers(self, *, before: float = inf) -> list[int]:
        """Return the numbers of the items that failed *before* a Unix time, oldest first."""
        self._with_old_items(OldItems.adopt_failed)
        numbers = self._store.call("ZRANGEBYSCORE", self._layout.failed, "-inf", 1000 * before)
        return [*map(int, numbers)]

    def retry(self, numbers: Sequence[int]) -> int:
        """Let the failed items *numbers* wait again, with all their attempts; return how many."""
        return self._change_failed(numbers, self._retry_commands)

    def delete(self, numbers: Sequence[int]) -> int:
        """Delete the failed items *numbers*; return how many there were."""
        return self._change_failed(numbers, self._delete_commands)

    def _retry_commands(self, items: dict[str, Record]) -> list[Command]:
        layout = self._layout
        now_ms = self._runner.time_of_day_ms()
        kept = [
            (
                number,
                record.without_attempts(),
                layout.place_when_due(record.priority, now_ms + index / len(items)),
            )
            for index, (number, record) in enumerate(items.items())
        ]
        return [
            ("ZREM", layout.failed, *items),
            *layout.keep(kept),
            *(("RPUSHX", layout.history(number), RETRIED) for number in items),
            layout.announce(News.WAITING, self._runner.new_id()),
        ]

    def _delete_commands(self, items: dict[str, Record]) -> list[Command]:
        return [*self._layout.remove([*items.items()]), ("DEL", *map(self._layout.history, items))]

    def _change_failed(
        self, numbers: Sequence[int], make_commands: Callable[[dict[str, Record]], list[Command]]
    ) -> int:
        """Run the commands for those of *numbers* that are failed items; return how many are."""
        self._with_old_items(OldItems.adopt_failed)
        count = 0
        for chunk in _chunks([*map(str, numbers)]):
            while entries := self._read_failures(chunk):
                items = {number: record for number, _, record in entries if record}
                scores = tuple(entry.score for entry in entries)
                still_failed = expect_result(("ZMSCORE", self._layout.failed, *items), scores)
                with self._new_call() as call:
                    write = call.transact({}, *make_commands(items), conditions=[still_failed])
                    if run_blocking(write).result is not None:
                        count += len(items)
                        break
        return count

    def _read_failures(self, numbers: Sequence[str]) -> list[Entry]:
        """Return the entries of those of *numbers* that are failed items."""
        scores, records = self._read_all(
            ("ZMSCORE", self._layout.failed, *numbers), ("MGET", *map(self._layout.record, numbers))
        )
        return [
            Entry(number, score, Record.parse(stored))
            for number, score, stored in zip(numbers, scores, records, strict=True)
            if score and stored
        ]

    def _read_failed_items(self, count_max: int) -> list[FailedItem]:
        layout = self._layout
        items = [
            _to_failed_item(*item)
            for item in self._with_old_items(lambda items: items.newest_failed(count_max))
        ]
        newest_first = ("+inf", "-inf", "LIMIT", 0, count_max)
        for chunk in _chunks(self._store.call("ZREVRANGEBYSCORE", layout.failed, *newest_first)):
            for number, score, record in self._read_failures(chunk):
                assert record is not None, "a failed item has a record"
                text = record.text or self._store.call("GET", layout.long_text(number))
                items.append(_to_failed_item(int(number), record._replace(text=text), float(score)))
        return sorted(items, key=lambda item: item.failed_at, reverse=True)[:count_max]

    def _read_claims(self) -> tuple[list[RunningItem], list[str]]:
        """Return the running items, and the scores of the abandoned items."""
        layout = self._layout
        running = []
        abandoned_scores: list[str] = []
        for claim in self._store.call("SMEMBERS", layout.claims):
            lease, pairs = self._read_all(
                ("GET", layout.lease(claim)),
                ("ZRANGE", layout.claimed(claim), "0", "-1", "WITHSCORES"),
            )
            if not ((holder := parse_lease_fields(lease)) and pairs):
                abandoned_scores += pairs[1::2]
                continue
            records = self._store.call("MGET", *map(layout.record, pairs[::2]))
            running += [
                RunningItem(
                    number=int(number),
                    task=stored and Record.parse(stored).task,
                    worker=holder["holder"],
                    since=int(holder["since"]),
                )
                for number, stored in zip(pairs[::2], records, strict=True)
            ]
        return sorted(running, key=lambda item: item.since), abandoned_scores

    def _first_scores(self) -> Iterator[str]:
        """Yield the score of the first waiting item of each priority."""
        low = -inf
        while pair := self._store.call(
            "ZRANGEBYSCORE", self._layout.waiting, low, "+inf", "WITHSCORES", "LIMIT", 0, 1
        ):
            yield pair[1]
            low = (float(pair[1]) // PRIORITY_STEP_MS + 1) * PRIORITY_STEP_MS

    def _with_old_items(self, work: Callable[[OldItems], Coroutine[Any, Any, T]]) -> T:
        with self._new_call() as call:
            return run_blocking(work(OldItems(self._layout, self._runner, call)))

    def _read_all(self, *reads: Command) -> Any:
        with self._new_call() as call:
            return run_blocking(call.read_all(*reads)).result

    def _new_call(self) -> RecipeCall:
        return RecipeCall(self._runner, self._runner.call_limiter)


def _to_failed_item(number: int, record: Record, failed_ms: float) -> FailedItem:
    return FailedItem(
        number=number,
        failed_at=failed_ms / 1000,
        attempts=record.failures,
        error=record.error or "",
        traceback=record.traceback,
        task=record.task,
        text=record.text or "",
    )


def _chunks(items: Sequence[T]) -> Iterator[Sequence[T]]:
    starts = range(0, len(items), ITEMS_PER_REQUEST)
    return (items[start : start + ITEMS_PER_REQUEST] for start in starts)
