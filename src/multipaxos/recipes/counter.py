"""
A counter that can reset after a fixed window, for example to limit requests per minute.

>>> visits = Counter(value, key="visits:ann", window_seconds=60)
>>> [visits.add() <= 2 for _ in range(3)]
[True, True, False]
"""

from math import ceil
from typing import TypeVar

from multipaxos.client.async_methods import AsyncMethods
from multipaxos.client.value import Value
from multipaxos.recipes.wishes import Ask, Recipe, Rule, Transact, ask, awaiting, blocking

V = TypeVar("V")


class _Counter(Recipe[V]):
    """A counter at one key that resets *window_seconds* after its first addition, or never."""

    def __init__(self, value: V, *, key: str, window_seconds: float | None = None) -> None:
        """Store the settings; nothing is written before the first addition."""
        super().__init__(value)
        self.key = key
        self.window_seconds = window_seconds

    def adding(self, amount: int = 1) -> Rule[int]:
        """Add *amount* and return the total. Raises UnknownOutcomeError if in doubt."""
        addition = ("INCRBY", self.key, str(amount))
        if self.window_seconds is None:
            total: int = yield Ask(addition)
            return total
        begin = ("SET", self.key, "0", "NX", "PX", str(ceil(self.window_seconds * 1000)))
        _, counted = yield Transact((begin, addition))
        return int(counted)

    def reading(self) -> Rule[int]:
        """Return the current total."""
        return int((yield from ask("GET", self.key)) or 0)


class Counter(_Counter[Value]):
    """A counter at one key. With a time window it serves as a rate limiter."""

    add = blocking(_Counter.adding)
    read = blocking(_Counter.reading)


class AsyncCounter(_Counter[AsyncMethods]):
    """:class:`Counter` for asyncio."""

    add = awaiting(_Counter.adding)
    read = awaiting(_Counter.reading)
