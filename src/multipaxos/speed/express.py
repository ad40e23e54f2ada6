"""
The express lane: a straight-line fast path for what a busy cluster does nearly all the time.

Updates reach the master, it proposes them, the others vote, and all learn the link. Through the
strategies each of these steps takes a hundred calls and more, most of which find that there is
nothing to do. So the lane checks once, after each event of the strategies, whether the server is
*steady*. Its own steps keep it so, and need to look only at their message.

A step leaves the same state, and the same effects, as the strategies would.
tests/strategies/test_express.py shows that by feeding the same events to servers with and without
this file.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache
from types import FunctionType
from typing import Any, TypeVar

from typing_extensions import override

from composable_paxos import LOWEST, Accept, Accepted, PaxosInstance, ProposalID, Resolution
from multipaxos.chain.effects import Outbox, Save, Timer
from multipaxos.chain.evaluation import has_scripts
from multipaxos.chain.events import Event, EventKind
from multipaxos.chain.ledger import Effect, outcome_so_far
from multipaxos.chain.links import (
    NO_VOTES,
    Link,
    Update,
    Updates,
    keep_charter,
    updates_in,
)
from multipaxos.chain.messages import Envelope, Forward, Sync
from multipaxos.chain.position import ChainPosition
from multipaxos.chain.replicated_value import MASTERS_NUMBER
from multipaxos.chain.request_queue import Request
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
_RESOLVED = Event(kind=EventKind.RESOLVED, template="a link is decided", details={})
_UNFORESEEN = None, None, None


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

    - *_number*: the master's proposal number while this server is steady; otherwise None.
    - *_complete*: what completes the outbox of this event; None if the strategies do that.
    - *_foreseen*: an instance's roles, the link that they accepted, and what that link would do.
    - *_reply*: a follower's vote, which is the same for each link of one master.
    - *_is_uncounted*: true if a follower has not counted its own vote. Only the master gets others.
    """

    strategy = Strategy("express", is_plain=False, for_masters=True, is_explored=False)

    is_only_counted = False
    """Set by a server whose events reach only its metrics, which need no details, and no votes."""

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        server: type = type(self)
        self._covers_server = _is_covered(server)
        self._number: ProposalID | None = None
        self._complete: Callable[[], None] | None = None
        self._foreseen: tuple[PaxosInstance | None, Link | None, Any] = _UNFORESEEN
        self._reply: Accepted | None = None
        self._is_uncounted = False
        self._in_flight: tuple[tuple[Update, ...], frozenset[str] | None] = (), frozenset()

    # -- recognizing the common case ---------------------------------------------------------------

    def _steady_number(self) -> ProposalID | None:
        """Return the master's number if this server is steady: at rest, or in a routine link."""
        master, paxos = self.master, self.paxos
        if master is None or self.window or self.early_votes or not self._is_untroubled():
            return None
        number, has_voted = ProposalID(MASTERS_NUMBER, master), not self.is_untouched
        if master == self.uid:
            is_routine = (
                self._holds_lease()
                and not (self.wanted or self.bid or paxos.resolution)
                and paxos.wish is paxos.state.accepted_value
                and (self.driving, paxos.proposal_id) in ((False, LOWEST), (True, number))
            )
        else:
            has_led = self._origins or self._untold
            is_routine = self.respected and paxos.wish is None and not has_led
        return number if is_routine and (not has_voted or self._has_saved_vote(number)) else None

    def _is_untroubled(self) -> bool:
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
            # It waits for no help, gives none, and has no doubts about its chain.
            and not (self.asked or self._relays or self.rivals)
            and not (self._alone_at or self._is_checking_chain or self._rescued)
            # What was saved holds all its votes, and a decided link need not be saved at once.
            and not (self.has_unsaved_vote or self._wait_is_over)
            and self.decided_links_max > 0
        )

    def _holds_lease(self) -> bool:
        return self.in_office and self.lease is not None and not self.is_handing_over

    def _has_saved_vote(self, number: ProposalID) -> bool:
        """Return whether its newest vote is for ordinary updates under *number*, and is saved."""
        saved, state = self.saved, self.paxos.state
        return (
            state.promised_id == state.accepted_id == number
            and _is_routine(state.accepted_value)
            and saved is not None
            and saved.instance == self.instance
            and saved.acceptor is state
        )

    def _step_aside(self) -> None:
        """Leave the rest of this event to the strategies."""
        self._number = self._complete = self._reply = None
        self._count_own_vote()

    def _count_own_vote(self) -> None:
        if self._is_uncounted:
            number, link = self.paxos.state.accepted_id, self.paxos.state.accepted_value
            self.paxos.receive_accepted(Accepted(acceptor=self.uid, proposal_id=number, value=link))
            self._is_uncounted = False

    # -- the events --------------------------------------------------------------------------------

    @override
    def propose_updates(self, requests: Iterable[Request]) -> None:
        """Take *requests*, then propose what is due, or forward them to the master."""
        number = self._number
        if number is None:
            super().propose_updates(requests)
            return
        updates, is_master = self._updates_of(requests), number.uid == self.uid
        self._complete = _do_nothing
        if not (is_master and self._queue_writes(updates)):
            for update in updates:
                self.take_update(update, origin=self.uid)
        if is_master:
            self._propose_if_due(number)
        elif self._to_be_forwarded:
            self._send_to_leader(number.uid, self._take_new())

    @override
    def receive(self, envelope: Envelope) -> None:
        """Take a step in the lane if *envelope* is routine; otherwise call super()."""
        number = self._number
        if number and envelope.chain_id == self.chain_id:
            self._complete = self._complete or _do_nothing
            take = self._take_as_master if number.uid == self.uid else self._take_as_follower
            if take(envelope, number):
                return
        self._step_aside()
        super().receive(envelope)

    def _take_as_master(self, envelope: Envelope, number: ProposalID) -> bool:
        """Count a vote, or take forwarded writes; return false for anything else."""
        message = envelope.message
        if type(message) is Accepted and message.value is None:
            if envelope.instance < self.instance:
                return True  # The link was decided without this vote.
            is_current = envelope.instance == self.instance and message.proposal_id == number
            # If this event has sent the link, the master's own vote is not saved yet.
            if is_current and self.driving and not self.outbox.send:
                self._count(message)
                return True
        elif type(message) is Forward and not self.outbox.send and keep_charter(message.updates):
            if not self._queue_writes(message.updates):
                return False
            for update in message.updates:
                self._origins[update.request_id] = envelope.sender
            self._propose_if_due(number)
            return True
        return False

    def _take_as_follower(self, envelope: Envelope, number: ProposalID) -> bool:
        """Learn the link in flight, or vote for the next, or both; return false if neither."""
        if self.outbox.send:
            return False  # It has voted in this event, and that vote is not saved yet.
        message, voted = envelope.message, self.paxos.state.accepted_id
        ahead = envelope.instance - self.instance
        learns = ahead == 1 and envelope.decided_by == voted == number
        if type(message) is Accept and message.proposal_id == number and _is_routine(message.value):
            if not learns and (ahead or voted != LOWEST):
                return False
            self.set_timer(Timer.TAKEOVER, self.settings.takeover_seconds)
            if learns:
                self._learn(number, first_seen_at=self._accepted_at)
            self._vote(message)
            return True
        if learns and type(message) is Sync and message.digest is None:
            self.cancel_timer(Timer.TAKEOVER)
            self._learn(number, first_seen_at=self._accepted_at)
            self._complete = self._save_later
            return True
        return False

    @override
    def take_outbox(self) -> Outbox:
        complete, self._complete = self._complete, None
        if complete is None:
            self._step_aside()
            outbox = super().take_outbox()
            self._number = self._steady_number()
        else:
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
        if self._number and link and self.machine.is_built_in:
            self._foreseen = self.paxos, link, super()._effect_of(link)

    @override
    def _effect_of(self, link: Link) -> Effect:
        (paxos, accepted, effect), self._foreseen = self._foreseen, _UNFORESEEN
        return effect if paxos is self.paxos and accepted is link else super()._effect_of(link)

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
        if not (reads and self._holds_lease() and self._is_untroubled()):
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

    # -- the steps ---------------------------------------------------------------------------------

    def _queue_writes(self, updates: Sequence[Update]) -> bool:
        """Queue *updates* if they are all new writes, and have room; return whether they are."""
        snapshot = self.snapshot
        if len(self.queue) + len(updates) > self.queue_max:
            return False
        for update in updates:
            if (
                self.machine.is_read(update.command)
                or not self.fits_link(update)
                or outcome_so_far(update, snapshot.sessions, snapshot.forgotten_before)
            ):
                return False
        for update in updates:
            self.queue[update.request_id] = update
        return True

    def _propose_if_due(self, number: ProposalID) -> None:
        """Do what ``propose_next`` does at a steady master."""
        # A read may have made the strategies propose the removal of expired keys.
        has_proposed = self._to_self or self.window
        may_go_early = self.driving and self.has_open_window
        queued = () if self.driving else self.queue.values()
        if has_proposed or may_go_early or (queued and not _are_routine(queued)):
            self._step_aside()
            self.propose_next()
        elif self.queue and not (self.driving or self._lingers()):
            self._propose(number)

    def _propose(self, number: ProposalID) -> None:
        """Ask all to accept a link with the updates that wait, and accept it."""
        assert self.is_untouched, "OneValuePerNumber: the master's number is used once"
        passed = self._passed() if self.machine.keeps_time else 0
        updates = self._first_that_fit(self.queue.values())
        tag = self.draw_tag() if self.has_open_window else ""
        link = Updates(updates=updates, passed=passed, tag=tag)
        self._proposed_at = self.now
        self.driving = True
        self.set_timer(Timer.RETRANSMIT, self.settings.retransmit_seconds)
        accept = self.paxos.skip_prepare(number, link)
        self._stop_waiting()
        for uid in self.peers:
            self.send(uid, accept)
        self.paxos.receive_accepted(self._accept(accept))

    def _vote(self, message: Accept) -> None:
        """Accept the master's link, and tell the master."""
        self._accept(message)
        self._is_uncounted = True
        if self._reply is None:
            self._reply = Accepted(acceptor=self.uid, proposal_id=message.proposal_id, value=None)
        self.send(message.proposal_id.uid, self._reply)

    def _accept(self, accept: Accept) -> Accepted:
        """Accept a link, and have the vote saved."""
        self._accepted_at = self.now
        accepted = self.paxos.receive_accept(accept)
        assert isinstance(accepted, Accepted), "PromiseKept: nothing was promised here"
        if self.is_watched and not self.is_only_counted:
            self._note_vote(accept, accepted)
        self._complete = self._save_vote
        return accepted

    def _count(self, message: Accepted) -> None:
        """Count a vote; if it decides the link, apply that, and propose the next one."""
        number, link = message.proposal_id, self.paxos.wish
        vote = Accepted(acceptor=message.acceptor, proposal_id=number, value=link)
        if self.paxos.receive_accepted(vote) is None:
            return
        waiting = self._servers_waiting_for(link)
        if link.tag:
            self.tag_decided(link.tag)
        self.cancel_timer(Timer.RETRANSMIT)
        self._learn(number, first_seen_at=self._proposed_at)
        self._complete = self._save_later
        self.driving = self._is_clients_turn = False
        self._forget_origins()
        if self.reads:
            self._read_all()
        if self.queue:
            self._propose_if_due(number)
        self._announce(link, waiting)

    def _learn(self, number: ProposalID, *, first_seen_at: float) -> None:
        """Apply the link that this server voted for, which is decided, and move on."""
        link = self.paxos.state.accepted_value
        if self.is_only_counted:
            self.outbox.events += (_RESOLVED,)
        elif self.is_watched:
            told = Resolution(proposal_id=number, value=link, acceptors=frozenset())
            self._note_resolution(self.paxos.resolution or told)
        effect = self._effect_of(link)
        self._report_link(link, effect)
        self._keep(self.unsaved_links[-1])
        self._last_at, self.decided_by = first_seen_at, number
        self.instance, self.snapshot = self.instance + 1, effect.snapshot
        self.paxos = self._new_paxos(NO_VOTES)
        self._follow_ends()
        self.digests.append(self.snapshot.digest)

    def _save_vote(self) -> None:
        """Complete the outbox with the save of a vote, for which only votes have to wait."""
        outbox = self.outbox
        outbox.save, self.save_decides = ChainPosition.take_save(self), False
        if self.driving:
            outbox.early = Outbox(send=outbox.send, answers=outbox.answers)
            outbox.send = outbox.answers = ()
        elif outbox.answers:
            outbox.early, outbox.answers = Outbox(answers=outbox.answers), ()


_REPLACED = tuple(vars(base)["strategy"].name for base in Express.__bases__)
Express.strategy = replace(Express.strategy, needs=_REPLACED)


def _is_routine(link: Link | None) -> bool:
    """Return whether *link* holds updates that leave the members and rules as they are."""
    return type(link) is Updates and keep_charter(link.updates)


def _are_routine(queued: Iterable[Update]) -> bool:
    """Return whether the *queued* updates can be proposed as they are, in a routine link."""
    return keep_charter(queued) and not has_scripts(queued)


def _do_nothing() -> None:
    """Complete an outbox that needs nothing more."""


@lru_cache
def _is_covered(server: type) -> bool:
    """Return whether *server* has no strategy that :class:`Express` does not know."""
    # A subclass may change the lane's private steps. Any hook could change what they rely on.
    allowed = HARMLESS | {name for name in vars(Express) if name.startswith("_")}
    return all(
        name in allowed or not isinstance(method, FunctionType)
        for layer in server.__mro__
        if layer not in (*Express.__mro__, Pipelining, Heartbeats)
        for name, method in vars(layer).items()
    )
