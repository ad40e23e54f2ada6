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
# ruff: noqa: SLF001 - the public classes take the private coroutines of their base

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, ExitStack, suppress
from datetime import tzinfo
from functools import partial
from inspect import iscoroutinefunction
from typing import Any, ClassVar

from typing_extensions import override

from multipaxos.client.shell import blocking
from multipaxos.errors import MultipaxosError
from multipaxos.machines.keyspace.lock_records import COUNTER
from multipaxos.machines.keyspace.revocation import READERS
from multipaxos.machines.state_machine import Command
from multipaxos.recipes.calls import Call, Reply, is_refusal
from multipaxos.recipes.leases import Hold
from multipaxos.recipes.line import Blocked
from multipaxos.recipes.lock_record import LockRecord, holder_in, parse_record
from multipaxos.recipes.older_locks import OLDER_LEASE_SECONDS, wait_out
from multipaxos.recipes.ownership import Fenced, with_asker
from multipaxos.recipes.periods import NotBegunError, Period, PeriodLine, bounds
from multipaxos.recipes.recipe import Source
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

    def _period_now(self, seconds: float | None, zone: tzinfo | str | None) -> Period | None:
        if seconds is not None:
            return Period(self.leases, self.key, bounds(self.runner.time_of_day(), seconds, zone))
        if zone is not None:
            raise ValueError("period_zone needs period_seconds")
        return None

    async def _begin_job(
        self, job: object, period: Period | None, timeout_seconds: float | None
    ) -> Hold | None:
        """Take the lock, and the *period* if there is one; None if somebody else has either."""
        if not callable(job) or (iscoroutinefunction(job) and not self.is_async):
            raise TypeError(
                f"{type(self).__name__} cannot run {job!r}: pass a function of its kind"
            )
        with self._call(timeout_seconds) as call:
            hold = await (self._wait_for(period, call) if period else self._wait_in_line(call))
            return self._adopt(hold, is_kept=True)

    async def _wait_for(self, period: Period, call: Call) -> Hold | None:
        while await period.is_open(call):
            attempt = partial(self._attempt, period=period)
            if hold := await PeriodLine(period, attempt, call).wait():
                self._keep(hold)
                if await period.begin(hold, call):
                    return hold
                await self.leases.release(hold, call=call)
            elif call.deadline.is_over and (await period.read(call))[1] is None:
                period.warn("is skipped here: an earlier run still has the lock")
                break
        return None

    def _held(self, hold: Hold | None) -> Hold:
        if hold is None:
            raise LockLostError("the lock is not held: acquire it first")
        if not self.leases.is_held(hold):
            raise LockLostError("the lock was lost: it ran out, or its key was deleted or flushed")
        return hold

    @override
    def _wait_in_line(self, call: Call) -> Awaitable[Hold | None]:
        if self.is_shared:
            return super()._wait_in_line(call)
        return HeirLine(self._succession, self._attempt, call).wait()

    @override
    async def _let_go(self, hold: Hold, call: Call) -> bool:
        if hold.period:
            hold.release += (("SET", hold.period.key, hold.text, "XX", "KEEPTTL"),)  # Unmarked.
        by = None if self.is_shared or hold.period else self._succession.pass_on
        return await self.leases.release(hold, call=call, by=by)

    @override
    async def _attempt(
        self, call: Call, ticket: Hold | None, period: Period | None = None
    ) -> Hold | Blocked:
        keys = (self.key, self._token_key)
        link, (text, highest) = await call.execute("MGET", *keys)
        if holder_in(text) is not None:
            return Blocked(link, {self.key: text})
        record = parse_record(text)
        if record.owner is not None:
            seconds = self._older_lease_seconds
            return await wait_out(self.key, text, lease_seconds=seconds, call=call)
        readers = await self._find_readers(record.readers, call)
        if readers and not self.is_shared:
            name, held = readers.popitem()
            return Blocked(link, {self._reader_key(name): held})
        above = max(record.token, int(highest or 0))
        self._succession.has_record = record.token > 0
        # If the keys were copied from a longer chain, links are too low to be tokens.
        counting = [("SET", self._token_key, str(above + 1))] if above >= link else []
        watched = dict(zip(keys, (text, highest), strict=True))

        def take(hold: Hold, *commands: Command) -> Awaitable[Reply | None]:
            if period is not None:
                watched[period.key], commands = None, (*commands, period.taking(hold))
            return self.leases.take(
                hold, watched, *commands, *counting, above=above, ticket=ticket, call=call
            )

        if self.is_shared:
            return await self._take_as_reader(take, record.token, tuple(readers))
        hold = self.leases.new_hold(self.key, is_kept=False, on_lost=self.on_lost)
        hold.release = (self._succession.freeing(hold),)
        if not await take(hold):
            return Blocked()
        hold.release = (self._succession.freeing(hold),)  # Now with its token.
        return hold

    async def _find_readers(self, names: tuple[str, ...], call: Call) -> dict[str, str]:
        """Return the text of each reader among *names* that still holds the lock."""
        if not names:
            return {}
        _, texts = await call.execute("MGET", *map(self._reader_key, names))
        return {name: text for name, text in zip(names, texts, strict=True) if text is not None}

    async def _take_as_reader(
        self, take: Callable[..., Awaitable[Reply | None]], token: int, others: tuple[str, ...]
    ) -> Hold | Blocked:
        """List a new reader in the lock's key, which expires only after all that it lists."""
        key, name, lease = self.key, self.runner.new_id(), self.leases.milliseconds
        on_lost = self.on_lost
        hold = self.leases.new_hold(
            self._reader_key(name), is_kept=False, on_lost=lambda _: on_lost(key)
        )
        listing, leaving = LockRecord(token=token, readers=(*others, name)).text, hold.release
        hold.listed_in = key
        if others:
            commands = ("SET", key, listing, "KEEPTTL"), ("PEXPIRE", key, lease, "GT")
            return hold if await take(hold, *commands) else Blocked()
        if not token:
            # The first RELEASE does nothing, but older chains refuse it. Their FLUSHDB would delete
            # an expiring list.
            passing = self._succession.passing_on
            hold.release = (*leaving, passing(Hold(key, listing, ())))
            try:
                is_taken = await take(hold, ("SET", key, listing, "PX", lease), passing(hold))
            except MultipaxosError as error:
                if not is_refusal(error):
                    raise
            else:
                return hold if is_taken else Blocked()
        hold.release = (*leaving, ("CAS", key, listing, LockRecord(token=token).text))
        return hold if await take(hold, ("SET", key, listing)) else Blocked()

    def _reader_key(self, name: str) -> str:
        return f"{self.key}{READERS}{name}"


class AsyncLock(BaseLock):
    """:class:`Lock` for asyncio; tasks may share the object."""

    is_async = True
    __aenter__ = BaseLock._enter
    _begin = BaseLock._begin_job

    async def holder(self) -> str | None:
        """Return the name of the exclusive holder; None if there is none."""
        with self._call() as call:
            _, text = await call.execute("GET", self.key)
        name = holder_in(text)
        return parse_record(text).name if name is None else name

    @with_asker
    async def acquire(
        self, *, timeout_seconds: float | None = None, _asker: object = None
    ) -> bool | None:
        """
        Wait up to *timeout_seconds* for the lock; return whether it is held for a whole lease.

        False means that somebody else has it. If the cluster does not answer, a timeout of 0 raises
        and a longer one gives None. A caller that holds the lock already renews it, so a leader can
        call this in a loop and work while it returns True.

        The lease counts from this call, and is not renewed in the background unless the lock
        belongs to a started session. For work that takes time, use ``with`` or ``run_once``.
        """
        with self._poll(timeout_seconds) as call:
            return await self._acquire_or_renew(call, asker=_asker) is not None
        return None

    async def renew(self) -> None:
        """Start a new lease; raise LockLostError if the lock was lost."""
        hold = self._held(self._current())
        with self._call() as call:
            await self.leases.renew([hold], call)
        self._held(hold)

    async def release(self) -> bool:
        """Release the lock; return False if it was lost before. LockLostError if never acquired."""
        hold = self._current()
        with self._call() as call:
            return await self._give_back(hold or self._held(hold), call)

    async def __aexit__(self, error: type[BaseException] | None, *_: object) -> None:
        hold = self._current()
        with self._call() as call:
            if error is NotBegunError and hold and hold.period:
                period, hold.period = hold.period, None
                with suppress(MultipaxosError):
                    await self.leases.release_now([period], call)
            was_held = await self._give_back(hold, call, is_exit=True)
        if not was_held and error is None:
            raise LockLostError(
                "the lock was lost before the work was done: it could not be renewed in time, or "
                "its key was deleted or flushed"
            )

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


class Lock(BaseLock):
    """
    A lock that one thread of all programs holds at a time; threads may share the object.

    ``with`` renews it in the background, and raises LockLostError at the end if it was lost. After
    :meth:`acquire`, call that again or :meth:`renew` within each lease, unless a session does.
    """

    holder = blocking(AsyncLock.holder)
    acquire = blocking(AsyncLock.acquire)
    renew = blocking(AsyncLock.renew)
    release = blocking(AsyncLock.release)
    __enter__ = blocking(BaseLock._enter)
    __exit__ = blocking(AsyncLock.__aexit__)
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


class ReadLock(Lock):
    """A lock that many hold together, but nobody together with a :class:`Lock` of the same key."""

    is_shared = True


class AsyncReadLock(AsyncLock):
    """:class:`ReadLock` for asyncio."""

    is_shared = True


WriteLock = Lock
AsyncWriteLock = AsyncLock
