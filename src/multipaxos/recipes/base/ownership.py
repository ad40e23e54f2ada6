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

from multipaxos.client.atomic.attempt import NonAtomicMethod
from multipaxos.client.errors import ClosedError
from multipaxos.recipes.base.recipe import KeyedRecipe, RecipeOptions, StoreOrSession
from multipaxos.recipes.execution.calls import RecipeCall
from multipaxos.recipes.leasing.leases import HeldLease
from multipaxos.recipes.leasing.wait_queue import Blocked, QueuedWaiter
from multipaxos.system.forking import check_for_fork, reset_after_fork

M = TypeVar("M")


class AcquirableRecipe(KeyedRecipe, ABC):
    """
    Something that callers acquire and release.

    A hold that *is kept* is inside a ``with`` block, and stays listed until the block ends.
    """

    shares_leases = True

    def __init__(
        self, session: StoreOrSession, *, key: str, **options: Unpack[RecipeOptions]
    ) -> None:
        """Hold nothing yet."""
        super().__init__(session, key=key, **options)
        self.after_fork()
        reset_after_fork(self)

    def after_fork(self) -> None:
        """Forget all holds: they belong to the parent."""
        self._owners: dict[HeldLease, ref[object]] = {}
        """The owner of each hold, oldest first."""
        self._lock = threading.Lock()

    @abstractmethod
    async def _attempt(
        self, call: RecipeCall, queue_entry: HeldLease | None
    ) -> HeldLease | Blocked:
        """Try once to take a hold, in exchange for the *queue_entry*."""

    def _wait_in_queue(self, call: RecipeCall) -> Awaitable[HeldLease | None]:
        return QueuedWaiter(self.leases, self.key, self._attempt, call).wait()

    def _assign_to_caller(self, lease: HeldLease | None, *, auto_renews: bool) -> HeldLease | None:
        """Make the caller the owner of *lease*, if there is one, and return it."""
        if lease is not None:
            for other, owner in self._owners.copy().items():
                if owner() is None and not (other.auto_renews or self.leases.is_held(other)):
                    self._owners.pop(other, None)
            self._owners[lease] = ref(self.runner.current_caller())
            if auto_renews:
                self._start_auto_renewal(lease)
        return lease

    def _start_auto_renewal(self, lease: HeldLease) -> None:
        lease.auto_renews = True
        self.leases.start_renewal_job()

    def _callers_lease(self) -> HeldLease | None:
        """Return the caller's newest hold, even if it is lost."""
        check_for_fork()
        caller = self.runner.current_caller()
        owners = reversed(self._owners.copy().items())
        return next((lease for lease, owner in owners if owner() is caller), None)

    def _current_lease(self) -> HeldLease | None:
        """Return the caller's hold, or else the newest: one thread may act for another."""
        return self._callers_lease() or next(reversed(self._owners.copy()), None)

    async def _disown_and_release(
        self, lease: HeldLease | None, call: RecipeCall, *, ends_with_block: bool = False
    ) -> bool:
        """Release *lease*; return whether it was held until now."""
        if lease is None:
            return False
        if ends_with_block or not lease.auto_renews:
            self._owners.pop(lease, None)
        return await self._release_lease(lease, call)

    async def _release_lease(self, lease: HeldLease, call: RecipeCall) -> bool:
        return await self.leases.release(lease, call=call)


class FencedRecipe(AcquirableRecipe, ABC):
    """
    Something that a caller holds at most once, with a fencing token.

    The token is the number of the link that granted the hold, unless the recipe's keys show that a
    higher one was given before.
    """

    _last_acquisition: tuple[HeldLease, ref[object], bool] | None = None
    """The last hold that a call returned, who asked for it, and whether that was a poll."""

    async def _acquire_or_renew(
        self, call: RecipeCall, *, auto_renews: bool = False, requester: object = None
    ) -> HeldLease | None:
        """Return the caller's hold, with a whole new lease; None after the deadline."""
        requester, has_timeout = requester or self.runner.current_caller(), call.deadline.at < inf
        lease = previous_lease = self._callers_lease() or self._take_over_orphaned_lease(
            requester, has_timeout=has_timeout
        )
        if previous_lease is not None:
            await call.retry_on_outage(partial(self._renew_lease, previous_lease, call))
            auto_renews = auto_renews or previous_lease.auto_renews
        if not self.leases.is_held(previous_lease):
            lease = self._assign_to_caller(await self._wait_in_queue(call), auto_renews=auto_renews)
        if lease is not None:
            if previous_lease not in (None, lease):
                self._owners.pop(previous_lease, None)
            if auto_renews:
                self._start_auto_renewal(lease)
            self._last_acquisition = lease, ref(requester), has_timeout
        return lease

    def _take_over_orphaned_lease(
        self, requester: object, *, has_timeout: bool
    ) -> HeldLease | None:
        """Take over the last hold if its owner has ended, and this call continues that one."""
        with self._lock:
            if self._last_acquisition is None or self._last_acquisition[0] not in self._owners:
                return None
            lease, last_requester, had_timeout = self._last_acquisition
            is_next_poll = has_timeout and had_timeout and self._has_ended(last_requester)
            if lease.auto_renews or not (last_requester() is requester or is_next_poll):
                return None
            if not self._has_ended(self._owners.get(lease, last_requester)):
                return None
            self._owners[lease] = ref(self.runner.current_caller())
            return lease

    def _has_ended(self, caller: ref[object]) -> bool:
        return (thread_or_task := caller()) is None or self.runner.has_ended(thread_or_task)

    async def _renew_lease(self, lease: HeldLease, call: RecipeCall) -> None:
        await self.leases.renew([lease], call)

    async def _enter(self) -> int:
        """Wait for as long as it takes, renew in the background, and return the token."""
        callers_lease = self._callers_lease()
        if callers_lease is not None and callers_lease.auto_renews:
            raise RuntimeError(f"this caller is already inside a with block of {self.key!r}")
        with self._new_call() as call:
            lease = await self._acquire_or_renew(call, auto_renews=True)
        if lease is None:
            raise ClosedError(f"another thread or task has ended the wait for {self.key!r}")
        return lease.token


def with_requester(method: M) -> M:
    """
    Tell the coroutine *method* which task asks for it, as its argument *_requester*.

    ``asyncio.wait_for`` may run it in a task of its own, which ends while the asker uses the hold.
    """

    class RequesterBinder:
        def __get__(self, recipe: FencedRecipe | None, _: type) -> Any:
            function = cast("Callable[..., Any]", method)
            return (
                NonAtomicMethod(function, recipe, _requester=recipe.runner.current_caller())
                if recipe
                else method
            )

    return cast("M", RequesterBinder())
