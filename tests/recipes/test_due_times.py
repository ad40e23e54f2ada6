"""Tests of ``DueTimes``, which computes when a cron expression fires in a given time zone."""

from datetime import UTC, datetime

import pytest
import pytz
from dateutil import tz

from multipaxos.recipes.scheduling.due_times import DueTimes

NEW_YEAR_MS = int(1000 * datetime(2023, 1, 1, tzinfo=UTC).timestamp())


def first_due_times(cron, zone, count):
    """Return the first *count* due times of 2023, in Unix milliseconds."""
    times = DueTimes(cron, every_seconds=None, zone=zone)
    due_times_ms = [NEW_YEAR_MS]
    for _ in range(count):
        due_times_ms.append(times.first_after(due_times_ms[-1]))
    return due_times_ms[1:]


@pytest.mark.slow
@pytest.mark.parametrize("library", [pytz.timezone, tz.gettz])
@pytest.mark.parametrize("name", ["Europe/Berlin", "America/Havana", "Australia/Sydney"])
@pytest.mark.parametrize("cron", ["30 2 * * *", "@daily", "*/30 0-2 * * SUN"])
def test_the_zones_of_other_libraries_give_the_times_of_zoneinfo(library, name, cron):
    """Havana changes its clocks at midnight."""
    assert first_due_times(cron, library(name), 365) == first_due_times(cron, name, 365)
    assert DueTimes(cron, every_seconds=None, zone=library(name)).timetable.zone == name


@pytest.mark.parametrize(
    "cron, hours",
    [
        ("@hourly", 1),
        (" @Daily\n", 24),
        ("@midnight", 24),
        ("@weekly", 7 * 24),
        ("@monthly", 31 * 24),
        ("@yearly", 365 * 24),
        ("@annually", 365 * 24),
    ],
)
def test_nicknames_mean_what_they_do_in_cron(cron, hours):
    """The year 2023 began on a Sunday."""
    assert first_due_times(cron, None, 1) == [NEW_YEAR_MS + hours * 3_600_000]
