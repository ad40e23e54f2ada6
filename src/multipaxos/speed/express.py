"""
The express lane: a straight-line fast path for what a busy cluster does nearly all the time.

A master proposes its clients' updates, the others vote for them, the master counts the votes.
Through the strategies each of these steps takes a hundred calls and more, most of which find that
there is nothing to do. Here each step first checks for the common case. If so, it does the
remaining work; if not, it touches nothing, and the strategies handle the event.

A step leaves the same state, and the same effects, as the strategies would.
tests/strategies/test_express.py shows that by feeding the same events to servers with and without
this file.
"""

from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from types import FunctionType
from typing import Any, TypeVar

from typing_extensions import override

from composable_paxos import LOWEST, Accept, Accepted, AcceptorState, ProposalID, Resolution
from multipaxos.chain.effects import Outbox, Save, Timer
from multipaxos.chain.events import Event, EventKind
from multipaxos.chain.ledger import Effect, outcome_so_far
from multipaxos.chain.links import (
    DecidedLink,
    DurableState,
    Link,
    RequestID,
    Snapshot,
    Update,
    Updates,
    keep_charter,
    updates_in,
)
from multipaxos.chain.messages import Envelope
from multipaxos.chain.replicated_value import MASTERS_NUMBER
from multipaxos.chain.strategy import Strategy
from multipaxos.machines.state_machine import Command, Result
from multipaxos.speed.batching import Batching
from multipaxos.speed.brevity import DistinguishedLearner
from multipaxos.speed.courtesy import PlainFallback
from multipaxos.speed.group_commit import GroupCommit
from multipaxos.speed.heartbeats import Heartbeats
from multipaxos.speed.parts import ChunkedSnapshots
from multipaxos.speed.pipelining import Pipelining
from multipaxos.speed.replay import Replaying
from multipaxos.strategies.comparison import Comparison
from multipaxos.strategies.detours import Detouring
from multipaxos.strategies.expiry import Expiring
from multipaxos.strategies.forwarding import Forwarding
from multipaxos.strategies.hand_over import HandingOver
from multipaxos.strategies.lease import LeaseRespect
from multipaxos.strategies.master import MasterLease
from multipaxos.strategies.reads import LocalReads
from multipaxos.strategies.recovery import Recovering
from multipaxos.strategies.rejoin import Rejoining
from multipaxos.strategies.resolution import Resolving
from multipaxos.strategies.strangers import MeetingStrangers
from multipaxos.strategies.sync import Synchronization
from multipaxos.strategies.upgrade import Upgrading

K = TypeVar("K")

HARMLESS = frozenset({"choose_quorums", "first_rules", "roles"})
"""Hooks that another strategy may extend: they are called here too, or much earlier."""
_NO_VOTES = AcceptorState()
_RESOLVED = Event(kind=EventKind.RESOLVED, template="a link is decided", details={})


class Express(
    Expiring,
    Recovering,
    Upgrading,
    MeetingStrangers,
    Rejoining,
    LocalReads,
    HandingOver,
    MasterLease,
    Detouring,
    Forwarding,
    LeaseRespect,
    Replaying,
    ChunkedSnapshots,
    Comparison,
    Synchronization,
    Resolving,
    Batching,
    PlainFallback,
    DistinguishedLearner,
    GroupCommit,
):
    """
    Handles the common case under a stable master on a fast path.

    It replaces exactly its base classes. If one is left out or another is added, it is not used.
    The exceptions are heartbeats, which have no part in an ordinary write, and pipelining, for
    which it steps aside only while a link is proposed early.

    State:

    - *_covers_server*: true if the server has no strategies but these base classes.
    - *_has_begun*: true once the current event has handled anything. Of several messages in one
      event, the fast path takes only the first and any late votes.
    - *_complete*: the rest of the fast path's step, which completes the outbox; None if the
      strategies do that.
    - *_foreseen*: an instance, its snapshot, the accepted link, and what that link would do.
    """

    strategy = Strategy(
        "express",
        needs=(
            *("expiry", "recovery", "upgrade", "strangers", "rejoin", "reads"),
            *("hand-over", "master", "detours", "forwarding", "lease", "replay", "parts"),
            *("comparison", "sync", "resolution", "batching", "courtesy", "brevity"),
            "group-commit",
        ),
        is_plain=False,
        for_masters=True,
        is_explored=False,
    )

    is_only_counted = False
    """Set by a server whose events reach only its metrics, which need no details, and no votes."""

    def __init__(self, **arguments: Any) -> None:
        """Begin with nothing done."""
        super().__init__(**arguments)
        server: type = type(self)
        self._covers_server = _is_covered(server)
        self._has_begun = False
        self._in_flight: tuple[tuple[Update, ...], frozenset[str] | None] = (), frozenset()
        self._complete: Callable[[], None] | None = None
        self._foreseen: tuple[int, Snapshot, Link, Effect] | None = None

    # -- recognizing the common case ---------------------------------------------------------------

    def _is_steady(self) -> bool:
        """Return whether this server votes, is up to date, and is handling only updates."""
        return (
            self._covers_server
            # It votes, and one vote decides nothing.
            and self.is_member
            and self.instance >= self.votes_from
            and self.quorums.accept_size > 1
            # The chain names its members, and all of them take shortcuts, as far as is known.
            and self.snapshot.charter is not None
            and not self._plain
            # It waits for no help, and gives none.
            and not self.asked
            and not self._relays
            # What was saved holds all its votes.
            and not self.has_unsaved_vote
            and not self._wait_is_over
        )

    def _is_steady_master(self) -> bool:
        """Return whether this server is master, and its lease runs."""
        holds_lease = self.in_office and self.lease is not None
        return holds_lease and not self.is_handing_over and self._is_steady()

    def _has_updates_only(self) -> bool:
        """Return whether a link is due, and can hold only clients' updates."""
        return (
            bool(self.queue)
            and self.paxos.wish is None
            and self.is_untouched
            and not self.wanted
            and self.bid is None
            and keep_charter(self.queue.values())
        )

    def _is_routine_accept(self, envelope: Envelope, message: Accept) -> bool:
        """Return whether the master asks for a vote on the next link for the first time."""
        master, last = self.snapshot.master, self.paxos.state
        return (
            master is not None
            and message.proposal_id == (MASTERS_NUMBER, master.uid)
            and self.respected
            and self.paxos.wish is None
            and envelope.chain_id == self.chain_id
            and isinstance(message.value, Updates)
            and (
                # The link before is known already, ...
                last.promised_id == LOWEST
                if envelope.instance == self.instance
                # ... or it is the one that this server voted for, as the master's hint says.
                else envelope.instance == self.instance + 1
                and last.accepted_id == envelope.decided_by
                and self._is_routine_link(last.accepted_value)
            )
            and self._is_steady()
        )

    def _is_routine_link(self, link: Link | None) -> bool:
        """Return whether *link*, for which it voted, holds updates, and the vote is saved."""
        return (
            isinstance(link, Updates)
            and keep_charter(link.updates)
            and self.saved is not None
            and self.saved.instance == self.instance
            and self.saved.acceptor is self.paxos.state
        )

    def _is_routine_vote(self, envelope: Envelope, message: Accepted) -> bool:
        """Return whether *message* is a vote for the link that this master proposed."""
        paxos = self.paxos
        return (
            envelope.instance == self.instance
            and envelope.chain_id == self.chain_id
            and message.value is None
            and message.proposal_id == paxos.proposal_id == (MASTERS_NUMBER, self.uid)
            and paxos.resolution is None
            and self._is_routine_link(paxos.wish)
            and self._is_steady_master()
        )

    def _is_late_vote(self, envelope: Envelope, message: Accepted) -> bool:
        """Return whether *message* is a vote for a link that was decided without it."""
        return (
            envelope.instance < self.instance
            and envelope.chain_id == self.chain_id
            and message.value is None
            and self._is_steady_master()
        )

    # -- the events --------------------------------------------------------------------------------

    @override
    def propose_updates(self, requests: Iterable[tuple[RequestID, Command, int | None]]) -> None:
        """Propose a link with *requests*, or keep them for the next one."""
        if not (self._is_first() and self._is_steady_master()):
            super().propose_updates(requests)
            return
        for request_id, command, since in requests:
            self._waiting.add(request_id)
            first_asked = self.instance if since is None else since
            update = Update(request_id=request_id, command=command, since=first_asked)
            if self._is_new_write(update) and len(self.queue) < self.queue_max:
                self.queue[request_id] = update
            else:
                self.take_update(update, origin=self.uid)
        if self._has_updates_only():
            if self._lingers():
                self._complete = _do_nothing
            else:
                self._propose()
        elif self.has_open_window or not self.driving:
            self.propose_next()

    @override
    def receive(self, envelope: Envelope) -> None:
        """Vote for the master's link, or count a vote for one's own."""
        message = envelope.message
        if isinstance(message, Accepted) and self._is_late_vote(envelope, message):
            # It has no effects, so it may stand anywhere in an event.
            if not self._has_begun:
                self._complete = _do_nothing
        elif not self._is_first():
            super().receive(envelope)
        elif isinstance(message, Accept) and self._is_routine_accept(envelope, message):
            self._vote(envelope, message)
        elif isinstance(message, Accepted) and self._is_routine_vote(envelope, message):
            self._count(message)
        else:
            super().receive(envelope)

    @override
    def take_outbox(self) -> Outbox:
        complete, self._complete, self._has_begun = self._complete, None, False
        if complete is None:
            return super().take_outbox()
        complete()
        outbox, self.outbox = self.outbox, Outbox()
        return outbox

    @override
    def take_save(self) -> Save | None:
        self.save_decides = self.has_unsaved_vote
        return super().take_save()

    # -- working ahead between events --------------------------------------------------------------

    @override
    def work_ahead(self) -> None:
        """
        Compute what the accepted link will do if it is chosen, while the votes travel.

        Nobody sees the result unless that very link is decided in this instance
        (ResolvedMeansChosen). A user's own machine is left alone: it may be slow, or print.
        """
        link = self.paxos.state.accepted_value
        if self.machine.is_built_in and self._is_routine_link(link) and self._is_steady():
            self._foreseen = self.instance, self.snapshot, link, self._effect_of(link)

    @override
    def _effect_of(self, link: Link) -> Effect:
        foreseen, self._foreseen = self._foreseen, None
        if foreseen is not None:
            instance, snapshot, accepted, effect = foreseen
            if accepted is link and snapshot is self.snapshot and instance == self.instance:
                return effect
        return super()._effect_of(link)

    # -- reading between events --------------------------------------------------------------------

    @override
    def read_at_once(self, commands: Mapping[K, Command]) -> dict[K, Result]:
        """
        Return the results of those *commands* that are reads and need not wait.

        While the lease runs, only this server's links are chosen, so the newest state is its own,
        or the one after the link in flight. A key that this link does not name is the same in both
        (Linearizable, I11).
        """
        machine = self.machine
        reads = {key: command for key, command in commands.items() if machine.is_read(command)}
        if not (reads and self._is_steady_master()):
            return {}
        now, first_end = self.snapshot.time + self._passed(), self._first_end()
        if first_end is not None and first_end <= now:
            return {}  # A link must remove that key first.
        if self.early_votes:
            ahead_of = self.last_link_ahead_of
            reads = {key: read for key, read in reads.items() if ahead_of(read) < self.instance}
        elif not self.is_untouched:
            changing = self._keys_in_flight()
            reads = {key: read for key, read in reads.items() if self.avoids(read, changing)}
        _, results = machine.at(now).apply_all(self.snapshot.value, reads.values())
        return dict(zip(reads, results, strict=True))

    def _keys_in_flight(self) -> frozenset[str] | None:
        """Return the keys that the link in flight may change; None if it may change anything."""
        paxos = self.paxos
        updates = updates_in(paxos.wish)
        is_own = paxos.state.promised_id == paxos.proposal_id == (MASTERS_NUMBER, self.uid)
        if not (is_own and self.machine.is_keyed):
            return None
        if self._in_flight[0] is not updates:
            self._in_flight = updates, self.keys_changed_by(updates)
        return self._in_flight[1]

    # -- the three steps ---------------------------------------------------------------------------

    def _propose(self) -> None:
        """Ask all to accept a link with the updates that wait, and accept it."""
        passed = self._passed() if self.machine.keeps_time else 0
        updates = tuple(self._first_that_fit(self.queue.values()))
        link = Updates(updates=updates, passed=passed, tag=self.draw_tag())
        self._proposed_at = self.now
        self.driving = True
        self.cancel_timer(Timer.TAKEOVER)
        self.set_timer(Timer.RETRANSMIT, self.settings.retransmit_seconds)
        accept = self.paxos.skip_prepare(ProposalID(MASTERS_NUMBER, self.uid), link)
        self._stop_waiting()
        for uid in self.peers:
            self.send(uid, accept)
        self._accept(accept)
        self._complete = self._save_vote

    def _vote(self, envelope: Envelope, message: Accept) -> None:
        """Accept the master's link, and tell the master."""
        if envelope.instance > self.instance:
            last = self.paxos.state
            known = Resolution(
                proposal_id=last.accepted_id, value=last.accepted_value, acceptors=frozenset()
            )
            self._learn(known, first_seen_at=self._accepted_at)
        self._accept(message)
        self.set_timer(Timer.TAKEOVER, self.settings.takeover_seconds)
        number = message.proposal_id
        self.send(number.uid, Accepted(acceptor=self.uid, proposal_id=number, value=None))
        self._complete = self._save_vote

    def _count(self, message: Accepted) -> None:
        """Count a vote; if it decides the link, apply that, and propose the next one."""
        number, link = message.proposal_id, self.paxos.wish
        resolution = self.paxos.receive_accepted(
            Accepted(acceptor=message.acceptor, proposal_id=number, value=link)
        )
        if resolution is None:
            self._complete = _do_nothing
            return
        others_wait = any(update.request_id in self._of_others for update in link.updates)
        self._learn(resolution, first_seen_at=self._proposed_at)
        if self.reads:
            self._read_all()
        has_updates_only = self._has_updates_only()
        if has_updates_only and not self._lingers():
            self._propose()
            return
        if not has_updates_only and (self.queue or self.wanted):
            self.propose_next()
        elif self.decided_links_max:
            self._complete = self._save_later
        if not self.paxos.asked_to_accept:
            self._to_tell = self.instance
            if others_wait:
                self._tell_all()
            else:
                self.set_timer(Timer.TELL, self.seconds_to_tell(link))

    # -- what they have in common ------------------------------------------------------------------

    def _is_first(self) -> bool:
        """
        Return whether this begins an event; if not, the strategies complete the event.

        They also handle all events while several links are in flight.
        """
        is_first, self._has_begun, self._complete = not self._has_begun, True, None
        return is_first and not (self.window or self.early_votes)

    def _is_new_write(self, update: Update) -> bool:
        snapshot = self.snapshot
        return (
            not self.machine.is_read(update.command)
            and self.fits_link(update)
            and outcome_so_far(update, snapshot.sessions, snapshot.forgotten_before) is None
        )

    def _accept(self, accept: Accept) -> None:
        """Accept a link, and count this server's own vote."""
        self._accepted_at = self.now
        accepted = self.paxos.receive_accept(accept)
        assert isinstance(accepted, Accepted), "PromiseKept: nothing was promised here"
        self.paxos.receive_accepted(accepted)
        if self.is_watched and not self.is_only_counted:
            self._note_vote(accept, accepted)

    def _learn(self, resolution: Resolution, *, first_seen_at: float) -> None:
        """Apply the link that was decided, and move on to the next instance."""
        if self.is_only_counted:
            self.outbox.events += (_RESOLVED,)
        elif self.is_watched:
            self._note_resolution(resolution)
        number, link = self.instance, resolution.value
        effect = self._effect_of(link)
        after, outbox = effect.snapshot, self.outbox
        self._last_at = first_seen_at
        if link.tag:
            self.tag_decided(link.tag)
        decided = DecidedLink(number=number, link=link)
        self._keep(decided)
        self.unsaved_links.append(decided)
        outbox.learned += (link,)
        if effect.applied:
            outbox.changes += (self._applied_in(effect),)
        for request_id, outcome in effect.outcomes:
            self.queue.pop(request_id, None)
            self.answer(request_id, outcome)
        for timer in (Timer.RETRANSMIT, Timer.BACKOFF, Timer.TAKEOVER):
            outbox.timers[timer] = None
        self.driving = False
        self.backoff_seconds = self.settings.backoff_seconds_min
        self.decided_by = resolution.proposal_id
        self._stop_waiting()
        self.instance, self.snapshot = number + 1, after
        self.paxos = self._new_paxos(_NO_VOTES)
        self._follow_ends(link)
        self._is_clients_turn = self._is_checking_chain = False
        self.rivals = {}
        self.digests.append(after.digest)
        self._of_others.intersection_update(self.queue)

    def _save_later(self) -> None:
        """Complete the outbox without a save: a decided link is saved with the next vote."""
        if not self._is_settling:
            self._is_settling = True
            self.set_timer(Timer.SETTLE, self.settings.settle_seconds)

    def _save_vote(self) -> None:
        """Complete the outbox with the save of a vote, for which only votes have to wait."""
        outbox = self.outbox
        state = DurableState(
            birth=self.birth,
            founders=self.founders,
            founding=self.founding,
            instance=self.instance,
            votes_from=self.votes_from,
            acceptor=self.paxos.state,
            snapshot=self.snapshot,
        )
        self.saved = self._durable = state
        self.save_decides = False
        outbox.save = Save(state=state, decided=tuple(self.unsaved_links))
        self.unsaved_links = []
        requests: tuple[Envelope, ...] = ()
        if self.driving:
            requests, outbox.send = outbox.send, ()
        if requests or outbox.answers:
            outbox.early = Outbox(send=requests, answers=outbox.answers)
            outbox.answers = ()


def _do_nothing() -> None:
    """Complete an outbox that needs nothing more."""


@lru_cache
def _is_covered(server: type) -> bool:
    """Return whether *server* has only the methods that :class:`Express` replaces."""
    return all(
        name in HARMLESS or name in vars(Express) or not isinstance(method, FunctionType)
        for layer in server.__mro__
        if layer not in (*Express.__mro__, Pipelining, Heartbeats)
        for name, method in vars(layer).items()
    )
