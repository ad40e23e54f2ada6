"""Shows the queues to an operator, and retries or deletes their failed items. It runs no job."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from math import inf
from typing import TypeVar

from multipaxos.client.transport.backend import run_blocking
from multipaxos.machines.pipelines import expect_result
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts.patterns import prefix_pattern
from multipaxos.recipes.execution.calls import RecipeCall
from multipaxos.recipes.execution.thread_runner import ThreadRunner
from multipaxos.recipes.queueing.layout import RETRIED, QueueLayout, Record, parse_record
from multipaxos.recipes.queueing.old_items import FIRST_SUFFIX, OldItems, is_old_queue
from multipaxos.stores.store import Store
from multipaxos.units import format_duration

T = TypeVar("T")

STUCK_SECONDS = 600
"""A queue is stuck if a due item has waited this long."""
FRONT_ITEMS = 8
"""The oldest item is looked for among this many, because a worker may have put items back."""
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
    text: str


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
    suffixes = (layout.waiting, layout.delayed, layout.claims, layout.failed)
    found = store.keys(_pattern_for(prefix, (*suffixes, FIRST_SUFFIX)))
    keys = {
        key.removesuffix(suffix) for key in found for suffix in suffixes if key.endswith(suffix)
    }
    old_keys = (key.removesuffix(FIRST_SUFFIX) for key in found if key.endswith(FIRST_SUFFIX))
    keys.update(key for key in old_keys if is_old_queue(store, key))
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
        call = self._store.call
        now_ms = int(1000 * now)
        running, abandoned, due_times_ms = self._read_claims()
        due = call("ZCOUNT", layout.delayed, "-inf", now_ms)
        first_due = call(
            "ZRANGEBYSCORE", layout.delayed, "-inf", now_ms, "WITHSCORES", "LIMIT", 0, 1
        )
        due_times_ms += [float(score) for score in first_due[1:]]
        due_times_ms += self._due_times_at_front(layout.waiting)
        return QueueStatus(
            key=layout.key,
            waiting=call("LLEN", layout.waiting) + due + abandoned + self._count_old_items(),
            delayed=call("ZCOUNT", layout.delayed, f"({now_ms}", "+inf"),
            running=running,
            failed=call("ZCARD", layout.failed),
            oldest_seconds=max(0, now_ms - min(due_times_ms)) / 1000 if due_times_ms else None,
            failed_items=[*self._read_failed_items(failed_items_max)],
        )

    def failed_numbers(self, *, before: float = inf) -> list[int]:
        """Return the numbers of the items that failed *before* a Unix time, oldest first."""
        return [
            *map(int, self._store.call("ZRANGEBYSCORE", self._layout.failed, "-inf", 1000 * before))
        ]

    def retry(self, numbers: Sequence[int]) -> int:
        """Let the failed items *numbers* wait again, with all their attempts; return how many."""
        return sum(map(self._retry_chunk, _chunks(numbers)))

    def delete(self, numbers: Sequence[int]) -> int:
        """Delete the failed items *numbers*; return how many there were."""
        return sum(map(self._delete_chunk, _chunks(numbers)))

    def _delete_chunk(self, numbers: Sequence[int]) -> int:
        while failures := self._read_failures(numbers):
            if self._remove_failed([*failures], ("DEL", *map(self._layout.history, failures))):
                return len(failures)
        return 0

    def _retry_chunk(self, numbers: Sequence[int]) -> int:
        layout = self._layout
        while failures := self._read_failures(numbers):
            now_ms = int(1000 * self._runner.time_of_day())
            records = [
                Record(each.number, now_ms, 0, 0, each.text) for _, each in failures.values()
            ]
            if self._remove_failed(
                [*failures],
                *(("RPUSHX", layout.history(number), RETRIED) for number in failures),
                ("RPUSH", layout.waiting, *(record.serialized for record in records)),
                layout.wake_workers(self._runner.new_id()),
            ):
                return len(records)
        return 0

    def _remove_failed(self, numbers: Sequence[int], *commands: Command) -> bool:
        """Remove the items and run *commands*, unless one of the items is no longer failed."""
        keys = [*map(self._layout.failed_item, numbers)]
        with self._new_call() as call:
            transaction = call.transact(
                {},
                ("DEL", *keys),
                ("ZREM", self._layout.failed, *map(str, numbers)),
                *commands,
                conditions=[expect_result(("EXISTS", *keys), len(keys))],
            )
            return run_blocking(transaction).result is not None

    def _read_claims(self) -> tuple[int, int, list[float]]:
        """Count the running and the abandoned items; also return due times of the latter."""
        layout = self._layout
        running = abandoned = 0
        due_times_ms: list[float] = []
        claims = self._store.call("SMEMBERS", layout.claims)
        for chunk in _chunks(claims):
            leases = self._store.call("MGET", *map(layout.lease, chunk))
            with self._new_call() as call:
                reads = [("LLEN", layout.claimed(claim)) for claim in chunk]
                _, lengths = run_blocking(call.read_all(*reads))
            for claim, lease, length in zip(chunk, leases, lengths, strict=True):
                if lease is None:
                    abandoned += length
                    due_times_ms += self._due_times_at_front(layout.claimed(claim))
                else:
                    running += length
        return running, abandoned, due_times_ms

    def _count_old_items(self) -> int:
        with self._new_call() as call:
            old_items = OldItems(self._layout, call)
            bounds = run_blocking(call.execute(*old_items.bounds_read)).result
            return run_blocking(old_items.count(bounds))

    def _due_times_at_front(self, key: str) -> list[float]:
        records = map(parse_record, self._store.call("LRANGE", key, 0, FRONT_ITEMS - 1))
        return [record.due_ms for record in records if record.due_ms]

    def _read_failed_items(self, count_max: int) -> Iterator[FailedItem]:
        newest_first = ("+inf", "-inf", "WITHSCORES", "LIMIT", 0, count_max)
        pairs = self._store.call("ZREVRANGEBYSCORE", self._layout.failed, *newest_first)
        times_ms = dict(zip(map(int, pairs[::2]), map(float, pairs[1::2]), strict=True))
        for chunk in _chunks([*times_ms]):
            for number, (error, record) in self._read_failures(chunk).items():
                yield FailedItem(
                    number=number,
                    failed_at=times_ms[number] / 1000,
                    attempts=record.failures,
                    error=error,
                    text=record.text,
                )

    def _read_failures(self, numbers: Sequence[int]) -> dict[int, tuple[str, Record]]:
        """Return the error and the record of each of *numbers* that is a failed item."""
        values = self._store.call("MGET", *map(self._layout.failed_item, numbers))
        failures = {}
        for number, value in zip(numbers, values, strict=True):
            if value is not None:
                error, _, stored_record = value.partition("\n")
                failures[number] = error, parse_record(stored_record)
        return failures

    def _new_call(self) -> RecipeCall:
        return RecipeCall(self._runner, self._runner.call_limiter)


def _chunks(items: Sequence[T]) -> Iterator[Sequence[T]]:
    starts = range(0, len(items), ITEMS_PER_REQUEST)
    return (items[start : start + ITEMS_PER_REQUEST] for start in starts)
