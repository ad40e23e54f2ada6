"""The queues on the admin's page: their rows, and what their buttons do."""

from collections.abc import Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any
from urllib.parse import quote, unquote

from multipaxos.client import ClientError
from multipaxos.django import options
from multipaxos.django.stores import cluster, joined_store
from multipaxos.recipes.queueing.inspection import (
    FailedItem,
    QueueInspector,
    QueueStatus,
    find_queues,
)
from multipaxos.recipes.queueing.queue import known_keys
from multipaxos.stores.lazy_store import open_database
from multipaxos.system.clock import wall_milliseconds

READ_SECONDS = 3.0
FAILED_ITEMS_MAX = 20
TEXT_CHARACTERS_MAX = 300
PARTICIPLES = {"retry": "retried", "delete": "deleted"}


def read_queue_rows(*, scans_all_keys: bool) -> list[dict[str, Any]] | None:
    """
    Return a row for each queue that is in TASKS or has items; None if they cannot be read.

    Unless *scans_all_keys*, the other queues are only those that this process has made.
    """
    now = wall_milliseconds() / 1000
    task_keys = {queue.key for queue in options.task_queues()}
    try:
        with closing(open_database(joined_store(), 0, READ_SECONDS)) as quick_store:
            other_keys = find_queues(quick_store) if scans_all_keys else known_keys.copy()
            keys = sorted(task_keys.union(other_keys))
            inspectors = [QueueInspector(quick_store, key) for key in keys]
            statuses = [
                each.read_status(now=now, failed_items_max=FAILED_ITEMS_MAX) for each in inspectors
            ]
    except ClientError:
        return None
    return [
        _queue_row(status) for status in statuses if status.key in task_keys or status.has_items
    ]


def _queue_row(status: QueueStatus) -> dict[str, Any]:
    newest_failure = max((item.failed_at for item in status.failed_items), default=0)
    return {
        "status": status,
        "key": _displayable(status.key),
        "oldest": status.oldest_as_text,
        "alarms": [*_alarms(status)],
        "failed_items": [*map(_item_row, status.failed_items)],
        # A form's values are strings, because Django may put thousands separators into a number.
        "failed_until_ms": str(round(1000 * newest_failure)),
        # A browser would alter the line breaks in a key, for example.
        "quoted_key": quote(status.key, errors="surrogateescape"),
    }


def _alarms(status: QueueStatus) -> Iterator[str]:
    if status.failed:
        yield f"The queue {status.key!r} has failed items."
    if status.is_stuck:
        yield f"An item of the queue {status.key!r} has waited for {status.oldest_as_text}."


def _item_row(item: FailedItem) -> dict[str, Any]:
    return {
        "number": str(item.number),
        "failed_at": datetime.fromtimestamp(item.failed_at, UTC),
        "attempts": item.attempts,
        "text": _displayable(item.call),
        "error": _displayable(item.error),
    }


def _displayable(text: str) -> str:
    """Shorten *text*, and spell out any bytes that are not UTF-8."""
    ending = "..." if len(text) > TEXT_CHARACTERS_MAX else ""
    return text[:TEXT_CHARACTERS_MAX].encode(errors="backslashreplace").decode() + ending


@dataclass(frozen=True, kw_only=True)
class FailedItemsChange:
    """Retries or deletes the failed item *number* of the queue *key*, or else all its items."""

    key: str
    participle: str
    number: int | None
    failed_until_ms: int
    """Items that have failed since the page was shown are not among "all"."""

    def apply(self) -> int:
        """Return how many items were changed. Raises ClientError."""
        inspector = QueueInspector(cluster, self.key)
        if self.number is None:
            # Half a millisecond more makes up for rounding.
            numbers = inspector.failed_numbers(before=(self.failed_until_ms + 0.5) / 1000)
        else:
            numbers = [self.number]
        is_retry = self.participle == PARTICIPLES["retry"]
        return inspector.retry(numbers) if is_retry else inspector.delete(numbers)


def parse_request(form: Mapping[str, str]) -> FailedItemsChange:
    """Return what a button asks for. Raises KeyError or ValueError."""
    is_for_one = "number" in form
    return FailedItemsChange(
        key=unquote(form["queue"], errors="surrogateescape"),
        participle=PARTICIPLES[form["action"]],
        number=int(form["number"]) if is_for_one else None,
        failed_until_ms=0 if is_for_one else int(form["failed_until_ms"][:20]),
    )
