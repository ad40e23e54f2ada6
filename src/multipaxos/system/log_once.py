"""Keeps a problem that lasts, or that recurs, from flooding the log."""

from collections.abc import Callable, Hashable
from math import inf

from multipaxos.system.clock import boot_seconds

SUBJECTS_MAX = 1024
"""When more subjects come up, all are forgotten."""


class LogOnce:
    """
    Remembers what has been logged: for good, or for *repeat_seconds* by the clock *now*.

    >>> once = LogOnce()
    >>> once.is_due("disk"), once.is_due("disk"), once.is_due("network")
    (True, False, True)
    """

    def __init__(
        self, repeat_seconds: float = inf, now: Callable[[], float] = boot_seconds
    ) -> None:
        """Begin with nothing logged."""
        self._repeat_seconds = repeat_seconds
        self._now = now
        self._due_at: dict[Hashable, float] = {}

    def is_due(self, subject: Hashable = None) -> bool:
        """Return whether the caller should log *subject* now. If so, it counts as logged."""
        now = self._now()
        if now < self._due_at.get(subject, -inf):
            return False
        if len(self._due_at) >= SUBJECTS_MAX:
            self.forget()
        self._due_at[subject] = now + self._repeat_seconds
        return True

    def forget(self) -> None:
        """Make every subject due again, because the trouble has ended."""
        self._due_at.clear()
