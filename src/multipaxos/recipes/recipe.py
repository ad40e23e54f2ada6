"""What all recipes have in common: each takes a store or a session, and the same options."""

from collections.abc import Callable
from dataclasses import dataclass
from inspect import iscoroutinefunction, isfunction
from typing import Any, ClassVar, TypeAlias, TypedDict, Unpack
from weakref import WeakValueDictionary

from typing_extensions import override

from multipaxos.client.atomic.run import NotAtomic
from multipaxos.client.calls import as_texts
from multipaxos.client.methods import AsyncMethods, BlockingMethods
from multipaxos.errors import MultipaxosError
from multipaxos.recipes.calls import Call, Runner, is_outage, log
from multipaxos.recipes.crowds import Gate
from multipaxos.recipes.leases import Hold, Leases, OnDoubt, OnLost
from multipaxos.recipes.thread_runner import ThreadRunner
from multipaxos.system.forking import notice_fork

Source: TypeAlias = "BlockingMethods | AsyncMethods | Runner | Recipe"
"""What a recipe is built on: a store or a session. The simulator passes a runner."""


class Options(TypedDict, total=False):
    """
    The options of a session, and of a recipe that is given a store instead.

    *name* is what others see (default: host and process id). *lease_seconds* is how long holds
    outlast their holder (default: 10). *clock_rate_error* is the tolerated error of *clock*'s rate
    (default: 0.01). *on_lost* is called with a key that is no longer held (default: a warning).
    *on_doubt* is called with True when a renewal goes unanswered, and with False when one succeeds.
    """

    name: str | None
    lease_seconds: float | None
    clock_rate_error: float | None
    on_lost: OnLost | None
    on_doubt: OnDoubt | None
    clock: Callable[[], float] | None


@dataclass
class _Awaited:
    """A public coroutine *method*, which an atomic function would call but could not await."""

    method: Callable[..., Any]

    def __get__(self, recipe: object, _: type) -> Callable[..., Any]:
        return self.method if recipe is None else NotAtomic(self.method, recipe)


class Recipe:
    """
    The base class of recipes and sessions.

    *value* is the store. *leases* holds the keys: it is the session's, or the recipe's own. Recipes
    that *share leases* have one among them for equal options, and so one renewal. The calls of
    one that *is paced* take turns; see :mod:`.crowds`.
    """

    is_async: ClassVar = False
    is_paced: ClassVar = True
    shares_leases: ClassVar = False
    leases_type: ClassVar[type[Leases]] = Leases

    @override
    def __init_subclass__(cls) -> None:
        """Let the public coroutines of an asyncio recipe refuse a call from an atomic function."""
        super().__init_subclass__()
        for name, method in [*vars(cls).items()]:
            if isfunction(method) and iscoroutinefunction(method) and not name.startswith("_"):
                setattr(cls, name, _Awaited(method))

    def __init__(
        self,
        value: Source,
        *,
        name: str | None = None,
        lease_seconds: float | None = None,
        clock_rate_error: float | None = None,
        on_lost: OnLost | None = None,
        on_doubt: OnDoubt | None = None,
        clock: Callable[[], float] | None = None,
    ) -> None:
        """Build on the store or session *value*; see :class:`Options` for the rest."""
        options: dict[str, Any] = {
            "name": name,
            "lease_seconds": lease_seconds,
            "clock_rate_error": clock_rate_error,
            "on_doubt": on_doubt,
            "clock": clock,
        }
        given = {option: each for option, each in options.items() if each is not None}
        self.session = value if isinstance(value, Recipe) else None
        if self.session is not None and given:
            raise TypeError(f"{min(given)} belongs to the session: pass it there")
        self.leases: Leases = (
            self.session.leases if self.session else self.leases_type(_runner_of(value), **given)
        )
        warn = _warn_of_async_loss if self.is_async else _warn_of_loss
        self.on_lost: OnLost = on_lost or (self.session.on_lost if self.session else warn)
        self.runner: Any = self.leases.runner
        if self.shares_leases and not (self.session or on_doubt or clock):
            terms = (name, lease_seconds, clock_rate_error)
            self.leases = self.runner.shared(terms, lambda: self.leases)
        self.value = self.runner.store
        if self.runner.is_async != self.is_async:
            own = type(self).__name__
            other = own.removeprefix("Async") if self.is_async else f"Async{own}"
            kind = "blocks" if self.is_async else "is for asyncio"
            raise TypeError(f"this store {kind}: use {other} instead of {own}")

    @property
    def name(self) -> str:
        """The name that others see."""
        return self.leases.name

    @property
    def is_in_doubt(self) -> bool:
        """Whether the last renewal went unanswered, so that what is held may soon be lost."""
        return self.leases.is_in_doubt

    def _call(self, timeout_seconds: float | None = None) -> Call:
        notice_fork()
        gate = self.runner.calls if self.is_paced else Gate(1, self.runner.signal)
        return Call(self.runner, gate, timeout_seconds)

    async def _hold_key(
        self, key: str, *, is_kept: bool, on_lost: OnLost | None, call: Call
    ) -> Hold | None:
        """Take *key* if it is free, or renew it if it is held; return the hold, if any."""
        hold = self.leases.find(key)
        if hold is not None and not (hold.is_kept or self.leases.keeps_all):
            await self.leases.renew([hold], call)
        if self.leases.is_held(hold):
            return hold
        if lost := self.leases.pop_lost(key):
            await self.leases.release_now([lost], call)
        hold = self.leases.new_hold(key, is_kept=is_kept, on_lost=on_lost)
        await self.leases.take(hold, {key: None}, call=call)
        return self.leases.find(key)

    async def _release_key(self, key: str, call: Call) -> bool:
        """Release *key*; return whether it was held."""
        hold = self.leases.find(key) or self.leases.pop_lost(key)
        return hold is not None and await self.leases.release(hold, call=call)


class KeyedRecipe(Recipe):
    """A recipe whose keys all start with *key*."""

    def __init__(self, session: Source, *, key: str, **options: Unpack[Options]) -> None:
        """Build on a store or a *session*; nothing is written yet."""
        super().__init__(session, **options)
        (self.key,) = as_texts([key])
        if not isinstance(self.key, str):
            raise TypeError(f"key must be a text, not {key!r}")

    def _poll(self, seconds: float | None) -> "_Poll":
        return _Poll(self._call(seconds), self.key, waits=(seconds or 0) > 0)


@dataclass
class _Poll:
    """
    The block of a *call* for *key*. If the call *waits*, an outage ends the block without an error.

    A loop of such calls thus outlasts the outage. A single attempt raises instead.
    """

    call: Call
    key: str
    waits: bool

    def __enter__(self) -> Call:
        return self.call

    def __exit__(self, _kind: object, error: object, _trace: object) -> bool:
        self.call.__exit__()
        is_outlasted = self.waits and isinstance(error, MultipaxosError) and is_outage(error)
        if is_outlasted:
            log.warning("the wait for %r has ended without an answer: %s", self.key, error)
        return is_outlasted


def _warn_of_loss(key: str) -> None:
    log.warning("the hold on %r is lost: it was not renewed in time, or was deleted", key)


def _warn_of_async_loss(key: str) -> None:
    log.warning(
        "the hold on %r is lost: it was not renewed in time, or was deleted. If some code has "
        "blocked the event loop, run that code with asyncio.to_thread",
        key,
    )


_runners: WeakValueDictionary[int, Runner] = WeakValueDictionary()
"""The runner of each store, by the store's identity."""


def _runner_of(store: object) -> Runner:
    if isinstance(store, Runner):
        return store
    if not hasattr(store, "execute"):
        raise TypeError(f"a recipe needs a connected store or a session, not {store!r}")
    kind: type[Runner] = ThreadRunner
    if iscoroutinefunction(store.execute):
        from multipaxos.recipes.async_runner import AsyncRunner  # noqa: PLC0415 - imports asyncio

        kind = AsyncRunner
    return _runners.get(id(store)) or _runners.setdefault(id(store), kind(store))
