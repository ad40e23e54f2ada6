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
from multipaxos.machines.keyspace.lock_records import add_field
from multipaxos.machines.state_machine import Command
from multipaxos.recipes.execution.calls import Deadline, RecipeCall, is_outage, log
from multipaxos.recipes.leasing.leases import HeldLease, LeaseSet
from multipaxos.recipes.leasing.lock_record import parse_holder, parse_lease_fields
from multipaxos.recipes.leasing.wait_queue import Attempt, Blocked, ChangeWaiter, QueuedWaiter

PERIOD_KEY_INFIX = "#period/"
"""The key of a period consists of the lock's key, this, and the Unix time at which it begins."""
RESERVED_MARKER, STARTED_MARKER = "taken", "begun"
LATE_SECONDS_MAX = 120.0
"""The key outlasts its period by twice this: once for slow callers, and once for slow clocks."""
DST_SHIFT_SECONDS = 3600
"""Summer time repeats or skips whole periods of up to this length, and stretches longer ones."""


class JobNotStartedError(MultipaxosError):
    """A job raises this if it could not begin. Its period is then given back."""


def resolve_zone(zone: tzinfo | str | None) -> tzinfo:
    """Return the time zone that *zone* names, by default UTC. Raises ValueError."""
    from zoneinfo import ZoneInfo  # noqa: PLC0415 - few programs need it

    try:
        return ZoneInfo(zone) if isinstance(zone, str) else zone or UTC
    except (KeyError, ValueError, OSError) as error:
        raise ValueError(
            f"no time zone is named {zone!r}; a name is like Europe/Berlin. If this system has no "
            "zones, install the package tzdata"
        ) from error


def period_bounds(now: float, seconds: float, zone: tzinfo | str | None) -> tuple[float, float]:
    """Return the Unix times between which the period of *now* lies. Raises ValueError."""
    if not 0 < seconds < inf:
        raise ValueError(f"period_seconds must be above 0, not {seconds!r}")
    zone = resolve_zone(zone)
    offset = (datetime.fromtimestamp(now, zone).utcoffset() or timedelta()).total_seconds()
    local_start = (now + offset) // seconds * seconds
    if seconds <= DST_SHIFT_SECONDS or zone is UTC:
        return local_start - offset, local_start + seconds - offset
    start_time, end_time = (
        datetime.fromtimestamp(timestamp, UTC) for timestamp in (local_start, local_start + seconds)
    )
    # Where the clocks change, a local time has two readings.
    end = max(end_time.replace(tzinfo=zone, fold=fold).timestamp() for fold in (0, 1))
    return start_time.replace(tzinfo=zone).timestamp(), end


class PeriodReservation:
    """One caller's bid for the period of the lock *key* that lies between these *start_and_end*."""

    def __init__(self, leases: LeaseSet, key: str, start_and_end: tuple[float, float]) -> None:
        """Read nothing yet."""
        self.leases, self.lock_key = leases, key
        self.key = f"{key}{PERIOD_KEY_INFIX}{start_and_end[0]:.15g}"
        self._start_deadline = start_and_end[1] + LATE_SECONDS_MAX
        """
        The time of day after which the bid is too late, because the key of a rival that has run the
        job may have expired.
        """

    async def read(self, call: RecipeCall) -> tuple[int, str | None]:
        """Return a link and the key's text. A caller that keeps finding none does not get late."""
        requested_at = self.leases.runner.time_of_day()
        link, value = await call.retry_on_outage(lambda: call.execute("GET", self.key))
        if value is None and self.leases.runner.time_of_day() <= self._start_deadline:
            self._start_deadline = max(self._start_deadline, requested_at + LATE_SECONDS_MAX)
        return link, value

    async def is_available(self, call: RecipeCall) -> bool:
        """Tell whether the job may still begin. If it may not, and may not have run, say why."""
        lease_seconds = self.leases.lease_seconds
        # Even a single attempt waits to see whether a rival that has taken the period begins.
        deadline = call.deadline
        if deadline.grace_seconds == inf:
            deadline = Deadline.after(deadline.clock, 2 * lease_seconds)
        waiter = ChangeWaiter(call, poll_seconds=lease_seconds)
        link, value = await self.read(call)
        while RESERVED_MARKER in parse_lease_fields(value) and not deadline.has_passed:
            await waiter.wait(Blocked(link, {self.key: value}), deadline)
            link, value = await self.read(call)
        if value is None:
            if is_late := self.leases.runner.time_of_day() > self._start_deadline:
                self.warn("is skipped: its period is long over")
            return not is_late
        if RESERVED_MARKER in parse_lease_fields(value):
            self.warn(f"is skipped here: {parse_holder(value)} has taken the period, but not begun")
        elif await call.retry_on_outage(lambda: self._is_abandoned(value, call)):
            self.warn(
                f"may not have run: {parse_holder(value)} took the period, and reported no end"
            )
        else:
            log.info(
                "the job %r was begun in this period by %s", self.lock_key, parse_holder(value)
            )
        return False

    async def _is_abandoned(self, value: str, call: RecipeCall) -> bool:
        if (key := parse_lease_fields(value).get(STARTED_MARKER)) is None:
            return False
        _, (current_value, lock_value) = await call.execute("MGET", self.key, key)
        return current_value == value and (
            lock_value is None or value != _with_marker(lock_value, STARTED_MARKER, key)
        )

    def reserve_command(self, lease: HeldLease) -> Command:
        """Return the command that takes the period for one lease, together with *lease*."""
        value = _with_marker(lease.value, RESERVED_MARKER, lease.key)
        return ("SET", self.key, value, "PX", self.leases.ttl_ms)

    async def mark_started(self, lease: HeldLease, call: RecipeCall) -> bool:
        """Use up the period that was taken with *lease*; return whether the job may start now."""
        now = self.leases.runner.time_of_day()
        if now > self._start_deadline:
            return False
        marker = HeldLease(
            self.key, _with_marker(lease.value, STARTED_MARKER, lease.key), (("DEL", self.key),)
        )
        seconds = max(self._start_deadline - now, LATE_SECONDS_MAX) + LATE_SECONDS_MAX

        async def write() -> bool:
            watched = {
                lease.key: lease.value,
                self.key: _with_marker(lease.value, RESERVED_MARKER, lease.key),
            }
            set_marker = ("SET", self.key, marker.value, "PX", str(ceil(seconds * 1000)))
            reply = await call.transact(watched, set_marker)
            # An earlier attempt may have been applied.
            return reply.result is not None or (await self.read(call))[1] == marker.value

        try:
            is_marked = await call.retry_on_outage(write)
            if is_marked and not self.leases.is_held(lease):
                await self.leases.release_now([marker], call)
                return False
        except BaseException as error:
            self.leases.release_in_background(marker, lease)
            if isinstance(error, MultipaxosError) and is_outage(error):
                self.warn("has not begun, but its period may be used up: an answer was lost")
            raise
        if is_marked:
            lease.period_marker = marker
        return is_marked

    def warn(self, message: str) -> None:
        """Log *message* has become of the job."""
        log.warning("the job %r %s", self.lock_key, message, extra={"period": self.key})


class PeriodWaiter(QueuedWaiter[HeldLease]):
    """A way through the line of a lock, which ends when a rival takes the *period*."""

    def __init__(
        self, period: PeriodReservation, attempt: Attempt[HeldLease], call: RecipeCall
    ) -> None:
        """Stand outside the line."""
        super().__init__(period.leases, period.lock_key, attempt, call)
        self._period = period

    @override
    async def _should_give_up(self) -> bool:
        _, value = await self._period.read(self._call)
        return value is not None


def _with_marker(value: str, marker: str, key: str) -> str:
    return add_field(value, marker, json.dumps(key))
