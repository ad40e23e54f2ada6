"""
Distributed locks with fencing tokens: exclusive locks, and shared locks for readers.

>>> with Lock(store, key="printer", lease_seconds=10) as token:
...     print("print this, with the token", token)  # doctest: +ELLIPSIS
print this, with the token ...

The protected resource, here the printer, should refuse a token lower than one it has seen. That
keeps out a holder that was paused past the end of its lease. (M. Kleppmann, How to do distributed
locking, 2016)

An exclusive holder holds the lock's own key. Each reader holds a key of its own, which the lock's
key lists. Whoever takes the lock has read that key, and its transaction requires that it has not
changed. A busy lock passes from one exclusive holder to the next; see :mod:`.lock_handoff`.
"""
# ruff: noqa: SLF001 - the public classes publish the private coroutines of their base class

from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, ExitStack, suppress
from datetime import tzinfo
from functools import partial
from typing import Any, ClassVar

from typing_extensions import override

from multipaxos.client.transport.backend import blocking
from multipaxos.errors import MultipaxosError
from multipaxos.machines.keyspace.lock_revocation import READERS_INFIX
from multipaxos.machines.keyspace.recipe_formats import TOKEN_COUNTER_SUFFIX
from multipaxos.machines.state_machine import Command
from multipaxos.recipes.base.ownership import (
    FencedRecipe,
    LockLostError,
    lost_error,
    with_requester,
)
from multipaxos.recipes.base.recipe import StoreOrSession
from multipaxos.recipes.execution.callbacks import check_job_has_run, require_awaitable
from multipaxos.recipes.execution.calls import RecipeCall, Reply
from multipaxos.recipes.execution.limiter import ConcurrencyLimiter
from multipaxos.recipes.leasing.leases import HeldLease
from multipaxos.recipes.leasing.lock_record import LockRecord, parse_holder, parse_lock_record
from multipaxos.recipes.leasing.wait_queue import LOST_RACE, Blocked, QueuedWaiter
from multipaxos.recipes.locking.lock_handoff import HandoffWaiter, LockHandoff
from multipaxos.recipes.locking.once_per_period import (
    JobNotStartedError,
    PeriodReservation,
    PeriodWaiter,
    period_bounds,
)
from multipaxos.stores.user_functions import check_function


class BaseLock(FencedRecipe):
    """A lock at *key*, by default the empty key. It is a read lock if ``is_shared`` is true."""

    is_shared: ClassVar = False
    key_separators = "#"

    def __init__(
        self,
        store: StoreOrSession,
        *,
        key: str | None = None,
        lease_seconds: float | None = None,
        clock_rate_error: float | None = None,
        name: str | None = None,
        **options: Any,
    ) -> None:
        """
        Create a lock on *store*, or on a session that renews several leases.

        See :class:`..base.recipe.RecipeOptions` for the options.
        """
        options |= {"lease_seconds": lease_seconds, "clock_rate_error": clock_rate_error}
        super().__init__(store, key=key or "", name=name, **options)
        self._token_key = self.key + TOKEN_COUNTER_SUFFIX
        self._handoff = LockHandoff(self.leases, self.key, on_lost=self.on_lost)

    @property
    def token(self) -> int:
        """The current fencing token; raises LockLostError if the lock is not held."""
        return self._require_held(self._current_lease()).token

    @property
    def seconds_left(self) -> float:
        """How long the lock stays valid without a renewal; 0 if it is not held."""
        lease = self._current_lease()
        if lease and self.leases.is_held(lease):
            return lease.expires_at - self.leases.now()
        return 0.0

    def _current_period(
        self, seconds: float | None, zone: tzinfo | str | None
    ) -> PeriodReservation | None:
        """Return the reservation that lets ``run_once`` run its job in this period, if any."""
        if seconds is not None:
            bounds = period_bounds(self.runner.time_of_day(), seconds, zone)
            return PeriodReservation(self.leases, self.key, bounds)
        if zone is not None:
            raise ValueError("period_zone needs period_seconds")
        return None

    async def _acquire_for_job(
        self, job: object, period: PeriodReservation | None, timeout_seconds: float | None
    ) -> HeldLease | None:
        """Acquire the lock, and reserve any *period*; return None if somebody else has either."""
        check_function(job, role="the job", may_be_async=self.is_async)
        with self._new_call(timeout_seconds) as call:
            if period:
                lease = await self._acquire_with_period(period, call)
            else:
                lease = await self._wait_in_queue(call)
            return self._assign_to_caller(lease, auto_renews=True, is_in_block=True)

    async def _acquire_with_period(
        self, period: PeriodReservation, call: RecipeCall
    ) -> HeldLease | None:
        while await period.is_available(call):
            attempt = partial(self._attempt, period=period)
            if lease := await PeriodWaiter(period, attempt, call).wait():
                self._start_auto_renewal(lease)
                if await period.mark_started(lease, call):
                    return lease
                await self.leases.release(lease, call=call)
            elif call.deadline.has_passed:
                _, period_value = await period.read(call)
                if period_value is None:
                    period.warn("is skipped here: an earlier run still has the lock")
                    break
        return None

    def _require_held(self, lease: HeldLease | None) -> HeldLease:
        if lease is None:
            raise LockLostError("the lock is not held: acquire it first")
        if not self.leases.is_held(lease):
            raise LockLostError("the lock was lost: it expired, or its key was deleted or flushed")
        return lease

    @override
    def _may_wait_behind(self, callers_lease: HeldLease | None) -> bool:
        # A pool may enter a block in one thread and leave it in another. A task never does.
        is_nested_in_task = self.is_async and self._is_in_block(callers_lease)
        return not (self.is_shared or is_nested_in_task)

    @override
    def _wait_in_queue(self, call: RecipeCall) -> Awaitable[HeldLease | None]:
        if self.is_shared:
            return QueuedWaiter(self.leases, self.key, self._attempt_in_turn, call).wait()
        return HandoffWaiter(self._handoff, self._attempt, call).wait()

    async def _attempt_in_turn(
        self, call: RecipeCall, queue_entry: HeldLease | None
    ) -> HeldLease | Blocked:
        """
        Make a reader's attempt after those of this client's earlier readers, or at the deadline.

        Each reader rewrites the list of readers, so only one of several concurrent attempts can
        succeed. The other readers would join the wait queue, which is much slower.
        """
        runner = self.runner
        limiter = runner.shared_object(
            (self.key, READERS_INFIX), lambda: ConcurrencyLimiter(1, runner.new_event)
        )
        permit = limiter.request_permit()
        try:
            if not permit.is_set():
                await call.wait(permit, call.deadline.seconds_left)
            result = await self._attempt(call, queue_entry)
            if isinstance(result, HeldLease) and limiter.has_waiters:
                # A lone reader's release also deletes the list, which would fail the next attempt.
                result.release_commands = (("DEL", result.key),)
            return result
        finally:
            limiter.release_permit(permit)

    @override
    async def _release_lease(self, lease: HeldLease, call: RecipeCall) -> bool:
        fast_release = None
        if lease.period_marker:
            # The job has ended. The period's key stays, but without its "started" marker.
            remove_marker = ("SET", lease.period_marker.key, lease.value, "XX", "KEEPTTL")
            lease.release_commands += (remove_marker,)
        elif not self.is_shared:
            fast_release = self._handoff.hand_off
        return await self.leases.release(lease, call=call, fast_release=fast_release)

    @override
    async def _attempt(
        self,
        call: RecipeCall,
        queue_entry: HeldLease | None,
        period: PeriodReservation | None = None,
    ) -> HeldLease | Blocked:
        keys = (self.key, self._token_key)
        # Each reply comes with the number of the link as of which it was read.
        link, (value, highest_token) = await call.execute("MGET", *keys)
        if parse_holder(value) is not None:
            return Blocked(link, {self.key: value})  # Wait until this key changes.
        record = parse_lock_record(value)
        readers = await self._find_readers(record.readers, call)
        if readers and not self.is_shared:
            name, reader_value = readers.popitem()
            return Blocked(link, {self._reader_key(name): reader_value})
        previous_token = max(record.token, int(highest_token or 0))
        self._handoff.has_legacy_record = record.token > 0
        token_commands = []
        if previous_token >= link:
            # A token is normally a link number. If the keys were copied from a longer chain, those
            # numbers are too low, so a counter takes over.
            token_commands.append(("SET", self._token_key, str(previous_token + 1)))
        watched = dict(zip(keys, (value, highest_token), strict=True))

        def acquire(lease: HeldLease, *commands: Command) -> Awaitable[Reply | None]:
            if period is not None:
                watched[period.key] = None
                commands = (*commands, period.reserve_command(lease))
            return self.leases.acquire(
                lease,
                watched,
                *commands,
                *token_commands,
                previous_token=previous_token,
                queue_entry=queue_entry,
                call=call,
            )

        if self.is_shared:
            return await self._acquire_as_reader(acquire, record.token, tuple(readers))
        lease = self.leases.new_lease(self.key, auto_renews=False, on_lost=self.on_lost)
        lease.release_commands = (self._handoff.release_command(lease),)
        if not await acquire(lease):
            return LOST_RACE  # A lost race: retry at once.
        lease.release_commands = (self._handoff.release_command(lease),)  # Now with its token.
        return lease

    async def _find_readers(self, names: tuple[str, ...], call: RecipeCall) -> dict[str, str]:
        """Return the stored value of each reader among *names* that still holds the lock."""
        if not names:
            return {}
        _, values = await call.execute("MGET", *map(self._reader_key, names))
        return {name: value for name, value in zip(names, values, strict=True) if value is not None}

    async def _acquire_as_reader(
        self,
        acquire: Callable[..., Awaitable[Reply | None]],
        token: int,
        other_readers: tuple[str, ...],
    ) -> HeldLease | Blocked:
        """Add a reader to the list in the lock's key, which must outlast all listed readers."""
        key = self.key
        name = self.runner.new_id()
        ttl_ms = self.leases.ttl_ms
        on_lost = self.on_lost
        lease = self.leases.new_lease(
            self._reader_key(name), auto_renews=False, on_lost=lambda _: on_lost(key)
        )
        readers_record = LockRecord(token=token, readers=(*other_readers, name)).serialized
        release_commands = lease.release_commands
        lease.index_key = key  # The list is renewed together with the reader's key.
        if other_readers:
            commands = ("SET", key, readers_record, "KEEPTTL"), ("PEXPIRE", key, ttl_ms, "GT")
            return lease if await acquire(lease, *commands) else LOST_RACE
        if not token:
            release_list = self._handoff.handoff_command(HeldLease(key, readers_record, ()))
            lease.release_commands = (*release_commands, release_list)
            set_list = ("SET", key, readers_record, "PX", ttl_ms)
            return lease if await acquire(lease, set_list) else LOST_RACE
        free_record = LockRecord(token=token).serialized
        lease.release_commands = (*release_commands, ("CAS", key, readers_record, free_record))
        return lease if await acquire(lease, ("SET", key, readers_record)) else LOST_RACE

    def _reader_key(self, name: str) -> str:
        return f"{self.key}{READERS_INFIX}{name}"


class AsyncLock(BaseLock):
    """:class:`Lock` for asyncio; tasks may share the object."""

    is_async = True
    __aenter__ = BaseLock._enter
    _acquire_job_lock = BaseLock._acquire_for_job

    async def holder(self) -> str | None:
        """Return the name of the exclusive holder; None if there is none."""
        with self._new_call() as call:
            _, value = await call.execute("GET", self.key)
        name = parse_holder(value)
        if name is None:
            parse_lock_record(value)  # Raises ValueError if the key is not a lock's.
        return name

    @with_requester  # Passes the calling task as _requester.
    async def acquire(
        self,
        *,
        timeout_seconds: float | None = None,
        auto_renew: bool = True,
        _requester: object = None,
    ) -> bool | None:
        """
        Wait up to *timeout_seconds* for the lock, and hold it until :meth:`release`.

        Return whether it was acquired. If the cluster does not answer, a timeout of 0 raises and a
        longer one gives None. If the caller holds the lock already, it waits until another thread
        or task has released that hold. A read lock raises RuntimeError instead, and so does a task
        inside ``async with``.

        With ``auto_renew=False``, the lock lasts for one lease from this call, unless a started
        session renews it. A call by the holder then renews it. So a leader can call this in a loop,
        and is replaced if it hangs.
        """
        with self._outage_tolerant_call(timeout_seconds) as call:
            lease = await self._acquire(call, auto_renews=auto_renew, requester=_requester)
            return lease is not None
        return None

    async def renew(self) -> None:
        """Renew the lease; raise LockLostError if the lock was lost."""
        lease = self._require_held(self._current_lease())
        with self._new_call() as call:
            await self.leases.renew([lease], call)
        self._require_held(lease)

    async def release(self) -> bool:
        """
        Release the lock, and return True. Raises LockLostError if it is not held, or was lost.

        A lock that was acquired with ``auto_renew=False`` may run out. Then this returns False.
        """
        lease = self._lease_to_release() or self._require_held(None)
        with self._new_call() as call:
            was_held = await self._disown_and_release(lease, call)
        if lease.auto_renews and not was_held:
            raise lost_error("lock")
        return was_held

    async def __aexit__(self, error: type[BaseException] | None, *_: object) -> None:
        lease = self._lease_to_release()
        with self._new_call() as call:
            if error is JobNotStartedError and lease and lease.period_marker:
                marker = lease.period_marker
                lease.period_marker = None
                with suppress(MultipaxosError):
                    await self.leases.release_now([marker], call)
            was_held = await self._disown_and_release(lease, call, ends_with_block=True)
        if not was_held and error is None:
            raise lost_error("lock")

    async def run_once(
        self,
        job: Callable[[int], Awaitable[object]],
        *,
        period_seconds: float | None = None,
        period_zone: tzinfo | str | None = None,
        timeout_seconds: float | None = 0,
    ) -> bool:
        """Run *job* like :meth:`Lock.run_once`, and cancel it if the lock is lost."""
        period = self._current_period(period_seconds, period_zone)
        if lease := await self._acquire_job_lock(job, period, timeout_seconds):
            lost_event = self.runner.new_event()
            on_lost = self.on_lost
            lease.on_lost = lambda _: (lost_event.set(), on_lost(self.key))
            async with AsyncExitStack() as exit_stack:
                exit_stack.push_async_exit(self)
                await self.runner.run_until_event(lost_event, require_awaitable(job(lease.token)))
        return lease is not None


class Lock(BaseLock):
    """
    A lock that one thread of all programs holds at a time; threads may share the object.

    ``with`` and :meth:`acquire` renew it in the background. If it was lost nevertheless, the end of
    the block or :meth:`release` raises LockLostError.

    Without a *key*, the lock uses the cluster's value that has no key. Another thread may release
    the lock for its owner. If the lock's keys were copied from another cluster, deleting them can
    lower its tokens.
    """

    holder = blocking(AsyncLock.holder)
    acquire = blocking(AsyncLock.acquire)
    renew = blocking(AsyncLock.renew)
    release = blocking(AsyncLock.release)
    __enter__ = blocking(BaseLock._enter)
    __exit__ = blocking(AsyncLock.__aexit__)
    _acquire_job_lock = blocking(BaseLock._acquire_for_job)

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

        With *period_seconds*, also return False if somebody else has started the job in the current
        period of the clock, in UTC or in *period_zone*, such as "Europe/Berlin". Raises if the
        cluster does not answer, and LockLostError if the lock was lost.
        """
        period = self._current_period(period_seconds, period_zone)
        return self._run_locked(job, period, timeout_seconds)

    def _run_locked(
        self,
        job: Callable[[int], object],
        period: PeriodReservation | None,
        timeout_seconds: float | None,
    ) -> bool:
        if lease := self._acquire_job_lock(job, period, timeout_seconds):
            with ExitStack() as exit_stack:
                exit_stack.push(self)
                check_job_has_run(job(lease.token))
        return lease is not None


class ReadLock(Lock):
    """
    A lock that many readers can hold at once. It excludes a :class:`Lock` of the same key.

    A reader's token lies between the tokens of the writers before and after it.
    """

    is_shared = True


class AsyncReadLock(AsyncLock):
    """:class:`ReadLock` for asyncio."""

    is_shared = True


WriteLock = Lock
AsyncWriteLock = AsyncLock
