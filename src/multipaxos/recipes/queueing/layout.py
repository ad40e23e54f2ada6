"""The keys of a queue, and the commands that add, keep and remove an item."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from hashlib import blake2b
from math import floor
from typing import NamedTuple

from multipaxos.machines.declaring.command_parser import KEY_CHARACTERS_MAX
from multipaxos.machines.keyspace.recipe_formats import NEW_ITEM_PREFIX, QUEUE_WAKE_SUFFIX
from multipaxos.machines.state_machine import Command
from multipaxos.recipes.queueing.records import INLINE_CHARACTERS_MAX, Record

QUEUE_KEY_CHARACTERS_MAX = KEY_CHARACTERS_MAX - 45
"""This leaves room for the longest suffix."""
PRIORITY_MAX = 100
PRIORITY_STEP_MS = 2**44
"""What a step of priority is worth among the waiting items. No due time is that far from 1970."""
PRIORITY_FRACTIONS = 256
"""The score of a delayed item is its due time, plus its priority in such fractions."""
WAKE_TTL_MS = "1000"
RETRIED = "retried"
RELEASED = "released"
"""The value of the lease of a claim that was left on purpose, so that it counts as no death."""


class News(StrEnum):
    """What a write means to an idle worker. It is the last word of the wake key's value."""

    WAITING = "waiting"
    """An item can be claimed."""
    NOTHING = "nothing"
    OTHER = "other"
    """The worker must look at the queue. Any unknown word means the same."""


class Place(NamedTuple):
    """Where an item that is not claimed is: the sorted set *key*, and its *score* there."""

    key: str
    score: str


@dataclass(frozen=True, slots=True)
class QueueLayout:
    """
    The keys of the queue *key*. All begin with ``<key>/#``, and an unused queue has none.

    An item exists as long as its record does. Its number is in one of the sorted sets.
    """

    key: str

    @property
    def waiting(self) -> str:
        """A sorted set of the items that are due, in the order in which they will start."""
        return f"{self.key}/#ready"

    @property
    def delayed(self) -> str:
        """A sorted set of the items that are held back, by their due times."""
        return f"{self.key}/#later"

    @property
    def failed(self) -> str:
        """A sorted set of the failed items, by the times of their failures."""
        return f"{self.key}/#spent"

    @property
    def claims(self) -> str:
        """A set of the names of all claims."""
        return f"{self.key}/#taken"

    @property
    def wake(self) -> str:
        """A short-lived string for idle workers to watch, because a watch sees only strings."""
        return self.key + QUEUE_WAKE_SUFFIX

    @property
    def seats(self) -> tuple[str, str]:
        """The strings that name the two workers that watch the wake key."""
        return f"{self.key}/#seat/1", f"{self.key}/#seat/2"

    def record(self, number: int | str) -> str:
        """Return the key of an item's record."""
        return f"{self.key}/#record/{number}"

    def long_text(self, number: int | str) -> str:
        """Return the key of an item's text, if the record does not have it."""
        return f"{self.key}/#text/{number}"

    def history(self, number: int | str) -> str:
        """
        Return the key of a list in which a subclass of the queue may record an item's attempts.

        When an operator retries a failed item, RETRIED is appended. Deleting it deletes the list.
        """
        return f"{self.key}/#history/{number}"

    def unique(self, task: str | None, unique: str) -> str:
        """Return the key of a list of the items of *task* with this *unique* text, newest last."""
        digest = blake2b(ascii((task, unique)).encode(), digest_size=16).hexdigest()
        return f"{self.key}/#unique/{digest}"

    def claimed(self, claim: str) -> str:
        """Return the key of a sorted set of the items that *claim* holds."""
        return f"{self.claims}/{claim}"

    def lease(self, claim: str) -> str:
        """Return the key that names the holder of *claim*, until the claim is abandoned."""
        return f"{self.key}/#lease/{claim}"

    def claim_of_lease(self, lease_key: str) -> str:
        """Return the name of the claim that has *lease_key*. Raises ValueError."""
        if not lease_key.startswith(self.lease("")):
            raise ValueError(f"this release has not taken this item from the queue {self.key!r}")
        return lease_key.removeprefix(self.lease(""))

    # -- places ------------------------------------------------------------------------------------

    def place_when_due(self, priority: int, due_ms: float) -> Place:
        """Return the place of an item that has been due since the Unix time *due_ms*."""
        return Place(self.waiting, str(due_ms - priority * PRIORITY_STEP_MS))

    def place_until_due(self, priority: int, due_ms: int) -> Place:
        """Return the place of an item that will be due at the Unix time *due_ms*."""
        return Place(self.delayed, str(due_ms + (PRIORITY_MAX - priority) / PRIORITY_FRACTIONS))

    def place_after(self, priority: int, *, now_ms: int, delay_ms: int) -> Place:
        """Return the place of an item that is due after *delay_ms*."""
        if delay_ms > 0:
            return self.place_until_due(priority, now_ms + delay_ms)
        return self.place_when_due(priority, now_ms)

    def place_after_promotion(self, delayed_score: str) -> Place:
        """Return the place of the delayed item with this score, once it is due."""
        due_ms, fraction = divmod(float(delayed_score), 1)
        return self.place_when_due(PRIORITY_MAX - round(fraction * PRIORITY_FRACTIONS), due_ms)

    # -- commands ----------------------------------------------------------------------------------

    def add(self, number: int, record: Record, place: Place) -> list[Command]:
        """Return the commands that store a new item. Its *record* has the text, however long."""
        text_pair: tuple[str, ...] = ()
        if record.text is not None and len(record.text) > INLINE_CHARACTERS_MAX:
            text_pair = self.long_text(number), record.text
            record = record._replace(text=None)
        commands: list[Command] = [
            ("MSET", self.record(number), record.serialized, *text_pair),
            ("ZADD", *place, str(number)),
        ]
        if record.unique is not None:
            commands.append(("RPUSH", self.unique(record.task, record.unique), str(number)))
        return commands

    def keep(self, items: Sequence[tuple[str, Record, Place]]) -> list[Command]:
        """Return the commands that give claimed items their places, and update their records."""
        writes = [
            ("SET", self.record(number), record._replace(was_claimed=True).serialized, "XX")
            for number, record, _ in items
        ]
        return [*writes, *self.put_in_places((number, place) for number, _, place in items)]

    def put_in_places(self, places: Iterable[tuple[str, Place]]) -> list[Command]:
        """Return the commands that add numbers to their places, one command for each sorted set."""
        members: dict[str, list[str]] = {}
        for number, place in places:
            members.setdefault(place.key, []).extend((place.score, number))
        return [("ZADD", key, *pairs) for key, pairs in members.items()]

    def remove(
        self, items: Sequence[tuple[str, Record | None]], *, may_wait: bool = True
    ) -> list[Command]:
        """
        Return the commands that delete *items*, wherever they are. Repeating them is harmless.

        A worker drops a claimed number that has no record. So a number may stay in a claim, and
        among the waiting items, whose search is spared unless the items *may_wait*.
        """
        numbers = [number for number, _ in items]
        keys = [*map(self.record, numbers)]
        commands: list[Command] = []
        for number, record in items:
            if record is not None and record.text is None:
                keys.append(self.long_text(number))
            if record is not None and record.unique is not None:
                commands.append(("LREM", self.unique(record.task, record.unique), "-1", number))
        sorted_sets = [self.delayed, self.failed, *([self.waiting] if may_wait else [])]
        commands += [("ZREM", key, *numbers) for key in sorted_sets]
        return [("DEL", *keys), *commands]

    def end_claim(self, claim: str) -> list[Command]:
        """Return the commands that delete *claim*, whose items have all been removed or kept."""
        return [("DEL", self.lease(claim), self.claimed(claim)), ("SREM", self.claims, claim)]

    def announce(self, news: News, unique_id: str) -> Command:
        """Return the last command of a write that moves items. It lets that exceed the quota."""
        return "SET", self.wake, f"{unique_id} {news}", "PX", WAKE_TTL_MS

    def announce_new(self, number: int, place: Place) -> Command:
        """Return the last command of a write that adds an item, which a full store refuses."""
        return self.announce(self.news_of([place]), f"{NEW_ITEM_PREFIX}{number}")

    def news_of(self, places: Iterable[Place]) -> News:
        """Return what it means that items have moved to *places*."""
        keys = {place.key for place in places}
        if self.waiting in keys:
            return News.WAITING
        return News.OTHER if self.delayed in keys else News.NOTHING


def due_ms_of(score: str) -> int:
    """Return the Unix time at which the waiting, claimed or delayed item with *score* is due."""
    return floor(float(score)) % PRIORITY_STEP_MS


def scores_until(now_ms: int) -> tuple[str, str]:
    """Return the range of the scores of the delayed items that are due at *now_ms*."""
    return "-inf", f"({now_ms + 1}"
