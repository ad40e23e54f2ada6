"""
Leader election, with a term that serves as a fencing token.

>>> election = Election(store, key="scheduler", name="ann")
>>> with election as term:
...     election.leader(), election.term == term
('ann', True)

The leader holds ``<key>/leader``, and each candidate ``<key>/candidates/<name>``.
"""
# ruff: noqa: SLF001 - the public classes take the private coroutines of their base

from typing_extensions import override

from multipaxos.client.shell import blocking
from multipaxos.recipes.calls import Call, offer
from multipaxos.recipes.leases import Hold
from multipaxos.recipes.line import Blocked, Line
from multipaxos.recipes.lock_record import holder_in
from multipaxos.recipes.ownership import Fenced, with_asker


class BaseElection(Fenced):
    """Lets one of many candidates lead, until it resigns or dies."""

    @override
    def after_fork(self) -> None:
        super().after_fork()
        self._id = self.runner.new_id()

    @property
    def term(self) -> int | None:
        """The term in which this candidate believes that it leads, or None."""
        hold = self._current()
        return hold.token if hold and self.leases.is_held(hold) else None

    @property
    def _candidate_key(self) -> str:
        own_id = self.leases.id if self.session else self._id
        return f"{self.key}/candidates/{self.leases.given_name or own_id}"

    async def _stand(self, call: Call) -> None:
        """Be listed as a candidate, for as long as this call waits."""
        hold = await offer(
            self._hold_key(self._candidate_key, is_kept=True, on_lost=None, call=call)
        )
        if hold is not None:
            super()._keep(hold)

    def _keep_candidacy(self, *, is_kept: bool) -> None:
        hold = self.leases.find(self._candidate_key)
        if hold is not None:
            hold.is_kept = is_kept

    async def _withdraw(self, *, is_exit: bool) -> None:
        with self._call() as call:
            try:
                await self._give_back(self._current(), call, is_exit=is_exit)
            finally:
                self._keep_candidacy(is_kept=False)
            await self._release_key(self._candidate_key, call)

    @override
    def _keep(self, hold: Hold) -> None:
        self._keep_candidacy(is_kept=True)
        super()._keep(hold)

    @override
    async def _renew_own(self, hold: Hold, call: Call) -> None:
        candidacy = self.leases.find(self._candidate_key)
        await self.leases.renew([hold] if candidacy is None else [hold, candidacy], call)

    @override
    async def _wait_in_line(self, call: Call) -> Hold | None:
        try:
            return await Line(self.leases, self.key, self._attempt, call).wait(self._stand)
        finally:
            self._keep_candidacy(is_kept=any(hold.is_kept for hold in self._owners.copy()))

    @override
    async def _attempt(self, call: Call, ticket: Hold | None) -> Hold | Blocked:
        leader_key, term_key = f"{self.key}/leader", f"{self.key}/term"
        link, (leader, term) = await call.execute("MGET", leader_key, term_key)
        if leader is not None:
            return Blocked(link, {leader_key: leader})
        hold = self.leases.new_hold(leader_key, is_kept=False, on_lost=self.on_lost)
        watched, above = {leader_key: None, term_key: term}, int(term or 0)
        # An older library counts terms in a key. If that exists, it gets a lower bound at first.
        counting = [("SET", term_key, str(max(link, above) + 1))] if term else []
        reply = await self.leases.take(
            hold, watched, *counting, above=above, ticket=ticket, call=call
        )
        hold.release += (("SET", term_key, str(max(hold.token, link + 1)), "XX"),)
        return hold if reply else Blocked()


class AsyncElection(BaseElection):
    """:class:`Election` for asyncio."""

    is_async = True
    __aenter__ = BaseElection._enter

    @with_asker
    async def campaign(
        self, *, timeout_seconds: float | None = None, _asker: object = None
    ) -> int | None:
        """
        Wait up to *timeout_seconds* to lead; return the term, or None.

        A caller that leads already starts a new lease, so it can call this in a loop.
        """
        hold = None
        with self._poll(timeout_seconds) as call:
            hold = await self._acquire_or_renew(call, asker=_asker)
        return None if hold is None else hold.token

    async def resign(self) -> None:
        """Give up both leadership and candidacy."""
        await self._withdraw(is_exit=False)

    async def leader(self) -> str | None:
        """Return the name of the leader; None if there is none."""
        with self._call() as call:
            _, text = await call.execute("GET", f"{self.key}/leader")
        name = holder_in(text)
        return text if name is None else name

    async def candidates(self) -> list[str]:
        """Return the names of all candidates, including the leader."""
        with self._call() as call:
            return await call.names_under(f"{self.key}/candidates/")

    async def __aexit__(self, *_: object) -> None:
        await self._withdraw(is_exit=True)


class Election(BaseElection):
    """
    Lets one of many candidates lead; ``with`` waits until this one does, and gives its term.

    Anything that a leader writes to should refuse a term lower than one it has seen, because a
    paused leader does not know that its lease has ended.
    """

    campaign = blocking(AsyncElection.campaign)
    resign = blocking(AsyncElection.resign)
    leader = blocking(AsyncElection.leader)
    candidates = blocking(AsyncElection.candidates)
    __enter__ = blocking(BaseElection._enter)
    __exit__ = blocking(AsyncElection.__aexit__)
