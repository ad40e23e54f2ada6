"""
The base class and the common options of the coordination recipes, such as locks and queues.

A recipe is built on a store, or on a session, which renews the leases of several recipes together.

A recipe's keys are gone one lease after its last user, except for queue items, counters, open
barriers, periods and a schedule's last run.
"""

from collections.abc import Callable
from dataclasses import dataclass
from inspect import iscoroutinefunction, isfunction
from typing import Any, ClassVar, TypeAlias, TypedDict, Unpack
from weakref import WeakValueDictionary

from typing_extensions import override

from multipaxos.client.calls import to_strings
from multipaxos.errors import MultipaxosError
from multipaxos.objects.atomic.attempt import NonAtomicMethod
from multipaxos.objects.key_owners import register_recipe
from multipaxos.objects.store_protocol import is_async_store
from multipaxos.recipes.execution.callbacks import Callback
from multipaxos.recipes.execution.calls import RecipeCall, RecipeRunner, is_outage, log
from multipaxos.recipes.execution.limiter import ConcurrencyLimiter
from multipaxos.recipes.execution.store_protocol import RecipeStore
from multipaxos.recipes.execution.thread_runner import ThreadRunner
from multipaxos.recipes.leasing.leases import HeldLease, LeaseSet, OnLost, OnRenewalInDoubt
from multipaxos.system.forking import check_for_fork

StoreOrSession: TypeAlias = "RecipeStore | RecipeRunner | Recipe"
"""
What a recipe is built on: a store or a session. The simulator instead passes a runner, which
provides a store's recipes with clocks, events and background jobs.
"""


class RecipeOptions(TypedDict, total=False):
    """
    The options of a session, and of a recipe that is given a store instead.

    *name* identifies the holder to others (default: host and process id). *lease_seconds* is how
    long a key outlives its holder (default: 10). *clock_rate_error* is the tolerated error of
    *clock*'s rate (default: 0.084); the servers' clock is allowed as much, and at least the
    default. *on_lost* is called with a key that is no longer held (default: a warning). *on_doubt*
    is called with True when a renewal goes unanswered, and with False when a renewal succeeds.
    Under asyncio, both callbacks may be coroutine functions.
    """

    name: str | None
    lease_seconds: float | None
    clock_rate_error: float | None
    on_lost: OnLost | None
    on_doubt: OnRenewalInDoubt | None
    clock: Callable[[], float] | None


@dataclass
class _NonAtomicDescriptor:
    """Refuses calls of *method* in an atomic function (a transaction), which could not await it."""

    method: Callable[..., Any]

    def __get__(self, recipe: object, _: type) -> Callable[..., Any]:
        return self.method if recipe is None else NonAtomicMethod(self.method, recipe)


class Recipe:
    """
    The base class of recipes and sessions.

    *leases* is the session's set of leases, or the recipe's own set.
    """

    is_async: ClassVar = False
    is_paced: ClassVar = True
    """Whether its calls count against the store's limit on concurrent calls."""
    shares_leases: ClassVar = False
    """Whether recipes with equal options share one lease set, and so one renewal request."""
    leases_type: ClassVar[type[LeaseSet]] = LeaseSet

    @override
    def __init_subclass__(cls) -> None:
        """Let the public coroutines of an asyncio recipe refuse a call from an atomic function."""
        super().__init_subclass__()
        for name, method in [*vars(cls).items()]:
            if isfunction(method) and iscoroutinefunction(method) and not name.startswith("_"):
                setattr(cls, name, _NonAtomicDescriptor(method))

    def __init__(
        self,
        store: StoreOrSession,
        *,
        name: str | None = None,
        lease_seconds: float | None = None,
        clock_rate_error: float | None = None,
        on_lost: OnLost | None = None,
        on_doubt: OnRenewalInDoubt | None = None,
        clock: Callable[[], float] | None = None,
    ) -> None:
        """Build on a *store* or a session; see :class:`RecipeOptions` for the rest."""
        options: dict[str, Any] = {
            "name": name,
            "lease_seconds": lease_seconds,
            "clock_rate_error": clock_rate_error,
            "on_doubt": on_doubt,
            "clock": clock,
        }
        explicit_options = {
            option: setting for option, setting in options.items() if setting is not None
        }
        self.session = store if isinstance(store, Recipe) else None
        if self.session is not None and explicit_options:
            raise TypeError(f"{min(explicit_options)} belongs to the session: pass it there")
        self.runner: Any = store.runner if isinstance(store, Recipe) else _get_runner(store)
        self.store: Any = self.runner.store
        """The store that the program has given, with all its methods."""
        self._check_kind_of_store()
        if on_doubt is not None:
            explicit_options["on_doubt"] = Callback(on_doubt, self.runner, role="on_doubt")
        self.leases: LeaseSet
        self.on_lost: OnLost
        if self.session:
            self.leases = self.session.leases
            self.on_lost = self.session.on_lost
        else:
            self.leases = self.leases_type(self.runner, **explicit_options)
            self.on_lost = _warn_of_async_loss if self.is_async else _warn_of_loss
        if on_lost is not None:
            self.on_lost = Callback(on_lost, self.runner, role="on_lost")
        if self.shares_leases and not (self.session or on_doubt or clock):
            sharing_key = (name, lease_seconds, clock_rate_error)
            self.leases = self.runner.shared_object(sharing_key, lambda: self.leases)

    @property
    def _store(self) -> RecipeStore:
        """:attr:`store`, as far as recipes may use it."""
        return self.store  # type: ignore[no-any-return]

    def _check_kind_of_store(self) -> None:
        if self.runner.is_async == self.is_async:
            return
        class_name = type(self).__name__
        if self.is_async:
            counterpart_name = class_name.removeprefix("Async")
            store_description = "blocks"
        else:
            counterpart_name = f"Async{class_name}"
            store_description = "is for asyncio"
        raise TypeError(
            f"this store {store_description}: use {counterpart_name} instead of {class_name}"
        )

    @property
    def name(self) -> str:
        """The name that others see."""
        return self.leases.name

    @property
    def is_in_doubt(self) -> bool:
        """Whether the last renewal went unanswered, so that what is held may soon be lost."""
        return self.leases.is_in_doubt

    def _new_call(self, timeout_seconds: float | None = None) -> RecipeCall:
        check_for_fork()
        if self.is_paced:
            limiter = self.runner.call_limiter
        else:
            # A private limiter never makes the call wait.
            limiter = ConcurrencyLimiter(1, self.runner.new_event)
        return RecipeCall(self.runner, limiter, timeout_seconds)

    async def _acquire_or_renew_key(
        self, key: str, *, auto_renews: bool, on_lost: OnLost | None, call: RecipeCall
    ) -> HeldLease | None:
        """Acquire *key* if it is free, or renew it if we hold it. Return the lease, if any."""
        lease = self.leases.find(key)
        if lease is not None and not (lease.auto_renews or self.leases.auto_renews_all):
            await self.leases.renew([lease], call)
        if self.leases.is_held(lease):
            return lease
        if lost := self.leases.pop_lost(key):
            await self.leases.release_now([lost], call)
        lease = self.leases.new_lease(key, auto_renews=auto_renews, on_lost=on_lost)
        await self.leases.acquire(lease, {key: None}, call=call)  # Only if the key is absent.
        return self.leases.find(key)

    async def _release_key(self, key: str, call: RecipeCall) -> bool:
        """Release *key*; return whether it was held."""
        lease = self.leases.find(key) or self.leases.pop_lost(key)
        return lease is not None and await self.leases.release(lease, call=call)


class KeyedRecipe(Recipe):
    """A recipe whose keys all start with *key*."""

    key_separators: ClassVar = "#/"
    """The characters that follow *key* in the recipe's other keys."""

    def __init__(
        self, store: StoreOrSession, *, key: str, **options: Unpack[RecipeOptions]
    ) -> None:
        """Build on a *store* or a session; nothing is written yet."""
        super().__init__(store, **options)
        (self.key,) = to_strings([key])
        if not isinstance(self.key, str):
            raise TypeError(f"key must be a string, not {key!r}")
        kind = type(self).__name__
        self._registration = register_recipe(self._store, kind, self.key, self.key_separators)

    def _outage_tolerant_call(self, seconds: float | None) -> "_OutageTolerantCall":
        call = self._new_call(seconds)
        has_timeout = (seconds or 0) > 0
        return _OutageTolerantCall(call, self.key, has_timeout=has_timeout)


@dataclass
class _OutageTolerantCall:
    """
    A context manager for a *call* on *key*, which suppresses outage errors if it *has_timeout*.

    A loop of such calls thus survives an outage. A single attempt (timeout 0) raises instead.
    """

    call: RecipeCall
    key: str
    has_timeout: bool

    def __enter__(self) -> RecipeCall:
        return self.call

    def __exit__(self, _kind: object, error: object, _trace: object) -> bool:
        self.call.__exit__()
        is_suppressed = self.has_timeout and isinstance(error, MultipaxosError) and is_outage(error)
        if is_suppressed:
            log.warning("the wait for %r has ended without an answer: %s", self.key, error)
        return is_suppressed


def _warn_of_loss(key: str) -> None:
    log.warning("the lease on %r is lost: it was not renewed in time, or was deleted", key)


def _warn_of_async_loss(key: str) -> None:
    log.warning(
        "the lease on %r is lost: it was not renewed in time, or was deleted. If some code has "
        "blocked the event loop, run that code with asyncio.to_thread",
        key,
    )


_runners: WeakValueDictionary[int, RecipeRunner] = WeakValueDictionary()
"""The runner of each store, by the store's identity."""


def _get_runner(store: RecipeStore | RecipeRunner) -> RecipeRunner:
    if isinstance(store, RecipeRunner):
        return store
    if not hasattr(store, "execute"):
        raise TypeError(f"a recipe needs a connected store or a session, not {store!r}")
    runner_type: type[RecipeRunner] = ThreadRunner
    if is_async_store(store):
        from multipaxos.recipes.execution.async_runner import AsyncRunner  # noqa: PLC0415 - imports asyncio

        runner_type = AsyncRunner
    return _runners.get(id(store)) or _runners.setdefault(id(store), runner_type(store))
