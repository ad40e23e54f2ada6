"""Computes when a scheduled job is due. All times are milliseconds since the Unix epoch."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta, tzinfo
from heapq import merge
from itertools import count, islice, takewhile
from math import inf

from cronsim import CronSim

from multipaxos.recipes.locking.once_per_period import resolve_zone
from multipaxos.recipes.scheduling.cron import has_time_of_day, parse_cron, shortest_gap_seconds
from multipaxos.recipes.scheduling.schedule_record import Timetable
from multipaxos.recipes.scheduling.time_zones import FoldAwareZone, zone_name

SKIPPED_COUNT_MAX = 10_000
"""Counting of skipped due times stops here, because a year can have millions of them."""
EVERY_SECONDS_MIN = 0.001
SEARCH_YEARS_MAX = 50
"""The search for a due time ends after this many years, as in cronsim."""


class DueTimes:
    """The times that match *cron* in *zone*, or the multiples of *every_seconds*."""

    def __init__(
        self, cron: str | None, every_seconds: float | None, zone: tzinfo | str | None
    ) -> None:
        if (cron is None) == (every_seconds is None):
            raise TypeError("a schedule needs either cron or every_seconds")
        if not isinstance(zone, tzinfo | str | None):
            raise TypeError(f'zone must be a tzinfo, or a name like "Europe/Berlin", not {zone!r}')
        if every_seconds is not None:
            if not isinstance(every_seconds, int | float):
                raise TypeError(f"every_seconds must be a number, like 300, not {every_seconds!r}")
            if not EVERY_SECONDS_MIN <= every_seconds < inf:
                raise ValueError(f"every_seconds must be 0.001 or more, not {every_seconds!r}")
            if zone is not None:
                raise ValueError("zone needs cron, because every_seconds counts from 1970 in UTC")
        self._zone = self._cron_zone = resolve_zone(zone)
        if isinstance(zone, tzinfo):
            self._cron_zone = FoldAwareZone(zone)  # Applies PEP 495 to skipped and repeated times.
        self._interval_ms = round(1000 * (every_seconds or 0))
        if cron is None:
            self._cron = None
            self.timetable = Timetable(every_seconds=self._interval_ms / 1000, zone="UTC")
        else:
            self._cron = parse_cron(cron, has_zone=zone is not None)
            self.timetable = Timetable(cron=" ".join(cron.split()), zone=zone_name(self._zone))

    def shortest_gap_seconds(self) -> float:
        """Return the shortest time between two due times, but at most a minute."""
        if self._cron is None:
            return min(self._interval_ms / 1000, 60)
        return shortest_gap_seconds(self._cron)

    def to_datetime(self, time_ms: int) -> datetime:
        """Return *time_ms* in the schedule's zone."""
        return datetime.fromtimestamp(time_ms / 1000, self._zone)

    def first_after(self, time_ms: int) -> int:
        """Return the first due time that is later than *time_ms*."""
        return next(self._iterate_after(time_ms))

    def latest(self, now_ms: int) -> int:
        """Return the last due time up to *now_ms*."""
        # Going backwards, cronsim would treat a time that daylight saving skips differently.
        lookback_ms = 1000
        while self.first_after(now_ms - lookback_ms) > now_ms:
            lookback_ms *= 2
        recent_times = self._iterate_after(now_ms - lookback_ms)
        return max(takewhile(lambda due_ms: due_ms <= now_ms, recent_times))

    def count_between(self, start_ms: int, end_ms: int) -> int:
        """Return how many due times lie strictly between these times, up to SKIPPED_COUNT_MAX."""
        due_times = takewhile(lambda due_ms: due_ms < end_ms, self._iterate_after(start_ms))
        return len(list(islice(due_times, SKIPPED_COUNT_MAX)))

    def _iterate_after(self, time_ms: int) -> Iterator[int]:
        if self._cron is None:
            first_ms = time_ms - time_ms % self._interval_ms + self._interval_ms
            yield from count(first_ms, self._interval_ms)
            return
        start = datetime.fromtimestamp(time_ms / 1000, self._cron_zone)
        moments: Iterator[datetime]
        if self._cron_zone is UTC or has_time_of_day(self._cron):
            moments = CronSim(self._cron, start)
        else:
            # cronsim's own search may never end if the clocks change in the middle of an hour.
            passes = (_matches_on_wall_clock(self._cron, start, fold=fold) for fold in (0, 1))
            moments = merge(*passes, key=datetime.timestamp)
        for moment in moments:
            due_ms = round(1000 * moment.timestamp())
            # In the hour that is repeated in autumn, a later local time may be an earlier instant.
            if due_ms > time_ms:
                time_ms = due_ms
                yield due_ms
        raise ValueError(f"{self._cron!r} is never due in the zone {zone_name(self._zone)}")


def _matches_on_wall_clock(cron: str, start: datetime, *, fold: int) -> Iterator[datetime]:
    """
    Yield the times at which the clocks of *start*'s zone match *cron*, from *start* or earlier on.

    A time that the clocks skip is left out. *fold* selects one occurrence of a repeated time.
    """
    zone = start.tzinfo
    # If the clocks are about to go back, earlier times of day are still to come.
    repeated_seconds = start.replace(fold=fold).timestamp() - start.timestamp()
    earliest = start.replace(tzinfo=None) - timedelta(seconds=repeated_seconds)
    for local in CronSim(cron, earliest):
        if local.year > start.year + SEARCH_YEARS_MAX:
            return
        moment = local.replace(tzinfo=zone, fold=fold)
        if datetime.fromtimestamp(moment.timestamp(), zone).replace(tzinfo=None) == local:
            yield moment
