"""
Express: a straight-line fast path for what a busy cluster does nearly all the time.

Updates reach the master, it proposes them, the followers vote, and all learn the link. Through the
hooks of all strategies, each of these steps takes over a hundred calls, most of which do nothing. A
step here makes only the calls that have an effect.

Start at :meth:`Express._may_take_fast_path`, which explains when that is enough.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache
from types import FunctionType
from typing import Any, TypeVar

from typing_extensions import override

from composable_paxos import LOWEST, Accept, Accepted, ProposalID, Resolution
from multipaxos.chain.effects import Outbox, Save, Timer
from multipaxos.chain.evaluation import needs_evaluation
from multipaxos.chain.events import Event, EventKind
from multipaxos.chain.ledger import outcome_so_far
from multipaxos.chain.links import (
    Link,
    Update,
    Updates,
    has_no_reconfiguration,
    updates_in,
)
from multipaxos.chain.messages import Envelope, Forward, Sync
from multipaxos.chain.position import ChainPosition
from multipaxos.chain.replicated_value import MASTERS_NUMBER
from multipaxos.chain.request_queue import Request
from multipaxos.chain.strategy import Strategy
from multipaxos.machines.execution.pipelined import with_read_cost_limit
from multipaxos.machines.requests import none_too_slow
from multipaxos.machines.state_machine import Command, Result
from multipaxos.speed.batching import Batching
from multipaxos.speed.brevity import DistinguishedLearner
from multipaxos.speed.courtesy import PlainFallback
from multipaxos.speed.group_commit import GroupCommit
from multipaxos.speed.heartbeats import Heartbeats
from multipaxos.speed.hooks import ChangedKeys
from multipaxos.speed.local_copies import LocalCopies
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

COMPATIBLE_HOOKS = frozenset({"ask_around", "choose_quorums", "first_rules", "roles"})
"""Methods that another strategy may override: the fast path calls them, or never needs them."""
_RESOLVED = Event(kind=EventKind.RESOLVED, template="a link is decided", details={})


class Express(
    Expiring,  # Removes expired keys.
    Recovering,  # Forced recovery after quorum loss.
    Upgrading,
    MeetingStrangers,  # Discovers unknown members.
    Rejoining,
    LocalReads,
    HandingOver,
    MasterLease,
    Detouring,  # Relays requests to an unreachable master through peers.
    Forwarding,
    LeaseRespect,
    Replaying,  # Catches a peer up with recent links.
    ChunkedSnapshots,
    Comparison,  # Compares checksums of the state.
    Synchronization,  # Reports this server's position in the chain, in Sync messages.
    Resolving,  # Retransmits, and retries lost rounds.
    Batching,
    PlainFallback,  # Stays compatible with peers that run textbook Paxos.
    DistinguishedLearner,
    GroupCommit,
):
    """
    Handles the common case under a stable master on a fast path.

    It replaces exactly its base classes. If one is left out or another is added, it is not used.
    There are three exceptions. Heartbeats have no part in an ordinary write, and local copies need
    only each event's effects. For pipelining, the fast path closes only while a link is proposed
    early (before its turn).
    """

    # Not part of textbook ("plain") Paxos, and model-checked ("explored") only on request.
    strategy = Strategy("express", is_plain=False, for_masters=True, is_explored=False)

    events_are_only_counted = False
    """Set if trace events only feed metrics, which need neither details nor events for votes."""

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        server: type = type(self)
        self._knows_all_strategies = _has_only_known_strategies(server)
        self._fast_path_id: ProposalID | None = None
        """The master's proposal number while the fast path is open; otherwise None."""
        self._may_stay_on_fast_path = True
        """False once this event has cast a vote, or announced a decision."""
        self._finish_outbox: Callable[[], None] | None = None
        """The function that completes the outbox of this event; None if the strategies do that."""
        self._cached_vote: Accepted | None = None
        """A follower's vote, which is the same for each link of one master."""
        self._is_own_vote_uncounted = False
        """True if a follower has put off counting its own vote. It seldom gets a second vote."""
        self._in_flight_keys_cache: tuple[tuple[Update, ...], ChangedKeys] = (), frozenset()

    # -- recognizing the common case ---------------------------------------------------------------

    def _may_take_fast_path(self, envelope: Envelope | None) -> bool:
        """
        Return whether *envelope* may take the fast path; None stands for local clients' requests.

        It may if three conditions hold, and together they are enough:

        1. The path is open (:meth:`_fast_path_id_if_steady`). No strategy is in a state that it
           treats specially, and this instance has seen nothing but the master's round for ordinary
           updates. So nothing is refused, and the hooks that a step leaves out would do nothing.
           Each step keeps that true. After anything else, the condition is checked again.
        2. This event has cast no vote. So all of this server's votes are on its disk, and whatever
           a step decides, answers or sends before the save survives a crash (SavedBeforeSent).
           Only a follower may still count the master's vote, and then nothing overtakes the save.
        3. The message is the next one of that round, in this chain and under the master's number.
           A number stands for one value, so the link that it decides is the one accepted here
           (ResolvedMeansChosen). A vote on a decided link changes nothing, so it may come any time.

        tests/strategies/test_express.py also feeds each event of random runs to a replica without
        the fast path, and compares the effects and the complete states of both.
        """
        proposal_id = self._fast_path_id
        if envelope is None:
            return proposal_id is not None and self._may_stay_on_fast_path
        if proposal_id is None or envelope.chain_id != self.chain_id:
            return False
        message = envelope.message
        links_ahead = envelope.instance - self.instance
        if type(message) is Accept:
            accepted_id = self.paxos.state.accepted_id
            if links_ahead:
                is_next = links_ahead == 1 and envelope.decided_by == accepted_id == proposal_id
            else:
                is_next = accepted_id == LOWEST
            is_next = (
                is_next
                and message.proposal_id == proposal_id
                and proposal_id.uid != self.uid
                and _is_ordinary_link(message.value)
            )
        elif type(message) is Accepted:
            if links_ahead:
                return message.value is None and links_ahead < 0
            return (
                message.value is None
                and message.proposal_id == proposal_id
                and self._may_count(message)
            )
        elif type(message) is Forward:
            is_next = (
                proposal_id.uid == self.uid
                and links_ahead <= 0
                and envelope.sender in self.peers
                and has_no_reconfiguration(message.updates)
                and self._are_new_writes(message.updates)
            )
        elif type(message) is Sync and message.digest is None and proposal_id.uid != self.uid:
            accepted_id = self.paxos.state.accepted_id
            is_next = not links_ahead or (
                links_ahead == 1 and envelope.decided_by == accepted_id == proposal_id
            )
        else:
            is_next = False
        return is_next and self._may_stay_on_fast_path

    def _may_count(self, vote: Accepted) -> bool:
        """Return whether *vote* is for the master's link in flight, or is the master's own."""
        if self.is_proposing:
            return self._may_stay_on_fast_path
        state = self.paxos.state
        return state.accepted_id == (MASTERS_NUMBER, vote.acceptor) and (
            self._may_stay_on_fast_path or self.may_learn(state.accepted_value)
        )

    def _fast_path_id_if_steady(self) -> ProposalID | None:
        """Return the master's proposal id if this server is idle or in an ordinary link."""
        master = self.master
        paxos = self.paxos
        # Pipelined proposals or votes are in flight, or a link is being applied in the background.
        is_busy = self.window or self.early_votes or self._applying
        if master is None or is_busy or not self.is_steady():
            return None
        proposal_id = ProposalID(MASTERS_NUMBER, master)
        has_voted = not self.is_untouched
        if master == self.uid:
            is_ordinary = (
                self._holds_lease()
                and not (self.should_bid or self.bid or paxos.resolution)
                and paxos.wish is paxos.state.accepted_value
                and (self.is_proposing, paxos.proposal_id) in ((False, LOWEST), (True, proposal_id))
            )
        else:
            is_ordinary = self.respects_lease and paxos.wish is None
        if is_ordinary and (not has_voted or self._has_saved_vote(proposal_id)):
            return proposal_id
        return None

    @override
    def is_steady(self) -> bool:
        """Also require that all strategies are known here, and that one vote decides nothing."""
        return self._knows_all_strategies and self.quorums.accept_size > 1 and super().is_steady()

    def _holds_lease(self) -> bool:
        return self.is_elected and self.lease is not None and not self.is_handing_over

    def _has_saved_vote(self, proposal_id: ProposalID) -> bool:
        """Return whether the newest vote is saved, and for ordinary updates under *proposal_id*."""
        saved = self.saved
        state = self.paxos.state
        return (
            state.promised_id == state.accepted_id == proposal_id
            and _is_ordinary_link(state.accepted_value)
            and saved is not None
            and saved.instance == self.instance
            and saved.acceptor is state
        )

    def _are_new_writes(self, updates: Sequence[Update]) -> bool:
        """Return whether *updates* are writes that no link holds, and the queue has room."""
        snapshot = self.snapshot
        for update in updates:
            if (
                self.machine.is_read(update.command)
                or not self.fits_link(update)
                or outcome_so_far(
                    update, snapshot.sessions, snapshot.forgotten_before, snapshot.proxies
                )
            ):
                return False
        return len(self.queue) + len(updates) <= self.queue_max

    def _leave_fast_path(self) -> None:
        """Close the fast path: the strategies handle the rest of this event, and order its save."""
        self._fast_path_id = self._finish_outbox = self._cached_vote = None
        self._count_own_vote()
        outbox = self.outbox
        if outbox.before_save is not None:
            outbox.send = outbox.before_save.send + outbox.send
            outbox.before_save = None

    def _count_own_vote(self) -> None:
        if self._is_own_vote_uncounted:
            proposal_id = self.paxos.state.accepted_id
            link = self.paxos.state.accepted_value
            own_vote = Accepted(acceptor=self.uid, proposal_id=proposal_id, value=link)
            self.paxos.receive_accepted(own_vote)
            self._is_own_vote_uncounted = False

    # -- the events --------------------------------------------------------------------------------

    @override
    def propose_updates(self, requests: Iterable[Request]) -> None:
        """Queue *requests*, then propose what is due, or forward them to the master."""
        if not self._may_take_fast_path(None):
            self._leave_fast_path()
            super().propose_updates(requests)
            return
        assert self._fast_path_id is not None
        updates = self._register_requests(requests)
        master = self._fast_path_id.uid
        self._finish_outbox = _do_nothing
        if master != self.uid:
            for update in updates:
                self.take_update(update, origin=self.uid)
            self.forward_new(master)
            return
        are_new = self._are_new_writes(updates)
        for update in updates:
            if are_new:
                self.queue[update.request_id] = update
            else:
                self.take_update(update, origin=self.uid)
        self._propose_if_due()

    @override
    def receive(self, envelope: Envelope) -> None:
        """Handle *envelope* on the fast path if possible; otherwise call super()."""
        if not self._may_take_fast_path(envelope):
            self._leave_fast_path()
            super().receive(envelope)
            return
        message = envelope.message
        if type(message) is Accept:
            self.set_timer(Timer.TAKEOVER, self.settings.takeover_seconds)
            if envelope.instance > self.instance:
                self._learn(message.proposal_id)
            self._vote(message)
            return
        self._finish_outbox = self._finish_outbox or _do_nothing
        if type(message) is Accepted:
            if envelope.instance == self.instance:
                count = self._count_follower_vote if self.is_proposing else self._count_masters_vote
                count(message)
        elif type(message) is Forward:
            for update in message.updates:
                self.queue[update.request_id] = update
            self.record_origin(message.updates, envelope.sender)
            self._propose_if_due()
        elif envelope.instance > self.instance:
            self._learn_as_follower()

    @override
    def propose_next(self) -> None:
        """Leave the fast path first: a read on it may trigger a proposal to remove expired keys."""
        if self._fast_path_id:
            self._leave_fast_path()
        super().propose_next()

    @override
    def take_outbox(self) -> Outbox:
        finish_outbox = self._finish_outbox
        self._finish_outbox = None
        if finish_outbox is None:
            self._leave_fast_path()
            outbox = super().take_outbox()
            self._fast_path_id = self._fast_path_id_if_steady()
        else:
            finish_outbox()
            outbox = self.outbox
            self.outbox = Outbox()
        self._may_stay_on_fast_path = True
        return outbox

    @override
    def take_save(self) -> Save | None:
        # Reads must wait for a save on which a decision may depend.
        self.save_decides = self.has_unsaved_vote
        return super().take_save()

    # -- working ahead between events --------------------------------------------------------------

    @override
    def work_ahead(self) -> None:
        """Precompute the effect of the accepted link while the votes are in flight."""
        link = self.paxos.state.accepted_value
        if self._fast_path_id and link:
            self._precompute_effect(link)
        elif link:
            self.may_learn(link)  # This also precomputes the effect.
        if self._applying:
            self._leave_fast_path()

    # -- reading between events --------------------------------------------------------------------

    @override
    def take_reads_at_once(self, requests: Sequence[Request]) -> Sequence[Request]:
        """At a steady follower, forward the reads. They only join the queue, and need no save."""
        master = self.master
        if not (master and self.respects_lease and (self._fast_path_id or self.is_steady())):
            return super().take_reads_at_once(requests)
        for update in self._register_requests(requests):
            self.take_update(update, origin=self.uid)
        self.forward_new(master)
        return ()

    @override
    def read_at_once(self, commands: Mapping[K, Command]) -> dict[K, Result]:
        """
        Return the results of those *commands* that are reads and need not wait.

        A confirmation shows that only this server's links were chosen. So the newest state is its
        own, or the one after the link in flight. A key that this link does not name is the same in
        both (Linearizable).
        """
        machine = self.machine
        reads = {
            key: command
            for key, command in commands.items()
            # Some reads must go through the chain ("take a link"), which records their time.
            if machine.is_read(command) and not self.takes_link(command)
        }
        if not (reads and self._holds_lease() and (self._fast_path_id or self.is_steady())):
            return {}
        now = self.time_unless_expired()
        if now is None:
            return {}  # A key has expired, and a link must remove it first.
        if self.early_votes:
            awaited_link = self.last_link_ahead_of
            reads = {key: read for key, read in reads.items() if awaited_link(read) < self.instance}
        elif not self.is_untouched:
            changed_keys = self._keys_in_flight()
            reads = {
                key: read
                for key, read in reads.items()
                if self.is_read_unaffected(read, changed_keys)
            }
        _, results = with_read_cost_limit(machine, now).apply_all(
            self.snapshot.value, reads.values()
        )
        return dict(zip(reads, results, strict=True)) if none_too_slow(results) else {}

    def _keys_in_flight(self) -> ChangedKeys:
        """Return the keys that the link in flight may change; None if it may change anything."""
        paxos = self.paxos
        updates = updates_in(paxos.wish)
        is_own = paxos.state.promised_id == paxos.proposal_id == (MASTERS_NUMBER, self.uid)
        if not (is_own and self.machine.is_keyed):
            return None
        if self._in_flight_keys_cache[0] is not updates:
            self._in_flight_keys_cache = updates, self.keys_changed_by(updates)
        return self._in_flight_keys_cache[1]

    # -- the steps ---------------------------------------------------------------------------------

    def _propose_if_due(self) -> None:
        """Do what ``propose_next`` does at a steady master, or else leave the fast path."""
        proposal_id = self._fast_path_id
        if self.is_proposing:
            is_ordinary = not self.has_open_window  # An open window means that pipelining is on.
        else:
            is_ordinary = _are_ordinary_updates(self.queue.values())
        if proposal_id is None or not is_ordinary:
            self._leave_fast_path()
            self.propose_next()
        elif self.queue and not (self.is_proposing or self.should_linger()):
            self._propose(proposal_id)

    def _propose(self, proposal_id: ProposalID) -> None:
        """Send an Accept for a batch of the queued updates, and accept it locally."""
        assert self.is_untouched, "OneValuePerNumber: the master's number is used once"
        elapsed = self.record_proposal_time(after=())
        updates = self.next_batch(self.queue.values())
        # With pipelining, each link gets a random id, its tag.
        tag = self.draw_tag() if self.has_open_window else ""
        link = Updates(updates=updates, passed=elapsed if self.machine.keeps_time else 0, tag=tag)
        self.is_proposing = True
        self.set_timer(Timer.RETRANSMIT, self.settings.retransmit_seconds)
        accept = self.paxos.skip_prepare(proposal_id, link)
        self.cancel_announcement()
        before_save = self.outbox.before_save = Outbox()
        for uid in self.peers:
            before_save.send += (self.envelope_to(uid, accept),)
        accepted = self._accept(accept)
        self.paxos.receive_accepted(accepted)
        self.add_learners(self.instance, link)
        if self.learners:
            self.send_vote_to_learners(accepted)

    def _vote(self, message: Accept) -> None:
        """Accept the master's link, and send the vote to the master."""
        self._accept(message)
        self._is_own_vote_uncounted = True
        if self._cached_vote is None:
            self._cached_vote = Accepted(
                acceptor=self.uid, proposal_id=message.proposal_id, value=None
            )
        self.outbox.send += (self.envelope_to(message.proposal_id.uid, self._cached_vote),)

    def _accept(self, accept: Accept) -> Accepted:
        """Accept a link, and have the vote saved."""
        self.record_vote_time(is_new=True)
        accepted = self.paxos.receive_accept(accept)
        assert isinstance(accepted, Accepted), "PromiseKept: nothing was promised here"
        if self.is_watched and not self.events_are_only_counted:  # Somebody reads the trace.
            self._trace_vote(accept, accepted)
        self._finish_outbox = self._save_vote
        self._may_stay_on_fast_path = False
        return accepted

    def _count_follower_vote(self, message: Accepted) -> None:
        """Count a vote. If it decides the link, apply the link and propose the next batch."""
        proposal_id = message.proposal_id
        link = self.paxos.wish
        vote = Accepted(acceptor=message.acceptor, proposal_id=proposal_id, value=link)
        if self.paxos.receive_accepted(vote) is None:
            return
        if link.tag:
            self.tag_decided(link.tag)
        self.cancel_timer(Timer.RETRANSMIT)
        self._learn(proposal_id)
        self._finish_outbox = self.save_later
        self.is_proposing = False
        self.end_update_priority()  # A bid may go ahead of queued updates again.
        waiting = self.pop_waiting_peers(link)
        if self.pending_reads:
            self.answer_due_reads()
        if self.queue:
            self._propose_if_due()
        self.announce_link(link, waiting)
        if waiting:
            self._may_stay_on_fast_path = False  # A later Accept would overtake the announcement.

    def _count_masters_vote(self, message: Accepted) -> None:
        """Count the master's vote beside this follower's own, and apply the link if they decide."""
        proposal_id = message.proposal_id
        link = self.paxos.state.accepted_value
        self._is_own_vote_uncounted = False
        for uid in (self.uid, message.acceptor):
            self.paxos.receive_accepted(Accepted(acceptor=uid, proposal_id=proposal_id, value=link))
        if self.paxos.resolution:
            self._learn_as_follower()

    def _learn_as_follower(self) -> None:
        """Apply the accepted link. If this event accepted it, all effects wait for the save."""
        self.cancel_timer(Timer.TAKEOVER)
        self._learn(self.paxos.state.accepted_id)
        self.has_unsaved_vote = not self._may_stay_on_fast_path
        self._finish_outbox = self._save_decision if self.has_unsaved_vote else self.save_later

    def _learn(self, proposal_id: ProposalID) -> None:
        """Apply the link that this server voted for, which is decided, and move on."""
        link = self.paxos.state.accepted_value
        if self.events_are_only_counted:
            self.outbox.events += (_RESOLVED,)
        elif self.is_watched:
            announced = Resolution(proposal_id=proposal_id, value=link, acceptors=frozenset())
            self._trace_resolution(self.paxos.resolution or announced)
        effect = self._effect_of(link)
        self._report_link(link, effect)
        self.keep_link(self.unsaved_links[-1])
        self.decided_by = proposal_id
        self._enter_next_instance(effect.snapshot)
        self.track_applied_updates(are_own=self.is_proposing)
        self.digests.append(self.snapshot.digest)

    def _save_decision(self) -> None:
        """Complete the outbox with the save of a deciding vote, which nothing overtakes."""
        self.outbox.save = ChainPosition.take_save(self)
        self.save_decides = True
        self.has_unsaved_vote = False

    def _save_vote(self) -> None:
        """Complete the outbox with the save of a vote, which answers need not wait for."""
        outbox = self.outbox
        outbox.save = ChainPosition.take_save(self)
        self.save_decides = False
        if outbox.answers:
            outbox.before_save = outbox.before_save or Outbox()
            outbox.before_save.answers = outbox.answers
            outbox.answers = ()


_REPLACED_STRATEGIES = tuple(vars(base)["strategy"].name for base in Express.__bases__)
Express.strategy = replace(Express.strategy, needs=_REPLACED_STRATEGIES)


def _is_ordinary_link(link: Link | None) -> bool:
    """Return whether *link* holds updates, none of which reconfigures the cluster."""
    return type(link) is Updates and has_no_reconfiguration(link.updates)


def _are_ordinary_updates(queued: Iterable[Update]) -> bool:
    """Return whether no *queued* update reconfigures, runs a Lua script, or has WATCHed keys."""
    return has_no_reconfiguration(queued) and not needs_evaluation(queued)


def _do_nothing() -> None:
    """Complete an outbox that needs nothing more."""


@lru_cache
def _has_only_known_strategies(server: type) -> bool:
    """Return whether *server* has no strategy that :class:`Express` does not know."""
    # A subclass may change the private steps. Any hook could change what they rely on.
    allowed = COMPATIBLE_HOOKS | {name for name in vars(Express) if name.startswith("_")}
    return all(
        name in allowed or not isinstance(method, FunctionType)
        for layer in server.__mro__
        if layer not in (*Express.__mro__, Pipelining, Heartbeats, LocalCopies)
        for name, method in vars(layer).items()
    )
