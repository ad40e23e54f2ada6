"""
Group membership, semaphores and barriers.

>>> party = Party(store, key="chat", name="ann")
>>> party.join(), party.members(), party.leave()
(True, ['ann'], True)
"""

from functools import partial
from math import ceil, inf
from typing import Unpack

from typing_extensions import override

from multipaxos.client.shell import blocking
from multipaxos.recipes.calls import Call
from multipaxos.recipes.leases import Hold
from multipaxos.recipes.line import Blocked, Waiter
from multipaxos.recipes.ownership import Owned
from multipaxos.recipes.recipe import KeyedRecipe, Options, Source


class BaseParty(KeyedRecipe):
    """Tracks a group. Each member holds ``<key>/<name>``; one without a name uses a random id."""

    @property
    def _member_key(self) -> str:
        return f"{self.key}/{self.leases.given_name or self.leases.id}"


class AsyncParty(BaseParty):
    """:class:`Party` for asyncio."""

    is_async = True

    async def join(self) -> bool:
        """Join the group; return False if another member has the same name."""
        key, is_kept = self._member_key, self.session is None
        with self._call() as call:
            return bool(await self._hold_key(key, is_kept=is_kept, on_lost=self.on_lost, call=call))

    async def leave(self) -> bool:
        """Leave the group; return whether this was a member."""
        with self._call() as call:
            return await self._release_key(self._member_key, call)

    async def members(self) -> list[str]:
        """Return the names of all members."""
        with self._call() as call:
            return await call.names_under(f"{self.key}/")


class Party(BaseParty):
    """Tracks a group's members. Each stays a member until it leaves or dies."""

    join = blocking(AsyncParty.join)
    leave = blocking(AsyncParty.leave)
    members = blocking(AsyncParty.members)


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

    @override
    async def _attempt(self, call: Call, ticket: Hold | None) -> Hold | Blocked:
        keys = [f"{self.key}/{number}" for number in range(self.permits)]
        link, texts = await call.execute("MGET", *keys)
        if None not in texts:
            return Blocked(link, dict(zip(keys, texts, strict=True)))
        key = keys[texts.index(None)]
        hold = self.leases.new_hold(key, is_kept=False, on_lost=self.on_lost)
        reply = await self.leases.take(hold, {key: None}, ticket=ticket, call=call)
        return Blocked() if reply is None else hold


class AsyncSemaphore(BaseSemaphore):
    """:class:`Semaphore` for asyncio."""

    is_async = True

    async def acquire(self, *, timeout_seconds: float | None = None) -> bool | None:
        """Wait up to *timeout_seconds* for one more permit; the result is as a lock's."""
        with self._poll(timeout_seconds) as call:
            hold = self._adopt(await self._wait_in_line(call), is_kept=self.session is None)
            return hold is not None
        return None

    async def release(self) -> bool:
        """Release the caller's newest permit; return False if it was lost or none is held."""
        with self._call() as call:
            return await self._give_back(self._current(), call, is_exit=True)

    async def __aenter__(self) -> None:
        with self._call() as call:
            self._adopt(await self._wait_in_line(call), is_kept=True)

    async def __aexit__(self, *_: object) -> None:
        await self.release()


class Semaphore(BaseSemaphore):
    """Admits a limited number of holders at a time; threads may share the object."""

    acquire = blocking(AsyncSemaphore.acquire)
    release = blocking(AsyncSemaphore.release)
    __enter__ = blocking(AsyncSemaphore.__aenter__)

    def __exit__(self, *_: object) -> None:
        self.release()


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

    async def _wait_until(self, call: Call) -> bool:
        waiter = Waiter(call, patience_seconds=self.leases.lease_seconds)
        key, counted = f"{self.key}/{self.runner.new_id()}", set[Hold | None]()
        try:
            while True:
                found = await call.persist(partial(self._arrive, key, counted, call))
                if not isinstance(found, Blocked) or call.deadline.is_over:
                    break
                await waiter.wait(found, call.deadline)
            if hold := self.leases.find(key):
                await self.leases.release(hold, call=call)
            return found is True
        finally:
            if hold := self.leases.find(key):
                self.leases.abandon(hold)

    async def _arrive(self, key: str, counted: set[Hold | None], call: Call) -> bool | Blocked:
        """Arrive under *key*, unless its hold was *counted*; return True if the barrier is open."""
        link, state = await call.execute("GET", self.key)
        if state is not None:
            return True
        hold = await self._hold_key(key, is_kept=True, on_lost=None, call=call)
        if hold in counted:
            return Blocked(link, {self.key: None})
        arrived = await call.names_under(f"{self.key}/")
        if len(arrived) < self.parties:
            counted.add(hold)
            return Blocked(link, {self.key: None})
        await call.execute("SET", self.key, "open", *self._expiry)
        return True


class AsyncBarrier(BaseBarrier):
    """:class:`Barrier` for asyncio."""

    is_async = True

    async def wait(self, *, timeout_seconds: float | None = None) -> bool | None:
        """Wait for the others; return False on timeout. Parties that die meanwhile do not count."""
        with self._poll(timeout_seconds) as call:
            return await self._wait_until(call)
        return None


class Barrier(BaseBarrier):
    """Blocks until enough callers have arrived. By default, it then stays open until deleted."""

    wait = blocking(AsyncBarrier.wait)
