"""
Some requests are evaluated by their proposer, and the chain holds only their effects.

A script is such a request. It waits in the queue like any update, and is forwarded like one. When a
server forms a link, it evaluates the request on the state and at the time that this link will meet,
and puts its effects first. A value is only ever chosen for the link that it was proposed for, and
an early one only behind the links that it names. So if this link is chosen, the evaluation has seen
just what it would have seen in it (Linearizable, I11). If another is chosen, the request is still
queued, and the next proposer evaluates it.

The proposer also decides the requests that watch keys: see :mod:`multipaxos.chain.watches`.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import cache, partial
from itertools import filterfalse, islice, takewhile
from operator import attrgetter
from typing import Any, NamedTuple, Protocol, TypeAlias, TypeVar

from typing_extensions import override

from multipaxos.chain.ledger import Effect, apply_link, outcome_so_far
from multipaxos.chain.links import (
    Link,
    RequestID,
    Snapshot,
    Update,
    Updates,
    keep_charter,
    updates_in,
)
from multipaxos.chain.proxy_sessions import (
    NO_SESSIONS,
    OF_PROXY,
    SESSIONS_MAX,
    size_of,
)
from multipaxos.chain.request_queue import RequestQueue
from multipaxos.chain.switches import with_tried_switch
from multipaxos.chain.watches import IsUnwritten, WriteHistory, with_verdicts
from multipaxos.machines.execution.applying import Application
from multipaxos.machines.pieces import Measured
from multipaxos.machines.requests import (
    is_evaluated,
    needs_link,
    needs_proposer,
    tells_time,
    watched_by,
)
from multipaxos.machines.state_machine import Command, Result

T = TypeVar("T")
Work: TypeAlias = Callable[[], Effect]

_command_of = attrgetter("command")

EVALUATED_MAX = 128
"""The most requests that are evaluated for one link."""


class Evaluated(NamedTuple):
    """What the proposer has made of a *request*."""

    request: Update
    effects: Command
    """What takes its place in the link."""
    result: Result
    """The result that the effects will have, unless a limit of the chain refuses them."""
    application: Application | None = None
    """What the effects do to the state, if the proposer knows that already."""
    time: int | None = None
    """Set if it was evaluated at an earlier time than its link's. The link must then have this."""


class Evaluator(Protocol):
    """Evaluates requests. How to do that is no part of the protocol, so the server provides it."""

    def evaluate(
        self, requests: Sequence[Update], before: Snapshot, time: int, is_unwritten: IsUnwritten
    ) -> list[Evaluated]:
        """
        Evaluate some of *requests*, one after the other. Only the last may lack its application.

        One that watches keys must be the first, because *is_unwritten* covers only earlier links.
        One with a time of its own must be the only one.
        """

    @property
    def is_busy(self) -> bool:
        """Whether an evaluation goes on between events, at a time that has passed by now."""

    def prepare(self, request: Command) -> None:
        """Read a long *request* ahead of its evaluation. Any thread may do so."""

    def is_held(self, update: Update) -> bool:
        """Tell whether *update* must wait for an evaluation. ``propose_next`` follows that."""

    def note_held(self, request_ids: Sequence[RequestID]) -> None:
        """Learn that these queued updates wait for a slow script, here or at the leader."""


class Background(Protocol):
    """Applies links that take long. The protocol has no clock or thread, so the server does."""

    def attempt(self, work: Callable[[], T], updates: Iterable[Update]) -> T | None:
        """Return the result of *work*, which applies *updates*; None if that takes long."""

    def begin(self, work: Work, event: Callable[[Work], None]) -> None:
        """Do *work*; then run *event* with a function that returns or raises what it did."""


class Evaluation(RequestQueue):
    """Replaces the requests in a link by their effects, if this server has an *evaluator*."""

    evaluator: Evaluator | None = None
    background: Background | None = None
    write_history: WriteHistory | None = None
    """Provided by a server that has clients. Any other aborts all transactions that watch keys."""

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._foreseen_links: dict[int, tuple[Snapshot, Link, Work]] = {}
        """
        By number: the snapshot before a link, that link, and a function that returns its effect.

        That spares the proposer from applying again what it has evaluated.
        """

    @override
    def waiting_updates(self) -> Iterable[Update]:
        waiting = super().waiting_updates()
        return waiting if self.evaluator is None else filterfalse(self.evaluator.is_held, waiting)

    @override
    def updates_held(self, request_ids: Sequence[RequestID]) -> None:
        if self.evaluator is not None:
            self.evaluator.note_held(request_ids)

    def takes_link(self, read: Command) -> bool:
        """Tell whether even a master must put *read* into a link, which records its time."""
        # The read would otherwise show a later time than an evaluation that takes effect after it.
        is_evaluating = self.evaluator is not None and self.evaluator.is_busy
        return needs_link(read) or (is_evaluating and tells_time(self.machine, read))

    def evaluated(self, link: Link | None, after: Sequence[Link] = ()) -> Link | None:
        """Return *link* as it is proposed *after* those in flight; None if nothing is left."""
        if not isinstance(link, Updates):
            return link
        may_convert = not (self.newest_machine.is_built_in or keep_charter(link.updates))
        may_convert = may_convert and self.machine.version < self.newest_machine.version
        if not (may_convert or needs_evaluation(link.updates)):
            return link
        effects = self._effects_at_once(after)
        if effects is None:
            return None
        before, number = (
            effects[-1].snapshot if effects else self.snapshot,
            self.instance + len(after),
        )
        if may_convert:
            tried = with_tried_switch(link.updates, before, self.newest_machine)
            return replace(link, updates=tuple(tried))
        is_unwritten = partial(self.is_unwritten, effects)
        known = list[Any]()
        if self.evaluator is not None and any(is_evaluated(one.command) for one in link.updates):
            link, known = self._with_effects(self.evaluator, link, before, number, is_unwritten)
        link = replace(link, updates=tuple(with_verdicts(link.updates, is_unwritten, self.machine)))
        self._foresee(before, number, link, known)
        return link if link.updates else None

    def backdate_proposal(self, number: int, microseconds: int) -> None:
        """Note that link *number* records less time than has passed. Does nothing by default."""

    def is_unwritten(self, in_flight: Sequence[Effect], link: int, names: Sequence[str]) -> bool:
        """Tell whether no key in *names* was written after *link*, nor by a link *in_flight*."""
        history = self.write_history
        if history is None or max(map(history.last_written, names)) > link:
            return False
        # The server that was asked may have learned some of those links before this one.
        later = in_flight[max(0, link + 1 - self.instance) :]
        return all(one.written is not None and one.written.isdisjoint(names) for one in later)

    def _with_effects(
        self,
        evaluator: Evaluator,
        link: Updates,
        before: Snapshot,
        number: int,
        is_unwritten: IsUnwritten,
    ) -> tuple[Updates, list[Any]]:
        """Return *link* with the effects of evaluated requests first, and their applications."""
        if watched_by(self.machine, link.updates[0].command):
            # Effects that always went first could keep this request out of every link.
            rest = (one for one in link.updates if not is_evaluated(one.command))
            return replace(link, updates=tuple(rest)), []
        updates = {update.request_id: update for update in link.updates}
        if len(updates) == 1:
            # Evaluated requests share a link even without batching.
            waiting = (one for one in self.waiting_updates() if is_evaluated(one.command))
            updates |= {one.request_id: one for one in islice(waiting, EVALUATED_MAX)}
        requests, others = self._to_be_evaluated(updates.values(), before)
        time = before.time + link.passed
        done = evaluator.evaluate(requests, before, time, is_unwritten) if requests else []
        done = _up_to_a_refusal(done, before)
        # No earlier link holds these requests. To say so keeps this link from forgetting them.
        first = [
            Update(request_id=one.request.request_id, command=one.effects, since=number)
            for one in done
        ]
        if done and done[-1].time is not None:
            # The others may have arrived after that time, so their keys would expire too early.
            self.backdate_proposal(number, time - done[-1].time)
            time, others = done[-1].time, []
        elif done and isinstance(done[-1].effects, Measured):
            others = []  # They would exceed a batch, so they wait for the next link.
        all_updates = (*first, *filterfalse(evaluator.is_held, others))
        known = [*takewhile(bool, (one.application for one in done))]
        return replace(link, updates=all_updates, passed=time - before.time), known

    def effects_of(self, links: Sequence[Link]) -> list[Effect]:
        """Return what each of *links* does if they are the next ones."""
        snapshot, effects = self.snapshot, []
        for number, link in enumerate(links, self.instance):
            work = self._foreseen_for(snapshot, number, link)
            effects.append((work or self._foresee(snapshot, number, link, ()))())
            snapshot = effects[-1].snapshot
        return effects

    def _effects_at_once(self, links: Sequence[Link]) -> list[Effect] | None:
        """Return the effects of *links*; None if they take long, so that the next must wait."""
        if self.background is None or not links:
            return self.effects_of(links)
        updates = [update for link in links for update in updates_in(link)]
        return self.background.attempt(partial(self.effects_of, links), updates)

    def _application_of(self, link: Link) -> Work:
        """Return a function that tells what *link* does if this instance chooses it."""
        effect = self._foreseen_links and self._foreseen_for(self.snapshot, self.instance, link)
        return effect or partial(
            apply_link,
            self.snapshot,
            self.instance,
            link,
            machine=self.newest_machine,
            sessions_max=self.sessions_max,
        )

    def _foresee(self, before: Snapshot, number: int, link: Link, known: Sequence[Any]) -> Work:
        apply = partial(apply_link, machine=self.newest_machine, sessions_max=self.sessions_max)
        effect = cache(partial(apply, before, number, link, known=known))
        self._foreseen_links[number] = before, link, effect
        return effect

    def _foreseen_for(self, before: Snapshot, number: int, link: Link) -> Work | None:
        if not self._foreseen_links:
            return None
        kept = {at: one for at, one in self._foreseen_links.items() if at >= self.instance}
        self._foreseen_links, (met, foreseen, effect) = kept, kept.get(number, (None, None, None))
        return effect if met is before and foreseen is link else None

    def _to_be_evaluated(
        self, updates: Iterable[Update], before: Snapshot
    ) -> tuple[list[Update], list[Update]]:
        """
        Return the requests to evaluate for the next link, and the updates that need no evaluation.

        The link must be sure to apply the former. It could skip the second request of one client,
        or those beyond all its sessions, so these are left out.
        """
        requests: dict[str, Update] = {}
        others = []
        for update in updates:
            if is_evaluated(update.command) and not outcome_so_far(
                update, before.sessions, before.forgotten_before, before.proxies
            ):
                requests.setdefault(update.request_id.client, update)
            else:
                others.append(update)
        return [*requests.values()][: min(self.sessions_max, SESSIONS_MAX)], others


def _up_to_a_refusal(done: list[Evaluated], before: Snapshot) -> list[Evaluated]:
    """Leave out the effects that build on a request whose result a proxy's session may not keep."""
    taken = 0
    for count, one in enumerate(done, 1):
        if one.request.client[:1] == OF_PROXY and (size := size_of(one.result)):
            taken += size
            if taken > (before.proxies or NO_SESSIONS).room():
                return done[:count]
    return done


def needs_evaluation(updates: Iterable[Update]) -> bool:
    """Tell whether the proposer must evaluate any of *updates*, or check its watched keys."""
    return any(map(needs_proposer, map(_command_of, updates)))
