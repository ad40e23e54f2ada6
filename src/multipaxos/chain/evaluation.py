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

from multipaxos.chain.ledger import LinkEffect, apply_link, recorded_outcome
from multipaxos.chain.links import (
    Link,
    RequestID,
    Snapshot,
    Update,
    Updates,
    has_no_reconfiguration,
    updates_in,
)
from multipaxos.chain.proxy_sessions import (
    NO_SESSIONS,
    PROXY_CLIENT_PREFIX,
    SESSIONS_MAX,
    charged_size,
)
from multipaxos.chain.request_queue import RequestQueue
from multipaxos.chain.version_switch import check_version_switch
from multipaxos.chain.watches import IsUnwritten, WriteHistory, abort_watch_conflicts
from multipaxos.machines.chunking import MeasuredRequest
from multipaxos.machines.execution.applying import ApplyOutcome
from multipaxos.machines.requests import (
    depends_on_time,
    is_script,
    needs_link,
    needs_preprocessing,
    watch_condition,
)
from multipaxos.machines.state_machine import Command, Result

T = TypeVar("T")
ComputeEffect: TypeAlias = Callable[[], LinkEffect]

_command_of = attrgetter("command")

EVALUATED_MAX = 128
"""The most requests that are evaluated for one link."""


class EvaluatedRequest(NamedTuple):
    """What the proposer has made of a *request*."""

    request: Update
    effects: Command
    """What takes its place in the link."""
    result: Result
    """The result that the effects will have, unless a limit of the chain refuses them."""
    application: ApplyOutcome | None = None
    """What the effects do to the state, if the proposer knows that already."""
    time: int | None = None
    """Set if it was evaluated at an earlier time than its link's. The link must then have this."""


class Evaluator(Protocol):
    """Evaluates requests. How to do that is no part of the protocol, so the server provides it."""

    def evaluate(
        self, requests: Sequence[Update], before: Snapshot, time: int, is_unwritten: IsUnwritten
    ) -> list[EvaluatedRequest]:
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


class BackgroundApplier(Protocol):
    """Applies links that take long. The protocol has no clock or thread, so the server does."""

    def try_inline(self, work: Callable[[], T], updates: Iterable[Update]) -> T | None:
        """Return the result of *work*, which applies *updates*; None if that takes long."""

    def begin(self, work: ComputeEffect, event: Callable[[ComputeEffect], None]) -> None:
        """Do *work*; then run *event* with a function that returns or raises what it did."""


class Evaluation(RequestQueue):
    """Replaces the requests in a link by their effects, if this server has an *evaluator*."""

    evaluator: Evaluator | None = None
    background: BackgroundApplier | None = None
    write_history: WriteHistory | None = None
    """Provided by a server that has clients. Any other aborts all transactions that watch keys."""

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._cached_effects: dict[int, tuple[Snapshot, Link, ComputeEffect]] = {}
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
        return needs_link(read) or (is_evaluating and depends_on_time(self.machine, read))

    def evaluated(self, link: Link | None, after: Sequence[Link] = ()) -> Link | None:
        """Return *link* as it is proposed *after* those in flight; None if nothing is left."""
        if not isinstance(link, Updates):
            return link
        may_convert = not (self.newest_machine.is_built_in or has_no_reconfiguration(link.updates))
        may_convert = may_convert and self.machine.version < self.newest_machine.version
        if not (may_convert or needs_evaluation(link.updates)):
            return link
        effects = self._effects_if_quick(after)
        if effects is None:
            return None
        before, number = (
            effects[-1].snapshot if effects else self.snapshot,
            self.instance + len(after),
        )
        if may_convert:
            checked_updates = check_version_switch(link.updates, before, self.newest_machine)
            return replace(link, updates=tuple(checked_updates))
        is_unwritten = partial(self.is_unwritten, effects)
        applications = list[Any]()
        if self.evaluator is not None and any(is_script(update.command) for update in link.updates):
            link, applications = self._replace_requests_by_effects(
                self.evaluator, link, before, number, is_unwritten
            )
        link = replace(
            link, updates=tuple(abort_watch_conflicts(link.updates, is_unwritten, self.machine))
        )
        self._cache_effect(before, number, link, applications)
        return link if link.updates else None

    def backdate_proposal(self, number: int, microseconds: int) -> None:
        """Note that link *number* records less time than has passed. Does nothing by default."""

    def is_unwritten(
        self, in_flight: Sequence[LinkEffect], link: int, names: Sequence[str]
    ) -> bool:
        """Tell whether no key in *names* was written after *link*, nor by a link *in_flight*."""
        history = self.write_history
        if history is None or max(map(history.last_written, names)) > link:
            return False
        # The server that was asked may have learned some of those links before this one.
        later_effects = in_flight[max(0, link + 1 - self.instance) :]
        return all(
            effect.written_keys is not None and effect.written_keys.isdisjoint(names)
            for effect in later_effects
        )

    def _replace_requests_by_effects(
        self,
        evaluator: Evaluator,
        link: Updates,
        before: Snapshot,
        number: int,
        is_unwritten: IsUnwritten,
    ) -> tuple[Updates, list[Any]]:
        """Return *link* with the effects of evaluated requests first, and their applications."""
        if watch_condition(self.machine, link.updates[0].command):
            # Effects that always went first could keep this request out of every link.
            ordinary_updates = (
                request for request in link.updates if not is_script(request.command)
            )
            return replace(link, updates=tuple(ordinary_updates)), []
        updates = {update.request_id: update for update in link.updates}
        if len(updates) == 1:
            # Evaluated requests share a link even without batching.
            waiting = (request for request in self.waiting_updates() if is_script(request.command))
            updates |= {request.request_id: request for request in islice(waiting, EVALUATED_MAX)}
        requests, others = self._split_for_evaluation(updates.values(), before)
        time = before.time + link.passed
        evaluations = evaluator.evaluate(requests, before, time, is_unwritten) if requests else []
        evaluations = _truncate_at_possible_refusal(evaluations, before)
        # No earlier link holds these requests. To say so keeps this link from forgetting them.
        effect_updates = [
            Update(request_id=request.request.request_id, command=request.effects, since=number)
            for request in evaluations
        ]
        if evaluations and evaluations[-1].time is not None:
            # The others may have arrived after that time, so their keys would expire too early.
            self.backdate_proposal(number, time - evaluations[-1].time)
            time, others = evaluations[-1].time, []
        elif evaluations and isinstance(evaluations[-1].effects, MeasuredRequest):
            others = []  # They would exceed a batch, so they wait for the next link.
        all_updates = (*effect_updates, *filterfalse(evaluator.is_held, others))
        applications = [*takewhile(bool, (request.application for request in evaluations))]
        return replace(link, updates=all_updates, passed=time - before.time), applications

    def effects_of(self, links: Sequence[Link]) -> list[LinkEffect]:
        """Return what each of *links* does if they are the next ones."""
        snapshot, effects = self.snapshot, []
        for number, link in enumerate(links, self.instance):
            work = self._cached_effect_for(snapshot, number, link)
            effects.append((work or self._cache_effect(snapshot, number, link, ()))())
            snapshot = effects[-1].snapshot
        return effects

    def _effects_if_quick(self, links: Sequence[Link]) -> list[LinkEffect] | None:
        """Return the effects of *links*; None if they take long, so that the next must wait."""
        if self.background is None or not links:
            return self.effects_of(links)
        updates = [update for link in links for update in updates_in(link)]
        return self.background.try_inline(partial(self.effects_of, links), updates)

    def _lazy_effect_of(self, link: Link) -> ComputeEffect:
        """Return a function that tells what *link* does if this instance chooses it."""
        effect = self._cached_effects and self._cached_effect_for(
            self.snapshot, self.instance, link
        )
        return effect or partial(
            apply_link,
            self.snapshot,
            self.instance,
            link,
            machine=self.newest_machine,
            sessions_max=self.sessions_max,
        )

    def _cache_effect(
        self, before: Snapshot, number: int, link: Link, applications: Sequence[Any]
    ) -> ComputeEffect:
        apply = partial(apply_link, machine=self.newest_machine, sessions_max=self.sessions_max)
        effect = cache(partial(apply, before, number, link, precomputed=applications))
        self._cached_effects[number] = before, link, effect
        return effect

    def _cached_effect_for(self, before: Snapshot, number: int, link: Link) -> ComputeEffect | None:
        if not self._cached_effects:
            return None
        current = {
            link_number: entry
            for link_number, entry in self._cached_effects.items()
            if link_number >= self.instance
        }
        self._cached_effects, (cached_snapshot, cached_link, effect) = (
            current,
            current.get(number, (None, None, None)),
        )
        return effect if cached_snapshot is before and cached_link is link else None

    def _split_for_evaluation(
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
            if is_script(update.command) and not recorded_outcome(
                update, before.sessions, before.forgotten_before, before.proxies
            ):
                requests.setdefault(update.request_id.client, update)
            else:
                others.append(update)
        return [*requests.values()][: min(self.sessions_max, SESSIONS_MAX)], others


def _truncate_at_possible_refusal(
    evaluations: list[EvaluatedRequest], before: Snapshot
) -> list[EvaluatedRequest]:
    """Leave out the effects that build on a request whose result a proxy's session may not keep."""
    result_bytes = 0
    for count, evaluation in enumerate(evaluations, 1):
        if evaluation.request.client[:1] == PROXY_CLIENT_PREFIX and (
            size := charged_size(evaluation.result)
        ):
            result_bytes += size
            if result_bytes > (before.proxies or NO_SESSIONS).free_bytes():
                return evaluations[:count]
    return evaluations


def needs_evaluation(updates: Iterable[Update]) -> bool:
    """Tell whether the proposer must evaluate any of *updates*, or check its watched keys."""
    return any(map(needs_preprocessing, map(_command_of, updates)))
