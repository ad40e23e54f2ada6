"""Reads when each schedule is due, and how its last run ended, without running any job."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from multipaxos.machines.keyspace.recipe_formats import LAST_RUN_SUFFIX
from multipaxos.recipes.scheduling.schedule_record import (
    LOCK_SUFFIX,
    RunOutcome,
    ScheduleRecord,
    Timetable,
    parse_schedule_record,
)
from multipaxos.stores.store import Store

OVERDUE_SECONDS = 60
SCHEDULES_PER_REQUEST = 200
UNKNOWN = "unknown"


@dataclass(frozen=True, kw_only=True)
class RunStatus:
    """A run as ``schedules --json`` shows it. Times are Unix times, and None means unknown."""

    due: float
    began: float | None
    name: str
    """The name of the process that ran the job."""
    attempt: int
    seconds: float | None
    outcome: RunOutcome
    error: str | None


@dataclass(frozen=True, kw_only=True)
class ScheduleStatus:
    """A schedule as ``multipaxos schedules --json`` shows it."""

    key: str
    cron: str | None
    every_seconds: float | None
    zone: str | None
    next_due: float | None
    overdue: bool | None
    last_run: RunStatus | None

    @property
    def expression(self) -> str:
        """The cron expression or the interval."""
        if self.every_seconds is not None:
            return f"every {self.every_seconds:.15g} s"
        return self.cron or UNKNOWN

    @property
    def has_failed(self) -> bool:
        """Whether the last run has raised, or its process has died."""
        return self.last_run is not None and self.last_run.outcome in ("raised", "died")


def read_schedules(store: Store, keys: Sequence[str], now: float) -> Iterator[ScheduleStatus]:
    """Yield the status of each of the schedules *keys* that has a record."""
    for first in range(0, len(keys), SCHEDULES_PER_REQUEST):
        batch = keys[first : first + SCHEDULES_PER_REQUEST]
        # A record and its lock are read together, or a run that has just ended would look dead.
        names = [key + suffix for key in batch for suffix in (LAST_RUN_SUFFIX, LOCK_SUFFIX)]
        texts = store.call("MGET", *names)
        for key, text, lock in zip(batch, texts[::2], texts[1::2], strict=True):
            try:
                record = parse_schedule_record(key, text or "")
                yield _status(key, record, now, is_locked=lock is not None)
            except (ValueError, OverflowError):
                continue  # An unrelated key may have the same suffix.


def _status(key: str, record: ScheduleRecord, now: float, *, is_locked: bool) -> ScheduleStatus:
    timetable = record.timetable or Timetable()
    next_due = _seconds(record.next_due)
    overdue = None
    if next_due is not None:
        overdue = now > next_due + OVERDUE_SECONDS
    return ScheduleStatus(
        key=key,
        cron=timetable.cron,
        every_seconds=timetable.every_seconds,
        zone=timetable.zone,
        next_due=next_due,
        overdue=overdue,
        last_run=_last_run(record, now, is_locked=is_locked),
    )


def _last_run(record: ScheduleRecord, now: float, *, is_locked: bool) -> RunStatus | None:
    if record.attempt == 0:
        return None
    outcome = record.current_outcome(is_locked=is_locked)
    began = _seconds(record.began)
    ended = now if outcome == "running" else _seconds(record.ended)
    seconds = None
    if began is not None and ended is not None and outcome != "died":
        seconds = round(max(0.0, ended - began), 3)
    return RunStatus(
        due=record.due / 1000,
        began=began,
        name=record.name,
        attempt=record.attempt,
        seconds=seconds,
        outcome=outcome,
        error=record.error,
    )


def _seconds(milliseconds: int | None) -> float | None:
    return None if milliseconds is None else milliseconds / 1000
