"""Checks the options of a queue, a task and an item."""

from dataclasses import dataclass
from datetime import timedelta
from math import inf
from typing import TypeAlias

from multipaxos.recipes.queueing.layout import PRIORITY_MAX

Duration: TypeAlias = float | timedelta

PRIORITIES = range(-PRIORITY_MAX, PRIORITY_MAX + 1)
SECONDS_MAX = 10**10
"""About 300 years."""
NAME_CHARACTERS_MAX = 1000
"""The longest name of a task, and the longest unique text."""


def to_seconds(name: str, duration: object) -> float:
    """Return the argument *name* in seconds. Raises TypeError or ValueError."""
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if not isinstance(seconds, int | float):
        raise TypeError(f"{name} must be a number or a timedelta, not {duration!r}")
    if not -inf < seconds <= SECONDS_MAX:
        raise ValueError(f"{name} must be under 300 years, not {duration!r}")
    return seconds


def to_pause(duration: Duration) -> float:
    """Return the option ``retry_seconds`` in seconds."""
    seconds = to_seconds("retry_seconds", duration)
    if seconds < 0:
        raise ValueError(f"retry_seconds must be 0 or more, not {duration!r}")
    return seconds


def to_time_limit(duration: Duration | None) -> float:
    """Return a time limit in seconds, which is infinite for None."""
    if duration is None:
        return inf
    seconds = to_seconds("time_limit_seconds", duration)
    if seconds <= 0:
        raise ValueError(f"time_limit_seconds must be above 0, or None, not {duration!r}")
    return seconds


def check_name(name: str, text: object) -> None:
    """Raise TypeError or ValueError unless the argument *name* is a string of a fitting length."""
    if not isinstance(text, str):
        raise TypeError(f"{name} must be a string, not {text!r}")
    if not 0 < len(text) <= NAME_CHARACTERS_MAX:
        raise ValueError(f"{name} must have 1 to {NAME_CHARACTERS_MAX} characters, not {len(text)}")


@dataclass(frozen=True, slots=True, kw_only=True)
class PutOptions:
    """The options of a new item."""

    delay_seconds: Duration = 0
    priority: int = 0
    unique: str | None = None

    def __post_init__(self) -> None:
        to_seconds("delay_seconds", self.delay_seconds)
        if isinstance(self.priority, bool) or self.priority not in PRIORITIES:
            raise ValueError(
                f"priority must be a whole number from {-PRIORITY_MAX} to {PRIORITY_MAX}, not "
                f"{self.priority!r}"
            )
        if self.unique is not None:
            check_name("unique", self.unique)
