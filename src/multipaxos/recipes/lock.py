"""
A replicated lock with a fencing token, for threads and for asyncio; the rules are in lock_rules.

>>> with Lock(value, key="printer", lease_seconds=10) as token:
...     print("print this, under token", token)
print this, under token 1

The protected resource, here the printer, should refuse a token lower than one it has seen.
"""

import asyncio
import secrets
import time
from typing import Any, Generic, Protocol, TypeVar

from multipaxos.client.following import follow, follow_async
from multipaxos.errors import MultipaxosError
from multipaxos.recipes import lock_rules
from multipaxos.recipes.lock_rules import (
    Candidacy,
    CompareAndSet,
    Grant,
    Look,
    Read,
    Rule,
    Sleep,
    Terms,
    Wish,
    parse_record,
)
from multipaxos.recipes.renewal import RENEWALS_PER_LEASE, AsyncRenewal, Renewal
from multipaxos.runtime.clock import boot_seconds
from multipaxos.runtime.forking import tell_after_fork

NEVER = float("inf")
now_seconds = boot_seconds
"""Boot time, so that a holder sees its lease expire even if its machine was suspended."""


class LockLostError(MultipaxosError):
    """The lock is not held, or was lost; the message says why."""


class BlockingText(Protocol):
    """A value from :func:`multipaxos.connect`. Its methods take an optional leading *key*."""

    def get(self, *key: str) -> str | None:
        """Return the text."""

    def compare_and_set(self, *arguments: Any) -> bool:
        """Set the text if it is as expected."""


class AsyncText(Protocol):
    """A value from :func:`multipaxos.connect_async`."""

    async def get(self, *key: str) -> str | None:
        """Return the text."""

    async def compare_and_set(self, *arguments: Any) -> bool:
        """Set the text if it is as expected."""


V = TypeVar("V", BlockingText, AsyncText)


class _Holding(Generic[V]):
    """
    What both locks share: the lease terms, the lock's location and the current grant.

    State: the *grant*, None while the lock is not held; the *candidacy*, kept until it succeeds.
    """

    def __init__(
        self,
        value: V,
        *,
        key: str | None = None,
        lease_seconds: float = 10.0,
        clock_rate_error: float = 0.01,
        name: str = "",
    ) -> None:
        """Start unlocked; others see *name*. Raises ValueError for an invalid lease."""
        if not 0 < lease_seconds < NEVER:
            raise ValueError(f"lease_seconds must be above 0, not {lease_seconds!r}")
        self.terms = Terms(lease_seconds=lease_seconds, clock_rate_error=clock_rate_error)
        self.name = name
        self.grant: Grant | None = None
        self._candidacy = _new_candidacy(name)
        self._value: V = value
        self._key = () if key is None else (key,)
        tell_after_fork(self)

    def after_fork(self) -> None:
        """Forget the grant, which belongs to the parent."""
        self.grant, self._candidacy = None, _new_candidacy(self.name)

    @property
    def token(self) -> int:
        """The current fencing token; raises LockLostError if the lock is not held."""
        return self._held().record.token

    @property
    def seconds_left(self) -> float:
        """The time left on the lease; zero or less if the lock is not held."""
        return 0.0 if self.grant is None else self.grant.until - now_seconds()

    def _acquiring(self, timeout_seconds: float | None) -> Rule:
        give_up_at = NEVER if timeout_seconds is None else now_seconds() + timeout_seconds
        if self.grant is not None:
            renewed = yield from self._renewing()
            if renewed is not None:
                return renewed
            self.grant = None
        granted = yield from lock_rules.acquire(self._candidacy, self.terms, give_up_at=give_up_at)
        if granted is not None:
            self._candidacy = _new_candidacy(self.name)
        return granted

    def _renewing(self) -> Rule:
        return lock_rules.renew(self._held().record, self.terms)

    def _releasing(self) -> Rule:
        grant, self.grant = self._held(), None
        return lock_rules.release(grant.record)

    def _held(self) -> Grant:
        if self.grant is None:
            raise LockLostError("the lock is not held: acquire it first")
        return self.grant

    def _raise_if_lost(self, error: type[BaseException] | None, *, is_lost: bool) -> None:
        if is_lost and error is None:
            raise LockLostError(
                "the lock expired before the work was done: renew it in time, or use a longer lease"
            )

    def _take(self, grant: Grant | None) -> None:
        self.grant = grant
        if grant is None:
            raise LockLostError("the lock was lost: it expired before it was renewed")


def _new_candidacy(name: str) -> Candidacy:
    return Candidacy(f"{name}:{secrets.token_hex(8)}" if name else secrets.token_hex(8))


def _name_in(text: str | None) -> str | None:
    owner = parse_record(text).owner
    return None if owner is None else owner.rpartition(":")[0]


class Lock(_Holding[BlockingText]):
    """
    A lock for threads, kept in *value*: in a register, or in a dictionary at *key*.

    ``with`` renews the lock automatically. After :meth:`acquire`, call :meth:`renew` within
    *lease_seconds* or lose the lock. Each object is one candidate, so competing threads need one
    each.
    """

    _renewal: Renewal | None = None

    def holder(self) -> str | None:
        """Return the last holder's name, even if its lease has expired; None if released."""
        return _name_in(self._value.get(*self._key))

    def acquire(self, *, timeout_seconds: float | None = None) -> bool:
        """
        Wait up to *timeout_seconds* for the lock; return whether it is held.

        A lock that is already held is renewed, so a leader can call this in a loop and work while
        it returns True.
        """
        self.grant = follow(self._acquiring(timeout_seconds), self._fulfil)
        return self.grant is not None

    def renew(self) -> None:
        """Start a new lease; raise LockLostError if the lock was lost."""
        self._take(follow(self._renewing(), self._fulfil))

    def release(self) -> None:
        """Release the lock. If that fails, it becomes free when the lease expires."""
        follow(self._releasing(), self._fulfil)

    def __enter__(self) -> int:
        self.acquire()
        every_seconds = self.terms.held_seconds / RENEWALS_PER_LEASE
        self._renewal = Renewal(self.renew, every_seconds=every_seconds)
        return self.token

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        if self._renewal is not None:
            self._renewal.stop()
        is_lost = self.seconds_left <= 0
        if self.grant is not None:
            self.release()
        self._raise_if_lost(error, is_lost=is_lost)

    def _fulfil(self, wish: Wish) -> object:
        match wish:
            case Read():
                return self._value.get(*self._key)
            case CompareAndSet(expected=expected, new=new):
                return self._value.compare_and_set(*self._key, expected, new)
            case Look():
                return now_seconds()
            case Sleep(seconds=seconds):
                time.sleep(seconds)
                return None


class AsyncLock(_Holding[AsyncText]):
    """:class:`Lock` for asyncio; *value* comes from :func:`multipaxos.connect_async`."""

    _renewal: AsyncRenewal | None = None

    async def holder(self) -> str | None:
        """Return the last holder's name, even if its lease has expired; None if released."""
        return _name_in(await self._value.get(*self._key))

    async def acquire(self, *, timeout_seconds: float | None = None) -> bool:
        """Wait until the lock is held, or renew it: see :meth:`Lock.acquire`."""
        self.grant = await follow_async(self._acquiring(timeout_seconds), self._fulfil)
        return self.grant is not None

    async def renew(self) -> None:
        """Start a new lease; raise LockLostError if the lock was lost."""
        self._take(await follow_async(self._renewing(), self._fulfil))

    async def release(self) -> None:
        """Release the lock. If that fails, it becomes free when the lease expires."""
        await follow_async(self._releasing(), self._fulfil)

    async def __aenter__(self) -> int:
        await self.acquire()
        every_seconds = self.terms.held_seconds / RENEWALS_PER_LEASE
        self._renewal = AsyncRenewal(self.renew, every_seconds=every_seconds)
        return self.token

    async def __aexit__(self, error: type[BaseException] | None, *_: object) -> None:
        if self._renewal is not None:
            await self._renewal.stop()
        is_lost = self.seconds_left <= 0
        if self.grant is not None:
            await self.release()
        self._raise_if_lost(error, is_lost=is_lost)

    async def _fulfil(self, wish: Wish) -> object:
        match wish:
            case Read():
                return await self._value.get(*self._key)
            case CompareAndSet(expected=expected, new=new):
                return await self._value.compare_and_set(*self._key, expected, new)
            case Look():
                return now_seconds()
            case Sleep(seconds=seconds):
                await asyncio.sleep(seconds)
                return None
