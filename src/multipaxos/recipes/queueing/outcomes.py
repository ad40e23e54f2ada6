"""Decides what becomes of an item after an attempt, and the exceptions with which a job steers."""

from dataclasses import dataclass
from enum import Enum, auto
from math import inf
from traceback import format_exception
from typing import NamedTuple

from typing_extensions import override

from multipaxos.errors import MultipaxosError
from multipaxos.recipes.execution.callbacks import summarize_error
from multipaxos.recipes.hosting.jobs import is_caused_by_exit
from multipaxos.recipes.queueing.options import Duration, to_seconds
from multipaxos.recipes.queueing.records import Record

RETRY_FACTOR = 3
"""Each pause between attempts is this many times as long as the one before."""
RETRY_SECONDS_MAX = 24 * 3600
"""The pauses stop growing at this length."""
POSTPONED_SECONDS_MAX = 24 * 3600
"""An item has failed once no worker could start it for this long."""
POSTPONEMENT_SECONDS_MIN = 1
POSTPONEMENT_SECONDS_MAX = 300
TRACEBACK_CHARACTERS_MAX = 16_000


class Retry(Exception):  # noqa: N818 - a request, not an error
    """
    Raise this in a job to run it again after *seconds*. By default that uses up no attempt.

    Without *seconds*, it uses up an attempt and gets the usual pause, like any other error.
    """

    def __init__(self, seconds: Duration | None = None, uses_attempt: bool = False) -> None:  # noqa: FBT001, FBT002 - a copy passes both by position
        super().__init__(seconds, uses_attempt)
        self.seconds = None if seconds is None else max(0, to_seconds("seconds", seconds))
        self.uses_attempt = uses_attempt or seconds is None

    @override
    def __str__(self) -> str:
        when = "" if self.seconds is None else f" in {self.seconds:g} seconds"
        return f"the job has asked to run again{when}"


class GiveUp(Exception):  # noqa: N818 - a request, not an error
    """Raise this in a job to keep its item as failed, without further attempts."""


class CannotStartError(MultipaxosError):
    """A worker cannot start the job, but another may, such as a newer replica."""


class WorkerDiedError(MultipaxosError):
    """Stands for the error of an item whose workers have died too often."""

    __module__ = "multipaxos.recipes.queueing.worker"  # Django's stored results name it so.


@dataclass(frozen=True, slots=True)
class Limits:
    """How often and how long a job may run, and the first pause between its attempts."""

    attempts: int
    retry_seconds: float
    time_limit_seconds: float = inf

    def pause_after(self, failures: int) -> float:
        """Return the seconds that follow the attempt number *failures*."""
        growth: int = RETRY_FACTOR ** min(failures - 1, 100)
        return max(self.retry_seconds, min(self.retry_seconds * growth, RETRY_SECONDS_MAX))


class Verdict(Enum):
    """What becomes of an item."""

    DONE = auto()
    PUT_BACK = auto()
    """It gets its old place, as if it had not started."""
    RETRY = auto()
    FAILED = auto()


class Outcome(NamedTuple):
    """A *verdict*, with the *record* to keep, the job's *error*, and the pause before a retry."""

    verdict: Verdict
    record: Record
    error: BaseException | None = None
    pause_seconds: float = 0


def judge(error: BaseException, record: Record, limits: Limits, now_ms: int) -> Outcome:
    """Return the outcome of a job that has raised *error*."""
    if is_caused_by_exit(error):
        return Outcome(Verdict.PUT_BACK, record)
    if isinstance(error, CannotStartError):
        return postpone(error, record, now_ms)
    error = _request_in_group(error)
    record = record._replace(postponed_since_ms=None)
    if not isinstance(error, Retry) or error.uses_attempt:
        record = record._replace(failures=record.failures + 1)
        if isinstance(error, GiveUp) or record.failures >= limits.attempts:
            return fail(error, record)
    seconds = error.seconds if isinstance(error, Retry) else None
    if seconds is None:
        seconds = limits.pause_after(record.failures)
    return _retry(error, record._replace(deaths=0), seconds)


def _request_in_group(error: BaseException) -> BaseException:
    """Return *error*. Of a group with only Retry and GiveUp, as from a TaskGroup, the first."""
    while isinstance(error, BaseExceptionGroup) and error.split((Retry, GiveUp))[1] is None:
        error = error.exceptions[0]
    return error


def postpone(error: BaseException, record: Record, now_ms: int) -> Outcome:
    """Return the outcome of a job that could not start. Each pause doubles the time so far."""
    since_ms = record.postponed_since_ms or now_ms
    seconds = (now_ms - since_ms) / 1000
    if seconds >= POSTPONED_SECONDS_MAX:
        return fail(error, record)
    seconds = min(max(seconds, POSTPONEMENT_SECONDS_MIN), POSTPONEMENT_SECONDS_MAX)
    return _retry(error, record._replace(postponed_since_ms=since_ms), seconds)


def fail(error: BaseException, record: Record) -> Outcome:
    """Return the outcome that keeps an item as failed."""
    record = record._replace(error=summarize_error(error), traceback=format_traceback(error))
    return Outcome(Verdict.FAILED, record, error)


def format_traceback(error: BaseException) -> str:
    """Return the traceback of *error*. A long one loses its middle."""
    text = "".join(format_exception(error))
    if len(text) <= TRACEBACK_CHARACTERS_MAX:
        return text
    half = TRACEBACK_CHARACTERS_MAX // 2
    return f"{text[:half]}\n...\n{text[-half:]}"


def _retry(error: BaseException, record: Record, seconds: float) -> Outcome:
    return Outcome(Verdict.RETRY, record._replace(error=summarize_error(error)), error, seconds)
