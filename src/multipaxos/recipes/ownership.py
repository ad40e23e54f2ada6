"""
What locks, elections and semaphores share: a hold belongs to the thread or task that acquired it.

Callers that share an object wait in the same line as other programs do. But a loop that
polls may make each call in a new thread or task, so a poll continues the hold of an ended one.
"""

import threading
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from functools import partial
from math import inf
from typing import Any, TypeVar, Unpack, cast
from weakref import ref

from multipaxos.client.atomic.run import NotAtomic
from multipaxos.client.errors import ClosedError
from multipaxos.recipes.calls import Call
from multipaxos.recipes.leases import Hold
from multipaxos.recipes.line import Blocked, Line
from multipaxos.recipes.recipe import KeyedRecipe, Options, Source
from multipaxos.system.forking import notice_fork, tell_after_fork

M = TypeVar("M")


class Owned(KeyedRecipe, ABC):
    """
    Something that callers acquire and release.

    A hold that *is kept* is inside a ``with`` block, and stays listed until the block ends.
    """

    shares_leases = True

    def __init__(self, session: Source, *, key: str, **options: Unpack[Options]) -> None:
        """Hold nothing yet."""
        super().__init__(session, key=key, **options)
        self.after_fork()
        tell_after_fork(self)

    def after_fork(self) -> None:
        """Forget all holds: they belong to the parent."""
        self._owners: dict[Hold, ref[object]] = {}
        """The owner of each hold, oldest first."""
        self._lock = threading.Lock()

    @abstractmethod
    async def _attempt(self, call: Call, ticket: Hold | None) -> Hold | Blocked:
        """Try once to take a hold, in exchange for the *ticket*."""

    def _wait_in_line(self, call: Call) -> Awaitable[Hold | None]:
        return Line(self.leases, self.key, self._attempt, call).wait()

    def _adopt(self, hold: Hold | None, *, is_kept: bool) -> Hold | None:
        """Make the caller the owner of *hold*, if there is one, and return it."""
        if hold is not None:
            for other, owner in self._owners.copy().items():
                if owner() is None and not (other.is_kept or self.leases.is_held(other)):
                    self._owners.pop(other, None)
            self._owners[hold] = ref(self.runner.caller())
            if is_kept:
                self._keep(hold)
        return hold

    def _keep(self, hold: Hold) -> None:
        hold.is_kept = True
        self.leases.start_keeper()

    def _own(self) -> Hold | None:
        """Return the caller's newest hold, even if it is lost."""
        notice_fork()
        caller = self.runner.caller()
        owners = reversed(self._owners.copy().items())
        return next((hold for hold, owner in owners if owner() is caller), None)

    def _current(self) -> Hold | None:
        """Return the caller's hold, or else the newest: one thread may act for another."""
        return self._own() or next(reversed(self._owners.copy()), None)

    async def _give_back(self, hold: Hold | None, call: Call, *, is_exit: bool = False) -> bool:
        """Release *hold*; return whether it was held until now."""
        if hold is None:
            return False
        if is_exit or not hold.is_kept:
            self._owners.pop(hold, None)
        return await self._let_go(hold, call)

    async def _let_go(self, hold: Hold, call: Call) -> bool:
        return await self.leases.release(hold, call=call)


class Fenced(Owned, ABC):
    """
    Something that a caller holds at most once, with a fencing token.

    The token is the number of the link that granted the hold, unless the recipe's keys show that a
    higher one was given before.
    """

    _last: tuple[Hold, ref[object], bool] | None = None
    """The last hold that a call returned, who asked for it, and whether that was a poll."""

    async def _acquire_or_renew(
        self, call: Call, *, is_kept: bool = False, asker: object = None
    ) -> Hold | None:
        """Return the caller's hold, with a whole new lease; None after the deadline."""
        asker, is_poll = asker or self.runner.caller(), call.deadline.at < inf
        hold = before = self._own() or self._left_over(asker, is_poll=is_poll)
        if before is not None:
            await call.persist(partial(self._renew_own, before, call))
            is_kept = is_kept or before.is_kept
        if not self.leases.is_held(before):
            hold = self._adopt(await self._wait_in_line(call), is_kept=is_kept)
        if hold is not None:
            if before not in (None, hold):
                self._owners.pop(before, None)
            if is_kept:
                self._keep(hold)
            self._last = hold, ref(asker), is_poll
        return hold

    def _left_over(self, asker: object, *, is_poll: bool) -> Hold | None:
        """Take over the last hold if its owner has ended, and this call continues that one."""
        with self._lock:
            if self._last is None or self._last[0] not in self._owners:
                return None
            hold, asked_by, was_poll = self._last
            is_next_poll = is_poll and was_poll and self._has_ended(asked_by)
            if hold.is_kept or not (asked_by() is asker or is_next_poll):
                return None
            if not self._has_ended(self._owners.get(hold, asked_by)):
                return None
            self._owners[hold] = ref(self.runner.caller())
            return hold

    def _has_ended(self, caller: ref[object]) -> bool:
        return (alive := caller()) is None or self.runner.has_ended(alive)

    async def _renew_own(self, hold: Hold, call: Call) -> None:
        await self.leases.renew([hold], call)

    async def _enter(self) -> int:
        """Wait for as long as it takes, renew in the background, and return the token."""
        own = self._own()
        if own is not None and own.is_kept:
            raise RuntimeError(f"this caller is already inside a with block of {self.key!r}")
        with self._call() as call:
            hold = await self._acquire_or_renew(call, is_kept=True)
        if hold is None:
            raise ClosedError(f"another thread or task has ended the wait for {self.key!r}")
        return hold.token


def with_asker(method: M) -> M:
    """
    Tell the coroutine *method* which task asks for it, as its argument *_asker*.

    ``asyncio.wait_for`` may run it in a task of its own, which ends while the asker uses the hold.
    """

    class Asked:
        def __get__(self, recipe: Fenced | None, _: type) -> Any:
            function = cast("Callable[..., Any]", method)
            return NotAtomic(function, recipe, _asker=recipe.runner.caller()) if recipe else method

    return cast("M", Asked())
