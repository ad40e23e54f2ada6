"""
Ephemeral keys, which vanish with their owner: the basis of most recipes.

>>> with Session(value, name="worker-1") as session:
...     session.hold("jobs/backup")
True
>>> value.get("jobs/backup") is None
True
"""

import json
import secrets
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import ceil
from typing import Any, Generic, Self, TypeAlias, TypeVar

from typing_extensions import override

from multipaxos.client.async_methods import AsyncMethods
from multipaxos.client.value import Value
from multipaxos.errors import MultipaxosError
from multipaxos.recipes.lock_rules import Look, Terms
from multipaxos.recipes.renewal import RENEWALS_PER_LEASE, AsyncRenewal, Renewal
from multipaxos.recipes.wishes import Recipe, Rule, Transact, awaiting, blocking, transact
from multipaxos.runtime.clock import boot_seconds
from multipaxos.runtime.forking import tell_after_fork

V = TypeVar("V")


def holder_in(text: str | None) -> str | None:
    """Return the holder's name from a key's *text*, or None if the key is free."""
    if text is None:
        return None
    try:
        match json.loads(text):
            case {"holder": str(name)}:
                return name
    except ValueError:
        pass
    return text


@dataclass(frozen=True, slots=True)
class Hold:
    """A session's claim on *key*, valid while the key contains the unique *text*."""

    key: str
    text: str


class _Session(Recipe[V], Generic[V]):
    """
    Holds keys while it lives, and for up to one lease afterwards.

    Each key's value has the holder's *name* and a random id that is unique to the hold. State: the
    holds, each with its deadline on the local clock.
    """

    def __init__(
        self,
        value: V,
        *,
        name: str = "",
        lease_seconds: float = 10.0,
        clock_rate_error: float = 0.01,
        on_lost: Callable[[str], object] = lambda _key: None,
        clock: Callable[[], float] = boot_seconds,
    ) -> None:
        """
        Start without any keys.

        Held keys become free within *lease_seconds* after this program dies. *on_lost* is called
        with a key shortly before others can take it, or later if the program was paused.
        """
        super().__init__(value)
        self.terms = Terms(lease_seconds=lease_seconds, clock_rate_error=clock_rate_error)
        if not 0 < lease_seconds < float("inf"):
            raise ValueError(f"lease_seconds must be above 0, not {lease_seconds!r}")
        self.name = name
        self._on_lost = on_lost
        self._clock = clock
        self._begin()
        tell_after_fork(self)

    def _begin(self) -> None:
        self.life = secrets.token_hex(8)
        self._until: dict[Hold, float] = {}

    def after_fork(self) -> None:
        """Forget all holds, which belong to the parent."""
        self._begin()

    def holds(self, key: str) -> bool:
        """Return whether *key* is held. A pause can make the answer stale."""
        now = self._clock()
        return any(hold.key == key and now < until for hold, until in tuple(self._until.items()))

    @property
    def _milliseconds(self) -> str:
        return str(ceil(self.terms.lease_seconds * 1000))

    # -- taking ------------------------------------------------------------------------------------

    def taking(self, key: str, *more: tuple[str, ...]) -> Rule[tuple[Hold, Sequence[Any]] | None]:
        """
        Take the ephemeral *key*, and run the commands in *more* in the same transaction.

        Return the hold and their results, or None if the key is not free or the outcome is unknown.
        """
        words = {"holder": self.name, "hold": secrets.token_hex(8)}
        hold = Hold(key, json.dumps(words, ensure_ascii=False))
        asked_at = yield Look()
        taking = ("SET", key, hold.text, "PX", self._milliseconds)
        results = yield from transact({key: None}, taking, *more)
        if results is None:
            return None
        self._until[hold] = asked_at + self.terms.held_seconds
        return hold, results[1:]

    def having(self, key: str) -> Rule[bool]:
        """Take the ephemeral *key*; return whether it is now held."""
        return self.holds(key) or (yield from self.taking(key)) is not None

    # -- keeping -----------------------------------------------------------------------------------

    def renewing(self) -> Rule[None]:
        """Extend all holds by another lease."""
        for hold in tuple(self._until):
            asked_at = yield Look()
            try:
                longer = ("PEXPIRE", hold.key, self._milliseconds)
                renewed = yield Transact((longer,), {hold.key: hold.text})
            except MultipaxosError:
                continue  # The outcome is unknown, so the old deadline applies.
            # It may have been released meanwhile.
            if hold in self._until:
                until = asked_at + self.terms.held_seconds
                self._until[hold] = 0.0 if renewed is None else until

    def tell_lost(self) -> None:
        """Drop the holds that are about to expire, and call *on_lost* for each."""
        in_time = self._clock() + self.terms.held_seconds / RENEWALS_PER_LEASE
        for hold, until in tuple(self._until.items()):
            if until < in_time and self._until.pop(hold, None) is not None:
                self._on_lost(hold.key)

    # -- releasing ---------------------------------------------------------------------------------

    def giving_back(self, hold: Hold, *more: tuple[str, ...]) -> Rule[bool]:
        """Release *hold* and run *more* in the same transaction; return False if it was lost."""
        self._until.pop(hold, None)
        done = yield from transact({hold.key: hold.text}, ("DEL", hold.key), *more)
        return done is not None

    def releasing(self, key: str) -> Rule[bool]:
        """Release *key*; return whether it was held."""
        was_held = False
        for hold in tuple(self._until):
            if hold.key == key:
                was_held |= yield from self.giving_back(hold)
        return was_held

    def releasing_all(self) -> Rule[None]:
        """Release all keys."""
        for hold in tuple(self._until):
            yield from self.giving_back(hold)


class Session(_Session[Value]):
    """
    Holds keys that vanish with this program, and renews them in a background thread.

    A program can be paused for longer than a lease without noticing. The protected resource must
    then reject its work: see the fencing tokens of :class:`~multipaxos.recipes.Lock`.
    """

    _renewals: tuple[Renewal, ...] = ()

    hold = blocking(_Session.having)
    renew = blocking(_Session.renewing)
    release = blocking(_Session.releasing)
    _release_all = blocking(_Session.releasing_all)

    @override
    def after_fork(self) -> None:
        """Forget the parent's holds; restart background renewal if it was running."""
        super().after_fork()
        if self._renewals:
            self.start()

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def start(self) -> None:
        """Start renewing in the background."""
        every_seconds = self.terms.held_seconds / RENEWALS_PER_LEASE
        # Two threads, so that losses are reported on time even while a renewal is blocked.
        self._renewals = (
            Renewal(self.renew, every_seconds=every_seconds),
            Renewal(self.tell_lost, every_seconds=every_seconds / 4),
        )

    def close(self) -> None:
        """Stop renewing, and release all keys."""
        renewals, self._renewals = self._renewals, ()
        for renewal in renewals:
            renewal.stop()
        self._release_all()


class AsyncSession(_Session[AsyncMethods]):
    """:class:`Session` for asyncio."""

    _renewals: tuple[AsyncRenewal, ...] = ()

    hold = awaiting(_Session.having)
    renew = awaiting(_Session.renewing)
    release = awaiting(_Session.releasing)
    _release_all = awaiting(_Session.releasing_all)

    async def _tell_lost(self) -> None:
        self.tell_lost()

    async def __aenter__(self) -> Self:
        self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def start(self) -> None:
        """Start renewing in the background."""
        every_seconds = self.terms.held_seconds / RENEWALS_PER_LEASE
        # Two tasks, so that losses are reported on time even while a renewal is blocked.
        self._renewals = (
            AsyncRenewal(self.renew, every_seconds=every_seconds),
            AsyncRenewal(self._tell_lost, every_seconds=every_seconds / 4),
        )

    async def close(self) -> None:
        """Stop renewing, and release all keys."""
        renewals, self._renewals = self._renewals, ()
        for renewal in renewals:
            await renewal.stop()
        await self._release_all()


AnySession: TypeAlias = Session | AsyncSession
