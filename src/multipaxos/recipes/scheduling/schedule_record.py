"""
The stored record of a distributed cron job: its timetable, and the last run that any process began.

All times are milliseconds since the Unix epoch.

The record is stored as JSON, and later releases must still read it. Attempt 0 marks the schedule's
first start.
"""

from typing import Literal, TypeAlias

import msgspec

LOCK_SUFFIX = "#running"
"""Added to the record's key to name the lock that a process holds while it runs the job."""

RunOutcome: TypeAlias = Literal["running", "done", "raised", "died"]


class Timetable(msgspec.Struct, frozen=True, omit_defaults=True):
    """The arguments that define a schedule's due times."""

    cron: str | None = None
    zone: str | None = None
    every_seconds: float | None = None


class ScheduleRecord(msgspec.Struct, frozen=True, omit_defaults=True):
    """
    The stored JSON. Release 0.11.0 drops the optional fields when it writes.

    Unless it adds an error, the end of a run makes the record shorter, so a full store accepts it.
    """

    due: int
    """The time for which the last run was scheduled."""
    name: str
    """The name of the process that began the run."""
    attempt: int
    """0 if there has been no run: *due* is then the time of the schedule's first start."""
    outcome: RunOutcome
    timetable: Timetable | None = None
    timetable_since: int = 0
    """If the timetable has changed since the run: the time from which the new one applies."""
    next_due: int | None = None
    began: int | None = None
    ended: int | None = None
    """Equals *began* until the job has ended, which reserves the space."""
    error: str | None = None

    @property
    def serialized(self) -> str:
        """The record as stored."""
        return msgspec.json.encode(self).decode()

    @property
    def handled_until_ms(self) -> int:
        """The time up to which no further run is needed."""
        return max(self.due, self.timetable_since)

    def current_outcome(self, *, is_locked: bool) -> RunOutcome:
        """Return the outcome, given that a process cannot record its own death."""
        if self.outcome == "running" and not is_locked:
            return "died"
        return self.outcome


def parse_schedule_record(key: str, value: str) -> ScheduleRecord:
    """Parse the *value* of *key*. Raises ValueError."""
    try:
        return msgspec.json.decode(value, type=ScheduleRecord)
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        raise ValueError(f"{key!r} holds something other than a schedule's record") from None
