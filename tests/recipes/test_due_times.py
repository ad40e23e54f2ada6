"""Tests of ``DueTimes``, which computes when a cron expression fires in a given time zone."""

from datetime import UTC, datetime
from zoneinfo import ZoneInfo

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


@pytest.mark.parametrize(
    "cron",
    [
        *("*/90 * * * *", "0/120 * * * *", "0,5-59/61 * * * *", "0 */48 * * *", "0 0 */45 * *"),
        *("0 0 1 */18 *", "0 0 * * */14", "*/90 * * * * *"),
    ],
)
def test_a_step_that_is_larger_than_its_field_is_refused(cron):
    with pytest.raises(ValueError, match=r"cannot exceed .* every_seconds"):
        DueTimes(cron, every_seconds=None, zone=None)


@pytest.mark.parametrize("cron, hours", [("*/60 * * * *", 1), ("*/60 */60 */24 * * *", 24)])
def test_a_step_may_be_as_large_as_its_field(cron, hours):
    assert first_due_times(cron, None, 1) == [NEW_YEAR_MS + hours * 3_600_000]


@pytest.mark.parametrize("library", [ZoneInfo, pytz.timezone])
@pytest.mark.parametrize("hour", range(4))
@pytest.mark.parametrize(
    "name, change",
    [
        ("Pacific/Chatham", "2027-04-03T14:00Z"),
        ("Pacific/Chatham", "2027-09-25T14:00Z"),
        ("Australia/Lord_Howe", "2027-04-03T15:00Z"),
        ("Australia/Lord_Howe", "2027-10-02T15:30Z"),
        ("America/Havana", "2027-11-07T05:00Z"),
        ("Antarctica/Troll", "2027-10-31T01:00Z"),
    ],
)
def test_a_wildcard_is_due_whenever_the_clocks_show_a_matching_time(library, hour, name, change):
    """These zones change in mid-hour, by half an hour, at midnight or by two hours."""
    times = DueTimes(f"*/15 {hour} * * *", every_seconds=None, zone=library(name))
    change_ms = round(1000 * datetime.fromisoformat(change).timestamp())
    quarters = [change_ms + 900_000 * number for number in range(-20, 200)]
    due = [ms for ms in quarters if datetime.fromtimestamp(ms / 1000, ZoneInfo(name)).hour == hour]

    for now_ms in quarters[:40]:
        assert times.first_after(now_ms) == min(ms for ms in due if ms > now_ms)
    assert times.count_between(quarters[0] - 1, quarters[-1] + 1) == len(due)


def test_times_that_the_zone_always_skips_are_reported():
    """Summer time begins in that hour."""
    with pytest.raises(ValueError, match="never due in the zone Europe/Berlin"):
        first_due_times("*/15 2 25-31 3 */7", "Europe/Berlin", 1)
