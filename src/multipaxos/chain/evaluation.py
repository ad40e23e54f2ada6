"""
Scripts are run by the proposer. The chain holds only their effects: their writes and their replies.

A script waits in the queue like any update, and is forwarded like one. When a server forms a link,
it runs the scripts on the state and at the time that this link will meet, and puts them first. A
value is only ever chosen for the link that it was proposed for, and an early one only behind the
links that it names. So if this link is chosen, the scripts have seen just what they would have seen
in it (Linearizable, I11). If another is chosen, they are still queued, and run again.

The proposer also decides the transactions that watch keys: see :mod:`multipaxos.chain.watches`.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import cache, partial
from itertools import filterfalse, islice, takewhile
from typing import Any, NamedTuple, Protocol, TypeAlias, TypeVar

from typing_extensions import override

from multipaxos.chain.ledger import Effect, apply_link, outcome_so_far
from multipaxos.chain.links import Link, Snapshot, Update, Updates, updates_in
from multipaxos.chain.proxy_sessions import (
    NO_SESSIONS,
    OF_PROXY,
    SESSIONS_MAX,
    size_of,
)
from multipaxos.chain.request_queue import RequestQueue
from multipaxos.chain.watches import IsUnwritten, WriteHistory, with_verdicts
from multipaxos.machines.execution import Application
from multipaxos.machines.pipelines import (
    SCRIPT,
    TRANSACTION,
    UNWRITTEN,
    LongRequest,
    knows_watches,
    watch_in,
)
from multipaxos.machines.state_machine import Command

T = TypeVar("T")
Work: TypeAlias = Callable[[], Effect]

SCRIPTS_TOGETHER = 128


class Evaluated(NamedTuple):
    """The *effects* of a *script*, and their *application* if the proposer has it already."""

    script: Update
    effects: Command
    application: Application | None = None


class Evaluator(Protocol):
    """Runs scripts. Lua is no part of the protocol, so the server provides this."""

    def evaluate(
        self, scripts: Sequence[Update], before: Snapshot, time: int, is_unwritten: IsUnwritten
    ) -> list[Evaluated]:
        """
        Run some of *scripts*, one after the other. Only the last may lack its application.

        One that watches keys must be the first, because *is_unwritten* covers only earlier links.
        """

    def prepare(self, script: Command) -> None:
        """Read the long request *script* ahead of its run. Any thread may do so."""

    def is_held(self, update: Update) -> bool:
        """Tell whether *update* waits for other scripts. ``propose_next`` is called after that."""


class Background(Protocol):
    """Applies links that take long. The protocol has no clock or thread, so the server does."""

    def attempt(self, work: Callable[[], T], updates: Iterable[Update]) -> T | None:
        """Return the result of *work*, which applies *updates*; None if that takes long."""

    def begin(self, work: Work, event: Callable[[Work], None]) -> None:
        """Do *work*; then run *event* with a function that returns or raises what it did."""


class ScriptEvaluation(RequestQueue):
    """
    Replaces the scripts in a link by their effects, if this server has an *evaluator*.

    State: by number, each *foreseen* link with the snapshot before it, and a function that returns
    its effect. That spares the proposer from running a script's commands again.
    """

    evaluator: Evaluator | None = None
    background: Background | None = None
    write_history: WriteHistory | None = None
    """Provided by a server that has clients. Any other aborts all transactions that watch keys."""

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._foreseen_links: dict[int, tuple[Snapshot, Link, Work]] = {}

    @override
    def waiting_updates(self) -> Iterable[Update]:
        waiting = super().waiting_updates()
        return waiting if self.evaluator is None else filterfalse(self.evaluator.is_held, waiting)

    def evaluated(self, link: Link | None, after: Sequence[Link] = ()) -> Link | None:
        """Return *link* as it is proposed *after* those in flight; None if nothing is left."""
        if not (isinstance(link, Updates) and needs_evaluation(link.updates)):
            return link
        effects = self._effects_at_once(after)
        if effects is None:
            return None
        before, number = (
            effects[-1].snapshot if effects else self.snapshot,
            self.instance + len(after),
        )
        is_unwritten = partial(self.is_unwritten, effects)
        updates, known = list(link.updates), list[Any]()
        if self.evaluator is not None and has_scripts(updates):
            updates, known = self._with_effects(self.evaluator, link, before, number, is_unwritten)
        if knows_watches(self.machine):
            updates = with_verdicts(updates, is_unwritten, self.machine)
        link = replace(link, updates=tuple(updates))
        self._foresee(before, number, link, known)
        return link if link.updates else None

    def is_unwritten(self, in_flight: Sequence[Effect], link: int, names: Sequence[str]) -> bool:
        """Tell whether no key in *names* was written after *link*, nor by a link *in_flight*."""
        history = self.write_history
        if history is None or max(map(history.last_written, names)) > link:
            return False
        # The server that was asked may have learned some of those links before this one.
        later = in_flight[max(0, link + 1 - self.instance) :]
        return all(effect.written.isdisjoint(names) for effect in later)

    def _with_effects(
        self,
        evaluator: Evaluator,
        link: Updates,
        before: Snapshot,
        number: int,
        is_unwritten: IsUnwritten,
    ) -> tuple[list[Update], list[Any]]:
        """Return the updates of *link* with the scripts' effects first, and their applications."""
        if watch_in(link.updates[0].command):
            # Scripts that always went first could keep this transaction out of every link.
            return [one for one in link.updates if one.command[0] != SCRIPT], []
        updates = {update.request_id: update for update in link.updates}
        if len(updates) == 1:
            # Scripts are not coalesced, so they share a link even without batching.
            waiting = (one for one in self.waiting_updates() if one.command[0] == SCRIPT)
            updates |= {one.request_id: one for one in islice(waiting, SCRIPTS_TOGETHER)}
        scripts, others = self._new_scripts(updates.values(), before)
        time = before.time + link.passed
        done = evaluator.evaluate(scripts, before, time, is_unwritten) if scripts else []
        done = _up_to_a_refusal(done, before)
        # No earlier link holds these requests. To say so keeps this link from forgetting them.
        first = [Update(request_id=s.request_id, command=c, since=number) for s, c, _ in done]
        if done and type(done[-1].effects) is LongRequest:
            others = []  # They would exceed a batch, so they wait for the next link.
        known = [*takewhile(bool, (one.application for one in done))]
        return [*first, *filterfalse(evaluator.is_held, others)], known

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

    def _new_scripts(
        self, updates: Iterable[Update], before: Snapshot
    ) -> tuple[list[Update], list[Update]]:
        """
        Return the scripts that the next link is sure to apply, and the updates that need no run.

        A link could skip the second request of one client, or those beyond all its sessions.
        """
        scripts: dict[str, Update] = {}
        others = []
        for update in updates:
            is_script = update.command[0] == SCRIPT
            if is_script and not outcome_so_far(
                update, before.sessions, before.forgotten_before, before.proxies
            ):
                scripts.setdefault(update.request_id.client, update)
            else:
                others.append(update)
        return [*scripts.values()][: min(self.sessions_max, SESSIONS_MAX)], others


def _up_to_a_refusal(done: list[Evaluated], before: Snapshot) -> list[Evaluated]:
    """Leave out the scripts that build on one whose reply a proxy's session may not keep."""
    taken = 0
    for count, (script, effects, _) in enumerate(done, 1):
        if script.client[:1] == OF_PROXY and (size := size_of(effects[3 : 2 + int(effects[1])])):
            taken += size
            if taken > (before.proxies or NO_SESSIONS).room():
                return done[:count]
    return done


def has_scripts(updates: Iterable[Update]) -> bool:
    """Tell whether any of *updates* is a script that has yet to run."""
    return SCRIPT in [update.command[0] for update in updates]


def needs_evaluation(updates: Iterable[Update]) -> bool:
    """Tell whether any of *updates* is a script that has yet to run, or watches keys."""
    for update in updates:
        name = update.command[0]
        if name == SCRIPT or (name == TRANSACTION and update.command[2:3] == (UNWRITTEN,)):
            return True
    return False
