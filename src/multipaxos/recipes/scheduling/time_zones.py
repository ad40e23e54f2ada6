"""Lets the time zones of other libraries behave like those of ``zoneinfo``."""

import re
from datetime import UTC, datetime, timedelta, tzinfo

from typing_extensions import override

_DAY = timedelta(days=1)
_DATEUTIL_FILE = re.compile(r"tzfile\('(?:.*/zoneinfo/)?([^']*)'")


class FoldAwareZone(tzinfo):
    """
    *zone* with the rules of PEP 495 for local times that are skipped or repeated.

    Libraries agree only on the conversion from UTC, so everything is derived from that. A zone of
    pytz, for example, keeps its winter offset when a date is moved into the summer.
    """

    def __init__(self, zone: tzinfo) -> None:
        self._zone = zone

    @override
    def utcoffset(self, local: datetime | None, /) -> timedelta | None:
        if local is None:
            return None
        offset_before = self._offset_at(local - _DAY)
        offset_after = self._offset_at(local + _DAY)
        if offset_before == offset_after:
            return offset_before
        candidates = (offset_before, offset_after)
        valid = [offset for offset in candidates if self._offset_at(local - offset) == offset]
        if len(valid) == 1:
            return valid[0]
        return offset_after if local.fold else offset_before

    @override
    def fromutc(self, utc: datetime, /) -> datetime:
        offset = self._offset_at(utc)
        local = utc + offset
        is_repeated = self.utcoffset(local) != offset
        return local.replace(fold=int(is_repeated))

    @override
    def dst(self, _: datetime | None, /) -> None:
        return None

    @override
    def tzname(self, _: datetime | None, /) -> None:
        return None

    def _offset_at(self, utc: datetime) -> timedelta:
        local = utc.replace(tzinfo=UTC).astimezone(self._zone)
        return local.replace(tzinfo=None) - utc.replace(tzinfo=None)


def zone_name(zone: tzinfo) -> str:
    """Return a name to show for *zone*, such as Europe/Berlin."""
    if file_match := _DATEUTIL_FILE.match(str(zone)):
        return file_match[1]
    # The default repr contains a memory address, which differs from one process to the next.
    return re.sub(r" at 0x\w+", "", str(zone))
