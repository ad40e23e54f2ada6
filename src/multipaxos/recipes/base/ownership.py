"""
The base classes of the lock, election and semaphore recipes. They track who owns each held lease.

A lease belongs to the caller (thread or task) that acquired it. Callers that share a recipe object
wait in the same queue as other programs. But a loop that polls with a timeout may make each call in
a new thread or task, so such a call takes over the lease of the previous call if its caller exited.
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
    A recipe that callers acquire and release.

    A lease with ``auto_renews`` belongs to a ``with`` block, and keeps its owner until that ends.
    """

    shares_leases = True
    """Recipes with equal options keep their leases in one set, and renew them together."""

    def __init__(
        self, session: StoreOrSession, *, key: str, **options: Unpack[RecipeOptions]
    ) -> None:
        super().__init__(session, key=key, **options)
        self.after_fork()
        reset_after_fork(self)

    def after_fork(self) -> None:
        """Forget all leases: they belong to the parent process."""
        self._owners: dict[HeldLease, ref[object]] = {}
        """The owner of each lease, oldest first."""
        self._lock = threading.Lock()

    @abstractmethod
    async def _attempt(
        self, call: RecipeCall, queue_entry: HeldLease | None
    ) -> HeldLease | Blocked:
        """Try once to acquire a lease. On success, remove *queue_entry* from the wait queue."""

    def _wait_in_queue(self, call: RecipeCall) -> Awaitable[HeldLease | None]:
        return QueuedWaiter(self.leases, self.key, self._attempt, call).wait()

    def _assign_to_caller(self, lease: HeldLease | None, *, auto_renews: bool) -> HeldLease | None:
        """Make the caller the owner of *lease*, if there is one, and return it."""
        if lease is not None:
            # Drop the lost leases whose owners no longer exist.
            for other, owner in self._owners.copy().items():
                if owner() is None and not (other.auto_renews or self.leases.is_held(other)):
                    self._owners.pop(other, None)
            # The runner hides whether callers are threads or asyncio tasks.
            self._owners[lease] = ref(self.runner.current_caller())
            if auto_renews:
                self._start_auto_renewal(lease)
        return lease

    def _start_auto_renewal(self, lease: HeldLease) -> None:
        lease.auto_renews = True
        self.leases.start_renewal_job()

    def _callers_lease(self) -> HeldLease | None:
        """Return the caller's newest lease, even if it is lost."""
        check_for_fork()
        caller = self.runner.current_caller()
        owners = reversed(self._owners.copy().items())
        return next((lease for lease, owner in owners if owner() is caller), None)

    def _current_lease(self) -> HeldLease | None:
        """Return the caller's lease, or else the newest lease: one thread may act for another."""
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
    A recipe that a caller holds at most once, with a fencing token.

    The token is the number of the link that granted the lease, unless the recipe's keys show that a
    higher token was issued before.
    """

    _last_acquisition: tuple[HeldLease, ref[object], bool] | None = None
    """
    The last lease that a call returned, its requester, and whether the call had a timeout.

    The requester is the thread or task for which the call was made; see :func:`with_requester`.
    """

    async def _acquire_or_renew(
        self, call: RecipeCall, *, auto_renews: bool = False, requester: object = None
    ) -> HeldLease | None:
        """Return the caller's lease, newly acquired or renewed; None after the deadline."""
        requester = requester or self.runner.current_caller()
        has_timeout = call.deadline.at < inf
        previous_lease = self._callers_lease()
        if not previous_lease:
            previous_lease = self._take_over_orphaned_lease(requester, has_timeout=has_timeout)
        lease = previous_lease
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
        """Take over the last lease if its owner has exited, for its requester or the next poll."""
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
        thread_or_task = caller()
        return thread_or_task is None or self.runner.has_ended(thread_or_task)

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
    Pass the calling task to the coroutine *method*, as its argument *_requester*.

    ``asyncio.wait_for`` may run the method in a separate task, which ends while the requester still
    uses the lease.
    """

    class RequesterBinder:
        def __get__(self, recipe: FencedRecipe | None, _: type) -> Any:
            if not recipe:
                return method
            function = cast("Callable[..., Any]", method)
            # The wrapper also refuses a call from inside a transaction (an atomic function).
            return NonAtomicMethod(function, recipe, _requester=recipe.runner.current_caller())

    return cast("M", RequesterBinder())
