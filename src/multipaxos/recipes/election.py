"""
Leader election, with a term that serves as a fencing token.

>>> election = Election(store, key="scheduler", name="ann")
>>> with election as term:
...     election.leader(), election.term == term
('ann', True)

The leader holds ``<key>/leader``, and each candidate ``<key>/candidates/<name>``.
"""
# ruff: noqa: SLF001 - the public classes wrap the private steps of their base

from functools import partial

from typing_extensions import override

from multipaxos.recipes.leases import Hold, holder_in
from multipaxos.recipes.line import Blocked, Line
from multipaxos.recipes.ownership import Fenced, with_asker
from multipaxos.recipes.recipe import awaiting, blocking
from multipaxos.recipes.steps import Deadline, Steps, execute, names_under, offer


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

    def _campaign(
        self, *, timeout_seconds: float | None = None, _asker: object = None
    ) -> Steps[int | None]:
        """
        Wait up to *timeout_seconds* to lead; return the term, or None.

        A caller that leads already starts a new lease, so it can call this in a loop.
        """
        hold = yield from self._poll(partial(self._acquire_or_renew, asker=_asker), timeout_seconds)
        return None if hold is None else hold.token

    def _resign(self) -> Steps[None]:
        """Give up both leadership and candidacy."""
        return self._withdraw(is_exit=False)

    def _exit(self, *_: object) -> Steps[None]:
        return self._withdraw(is_exit=True)

    def _leader(self) -> Steps[str | None]:
        """Return the name of the leader; None if there is none."""
        _, text = yield from execute("GET", f"{self.key}/leader")
        name: str | None = holder_in(text)
        return text if name is None else name

    def _candidates(self) -> Steps[list[str]]:
        """Return the names of all candidates, including the leader."""
        return names_under(f"{self.key}/candidates/")

    @property
    def _candidate_key(self) -> str:
        own_id = self.leases.id if self.session else self._id
        return f"{self.key}/candidates/{self.leases.given_name or own_id}"

    def _stand(self, deadline: Deadline) -> Steps[None]:
        """Be listed as a candidate, for as long as this call waits."""
        hold = yield from offer(
            self._hold_key(self._candidate_key, is_kept=True, on_lost=None, deadline=deadline)
        )
        if hold is not None:
            super()._keep(hold)

    def _keep_candidacy(self, *, is_kept: bool) -> None:
        hold = self.leases.find(self._candidate_key)
        if hold is not None:
            hold.is_kept = is_kept

    def _withdraw(self, *, is_exit: bool) -> Steps[None]:
        try:
            yield from self._give_back(self._current(), is_exit=is_exit)
        finally:
            self._keep_candidacy(is_kept=False)
        yield from self._release_key(self._candidate_key)

    @override
    def _keep(self, hold: Hold) -> None:
        self._keep_candidacy(is_kept=True)
        super()._keep(hold)

    @override
    def _renew_own(self, hold: Hold, deadline: Deadline) -> Steps[None]:
        candidacy = self.leases.find(self._candidate_key)
        return self.leases.renew([hold] if candidacy is None else [hold, candidacy], deadline)

    @override
    def _wait_in_line(self, deadline: Deadline) -> Steps[Hold | None]:
        line = Line(self.leases, self.key, partial(self._attempt, deadline), deadline)
        try:
            return (yield from line.wait(partial(self._stand, deadline)))
        finally:
            self._keep_candidacy(is_kept=any(hold.is_kept for hold in self._owners.copy()))

    @override
    def _attempt(self, deadline: Deadline, ticket: Hold | None) -> Steps[Hold | Blocked]:
        leader_key, term_key = f"{self.key}/leader", f"{self.key}/term"
        link, (leader, term) = yield from execute("MGET", leader_key, term_key, deadline=deadline)
        if leader is not None:
            return Blocked(link, {leader_key: leader})
        hold = self.leases.new_hold(leader_key, is_kept=False, on_lost=self.on_lost)
        watched, above = {leader_key: None, term_key: term}, int(term or 0)
        # An older library counts terms in a key. If that exists, it gets a lower bound at first.
        counting = [("SET", term_key, str(max(link, above) + 1))] if term else []
        found = yield from self._take(
            hold, watched, *counting, above=above, ticket=ticket, deadline=deadline
        )
        hold.release += (("SET", term_key, str(max(hold.token, link + 1)), "XX"),)
        return found


class Election(BaseElection):
    """
    Lets one of many candidates lead; ``with`` waits until this one does, and gives its term.

    Anything that a leader writes to should refuse a term lower than one it has seen, because a
    paused leader does not know that its lease has ended.
    """

    campaign = blocking(BaseElection._campaign)
    resign = blocking(BaseElection._resign)
    leader = blocking(BaseElection._leader)
    candidates = blocking(BaseElection._candidates)
    __enter__ = blocking(BaseElection._enter)
    __exit__ = blocking(BaseElection._exit)


class AsyncElection(BaseElection):
    """:class:`Election` for asyncio."""

    is_async = True
    campaign = with_asker(awaiting(BaseElection._campaign))
    resign = awaiting(BaseElection._resign)
    leader = awaiting(BaseElection._leader)
    candidates = awaiting(BaseElection._candidates)
    __aenter__ = awaiting(BaseElection._enter)
    __aexit__ = awaiting(BaseElection._exit)
