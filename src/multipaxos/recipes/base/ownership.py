"""
The base classes of the lock, election and semaphore recipes. They track who owns each held lease.

A lease belongs to the caller (thread or task) that acquired it. Callers that share a recipe object
wait in the same queue as other programs. But a loop that renews its lease by polling with a timeout
may make each call in a new thread or task, so such a call takes over the lease of the previous call
if its caller exited.
"""

import threading
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from math import inf
from typing import Any, TypeVar, Unpack, cast
from weakref import ref

from typing_extensions import override

from multipaxos.client.errors import ClosedError
from multipaxos.errors import MultipaxosError
from multipaxos.objects.atomic.attempt import NonAtomicMethod
from multipaxos.recipes.base.recipe import KeyedRecipe, RecipeOptions, StoreOrSession
from multipaxos.recipes.execution.calls import RecipeCall, log
from multipaxos.recipes.leasing.leases import HeldLease
from multipaxos.recipes.leasing.wait_queue import Blocked
from multipaxos.system.forking import check_for_fork, reset_after_fork

M = TypeVar("M")


class LockLostError(MultipaxosError):
    """A lock, a permit or a leadership is not held, or was lost; the message says why."""


def lost_error(hold: str) -> LockLostError:
    """Return the error for the release of a *hold*, such as "lock", that had been lost."""
    return LockLostError(
        f"the {hold} was lost before the work was done: it could not be renewed in time, or its "
        "key was deleted or flushed"
    )


@dataclass(slots=True)
class Ownership:
    """Who owns a lease."""

    owner: ref[object]
    """The thread or task."""
    is_in_block: bool
    """Whether the lease belongs to a ``with`` block or a job, and keeps its owner to the end."""
    has_seen_end: bool = False
    """Whether the program knows that the lease has ended. Only elections record this."""
    predecessor: HeldLease | None = None
    """The owner's earlier lease, which was not given up yet when the owner asked for this one."""


class AcquirableRecipe(KeyedRecipe, ABC):
    """A recipe that callers acquire and release."""

    shares_leases = True
    """Recipes with equal options keep their leases in one set, and renew them together."""

    def __init__(
        self, store: StoreOrSession, *, key: str, **options: Unpack[RecipeOptions]
    ) -> None:
        super().__init__(store, key=key, **options)
        self.after_fork()
        reset_after_fork(self)

    def after_fork(self) -> None:
        """Forget all leases: they belong to the parent process."""
        self._owners: dict[HeldLease, Ownership] = {}
        """The owner of each lease, oldest first."""
        self._lock = threading.Lock()

    @abstractmethod
    async def _attempt(
        self, call: RecipeCall, queue_entry: HeldLease | None
    ) -> HeldLease | Blocked:
        """Try once to acquire a lease. On success, remove *queue_entry* from the wait queue."""

    @abstractmethod
    def _wait_in_queue(self, call: RecipeCall) -> Awaitable[HeldLease | None]:
        """Make attempts until one succeeds; return None after the deadline."""

    def _assign_to_caller(
        self,
        lease: HeldLease | None,
        *,
        auto_renews: bool,
        is_in_block: bool,
        caller: object = None,
    ) -> HeldLease | None:
        """Make *caller*, by default the running one, the owner of any *lease*, and return it."""
        if lease is not None:
            self._forget_abandoned_leases()
            # The runner hides whether callers are threads or asyncio tasks.
            owner = ref(caller or self.runner.current_caller())
            self._owners[lease] = Ownership(owner, is_in_block=is_in_block)
            if auto_renews:
                self._start_auto_renewal(lease)
        return lease

    def _forget_abandoned_leases(self) -> None:
        """Drop the lost leases whose owners no longer exist."""
        for lease, ownership in self._owners.copy().items():
            is_in_use = ownership.is_in_block or self.leases.is_held(lease)
            if ownership.owner() is None and not is_in_use:
                self._owners.pop(lease, None)

    def _is_in_block(self, lease: HeldLease | None) -> bool:
        ownership = None if lease is None else self._owners.get(lease)
        return ownership is not None and ownership.is_in_block

    def _start_auto_renewal(self, lease: HeldLease) -> None:
        lease.auto_renews = True
        self.leases.start_renewal_job()

    def _callers_lease(self, caller: object = None) -> HeldLease | None:
        """Return the newest lease of *caller*, by default the running one, even if it is lost."""
        check_for_fork()
        caller = caller or self.runner.current_caller()
        newest_first = reversed(self._owners.copy().items())
        return next((lease for lease, each in newest_first if each.owner() is caller), None)

    def _current_lease(self) -> HeldLease | None:
        """Return the caller's lease, or else the newest lease: one thread may act for another."""
        return self._callers_lease() or next(reversed(self._owners.copy()), None)

    async def _disown_and_release(
        self, lease: HeldLease | None, call: RecipeCall, *, ends_with_block: bool = False
    ) -> bool:
        """Release *lease*; return whether it was held until now."""
        if lease is None:
            return False
        if ends_with_block or not self._is_in_block(lease):
            self._owners.pop(lease, None)
        return await self._release_lease(lease, call)

    async def _release_lease(self, lease: HeldLease, call: RecipeCall) -> bool:
        return await self.leases.release(lease, call=call)


class FencedRecipe(AcquirableRecipe, ABC):
    """
    A recipe whose holder gets a fencing token.

    The token is the number of the link that granted the lease, unless the recipe's keys show that a
    higher token was issued before.
    """

    _last_timed_poll: HeldLease | None = None
    """The lease that the last call returned, if that call had a timeout and no auto-renewal."""

    async def _acquire(
        self, call: RecipeCall, *, auto_renews: bool, requester: object
    ) -> HeldLease | None:
        """
        Return a lease for *requester*; None after the deadline.

        The requester is the thread or task for which the call is made; see :func:`with_requester`.
        """
        requester = requester or self.runner.current_caller()
        previous_lease = self._callers_lease(requester)
        if auto_renews:
            if self.leases.is_held(previous_lease) and self._may_wait_behind(previous_lease):
                return await self._wait_behind(previous_lease, call, requester, is_in_block=False)
            self._refuse_second_acquisition(previous_lease)
            return await self._replace(previous_lease, call, auto_renews=True, owner=requester)
        has_timeout = call.deadline.at < inf
        if previous_lease is None and has_timeout:
            previous_lease = self._take_over_last_poll(requester)
        lease = await self._renew_if_held(previous_lease, call)
        if lease is None:
            lease = await self._replace(previous_lease, call, auto_renews=False, owner=requester)
        if lease is not None:
            self._last_timed_poll = lease if has_timeout else None
        return lease

    def _may_wait_behind(self, callers_lease: HeldLease | None) -> bool:  # noqa: ARG002 - for locks
        """Return whether another caller may release *callers_lease*, so that its owner can wait."""
        return False

    async def _wait_behind(
        self, own_lease: HeldLease | None, call: RecipeCall, owner: object, *, is_in_block: bool
    ) -> HeldLease | None:
        """Wait for a second lease of *owner*. Renewing the first would admit two holders."""

        async def warn(timer_call: RecipeCall) -> None:
            await timer_call.sleep(self.leases.lease_seconds)
            if self.leases.is_held(own_lease):
                log.warning(
                    "a thread or task waits for %r, which it holds itself. It waits for ever "
                    "unless another one releases the lock. To renew a lock, pass auto_renew=False. "
                    "Waiters that fill a thread pool can block the release: use AsyncLock",
                    self.key,
                )

        with self.runner.meanwhile(warn):
            lease = await self._wait_in_queue(call)
        if lease is not None:
            self._assign_to_caller(lease, auto_renews=True, is_in_block=is_in_block, caller=owner)
            self._owners[lease].predecessor = own_lease
        return lease

    def _lease_to_release(self) -> HeldLease | None:
        """
        Return the current lease, or a predecessor that was lost and is not released yet.

        Nobody can tell for which of an owner's leases a release is meant. In this order, the lock
        stays held until the last release.
        """
        lease = self._current_lease()
        owners = self._owners.copy()
        while lease in owners and owners[lease].predecessor in owners:
            lease = owners[lease].predecessor
        return lease

    def _refuse_second_acquisition(self, callers_lease: HeldLease | None) -> None:
        if self.leases.is_held(callers_lease):
            raise RuntimeError(
                f"this thread or task holds {self.key!r} already: release it first. To renew it "
                "by calling in a loop, pass auto_renew=False to each call. Tasks that share a "
                "thread pool need the recipe's Async class"
            )

    async def _renew_if_held(self, lease: HeldLease | None, call: RecipeCall) -> HeldLease | None:
        if lease is not None:
            await call.retry_on_outage(partial(self._renew_lease, lease, call))
        return lease if self.leases.is_held(lease) else None

    async def _replace(
        self, ended_lease: HeldLease | None, call: RecipeCall, *, auto_renews: bool, owner: object
    ) -> HeldLease | None:
        """Wait for a new lease, which takes the place of any *ended_lease* of *owner*."""
        is_in_block = self._is_in_block(ended_lease)
        lease = self._assign_to_caller(
            await self._wait_in_queue(call),
            auto_renews=auto_renews or is_in_block,
            is_in_block=is_in_block,
            caller=owner,
        )
        if lease is not None and ended_lease is not None:
            self._owners.pop(ended_lease, None)
        return lease

    def _take_over_last_poll(self, requester: object) -> HeldLease | None:
        """Give the lease of the last poll to *requester*, if its owner has exited."""
        with self._lock:
            lease = self._last_timed_poll
            if lease is None or lease.auto_renews:
                return None
            ownership = self._owners.get(lease)
            if ownership is None or not self._has_ended(ownership.owner):
                return None
            ownership.owner = ref(requester)
            return lease

    def _has_ended(self, caller: ref[object]) -> bool:
        thread_or_task = caller()
        return thread_or_task is None or self.runner.has_ended(thread_or_task)

    async def _renew_lease(self, lease: HeldLease, call: RecipeCall) -> None:
        await self.leases.renew([lease], call)

    async def _enter(self) -> int:
        """Wait for as long as it takes, renew in the background, and return the token."""
        previous_lease = self._callers_lease()
        is_in_block = self._is_in_block(previous_lease)
        is_renewed = previous_lease is not None and previous_lease.auto_renews
        is_second = is_in_block or (is_renewed and self.leases.is_held(previous_lease))
        if is_second and self._may_wait_behind(previous_lease):
            with self._new_call() as call:
                caller = self.runner.current_caller()
                lease = await self._wait_behind(previous_lease, call, caller, is_in_block=True)
            assert lease is not None, "there is no deadline"
            return lease.token
        if is_in_block:
            raise RuntimeError(f"this caller is already inside a with block of {self.key!r}")
        if is_second:
            self._refuse_second_acquisition(previous_lease)
        with self._new_call() as call:
            lease = await self._renew_if_held(previous_lease, call)
            lease = lease or await self._wait_in_queue(call)
        if lease is None:
            raise ClosedError(f"another thread or task has ended the wait for {self.key!r}")
        if previous_lease is not None:
            self._owners.pop(previous_lease, None)
        self._assign_to_caller(lease, auto_renews=True, is_in_block=True)
        return lease.token


class _MethodWithRequester(NonAtomicMethod):
    """A recipe's bound method. Like its base class, it refuses a call from an atomic function."""

    @override
    def __call__(self, /, *arguments: Any, **options: Any) -> Any:
        runner = self.args[0].runner
        caller = runner.current_caller()
        # Outside of any task, the task that runs the method will be the requester.
        requester = None if caller is runner else caller
        return super().__call__(*arguments, _requester=requester, **options)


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
            return _MethodWithRequester(cast("Callable[..., Any]", method), recipe)

    return cast("M", RequesterBinder())
