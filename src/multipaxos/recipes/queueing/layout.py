"""The keys of a queue, the stored form of an item, and the commands that move an item."""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import count
from typing import NamedTuple, Self

from multipaxos.machines.keyspace.recipe_formats import NEW_ITEM_PREFIX, QUEUE_WAKE_SUFFIX
from multipaxos.machines.state_machine import Command

WAKE_TTL_MS = "1000"
RETRIED = "retried"
GIVEN_BACK = -1
"""The *deaths* of a claim that was left on purpose, so that taking it over counts none."""

_RECORD = re.compile(r"([0-9]{1,20}) ([0-9]{1,20}) ([0-9]{1,20}) ([0-9]{1,20}) (.*)", re.DOTALL)
_delay_numbers = count()


class Record(NamedTuple):
    """An item as it is stored: its fields in this order, separated by spaces."""

    number: int
    due_ms: int
    """The Unix time from which a worker may take the item."""
    failures: int
    """How often its job has raised, or it was given back."""
    deaths: int
    """How often its worker has died. The claim that holds the item may know of further deaths."""
    text: str

    @property
    def serialized(self) -> str:
        """The record as stored."""
        return " ".join(map(str, self))


def parse_record(stored: str) -> Record:
    """Parse *stored*. Text that somebody has pushed by hand becomes an item, and blocks nothing."""
    match = _RECORD.fullmatch(stored)
    if match is None:
        return Record(0, 0, 0, 0, stored)
    number, due_ms, failures, deaths, text = match.groups()
    return Record(int(number), int(due_ms), int(failures), int(deaths), text)


class ClaimName(NamedTuple):
    """The name of a claim. Names sort in the order in which their items left the waiting list."""

    taken_at_us: int
    deaths: int
    """How many abandoned claims its items have passed through since then."""
    unique_id: str

    @property
    def serialized(self) -> str:
        """The name as it appears in keys."""
        return ":".join(map(str, self))

    @classmethod
    def parse(cls, stored: str) -> Self:
        """Parse *stored*. Raises ValueError."""
        taken_at_us, deaths, unique_id = stored.split(":", 2)
        return cls(int(taken_at_us), int(deaths), unique_id)


@dataclass(frozen=True, slots=True)
class QueueLayout:
    """
    The keys of the queue *key*. All begin with ``<key>/#``, and an empty queue has none.

    A watch sees only strings. So a write that may give work to an idle worker also sets a string,
    the wake key.
    """

    key: str

    @property
    def waiting(self) -> str:
        """A list of the records that are due, oldest first."""
        return f"{self.key}/#waiting"

    @property
    def delayed(self) -> str:
        """A sorted set of the names of the delayed items, by their due times."""
        return f"{self.key}/#delayed"

    @property
    def failed(self) -> str:
        """A sorted set of the numbers of the failed items, by the times of their failures."""
        return f"{self.key}/#failed"

    @property
    def claims(self) -> str:
        """A set of the names of all claims."""
        return f"{self.key}/#claims"

    @property
    def wake(self) -> str:
        """A short-lived string, which only matters to watches."""
        return self.key + QUEUE_WAKE_SUFFIX

    def delayed_item(self, name: str) -> str:
        """Return the key of a list with one record. Unlike a string, LMOVE can move it unread."""
        return f"{self.delayed}/{name}"

    def failed_item(self, number: int | str) -> str:
        """Return the key of a string: a line with the item's error, followed by its record."""
        return f"{self.failed}/{number}"

    def history(self, number: int | str) -> str:
        """
        Return the key of a list in which a subclass of the queue may record an item's attempts.

        When an operator retries a failed item, RETRIED is appended. Deleting it deletes the list.
        """
        return f"{self.key}/#history/{number}"

    def claimed(self, claim: str) -> str:
        """Return the key of the list of the records that *claim* holds."""
        return f"{self.key}/#claimed/{claim}"

    def lease(self, claim: str) -> str:
        """Return the key that exists until *claim* is abandoned."""
        return f"{self.key}/#lease/{claim}"

    def claim_of_lease(self, lease_key: str) -> str:
        """Return the name of the claim that has *lease_key*. Raises ValueError."""
        if not lease_key.startswith(self.lease("")):
            raise ValueError(f"this release has not taken this item from the queue {self.key!r}")
        return lease_key.removeprefix(self.lease(""))

    def add(self, record: Record, *, is_delayed: bool) -> tuple[Command, ...]:
        """Return the commands that add a new item, the last of which wakes the workers."""
        wake = ("SET", self.wake, f"{NEW_ITEM_PREFIX}{record.number}", "PX", WAKE_TTL_MS)
        if is_delayed:
            return *self.delay(record), wake
        return ("RPUSH", self.waiting, record.serialized), wake

    def type_check(self, *, is_delayed: bool) -> Command:
        """Return a read whose result is empty, unless a key for :meth:`add` has the wrong type."""
        return (
            ("ZRANGE", self.delayed, "1", "0") if is_delayed else ("LRANGE", self.waiting, "1", "0")
        )

    def delay(self, record: Record) -> tuple[Command, ...]:
        """Return the commands that keep *record* until it is due."""
        # Equal due times are sorted by name. And as each delay has another name, a worker that
        # promotes an item late cannot end its next delay.
        name = f"{next(_delay_numbers):012}-{record.number}-{record.failures}"
        return (
            ("RPUSH", self.delayed_item(name), record.serialized),
            ("ZADD", self.delayed, str(record.due_ms), name),
        )

    def promote(self, names: Sequence[str]) -> tuple[Command, ...]:
        """Return the commands that make the delayed items *names* wait. Repeating is harmless."""
        moves = [
            ("LMOVE", self.delayed_item(name), self.waiting, "LEFT", "RIGHT") for name in names
        ]
        return *moves, ("ZREM", self.delayed, *names)

    def keep_as_failed(self, record: Record, error: str, now_ms: int) -> tuple[Command, ...]:
        """Return the commands that keep *record* with its *error*, which is one line."""
        return (
            ("SET", self.failed_item(record.number), f"{error}\n{record.serialized}"),
            ("ZADD", self.failed, str(now_ms), str(record.number)),
        )

    def end_claim(self, claim: str) -> tuple[Command, ...]:
        """Return the commands that delete *claim*, with any items that it still has."""
        return ("DEL", self.lease(claim), self.claimed(claim)), ("SREM", self.claims, claim)

    def give_back(self, claim: str, record: Record, unique_id: str) -> tuple[Command, ...]:
        """Return the commands that replace *claim* by an abandoned claim, which keeps its place."""
        name = ClaimName(ClaimName.parse(claim).taken_at_us, GIVEN_BACK, unique_id).serialized
        return (
            *self.end_claim(claim),
            ("RPUSH", self.claimed(name), record.serialized),
            ("SADD", self.claims, name),
            self.wake_workers(unique_id),
        )

    def wake_workers(self, unique_id: str) -> Command:
        """Return the command for a write that moves items. Such a write may exceed the quota."""
        return "SET", self.wake, unique_id, "PX", WAKE_TTL_MS
