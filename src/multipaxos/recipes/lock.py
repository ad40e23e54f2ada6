"""
Locks with fencing tokens: exclusive ones, and shared ones for readers.

>>> with Lock(store, key="printer", lease_seconds=10) as token:
...     print("print this, with the token", token)  # doctest: +ELLIPSIS
print this, with the token ...

The protected resource, here the printer, should refuse a token lower than one it has seen. That
keeps out a holder that was paused past the end of its lease. (M. Kleppmann, How to do distributed
locking, 2016)

An exclusive holder holds the lock's own key. Each reader holds a key of its own, which the lock's
key lists. Whoever takes the lock has read that key, and its transaction requires that it has not
changed. A busy lock passes from one exclusive holder to the next; see :mod:`.succession`.
"""
# ruff: noqa: SLF001 - the public classes wrap the private steps of their base

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, ExitStack, suppress
from datetime import tzinfo
from functools import partial
from inspect import iscoroutinefunction
from typing import Any, ClassVar

from typing_extensions import override

from multipaxos.errors import MultipaxosError
from multipaxos.machines.holds import READERS
from multipaxos.machines.lines import COUNTER
from multipaxos.machines.state_machine import Command
from multipaxos.recipes.leases import Hold, holder_in
from multipaxos.recipes.line import Blocked
from multipaxos.recipes.lock_record import OLDER_LEASE_SECONDS, LockRecord, parse_record, wait_out
from multipaxos.recipes.ownership import Fenced, with_asker
from multipaxos.recipes.periods import NotBegunError, Period, PeriodLine, bounds
from multipaxos.recipes.recipe import Source, awaiting, blocking
from multipaxos.recipes.steps import Deadline, Steps, execute, offer
from multipaxos.recipes.succession import HeirLine, Succession


class LockLostError(MultipaxosError):
    """The lock is not held, or was lost; the message says why."""


class BaseLock(Fenced):
    """A lock at *key*, or in the value without a key. Readers hold it if it *is shared*."""

    is_shared: ClassVar = False

    def __init__(
        self,
        value: Source,
        *,
        key: str | None = None,
        lease_seconds: float | None = None,
        clock_rate_error: float | None = None,
        name: str | None = None,
        older_lease_seconds: float | None = None,
        **options: Any,
    ) -> None:
        """
        Start unlocked, on the store or session *value*; see :class:`.recipe.Options`.

        *older_lease_seconds* is the longest lease that a program with the library of release 0.2
        has on this lock. If it is infinite, the lock is never taken from such a program.
        """
        options |= {"lease_seconds": lease_seconds, "clock_rate_error": clock_rate_error}
        super().__init__(value, key=key or "", name=name, **options)
        if older_lease_seconds is None:
            older_lease_seconds = max(OLDER_LEASE_SECONDS, self.leases.lease_seconds)
        if not older_lease_seconds > 0:
            raise ValueError(f"older_lease_seconds must be above 0, not {older_lease_seconds!r}")
        self._older_lease_seconds = older_lease_seconds
        self._token_key = self.key + COUNTER
        self._succession = Succession(self.leases, self.key, on_lost=self.on_lost)

    @property
    def token(self) -> int:
        """The current fencing token; raises LockLostError if the lock is not held."""
        return self._held(self._current()).token

    @property
    def seconds_left(self) -> float:
        """How long the lock can be trusted without a renewal; 0 if it is not held."""
        hold = self._current()
        return hold.ends_at - self.leases.now() if hold and self.leases.is_held(hold) else 0.0

    def _holder(self) -> Steps[str | None]:
        """Return the name of the exclusive holder; None if there is none."""
        _, text = yield from execute("GET", self.key)
        name = holder_in(text)
        return parse_record(text).name if name is None else name

    def _acquire(
        self, *, timeout_seconds: float | None = None, _asker: object = None
    ) -> Steps[bool | None]:
        """
        Wait up to *timeout_seconds* for the lock; return whether it is held for a whole lease.

        False means that somebody else has it. If the cluster does not answer, a timeout of 0 raises
        and a longer one gives None. A caller that holds the lock already renews it, so a leader can
        call this in a loop and work while it returns True. For a job, see ``run_once``.
        """

        def wait(deadline: Deadline) -> Steps[bool]:
            return (yield from self._acquire_or_renew(deadline, asker=_asker)) is not None

        return self._poll(wait, timeout_seconds)

    def _period_now(self, seconds: float | None, zone: tzinfo | str | None) -> Period | None:
        if seconds is not None:
            return Period(self.leases, self.key, bounds(self.runner.time_of_day(), seconds, zone))
        if zone is not None:
            raise ValueError("period_zone needs period_seconds")
        return None

    def _begin_job(
        self, job: object, period: Period | None, timeout_seconds: float | None
    ) -> Steps[Hold | None]:
        """Take the lock, and the *period* if there is one; None if somebody else has either."""
        if not callable(job) or (iscoroutinefunction(job) and not self.is_async):
            raise TypeError(
                f"{type(self).__name__} cannot run {job!r}: pass a function of its kind"
            )
        deadline = self._deadline(timeout_seconds)
        if period is None:
            return (yield from self._wait(deadline, is_kept=True))
        while (yield from period.is_open(deadline)):
            attempt = partial(self._attempt, deadline, period=period)
            if hold := (yield from PeriodLine(period, attempt, deadline).wait()):
                self._keep(hold)
                if (yield from period.begin(hold, deadline)):
                    return self._adopt(hold, is_kept=True)
                yield from self.leases.release(hold, deadline=deadline)
            elif deadline.is_over and (yield from period.read(deadline))[1] is None:
                period.warn("is skipped here: an earlier run still has the lock")
                break
        return None

    def _renew(self) -> Steps[None]:
        """Start a new lease; raise LockLostError if the lock was lost."""
        hold = self._held(self._current())
        yield from self.leases.renew([hold])
        self._held(hold)

    def _release(self) -> Steps[bool]:
        """Release the lock; return False if it was lost before. LockLostError if never acquired."""
        hold = self._current()
        return self._give_back(hold or self._held(hold))

    def _exit(self, error: type[BaseException] | None, *_: object) -> Steps[None]:
        hold = self._current()
        if error is NotBegunError and hold and hold.period:
            period, hold.period = hold.period, None
            with suppress(MultipaxosError):
                yield from self.leases.release_now([period])
        was_held = yield from self._give_back(hold, is_exit=True)
        if not was_held and error is None:
            raise LockLostError(
                "the lock was lost before the work was done: it could not be renewed in time, or "
                "its key was deleted or flushed"
            )

    def _held(self, hold: Hold | None) -> Hold:
        if hold is None:
            raise LockLostError("the lock is not held: acquire it first")
        if not self.leases.is_held(hold):
            raise LockLostError("the lock was lost: it ran out, or its key was deleted or flushed")
        return hold

    @override
    def _wait_in_line(self, deadline: Deadline) -> Steps[Hold | None]:
        if self.is_shared:
            return super()._wait_in_line(deadline)
        return HeirLine(self._succession, partial(self._attempt, deadline), deadline).wait()

    @override
    def _let_go(self, hold: Hold) -> Steps[bool]:
        if hold.period:
            hold.release += (("SET", hold.period.key, hold.text, "XX", "KEEPTTL"),)  # Unmarked.
        if self.is_shared or hold.period:
            return super()._let_go(hold)
        return self.leases.release(hold, by=self._succession.pass_on)

    @override
    def _attempt(
        self, deadline: Deadline, ticket: Hold | None, period: Period | None = None
    ) -> Steps[Hold | Blocked]:
        keys = (self.key, self._token_key)
        link, (text, highest) = yield from execute("MGET", *keys, deadline=deadline)
        if holder_in(text) is not None:
            return Blocked(link, {self.key: text})
        record = parse_record(text)
        if record.owner is not None:
            seconds = self._older_lease_seconds
            return (yield from wait_out(self.key, text, lease_seconds=seconds, deadline=deadline))
        readers = yield from self._find_readers(record.readers, deadline)
        if readers and not self.is_shared:
            name, held = readers.popitem()
            return Blocked(link, {self._reader_key(name): held})
        above = max(record.token, int(highest or 0))
        self._succession.has_record = record.token > 0
        # If the keys were copied from a longer chain, links are too low to be tokens.
        counting = [("SET", self._token_key, str(above + 1))] if above >= link else []
        watched = dict(zip(keys, (text, highest), strict=True))

        def take(hold: Hold, *commands: Command) -> Steps[Hold | Blocked]:
            if period is not None:
                watched[period.key], commands = None, (*commands, period.taking(hold))
            return self._take(
                hold, watched, *commands, *counting, above=above, ticket=ticket, deadline=deadline
            )

        if self.is_shared:
            return (yield from self._take_as_reader(take, record.token, tuple(readers)))
        hold = self.leases.new_hold(self.key, is_kept=False, on_lost=self.on_lost)
        hold.release = (self._succession.freeing(hold),)
        found = yield from take(hold)
        hold.release = (self._succession.freeing(hold),)  # Now with its token.
        return found

    def _find_readers(self, names: tuple[str, ...], deadline: Deadline) -> Steps[dict[str, str]]:
        """Return the text of each reader among *names* that still holds the lock."""
        if not names:
            return {}
        _, texts = yield from execute("MGET", *map(self._reader_key, names), deadline=deadline)
        return {name: text for name, text in zip(names, texts, strict=True) if text is not None}

    def _take_as_reader(
        self, take: Callable[..., Steps[Hold | Blocked]], token: int, others: tuple[str, ...]
    ) -> Steps[Hold | Blocked]:
        """List a new reader in the lock's key, which expires only after all that it lists."""
        key, name, lease = self.key, self.runner.new_id(), self.leases.milliseconds
        on_lost = self.on_lost
        hold = self.leases.new_hold(
            self._reader_key(name), is_kept=False, on_lost=lambda _: on_lost(key)
        )
        listing, leaving = LockRecord(token=token, readers=(*others, name)).text, hold.release
        hold.listed_in = key
        if others:
            longer = ("PEXPIRE", key, lease, "GT")
            return (yield from take(hold, ("SET", key, listing, "KEEPTTL"), longer))
        if not token:
            # The first RELEASE does nothing, but older chains refuse it. Their FLUSHDB would delete
            # an expiring list.
            passing = self._succession.passing_on
            hold.release = (*leaving, passing(Hold(key, listing, ())))
            commands = ("SET", key, listing, "PX", lease), passing(hold)
            if found := (yield from offer(take(hold, *commands))):
                return found
        hold.release = (*leaving, ("CAS", key, listing, LockRecord(token=token).text))
        return (yield from take(hold, ("SET", key, listing)))

    def _reader_key(self, name: str) -> str:
        return f"{self.key}{READERS}{name}"


class Lock(BaseLock):
    """
    A lock that one thread of all programs holds at a time; threads may share the object.

    ``with`` renews it in the background, and raises LockLostError at the end if it was lost. After
    :meth:`acquire`, call that again or :meth:`renew` within each lease, unless a session does.
    """

    holder = blocking(BaseLock._holder)
    acquire = blocking(BaseLock._acquire)
    renew = blocking(BaseLock._renew)
    release = blocking(BaseLock._release)
    __enter__ = blocking(BaseLock._enter)
    __exit__ = blocking(BaseLock._exit)
    _begin = blocking(BaseLock._begin_job)

    def run_once(
        self,
        job: Callable[[int], object],
        *,
        period_seconds: float | None = None,
        period_zone: tzinfo | str | None = None,
        timeout_seconds: float | None = 0,
    ) -> bool:
        """
        Call *job* with the token, as inside ``with``; return False if somebody else has the lock.

        With *period_seconds*, also if somebody else has begun the job in the current period of the
        clock, in UTC or in *period_zone*, such as "Europe/Berlin". Raises if the cluster does not
        answer, and LockLostError if the lock was lost.
        """
        return self._run(job, self._period_now(period_seconds, period_zone), timeout_seconds)

    def _run(
        self, job: Callable[[int], object], period: Period | None, timeout_seconds: float | None
    ) -> bool:
        if hold := self._begin(job, period, timeout_seconds):
            with ExitStack() as block:
                block.push(self)
                job(hold.token)
        return hold is not None


class AsyncLock(BaseLock):
    """:class:`Lock` for asyncio; tasks may share the object."""

    is_async = True
    holder = awaiting(BaseLock._holder)
    acquire = with_asker(awaiting(BaseLock._acquire))
    renew = awaiting(BaseLock._renew)
    release = awaiting(BaseLock._release)
    __aenter__ = awaiting(BaseLock._enter)
    __aexit__ = awaiting(BaseLock._exit)
    _begin = awaiting(BaseLock._begin_job)

    async def run_once(
        self,
        job: Callable[[int], Awaitable[object]],
        *,
        period_seconds: float | None = None,
        period_zone: tzinfo | str | None = None,
        timeout_seconds: float | None = 0,
    ) -> bool:
        """Do as :meth:`Lock.run_once`, and cancel the *job* if the lock is lost."""
        period = self._period_now(period_seconds, period_zone)
        if hold := await self._begin(job, period, timeout_seconds):
            lost, on_lost = self.runner.signal(), self.on_lost
            hold.on_lost = lambda _: (lost.set(), on_lost(self.key))
            async with AsyncExitStack() as block:
                block.push_async_exit(self)
                await self.runner.work_until(lost, job(hold.token))
        return hold is not None


class ReadLock(Lock):
    """A lock that many hold together, but nobody together with a :class:`Lock` of the same key."""

    is_shared = True


class AsyncReadLock(AsyncLock):
    """:class:`ReadLock` for asyncio."""

    is_shared = True


WriteLock = Lock
AsyncWriteLock = AsyncLock
