"""
Group membership, semaphores and barriers.

>>> party = Party(store, key="chat", name="ann")
>>> party.join(), party.members(), party.leave()
(True, ['ann'], True)
"""
# ruff: noqa: SLF001 - the public classes wrap the private steps of their base

from functools import partial
from math import ceil, inf
from typing import Unpack

from typing_extensions import override

from multipaxos.recipes.leases import Hold
from multipaxos.recipes.line import Blocked, Waiter
from multipaxos.recipes.ownership import Owned
from multipaxos.recipes.recipe import KeyedRecipe, Options, Source, awaiting, blocking
from multipaxos.recipes.steps import Deadline, Steps, execute, names_under, persist


class BaseParty(KeyedRecipe):
    """Tracks a group. Each member holds ``<key>/<name>``; one without a name uses a random id."""

    def _join(self) -> Steps[bool]:
        """Join the group; return False if another member has the same name."""
        hold = yield from self._hold_key(
            self._member_key, is_kept=self.session is None, on_lost=self.on_lost
        )
        return hold is not None

    def _leave(self) -> Steps[bool]:
        """Leave the group; return whether this was a member."""
        return self._release_key(self._member_key)

    def _members(self) -> Steps[list[str]]:
        """Return the names of all members."""
        return names_under(f"{self.key}/")

    @property
    def _member_key(self) -> str:
        return f"{self.key}/{self.leases.given_name or self.leases.id}"


class Party(BaseParty):
    """Tracks a group's members. Each stays a member until it leaves or dies."""

    join = blocking(BaseParty._join)
    leave = blocking(BaseParty._leave)
    members = blocking(BaseParty._members)


class AsyncParty(BaseParty):
    """:class:`Party` for asyncio."""

    is_async = True
    join = awaiting(BaseParty._join)
    leave = awaiting(BaseParty._leave)
    members = awaiting(BaseParty._members)


class BaseSemaphore(Owned):
    """Admits a limited number of holders at a time. Each permit is a key, ``<key>/<number>``."""

    def __init__(
        self, session: Source, *, key: str, permits: int, **options: Unpack[Options]
    ) -> None:
        """Start without a permit. All contenders must use the same number of *permits*."""
        super().__init__(session, key=key, **options)
        if permits < 1:
            raise ValueError(f"permits must be at least 1, not {permits!r}")
        self.permits = permits

    def _acquire(self, *, timeout_seconds: float | None = None) -> Steps[bool | None]:
        """Wait up to *timeout_seconds* for one more permit; the result is as a lock's."""

        def wait(deadline: Deadline) -> Steps[bool]:
            return (yield from self._wait(deadline, is_kept=self.session is None)) is not None

        return self._poll(wait, timeout_seconds)

    def _release(self) -> Steps[bool]:
        """Release the caller's newest permit; return False if it was lost or none is held."""
        return self._give_back(self._current(), is_exit=True)

    def _enter(self) -> Steps[None]:
        yield from self._wait(self._deadline(None), is_kept=True)

    def _exit(self, *_: object) -> Steps[None]:
        yield from self._release()

    @override
    def _attempt(self, deadline: Deadline, ticket: Hold | None) -> Steps[Hold | Blocked]:
        keys = [f"{self.key}/{number}" for number in range(self.permits)]
        link, texts = yield from execute("MGET", *keys, deadline=deadline)
        if None not in texts:
            return Blocked(link, dict(zip(keys, texts, strict=True)))
        key = keys[texts.index(None)]
        hold = self.leases.new_hold(key, is_kept=False, on_lost=self.on_lost)
        reply = yield from self.leases.take(hold, {key: None}, ticket=ticket, deadline=deadline)
        return Blocked() if reply is None else hold


class Semaphore(BaseSemaphore):
    """Admits a limited number of holders at a time; threads may share the object."""

    acquire = blocking(BaseSemaphore._acquire)
    release = blocking(BaseSemaphore._release)
    __enter__ = blocking(BaseSemaphore._enter)
    __exit__ = blocking(BaseSemaphore._exit)


class AsyncSemaphore(BaseSemaphore):
    """:class:`Semaphore` for asyncio."""

    is_async = True
    acquire = awaiting(BaseSemaphore._acquire)
    release = awaiting(BaseSemaphore._release)
    __aenter__ = awaiting(BaseSemaphore._enter)
    __aexit__ = awaiting(BaseSemaphore._exit)


class BaseBarrier(KeyedRecipe):
    """Each waiting caller holds a key under *key*. The last to arrive sets *key*."""

    shares_leases = True

    def __init__(
        self,
        session: Source,
        *,
        key: str,
        parties: int,
        open_seconds: float = inf,
        **options: Unpack[Options],
    ) -> None:
        """Create a barrier for *parties* callers, which then stays open for *open_seconds*."""
        super().__init__(session, key=key, **options)
        if parties < 1:
            raise ValueError(f"parties must be at least 1, not {parties!r}")
        if not open_seconds > 0:
            raise ValueError(f"open_seconds must be above 0, not {open_seconds!r}")
        self.parties = parties
        self._expiry = ("PX", str(ceil(open_seconds * 1000))) if open_seconds < inf else ()

    def _wait(self, *, timeout_seconds: float | None = None) -> Steps[bool | None]:
        """Wait for the others; return False on timeout. Parties that die meanwhile do not count."""
        return self._poll(self._wait_until, timeout_seconds)

    def _wait_until(self, deadline: Deadline) -> Steps[bool]:
        waiter = Waiter(deadline, patience_seconds=self.leases.lease_seconds)
        key, counted = f"{self.key}/{self.runner.new_id()}", set[Hold | None]()
        try:
            while True:
                found = yield from persist(partial(self._arrive, key, counted, deadline), deadline)
                if not isinstance(found, Blocked) or deadline.is_over:
                    break
                yield from waiter.wait(found)
            if hold := self.leases.find(key):
                yield from self.leases.release(hold, deadline=deadline)
            return found is True
        finally:
            if hold := self.leases.find(key):
                self.leases.abandon(hold)

    def _arrive(
        self, key: str, counted: set[Hold | None], deadline: Deadline
    ) -> Steps[bool | Blocked]:
        """Arrive under *key*, unless its hold was *counted*; return True if the barrier is open."""
        link, state = yield from execute("GET", self.key, deadline=deadline)
        if state is not None:
            return True
        hold = yield from self._hold_key(key, is_kept=True, on_lost=None, deadline=deadline)
        if hold in counted:
            return Blocked(link, {self.key: None})
        arrived = yield from names_under(f"{self.key}/", deadline)
        if len(arrived) < self.parties:
            counted.add(hold)
            return Blocked(link, {self.key: None})
        yield from execute("SET", self.key, "open", *self._expiry, deadline=deadline)
        return True


class Barrier(BaseBarrier):
    """Blocks until enough callers have arrived. By default, it then stays open until deleted."""

    wait = blocking(BaseBarrier._wait)


class AsyncBarrier(BaseBarrier):
    """:class:`Barrier` for asyncio."""

    is_async = True
    wait = awaiting(BaseBarrier._wait)
