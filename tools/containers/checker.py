"""
Checks the container tests' writes for losses and duplicates, and measures client stalls.

Each writer increments a counter that nobody else writes, one call at a time. So each acknowledged
call adds exactly one, and any other call adds at most one.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from harness.writes import Count, ViolationError
from tools.containers.failure import ScenarioError


@dataclass(frozen=True, kw_only=True, slots=True)
class Call:
    """One increment. Its times are by the monotonic clock, which all containers share."""

    replica: str
    address: str
    key: str
    """The writer's counter. A restarted replica has a new one."""
    number: int
    """The writer numbers its calls from 1."""
    began: float
    at: float
    """When the call ended."""
    count: int | None
    """What the call returned; None if it raised the *error*."""
    error: str


@dataclass(kw_only=True)
class Measurement:
    """What the writers saw during one scenario."""

    acknowledged: int = 0
    failed: int = 0
    failed_at_start: int = 0
    """Failed calls of new processes that had not yet reached the cluster."""
    stall_seconds: float = 0.0
    """The longest time from the start of a call to the writer's next acknowledgement."""
    example: str = ""
    """The error of one failed call."""


def check_writes(calls: Iterable[Call], stored: Mapping[str, int], *, read_at: float) -> None:
    """
    Raise ScenarioError if a write was lost or doubled.

    The read of the *stored* counters began at *read_at*. The *calls* must reach beyond its end.
    """
    for key, writer_calls in _by_writer(calls).items():
        count = Count(key)
        number = least_stored = 0
        for call in writer_calls:
            count.most += call.number - number  # The reports of some calls may be missing.
            number = call.number
            if call.count is not None:
                _observe(count, call.count, least=count.least + 1, source="an increment")
                count.most = call.count  # An earlier call can no longer take effect.
                if call.at < read_at:
                    least_stored = call.count
        count.begin_write()  # A writer may have been killed during one more call.
        _observe(count, stored.get(key, 0), least=least_stored, source="the last read")


def check_none_lost(calls: Iterable[Call], stored: Mapping[str, int]) -> None:
    """Raise ScenarioError unless the *stored* counters include all acknowledged *calls*."""
    for call in calls:
        if (count := stored.get(call.key, 0)) < (call.count or 0):
            raise ScenarioError(f"a write is lost: {call.key} is {count}, and was {call.count}")


def measure(calls: Iterable[Call], *, since: float) -> Measurement:
    """Sum up the *calls* that ended after *since*."""
    measurement = Measurement()
    for writer_calls in _by_writer(calls).values():
        has_started = False
        waits_since = None
        for call in writer_calls:
            if waits_since is None:
                waits_since = call.began
            if call.at >= since:
                measurement.acknowledged += call.count is not None
                measurement.failed_at_start += call.count is None and not has_started
            if call.at >= since and has_started:
                measurement.stall_seconds = max(measurement.stall_seconds, call.at - waits_since)
                if call.count is None:
                    measurement.failed += 1
                    measurement.example = f"{call.replica} at {call.at:.1f}: {call.error}"
            if call.count is not None:
                has_started = True
                waits_since = None
    return measurement


def _by_writer(calls: Iterable[Call]) -> dict[str, list[Call]]:
    writers = defaultdict[str, list[Call]](list)
    for call in sorted(calls, key=lambda call: call.number):
        writers[call.key].append(call)
    return writers


def _observe(count: Count, number: int, *, least: int, source: str) -> None:
    try:
        count.observe(number, least=least, source=source)
    except ViolationError as violation:
        raise ScenarioError(violation) from None
