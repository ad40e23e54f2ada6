"""The interface of the operator's log, and a way to write to it at a bounded rate."""

from collections.abc import Hashable
from dataclasses import dataclass
from typing import Protocol

from multipaxos.loop.reactor import Scheduler, Timeout

PERIOD_SECONDS = 60
"""How often a throttled log reports the number of repeated warnings."""
SUBJECTS_MAX = 20
"""
The maximum number of distinct subjects that a ThrottledLog reports separately in one period. A
subject is what a warning is about, such as a user. Warnings on any further subjects share one line.
"""


class Log(Protocol):
    """The log of a server or our Redis proxy. *text* is for people, the rest is for programs."""

    def info_event(self, event: str, text: str, **fields: object) -> None:
        """Log something that is part of normal operation."""

    def warning_event(self, event: str, text: str, **fields: object) -> None:
        """Log something that may need the operator's attention."""


@dataclass(slots=True)
class _Repeats:
    """How often a warning was repeated without being logged, and its latest text and fields."""

    count: int
    text: str
    fields: dict[str, object]


class ThrottledLog:
    """
    Logs one kind of warning at a bounded rate, however often clients cause it.

    Each warning has a subject, which says what it is about, such as a user and a command. The first
    warning on a subject is logged at once. Repeats are counted, and reported once every
    PERIOD_SECONDS. Each subject has its own count, so a frequent one cannot hide a rare one.
    """

    def __init__(self, event: str, log: Log, clock: Scheduler) -> None:
        self._event = event
        self._log = log
        self._clock = clock
        self._repeats: dict[Hashable, _Repeats] = {}
        """
        The repeats in the current period, by subject. Once there are SUBJECTS_MAX subjects,
        warnings on new subjects are counted under the key None.
        """
        self._period_timer = Timeout()

    def warning_event(self, subject: Hashable, text: str, **fields: object) -> None:
        """
        Log *text* at once, or count it for the summary that is logged when the current period ends.

        It is only counted if *subject* was reported recently, or if there are too many subjects.
        """
        if not self._repeats:
            self._period_timer.set(self._clock, PERIOD_SECONDS, self._end_period)
        if subject not in self._repeats and len(self._repeats) < SUBJECTS_MAX:
            self._repeats[subject] = _Repeats(0, text, fields)
            self._log.warning_event(self._event, text, count=1, **fields)
            return
        if subject not in self._repeats:
            subject = None
        count = self._repeats[subject].count if subject in self._repeats else 0
        self._repeats[subject] = _Repeats(count + 1, text, fields)

    def close(self) -> None:
        """Cancel the timer."""
        self._period_timer.cancel()

    def _end_period(self) -> None:
        self._repeats = {
            subject: repeats for subject, repeats in self._repeats.items() if repeats.count
        }
        for subject, repeats in self._repeats.items():
            description = "times"
            if subject is None:
                description = "of various kinds, the last of which is shown,"
            text = f"{repeats.text} ({repeats.count} more {description} in {PERIOD_SECONDS} s)"
            self._log.warning_event(self._event, text, count=repeats.count, **repeats.fields)
            repeats.count = 0
        if self._repeats:
            self._period_timer.set(self._clock, PERIOD_SECONDS, self._end_period)
