"""
A base class of the replica that runs Lua scripts at the proposer, and replicates their effects.

A script waits in the queue and is forwarded like any other update. When a server builds a link, it
evaluates the script with the state and the time at which that link will be applied, and puts the
effects first in the link. A value is only ever chosen for the link number that it was proposed for,
and a pipelined value only after the predecessors that it specifies. So if this value is chosen, the
script has seen exactly the state at its position in the chain, which preserves linearizability. If
another value is chosen, the script is still queued, and the next proposer evaluates it.

A script's *effects* are its writes and its reply. A link's *effect* is the outcome of applying it.

The proposer also checks transactions for WATCH conflicts: see :mod:`multipaxos.chain.watches`.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import cache, partial
from itertools import filterfalse, islice, takewhile
from operator import attrgetter
from typing import Any, NamedTuple, Protocol, TypeAlias, TypeVar

from typing_extensions import override

from multipaxos.chain.ledger import LinkEffect, apply_link, outcome_so_far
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
    large_result_bytes,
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
    """A script *request* that the proposer has run."""

    request: Update
    effects: Command
    """The command that replaces the request in the link."""
    result: Result
    """The result that the effects will have, unless a limit of the chain refuses them."""
    application: ApplyOutcome | None = None
    """The outcome of applying the effects to the state, if the proposer already has it."""
    time: int | None = None
    """The time of the evaluation, if earlier than the link's. The link must then use this time."""


class Evaluator(Protocol):
    """Runs scripts. The server provides it, because Lua is not part of the protocol."""

    def evaluate(
        self, requests: Sequence[Update], before: Snapshot, time: int, is_unwritten: IsUnwritten
    ) -> list[EvaluatedRequest]:
        """
        Evaluate some of *requests*, in order. Only the last result may lack its ``application``.

        A request that watches keys must come first, because *is_unwritten* covers only earlier
        links. A result that sets ``time`` must be the only result.
        """

    @property
    def is_busy(self) -> bool:
        """Whether a script is still running between events, with a timestamp in the past."""

    def prepare(self, request: Command) -> None:
        """Parse a large *request* ahead of its evaluation. Any thread may call this."""

    def is_held(self, update: Update) -> bool:
        """Return whether a running script blocks *update*. Its end triggers ``propose_next``."""

    def note_held(self, request_ids: Sequence[RequestID]) -> None:
        """Record that a slow script blocks these queued updates, here or at the leader."""


class BackgroundApplier(Protocol):
    """Applies slow links. The server provides it, because the protocol has no clock or threads."""

    def try_inline(self, work: Callable[[], T], updates: Iterable[Update]) -> T | None:
        """Return the result of *work*, which applies *updates*; None if that takes long."""

    def begin(self, work: ComputeEffect, event: Callable[[ComputeEffect], None]) -> None:
        """Run *work*, then call *event* with a function that returns its result or reraises."""


class Evaluation(RequestQueue):
    """Replaces the requests in a link by their effects, if this server has an *evaluator*."""

    evaluator: Evaluator | None = None
    background: BackgroundApplier | None = None
    write_history: WriteHistory | None = None
    """Set by a server that has clients. Without it, every transaction that watches keys aborts."""

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._cached_effects: dict[int, tuple[Snapshot, Link, ComputeEffect]] = {}
        """
        By link number: the snapshot before the link, the link, and a function for its effect.

        With this cache, the proposer need not apply again what it has already evaluated.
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
        """Return whether even a master must put *read* into a link, which records its time."""
        # The read would otherwise show a later time than an evaluation that takes effect after it.
        is_evaluating = self.evaluator is not None and self.evaluator.is_busy
        return needs_link(read) or (is_evaluating and depends_on_time(self.machine, read))

    def evaluated(self, link: Link | None, after: Sequence[Link] = ()) -> Link | None:
        """Return *link* with its scripts run, to follow the links *after*; None if it must wait."""
        if not isinstance(link, Updates):
            return link
        # A reconfiguration may upgrade a custom state machine, which then converts its state.
        may_convert = not (self.newest_machine.is_built_in or has_no_reconfiguration(link.updates))
        may_convert = may_convert and self.machine.version < self.newest_machine.version
        if not (may_convert or needs_evaluation(link.updates)):
            return link
        effects = self._effects_if_quick(after)
        if effects is None:
            return None
        before = effects[-1].snapshot if effects else self.snapshot
        number = self.instance + len(after)
        if may_convert:
            checked_updates = check_version_switch(link.updates, before, self.newest_machine)
            return replace(link, updates=tuple(checked_updates))
        is_unwritten = partial(self.is_unwritten, effects)
        applications = list[Any]()
        if self.evaluator is not None and any(is_script(update.command) for update in link.updates):
            link, applications = self._replace_requests_by_effects(
                self.evaluator, link, before, number, is_unwritten
            )
        updates = abort_watch_conflicts(link.updates, is_unwritten, self.machine)
        link = replace(link, updates=tuple(updates))
        self._cache_effect(before, number, link, applications)
        return link if link.updates else None

    def backdate_proposal(self, number: int, microseconds: int) -> None:
        """Note that link *number* records less time than has passed. Does nothing by default."""

    def is_unwritten(
        self, in_flight: Sequence[LinkEffect], link: int, names: Sequence[str]
    ) -> bool:
        """Return whether no key in *names* was written after *link*, nor by a link *in_flight*."""
        history = self.write_history
        if history is None or max(map(history.last_written, names)) > link:
            return False
        # The client's server may have learned some of the links in flight before this server.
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
        """Return *link* with the scripts' effects first, and the outcomes of applying them."""
        if watch_condition(self.machine, link.updates[0].command):
            # Effects that always went first could keep this request out of every link.
            ordinary_updates = (update for update in link.updates if not is_script(update.command))
            return replace(link, updates=tuple(ordinary_updates)), []
        updates = {update.request_id: update for update in link.updates}
        if len(updates) == 1:
            # Evaluated requests share a link even without batching.
            waiting = (request for request in self.waiting_updates() if is_script(request.command))
            updates |= {request.request_id: request for request in islice(waiting, EVALUATED_MAX)}
        requests, others = self._split_for_evaluation(updates.values(), before)
        time = before.time + link.passed  # `passed` is the time since the previous link.
        evaluations = evaluator.evaluate(requests, before, time, is_unwritten) if requests else []
        evaluations = _truncate_at_possible_refusal(evaluations, before)
        # `since` is the lowest link that could hold a request. No earlier link holds these, and
        # saying so ensures that they are still applied if this link evicts client sessions.
        effect_updates = [
            Update(request_id=script.request.request_id, command=script.effects, since=number)
            for script in evaluations
        ]
        if evaluations and evaluations[-1].time is not None:
            self.backdate_proposal(number, time - evaluations[-1].time)
            time = evaluations[-1].time
            # The other updates may have arrived after that time, so their keys would expire early.
            others = []
        elif evaluations and isinstance(evaluations[-1].effects, MeasuredRequest):
            # The effects are large and fill the batch, so the other updates wait for the next link.
            others = []
        all_updates = (*effect_updates, *filterfalse(evaluator.is_held, others))
        applications = [*takewhile(bool, (script.application for script in evaluations))]
        return replace(link, updates=all_updates, passed=time - before.time), applications

    def effects_of(self, links: Sequence[Link]) -> list[LinkEffect]:
        """Return the effect of each of *links*, assuming that they are chosen next."""
        snapshot = self.snapshot
        effects = []
        for number, link in enumerate(links, self.instance):
            cached = self._cached_effect_for(snapshot, number, link)
            compute_effect = cached or self._cache_effect(snapshot, number, link, ())
            effect = compute_effect()
            effects.append(effect)
            snapshot = effect.snapshot
        return effects

    def _effects_if_quick(self, links: Sequence[Link]) -> list[LinkEffect] | None:
        """Return the effects of *links*; None if they are slow, so that the next link must wait."""
        if self.background is None or not links:
            return self.effects_of(links)
        updates = [update for link in links for update in updates_in(link)]
        return self.background.try_inline(partial(self.effects_of, links), updates)

    def _lazy_effect_of(self, link: Link) -> ComputeEffect:
        """Return a function that computes the effect of *link* in the current instance."""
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
        self._cached_effects = current
        cached_snapshot, cached_link, effect = current.get(number, (None, None, None))
        return effect if cached_snapshot is before and cached_link is link else None

    def _split_for_evaluation(
        self, updates: Iterable[Update], before: Snapshot
    ) -> tuple[list[Update], list[Update]]:
        """
        Return the requests to evaluate for the next link, and the updates that need no evaluation.

        The link must be certain to apply every evaluated request. It could skip a client's second
        request, or requests beyond the limit on client sessions, so such requests are left out.
        """
        requests: dict[str, Update] = {}
        others = []
        for update in updates:
            # A retry is not run again. Sessions older than link `forgotten_before` may be evicted.
            if is_script(update.command) and not outcome_so_far(
                update, before.sessions, before.forgotten_before, before.proxies
            ):
                requests.setdefault(update.request_id.client, update)
            else:
                others.append(update)
        requests_max = min(self.sessions_max, SESSIONS_MAX)
        return [*requests.values()][:requests_max], others


def _truncate_at_possible_refusal(
    evaluations: list[EvaluatedRequest], before: Snapshot
) -> list[EvaluatedRequest]:
    """
    Cut *evaluations* after the first result that may not fit into our Redis proxies' sessions.

    Those sessions keep results to answer retries. The request could be refused for lack of space,
    and the later evaluations depend on its effects.
    """
    result_bytes = 0
    for count, evaluation in enumerate(evaluations, 1):
        is_from_proxy = evaluation.request.client[:1] == PROXY_CLIENT_PREFIX
        size = large_result_bytes(evaluation.result) if is_from_proxy else 0
        if size:
            result_bytes += size
            if result_bytes > (before.proxies or NO_SESSIONS).free_bytes():
                return evaluations[:count]
    return evaluations


def needs_evaluation(updates: Iterable[Update]) -> bool:
    """Return whether the proposer must evaluate any of *updates*, or check its watched keys."""
    return any(map(needs_preprocessing, map(_command_of, updates)))
