"""
A job begins at most once in a period, and nothing but that job uses the period up.

The write that takes the lock also sets the period's key, as *taken*, for one lease. So if the
caller never hears the answer, the period is open again when the lock is. Otherwise it marks the key
as *begun*, which lasts, and starts the job. The release of the lock removes the mark.

Nothing can make that second write and the start of the job one step. So a later caller warns if it
finds the mark of a holder that is gone. Release 0.4 sets the same key, without marks.
"""

import json
from datetime import UTC, datetime, timedelta, tzinfo
from math import ceil, inf

from typing_extensions import override

from multipaxos.errors import MultipaxosError
from multipaxos.machines.keyspace.lock_records import marked
from multipaxos.machines.state_machine import Command
from multipaxos.recipes.calls import Call, Deadline, is_outage, log
from multipaxos.recipes.leases import Hold, Leases
from multipaxos.recipes.line import Attempt, Blocked, Line, Waiter
from multipaxos.recipes.lock_record import fields_in, holder_in

PERIOD = "#period/"
"""The key of a period consists of the lock's key, this, and the Unix time at which it begins."""
TAKEN, BEGUN = "taken", "begun"
LATE_SECONDS_MAX = 120.0
"""The key outlasts its period by twice this: once for slow callers, and once for slow clocks."""
SHIFT_SECONDS = 3600
"""Summer time repeats or skips whole periods of up to this length, and stretches longer ones."""


class NotBegunError(MultipaxosError):
    """A job raises this if it could not begin. Its period is then given back."""


def zone_of(zone: tzinfo | str | None) -> tzinfo:
    """Return the time zone that *zone* names, by default UTC. Raises ValueError."""
    from zoneinfo import ZoneInfo  # noqa: PLC0415 - few programs need it

    try:
        return ZoneInfo(zone) if isinstance(zone, str) else zone or UTC
    except (KeyError, ValueError, OSError) as error:
        raise ValueError(
            f"no time zone is named {zone!r}; a name is like Europe/Berlin. If this system has no "
            "zones, install the package tzdata"
        ) from error


def bounds(now: float, seconds: float, zone: tzinfo | str | None) -> tuple[float, float]:
    """Return the Unix times between which the period of *now* lies. Raises ValueError."""
    if not 0 < seconds < inf:
        raise ValueError(f"period_seconds must be above 0, not {seconds!r}")
    zone = zone_of(zone)
    offset = (datetime.fromtimestamp(now, zone).utcoffset() or timedelta()).total_seconds()
    begin = (now + offset) // seconds * seconds
    if seconds <= SHIFT_SECONDS or zone is UTC:
        return begin - offset, begin + seconds - offset
    first, last = (datetime.fromtimestamp(at, UTC) for at in (begin, begin + seconds))
    # Where the clocks change, a local time has two readings.
    end = max(last.replace(tzinfo=zone, fold=fold).timestamp() for fold in (0, 1))
    return first.replace(tzinfo=zone).timestamp(), end


class Period:
    """One caller's bid for the period of the lock *key* that lies between these *times*."""

    def __init__(self, leases: Leases, key: str, times: tuple[float, float]) -> None:
        """Read nothing yet."""
        self.leases, self.job = leases, key
        self.key = f"{key}{PERIOD}{times[0]:.15g}"
        self._late_at = times[1] + LATE_SECONDS_MAX
        """
        The time of day after which the bid is too late, because the key of a rival that has run the
        job may have expired.
        """

    async def read(self, call: Call) -> tuple[int, str | None]:
        """Return a link and the key's text. A caller that keeps finding none does not get late."""
        asked_at = self.leases.runner.time_of_day()
        link, text = await call.persist(lambda: call.execute("GET", self.key))
        if text is None and self.leases.runner.time_of_day() <= self._late_at:
            self._late_at = max(self._late_at, asked_at + LATE_SECONDS_MAX)
        return link, text

    async def is_open(self, call: Call) -> bool:
        """Tell whether the job may still begin. If it may not, and may not have run, say why."""
        lease_seconds = self.leases.lease_seconds
        # Even a single attempt waits to see whether a rival that has taken the period begins.
        deadline = call.deadline
        if deadline.grace_seconds == inf:
            deadline = Deadline.after(deadline.clock, 2 * lease_seconds)
        waiter = Waiter(call, patience_seconds=lease_seconds)
        link, text = await self.read(call)
        while TAKEN in fields_in(text) and not deadline.is_over:
            await waiter.wait(Blocked(link, {self.key: text}), deadline)
            link, text = await self.read(call)
        if text is None:
            if is_late := self.leases.runner.time_of_day() > self._late_at:
                self.warn("is skipped: its period is long over")
            return not is_late
        if TAKEN in fields_in(text):
            self.warn(f"is skipped here: {holder_in(text)} has taken the period, but not begun")
        elif await call.persist(lambda: self._is_deserted(text, call)):
            self.warn(f"may not have run: {holder_in(text)} took the period, and reported no end")
        else:
            log.info("the job %r was begun in this period by %s", self.job, holder_in(text))
        return False

    async def _is_deserted(self, text: str, call: Call) -> bool:
        if (key := fields_in(text).get(BEGUN)) is None:
            return False
        _, (again, held) = await call.execute("MGET", self.key, key)
        return again == text and (held is None or text != _marked(held, BEGUN, key))

    def taking(self, hold: Hold) -> Command:
        """Return the command that takes the period for one lease, together with *hold*."""
        text = _marked(hold.text, TAKEN, hold.key)
        return ("SET", self.key, text, "PX", self.leases.milliseconds)

    async def begin(self, hold: Hold, call: Call) -> bool:
        """Use up the period that was taken with *hold*; return whether the job may start now."""
        now = self.leases.runner.time_of_day()
        if now > self._late_at:
            return False
        mark = Hold(self.key, _marked(hold.text, BEGUN, hold.key), (("DEL", self.key),))
        seconds = max(self._late_at - now, LATE_SECONDS_MAX) + LATE_SECONDS_MAX

        async def write() -> bool:
            watched = {hold.key: hold.text, self.key: _marked(hold.text, TAKEN, hold.key)}
            marking = ("SET", self.key, mark.text, "PX", str(ceil(seconds * 1000)))
            reply = await call.transact(watched, marking)
            # An earlier attempt may have been applied.
            return reply.result is not None or (await self.read(call))[1] == mark.text

        try:
            is_marked = await call.persist(write)
            if is_marked and not self.leases.is_held(hold):
                await self.leases.release_now([mark], call)
                return False
        except BaseException as error:
            self.leases.abandon(mark, hold)
            if isinstance(error, MultipaxosError) and is_outage(error):
                self.warn("has not begun, but its period may be used up: an answer was lost")
            raise
        if is_marked:
            hold.period = mark
        return is_marked

    def warn(self, what: str) -> None:
        """Log *what* has become of the job."""
        log.warning("the job %r %s", self.job, what, extra={"period": self.key})


class PeriodLine(Line[Hold]):
    """A way through the line of a lock, which ends when a rival takes the *period*."""

    def __init__(self, period: Period, attempt: Attempt[Hold], call: Call) -> None:
        """Stand outside the line."""
        super().__init__(period.leases, period.job, attempt, call)
        self._period = period

    @override
    async def _is_pointless(self) -> bool:
        _, text = await self._period.read(self._call)
        return text is not None


def _marked(text: str, mark: str, key: str) -> str:
    return marked(text, mark, json.dumps(key))
