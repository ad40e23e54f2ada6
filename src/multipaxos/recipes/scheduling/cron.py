"""Validates a periodic job's cron expression, and suggests corrections for other cron dialects."""

import re
from datetime import UTC, datetime
from itertools import pairwise

from cronsim import CronSim, CronSimError

NICKNAMES = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
_FIELD_EXAMPLES = {
    "bad second": "0 to 59, as in 0,30 or */10",
    "bad minute": "0 to 59, as in 0,30 or */10",
    "bad hour": "0 to 23, as in 9-17, or 22-23,0-5 across midnight",
    "bad day-of-month": "a day that the month has, or L for its last day",
    "bad month": "1 to 12 or JAN to DEC, as in NOV-DEC,JAN-FEB",
    "bad day-of-week": "0 to 7 or SUN to SAT, as in MON-FRI or FRI-SAT,SUN",
}
_FIELD_SIZES = {
    "second": 60,
    "minute": 60,
    "hour": 24,
    "day of the month": 31,
    "month": 12,
    "day of the week": 7,
}
_FIELDS_DESCRIPTION = (
    "minute, hour, day of the month, month and day of the week, without a year or a command"
)
_ZONE_PREFIX = re.compile(r"\s*(?:CRON_)?TZ=(\S+)\s+(.*)")
_TIME_OF_DAY_WITH_SECONDS = re.compile(r"\s*\S+(\s+[^*\s]\S*){2}(\s+\S+){3}\s*")
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def parse_cron(cron: str, *, has_zone: bool) -> str:
    """
    Return *cron* in the form that the library cronsim accepts. Raises TypeError or ValueError.

    *has_zone* says whether the job has a time zone, and so may meet daylight saving time.
    """
    if not isinstance(cron, str):
        raise TypeError(f'cron must be a string, such as "30 2 * * *", not {cron!r}')
    expression = NICKNAMES.get(cron.strip().lower(), cron)
    try:
        next(CronSim(expression, _EPOCH))
    except (CronSimError, StopIteration) as error:
        advice = _correction_hint(cron, str(error).lower() or "it never matches")
        raise ValueError(f"{cron!r} is not a cron expression like '30 2 * * *': {advice}") from None
    _check_steps(expression)
    if has_zone and _TIME_OF_DAY_WITH_SECONDS.fullmatch(expression):
        without_seconds = " ".join(expression.split()[1:])
        raise ValueError(
            f"summer time could double or skip {cron!r}: "
            f"leave out the seconds, as in {without_seconds!r}"
        )
    return expression


def _check_steps(expression: str) -> None:
    # Cron counts a step anew in each hour, day and so on. The field for seconds may be missing.
    fields = zip(reversed(expression.split()), reversed(_FIELD_SIZES.items()), strict=False)
    for field, (name, size) in fields:
        if any(int(step) > size for step in re.findall(r"/([0-9]+)", field)):
            raise ValueError(
                f"{expression!r} would run more often than it says, because a step for the {name} "
                f"cannot exceed {size}: give the interval as every_seconds instead of cron"
            )


def has_time_of_day(expression: str) -> bool:
    """Return whether neither the minute nor the hour of *expression* begins with a star."""
    minute, hour, *_ = expression.split()[-5:]
    return not (minute.startswith("*") or hour.startswith("*"))


def _correction_hint(cron: str, problem: str) -> str:
    if zone_match := _ZONE_PREFIX.match(cron):
        return f"write cron={zone_match[2]!r}, zone={zone_match[1]!r}"
    if "@" in cron:
        return f"write one of {', '.join(NICKNAMES)}, or give an interval as every_seconds=300"
    if "?" in cron:
        # Dialects with "?" differ in the order of the fields and in the number of Sunday.
        advice = "write * for ?, and names such as MON for weekdays"
        return f"{advice}. The fields are {_FIELDS_DESCRIPTION}"
    if problem in _FIELD_EXAMPLES:
        problem += f": write {_FIELD_EXAMPLES[problem]}"
    return f"{problem}. The fields are {_FIELDS_DESCRIPTION}"


def shortest_gap_seconds(expression: str) -> int:
    """Return the shortest time between two matches of *expression*, but at most a minute."""
    fields = CronSim(expression, _EPOCH)
    seconds = sorted(fields.seconds)
    minutes = {60 * hour + minute for hour in fields.hours for minute in fields.minutes}
    has_adjacent_minutes = any((minute + 1) % (24 * 60) in minutes for minute in minutes)
    if has_adjacent_minutes:
        seconds.append(seconds[0] + 60)
    return min((later - earlier for earlier, later in pairwise(seconds)), default=60)
