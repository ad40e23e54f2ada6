"""
Group membership, semaphores and barriers, built on sessions.

>>> with Session(value, name="ann") as session:
...     party = Party(session, key="chat")
...     party.join()
...     party.members()
True
['ann']
"""

from typing import Generic, TypeVar

from multipaxos.machines.patterns import literal
from multipaxos.recipes.lock_rules import Look, Sleep
from multipaxos.recipes.session import AnySession, AsyncSession, Hold, Session
from multipaxos.recipes.wishes import Recipe, Rule, ask, awaiting, blocking

S = TypeVar("S", bound=AnySession)

LOOKS_PER_LEASE = 8
"""Polls per lease while waiting."""


class OfSession(Recipe[object], Generic[S]):
    """A recipe that belongs to a *session* and uses the keys under *key*."""

    def __init__(self, session: S, *, key: str) -> None:
        """Store *session* and *key*; nothing is written yet."""
        super().__init__(session.value)
        self.session: S = session
        self.key = key

    def _below(self) -> Rule[list[str]]:
        """Return the keys that start with ``<key>/``."""
        return sorted((yield from ask("KEYS", f"{literal(self.key)}/*")) or ())

    def _pause(self, give_up_at: float) -> Rule[bool]:
        """Sleep for one polling interval; return False instead if the deadline has passed."""
        now = yield Look()
        if now >= give_up_at:
            return False
        seconds = self.session.terms.lease_seconds / LOOKS_PER_LEASE
        yield Sleep(min(seconds, give_up_at - now))
        return True


def end_after(timeout_seconds: float | None) -> Rule[float]:
    """Return the deadline *timeout_seconds* from now; None gives infinity."""
    now = yield Look()
    return float("inf") if timeout_seconds is None else now + timeout_seconds


class _Party(OfSession[S], Generic[S]):
    """Tracks a group's members. Each stays a member as long as its session lives."""

    def joining(self) -> Rule[bool]:
        """Join the group; return False if another member has the same name."""
        return (yield from self.session.having(f"{self.key}/{self.session.name}"))

    def leaving(self) -> Rule[bool]:
        """Leave the group; return whether this session was a member."""
        return (yield from self.session.releasing(f"{self.key}/{self.session.name}"))

    def counting(self) -> Rule[list[str]]:
        """Return the names of all members."""
        keys = yield from self._below()
        return [key.removeprefix(f"{self.key}/") for key in keys]


class Party(_Party[Session]):
    """Tracks a group's members. Each stays a member as long as its session lives."""

    join = blocking(_Party.joining)
    leave = blocking(_Party.leaving)
    members = blocking(_Party.counting)


class AsyncParty(_Party[AsyncSession]):
    """:class:`Party` for asyncio."""

    join = awaiting(_Party.joining)
    leave = awaiting(_Party.leaving)
    members = awaiting(_Party.counting)


class _Semaphore(OfSession[S], Generic[S]):
    """
    Admits a limited number of holders at a time.

    Each permit is a key. State: the permits that this object holds, newest last.
    """

    def __init__(self, session: S, *, key: str, permits: int) -> None:
        """Start without a permit. All competitors must use the same number of *permits*."""
        super().__init__(session, key=key)
        if permits < 1:
            raise ValueError(f"permits must be at least 1, not {permits!r}")
        self.permits = permits
        self._taken: list[Hold] = []

    def acquiring(self, *, timeout_seconds: float | None = None) -> Rule[bool]:
        """Wait for a free permit and take it; return False on timeout."""
        give_up_at = yield from end_after(timeout_seconds)
        while True:
            for number in range(self.permits):
                key = f"{self.key}/{number}"
                # Another part of this program may have the permit, in the same session.
                taken = yield from self.session.taking(key)
                if taken is not None:
                    self._taken.append(taken[0])
                    return True
            if not (yield from self._pause(give_up_at)):
                return False

    def releasing(self) -> Rule[bool]:
        """Release the newest permit; return False if it was lost or none is held."""
        return bool(self._taken) and (yield from self.session.giving_back(self._taken.pop()))


class Semaphore(_Semaphore[Session]):
    """Admits a limited number of holders at a time."""

    acquire = blocking(_Semaphore.acquiring)
    release = blocking(_Semaphore.releasing)

    def __enter__(self) -> None:
        self.acquire()

    def __exit__(self, *_: object) -> None:
        self.release()


class AsyncSemaphore(_Semaphore[AsyncSession]):
    """:class:`Semaphore` for asyncio."""

    acquire = awaiting(_Semaphore.acquiring)
    release = awaiting(_Semaphore.releasing)

    async def __aenter__(self) -> None:
        await self.acquire()

    async def __aexit__(self, *_: object) -> None:
        await self.release()


class _Barrier(OfSession[S], Generic[S]):
    """Blocks until enough parties have arrived. A barrier can be used only once."""

    def __init__(self, session: S, *, key: str, parties: int) -> None:
        """Create a barrier for *parties* participants, including this one."""
        super().__init__(session, key=key)
        if parties < 1:
            raise ValueError(f"parties must be at least 1, not {parties!r}")
        self.parties = parties

    def waiting(self, *, timeout_seconds: float | None = None) -> Rule[bool]:
        """Wait for the others; return False on timeout. Parties that die meanwhile do not count."""
        give_up_at = yield from end_after(timeout_seconds)
        mine = f"{self.key}/{self.session.life}"
        while (yield from ask("GET", self.key)) is None:
            yield from self.session.having(mine)
            if len((yield from self._below())) >= self.parties:
                yield from ask("SET", self.key, "open")
            elif not (yield from self._pause(give_up_at)):
                yield from self.session.releasing(mine)
                return False
        yield from self.session.releasing(mine)
        return True


class Barrier(_Barrier[Session]):
    """Blocks until enough parties have arrived. A barrier can be used only once."""

    wait = blocking(_Barrier.waiting)


class AsyncBarrier(_Barrier[AsyncSession]):
    """:class:`Barrier` for asyncio."""

    wait = awaiting(_Barrier.waiting)
