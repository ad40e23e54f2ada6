"""
Leader election, with a term number that serves as a fencing token.

>>> with Session(value, name="ann") as session, Election(session, key="leader") as term:
...     print("I lead, in term", term)
I lead, in term 1
"""

from typing import Generic, TypeVar

from multipaxos.recipes.groups import OfSession, end_after
from multipaxos.recipes.session import AnySession, AsyncSession, Session, holder_in
from multipaxos.recipes.wishes import Rule, ask, awaiting, blocking

S = TypeVar("S", bound=AnySession)


class _Election(OfSession[S], Generic[S]):
    """
    Lets one of many sessions lead, until it resigns or dies.

    The *term* grows with each new leader. Anything that a leader writes to should refuse a term
    lower than one it has seen, because a paused leader does not know that its lease has expired.
    The session's *on_lost* is called with ``<key>/leader`` shortly before another can take over.

    State: the term, None while this session does not lead.
    """

    def __init__(self, session: S, *, key: str) -> None:
        """Prepare the election at *key*, without becoming a candidate yet."""
        super().__init__(session, key=key)
        self._leader = f"{key}/leader"
        self._candidate = f"{key}/candidates/{session.name or session.life}"
        self._term: int | None = None

    @property
    def term(self) -> int | None:
        """The term in which this session believes that it leads, or None."""
        return self._term if self.session.holds(self._leader) else None

    def campaigning(self, *, timeout_seconds: float | None = None) -> Rule[int | None]:
        """Wait until this session leads; return the term, or None on timeout."""
        give_up_at = yield from end_after(timeout_seconds)
        while self.term is None:
            yield from self.session.having(self._candidate)
            taken = yield from self.session.taking(self._leader, ("INCR", f"{self.key}/term"))
            if taken is not None:
                (self._term,) = taken[1]
            elif not (yield from self._pause(give_up_at)):
                return None
        return self._term

    def resigning(self) -> Rule[None]:
        """Give up both leadership and candidacy."""
        self._term = None
        yield from self.session.releasing(self._leader)
        yield from self.session.releasing(self._candidate)

    def asking_who_leads(self) -> Rule[str | None]:
        """Return the name of the leader, None if there is none."""
        return holder_in((yield from ask("GET", self._leader)))

    def asking_who_stands(self) -> Rule[list[str]]:
        """Return the names of all candidates, including the leader."""
        beginning = f"{self.key}/candidates/"
        keys = yield from self._below()
        return [key.removeprefix(beginning) for key in keys if key.startswith(beginning)]


class Election(_Election[Session]):
    """Lets one of many sessions lead, until it resigns or dies; ``with`` waits until it leads."""

    campaign = blocking(_Election.campaigning)
    resign = blocking(_Election.resigning)
    leader = blocking(_Election.asking_who_leads)
    candidates = blocking(_Election.asking_who_stands)

    def __enter__(self) -> int:
        term = self.campaign()
        assert term is not None, "it waits as long as it takes"
        return term

    def __exit__(self, *_: object) -> None:
        self.resign()


class AsyncElection(_Election[AsyncSession]):
    """:class:`Election` for asyncio."""

    campaign = awaiting(_Election.campaigning)
    resign = awaiting(_Election.resigning)
    leader = awaiting(_Election.asking_who_leads)
    candidates = awaiting(_Election.asking_who_stands)

    async def __aenter__(self) -> int:
        term = await self.campaign()
        assert term is not None, "it waits as long as it takes"
        return term

    async def __aexit__(self, *_: object) -> None:
        await self.resign()
