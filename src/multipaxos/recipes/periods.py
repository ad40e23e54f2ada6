"""A job begins at most once in a period: whoever first sets that period's key may begin it."""

from math import ceil, inf

from multipaxos.recipes.leases import Hold, Leases, holder_in
from multipaxos.recipes.steps import Deadline, Steps, execute, log, persist

PERIOD = "#period/"
"""The key of a period consists of the lock's key, this, and the Unix time at which it begins."""
LATE_SECONDS_MAX = 120.0
"""The key outlasts its period by twice this: once for slow callers, and once for slow clocks."""


def take_period(leases: Leases, key: str, seconds: float, deadline: Deadline) -> Steps[Hold | None]:
    """Take the current period of *seconds*; return None if somebody else has. Nobody renews it."""
    if not 0 < seconds < inf:
        raise ValueError(f"period_seconds must be above 0, not {seconds!r}")
    now = leases.runner.time_of_day()
    begin = now // seconds * seconds
    late_at = begin + seconds + LATE_SECONDS_MAX
    period = leases.new_hold(f"{key}{PERIOD}{begin:.15g}", is_kept=False, on_lost=None)
    milliseconds = str(ceil((late_at + LATE_SECONDS_MAX - now) * 1000))
    taking = ("SET", period.key, period.text, "NX", "GET", "PX", milliseconds)
    try:
        _, before = yield from persist(lambda: execute(*taking, deadline=deadline), deadline)
    except BaseException:
        leases.abandon(period)  # The command may have been applied.
        raise
    if leases.runner.time_of_day() > late_at:
        log.warning("the job %r is skipped: its period is long over", key)
        return None
    if before not in (None, period.text):
        log.info("the job %r was begun in this period by %s", key, holder_in(before))
        return None
    return period
