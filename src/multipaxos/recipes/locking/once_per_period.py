"""
Makes ``Lock.run_once`` start a job at most once per period of the clock, such as an hour or a day.

The write that acquires the lock also sets the period's key, marked as reserved, for one lease. So
if the caller never gets the reply, the period becomes available again together with the lock.
Otherwise the caller marks the key as started, makes it outlast the period, and starts the job.
Releasing the lock removes the marker, but keeps the key.

That second write and the start of the job cannot be atomic. So a later caller warns if it finds the
marker of a holder that is gone. Release 0.4 sets the same key, without markers.

The period's key is ``<key>#period/<Unix time of its beginning>``, and holds a copy of the lock's
value. The caller's clock at the call selects the period. A caller that finds the period taken waits
to see whether the job begins: until its timeout, or for two leases if that is 0.
"""

import json
from datetime import UTC, datetime, timedelta, tzinfo
from math import ceil, inf

from typing_extensions import override

from multipaxos.errors import MultipaxosError
from multipaxos.machines.keyspace.recipe_formats import add_field
from multipaxos.machines.state_machine import Command
from multipaxos.recipes.execution.calls import Deadline, RecipeCall, is_outage, log
from multipaxos.recipes.leasing.leases import HeldLease, LeaseSet
from multipaxos.recipes.leasing.lock_record import parse_holder, parse_lease_fields
from multipaxos.recipes.leasing.wait_queue import Attempt, Blocked, ChangeWaiter, QueuedWaiter

PERIOD_KEY_INFIX = "#period/"
"""The key of a period consists of the lock's key, this, and the Unix time at which it begins."""
RESERVED_MARKER = "taken"
STARTED_MARKER = "begun"
LATE_SECONDS_MAX = 120.0
"""The key outlasts its period by twice this: once for slow callers, and once for slow clocks."""
DST_SHIFT_SECONDS = 3600
"""Daylight saving repeats or skips whole periods of up to this length, and stretches the others."""


class JobNotStartedError(MultipaxosError):
    """A job raises this if it could not start. Its period then becomes available again."""


def resolve_zone(zone: tzinfo | str | None) -> tzinfo:
    """Return the time zone that *zone* names, by default UTC. Raises ValueError."""
    from zoneinfo import ZoneInfo  # noqa: PLC0415 - few programs need it

    if not isinstance(zone, str):
        return zone or UTC
    try:
        return ZoneInfo(zone)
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
    start_time = datetime.fromtimestamp(local_start, UTC)
    end_time = datetime.fromtimestamp(local_start + seconds, UTC)
    # When the clocks change, a local time is ambiguous.
    end = max(end_time.replace(tzinfo=zone, fold=fold).timestamp() for fold in (0, 1))
    return start_time.replace(tzinfo=zone).timestamp(), end


class PeriodReservation:
    """
    One caller's attempt to reserve a period, given as two Unix times, for the lock *key*.

    Methods send their requests through *call*, which has the caller's client and deadline.
    """

    def __init__(self, leases: LeaseSet, key: str, start_and_end: tuple[float, float]) -> None:
        start, end = start_and_end
        self.leases = leases
        self.lock_key = key
        self.key = f"{key}{PERIOD_KEY_INFIX}{start:.15g}"
        self.used_at: float | None = None
        """The Unix time at which another caller has used up the period, once that is known."""
        self._start_deadline = end + LATE_SECONDS_MAX
        """
        The Unix time after which the job must not start, because the key of another caller that has
        run the job may have expired.
        """

    async def read(self, call: RecipeCall) -> tuple[int, str | None]:
        """Return the read's link and the key's value. An absent key extends the start deadline."""
        requested_at = self.leases.runner.time_of_day()
        link, value = await call.retry_on_outage(lambda: call.execute("GET", self.key))
        if value is None and self.leases.runner.time_of_day() <= self._start_deadline:
            self._start_deadline = max(self._start_deadline, requested_at + LATE_SECONDS_MAX)
        return link, value

    async def is_available(self, call: RecipeCall) -> bool:
        """Return whether the job may still start. If not, log the reason."""
        lease_seconds = self.leases.lease_seconds
        # Even a call with a timeout of 0 waits to see whether a caller that has reserved the period
        # starts the job.
        deadline = call.deadline
        has_zero_timeout = deadline.grace_seconds == inf
        if has_zero_timeout:
            deadline = Deadline.after(deadline.clock, 2 * lease_seconds)
        waiter = ChangeWaiter(call, poll_seconds=lease_seconds)
        link, value = await self.read(call)
        while RESERVED_MARKER in parse_lease_fields(value) and not deadline.has_passed:
            # Wait until the key no longer has the value that was read at `link`.
            await waiter.wait(Blocked(link, {self.key: value}), deadline)
            link, value = await self.read(call)
        if value is None:
            is_late = self.leases.runner.time_of_day() > self._start_deadline
            if is_late:
                self.warn("is skipped: its period is long over")
            return not is_late
        holder = parse_holder(value)
        if since := parse_lease_fields(value).get("since"):
            self.used_at = float(since)
        if RESERVED_MARKER in parse_lease_fields(value):
            self.warn(f"is skipped here: {holder} has reserved the period, but not started")
        elif await call.retry_on_outage(lambda: self._is_abandoned(value, call)):
            self.warn(
                f"may not have run: {holder} reserved the period, and never reported finishing"
            )
        else:
            log.info("the job %r was begun in this period by %s", self.lock_key, holder)
        return False

    async def _is_abandoned(self, value: str, call: RecipeCall) -> bool:
        """Return whether the job is marked as started by a caller that has since lost the lock."""
        key = parse_lease_fields(value).get(STARTED_MARKER)
        if key is None:
            return False
        _, (current_value, lock_value) = await call.execute("MGET", self.key, key)
        if current_value != value:
            return False
        return lock_value is None or value != _with_marker(lock_value, STARTED_MARKER, key)

    def reserve_command(self, lease: HeldLease) -> Command:
        """Return the command that reserves the period, for the transaction that takes *lease*."""
        value = _with_marker(lease.value, RESERVED_MARKER, lease.key)
        return ("SET", self.key, value, "PX", self.leases.ttl_ms)

    async def mark_started(self, lease: HeldLease, call: RecipeCall) -> bool:
        """Use up the period that was reserved with *lease*; return whether the job may start."""
        now = self.leases.runner.time_of_day()
        if now > self._start_deadline:
            return False
        started_value = _with_marker(lease.value, STARTED_MARKER, lease.key)
        release_commands = (("DEL", self.key),)
        marker = HeldLease(self.key, started_value, release_commands)
        seconds = max(self._start_deadline - now, LATE_SECONDS_MAX) + LATE_SECONDS_MAX

        async def write() -> bool:
            watched = {
                lease.key: lease.value,
                self.key: _with_marker(lease.value, RESERVED_MARKER, lease.key),
            }
            set_marker = ("SET", self.key, marker.value, "PX", str(ceil(seconds * 1000)))
            reply = await call.transact(watched, set_marker)
            if reply.result is not None:
                return True
            # An earlier attempt may have been applied.
            _, stored_value = await self.read(call)
            return stored_value == marker.value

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
        """Log a warning about the job."""
        log.warning("the job %r %s", self.lock_key, message, extra={"period": self.key})


class PeriodWaiter(QueuedWaiter[HeldLease]):
    """A waiter for a lock that gives up when another caller reserves the *period*."""

    def __init__(
        self, period: PeriodReservation, attempt: Attempt[HeldLease], call: RecipeCall
    ) -> None:
        super().__init__(period.leases, period.lock_key, attempt, call)
        self._period = period

    @override
    async def _should_give_up(self) -> bool:
        _, value = await self._period.read(self._call)
        return value is not None


def _with_marker(value: str, marker: str, key: str) -> str:
    return add_field(value, marker, json.dumps(key))
