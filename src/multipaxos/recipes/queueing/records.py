"""The stored form of an item, and how new items get their numbers."""

import json
from collections.abc import Mapping
from contextlib import suppress
from math import ceil
from typing import Any, NamedTuple, Self

from multipaxos.recipes.execution.calls import RecipeRunner
from multipaxos.system.forking import ForkSafeLock

INLINE_CHARACTERS_MAX = 4096
"""A longer text has a key of its own. So a claim's reply is short, whatever its items are."""
NUMBER_LIMIT = 2**53
"""Numbers are below this, so that JavaScript does not round them."""
NUMBER_STEP_MAX = 2**24


class Record(NamedTuple):
    """An item as it is stored: JSON with the fields that differ from their defaults."""

    text: str | None = None
    """None if the text is long, and has a key of its own."""
    task: str | None = None
    """The name of the task whose arguments are in the text."""
    priority: int = 0
    unique: str | None = None
    was_claimed: bool = False
    failures: int = 0
    """How many attempts the item has used up."""
    deaths: int = 0
    """How often its worker has died since an attempt last ended."""
    postponed_since_ms: int | None = None
    """The Unix time since which workers have been unable to start its job."""
    error: str | None = None
    """The last error, in one line."""
    traceback: str | None = None
    """Only a failed item has it."""
    unknown_fields: Mapping[str, Any] | None = None
    """The fields of a newer release, which are written back as they are."""

    @property
    def serialized(self) -> str:
        """The record as stored."""
        fields = zip(_KNOWN_FIELDS, self, _DEFAULTS, strict=False)
        known = {name: value for name, value, default in fields if value != default}
        return json.dumps({**(self.unknown_fields or {}), **known})

    def without_attempts(self) -> Self:
        """Return the record as an operator's retry leaves it."""
        return self._replace(
            failures=0, deaths=0, postponed_since_ms=None, error=None, traceback=None
        )

    @classmethod
    def parse(cls, stored: str) -> Self:
        """Parse *stored*. Whatever is not a record is taken for a text, and blocks nothing."""
        with suppress(ValueError):
            if isinstance(fields := json.loads(stored), dict):
                known = {name: fields.pop(name) for name in _KNOWN_FIELDS if name in fields}
                return cls(**known, unknown_fields=fields or None)
        return cls(text=stored)


_KNOWN_FIELDS = Record._fields[:-1]
_DEFAULTS = Record()


class Entry(NamedTuple):
    """An item in a claim. *score* is its place among the waiting items, in case it goes back."""

    number: str
    score: str
    record: Record | None
    """None if an earlier worker has finished the item after all."""


class NumberSource:
    """
    Makes random numbers below *limit*, which all have the same count of digits.

    Items that are due in the same millisecond are sorted by their numbers. So the numbers of one
    millisecond rise in random steps, as monotonic ULIDs do.
    """

    def __init__(self, runner: RecipeRunner, limit: int) -> None:
        self._runner = runner
        self._lowest: int = 10 ** (len(str(limit)) - 1)
        self._limit = limit
        self._last_ms = 0
        self._last_number = limit
        self._lock = ForkSafeLock()

    def next(self) -> tuple[int, int]:
        """Return a new number, and the Unix time in milliseconds."""
        random = int(self._runner.new_id(), 16)
        with self._lock:
            now_ms = ceil(1000 * self._runner.time_of_day())
            number = self._last_number + 1 + random % NUMBER_STEP_MAX
            if now_ms != self._last_ms or number >= self._limit:
                number = self._lowest + random % (self._limit - self._lowest)
            self._last_ms = now_ms
            self._last_number = number
        return number, now_ms
