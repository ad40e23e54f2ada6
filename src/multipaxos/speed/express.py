"""
Express: a straight-line fast path for what a busy cluster does nearly all the time.

Updates reach the master, it proposes them, the others vote, and all learn the link. Through the
strategies each of these steps takes a hundred calls and more, most of which find that there is
nothing to do. A step here calls only those that have something to do.

Start at :meth:`Express._may_take_fast_path`, which says when that is enough.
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
    keep_charter,
    updates_in,
)
from multipaxos.chain.messages import Envelope, Forward, Sync
from multipaxos.chain.position import ChainPosition
from multipaxos.chain.replicated_value import MASTERS_NUMBER
from multipaxos.chain.request_queue import Request
from multipaxos.chain.strategy import Strategy
from multipaxos.machines.execution.pipelined import for_brief_reads
from multipaxos.machines.requests import are_brief
from multipaxos.machines.state_machine import Command, Result
from multipaxos.speed.batching import Batching
from multipaxos.speed.brevity import DistinguishedLearner
from multipaxos.speed.courtesy import PlainFallback
from multipaxos.speed.group_commit import GroupCommit
from multipaxos.speed.heartbeats import Heartbeats
from multipaxos.speed.hooks import Changing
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

HARMLESS = frozenset({"ask_around", "choose_quorums", "first_rules", "roles"})
"""Hooks that another strategy may extend: they are called here too, or in no step."""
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
    """

    strategy = Strategy("express", is_plain=False, for_masters=True, is_explored=False)

    is_only_counted = False
    """Set by a server whose events reach only its metrics, which need no details, and no votes."""

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        server: type = type(self)
        self._covers_server = _is_covered(server)
        self._number: ProposalID | None = None
        """The master's proposal number while the fast path is open; otherwise None."""
        self._takes_more_steps = True
        """False once this event has cast a vote, or announced a decision."""
        self._complete: Callable[[], None] | None = None
        """The function that completes the outbox of this event; None if the strategies do that."""
        self._reply: Accepted | None = None
        """A follower's vote, which is the same for each link of one master."""
        self._is_uncounted = False
        """True if a follower has not counted its own vote. It seldom gets another."""
        self._in_flight: tuple[tuple[Update, ...], Changing] = (), frozenset()

    # -- recognizing the common case ---------------------------------------------------------------

    def _may_take_fast_path(self, envelope: Envelope | None) -> bool:
        """
        Tell whether *envelope* may take the fast path; None stands for requests of local clients.

        It may if three conditions hold, and together they are enough:

        1. The path is open (:meth:`_open_number`). No strategy is in a state that it treats
           specially, and this instance has seen nothing but the master's round for ordinary
           updates. So nothing is refused, and the hooks that a step leaves out would do nothing.
           Each step keeps that true. After anything else, the strategies are asked again.
        2. This event has cast no vote. So all of this server's votes are on its disk, and whatever
           a step decides, answers or sends before the save survives a crash (SavedBeforeSent).
           Only a follower may still count the master's vote, and then nothing overtakes the save.
        3. The message is the next one of that round, in this chain and under the master's number.
           A number stands for one value, so the link that it decides is the one accepted here
           (ResolvedMeansChosen). A vote on a closed link changes nothing, so it may come any time.

        tests/strategies/test_express.py gives each event of random runs to a twin without this
        file, and compares their effects and their whole states.
        """
        number = self._number
        if envelope is None:
            return number is not None and self._takes_more_steps
        if number is None or envelope.chain_id != self.chain_id:
            return False
        message, ahead = envelope.message, envelope.instance - self.instance
        if type(message) is Accept:
            voted = self.paxos.state.accepted_id
            is_next = (
                (envelope.decided_by == voted == number if ahead else voted == LOWEST)
                and ahead in (0, 1)
                and message.proposal_id == number
                and number.uid != self.uid
                and _is_routine(message.value)
            )
        elif type(message) is Accepted:
            return message.value is None and (
                ahead < 0
                or (not ahead and message.proposal_id == number and self._may_count(message))
            )
        elif type(message) is Forward:
            is_for_me = number.uid == self.uid and ahead <= 0 and envelope.sender in self.peers
            updates = message.updates
            is_next = is_for_me and keep_charter(updates) and self._are_new_writes(updates)
        elif type(message) is Sync and message.digest is None and number.uid != self.uid:
            voted = self.paxos.state.accepted_id
            is_next = not ahead or (ahead == 1 and envelope.decided_by == voted == number)
        else:
            is_next = False
        return is_next and self._takes_more_steps

    def _may_count(self, vote: Accepted) -> bool:
        """Tell whether *vote* is for the master's link in flight, or is the master's own."""
        if self.driving:
            return self._takes_more_steps
        state = self.paxos.state
        return state.accepted_id == (MASTERS_NUMBER, vote.acceptor) and (
            self._takes_more_steps or self.may_learn(state.accepted_value)
        )

    def _open_number(self) -> ProposalID | None:
        """Return the master's number if this server is steady, and at rest or in a routine link."""
        master, paxos = self.master, self.paxos
        is_busy = self.window or self.early_votes or self._applying
        if master is None or is_busy or not self.is_steady():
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
            is_routine = self.respected and paxos.wish is None
        return number if is_routine and (not has_voted or self._has_saved_vote(number)) else None

    @override
    def is_steady(self) -> bool:
        """Also require that all strategies are known here, and that one vote decides nothing."""
        return self._covers_server and self.quorums.accept_size > 1 and super().is_steady()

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

    def _are_new_writes(self, updates: Sequence[Update]) -> bool:
        """Tell whether *updates* are writes that no link holds, and the queue has room."""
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

    def _step_aside(self) -> None:
        """Close the fast path: the strategies handle the rest of this event, and order its save."""
        self._number = self._complete = self._reply = None
        self._count_own_vote()
        outbox = self.outbox
        if outbox.before_save is not None:
            outbox.send, outbox.before_save = outbox.before_save.send + outbox.send, None

    def _count_own_vote(self) -> None:
        if self._is_uncounted:
            number, link = self.paxos.state.accepted_id, self.paxos.state.accepted_value
            self.paxos.receive_accepted(Accepted(acceptor=self.uid, proposal_id=number, value=link))
            self._is_uncounted = False

    # -- the events --------------------------------------------------------------------------------

    @override
    def propose_updates(self, requests: Iterable[Request]) -> None:
        """Take *requests*, then propose what is due, or forward them to the master."""
        if not self._may_take_fast_path(None):
            self._step_aside()
            super().propose_updates(requests)
            return
        assert self._number is not None
        updates, master = self._updates_of(requests), self._number.uid
        self._complete = _do_nothing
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
        """Take a step of the fast path if *envelope* may; otherwise call super()."""
        if not self._may_take_fast_path(envelope):
            self._step_aside()
            super().receive(envelope)
            return
        message = envelope.message
        if type(message) is Accept:
            self.set_timer(Timer.TAKEOVER, self.settings.takeover_seconds)
            if envelope.instance > self.instance:
                self._learn(message.proposal_id)
            self._vote(message)
            return
        self._complete = self._complete or _do_nothing
        if type(message) is Accepted:
            if envelope.instance == self.instance:
                (self._count if self.driving else self._count_masters_vote)(message)
        elif type(message) is Forward:
            for update in message.updates:
                self.queue[update.request_id] = update
            self.note_origin(message.updates, envelope.sender)
            self._propose_if_due()
        elif envelope.instance > self.instance:
            self._learn_as_follower()

    @override
    def propose_next(self) -> None:
        """Step aside first: a read on the fast path may make ``expiry`` propose a removal."""
        if self._number:
            self._step_aside()
        super().propose_next()

    @override
    def take_outbox(self) -> Outbox:
        complete, self._complete = self._complete, None
        if complete is None:
            self._step_aside()
            outbox = super().take_outbox()
            self._number = self._open_number()
        else:
            complete()
            outbox, self.outbox = self.outbox, Outbox()
        self._takes_more_steps = True
        return outbox

    @override
    def take_save(self) -> Save | None:
        self.save_decides = self.has_unsaved_vote
        return super().take_save()

    # -- working ahead between events --------------------------------------------------------------

    @override
    def work_ahead(self) -> None:
        """Work out what the accepted link will do if it is chosen, while the votes travel."""
        link = self.paxos.state.accepted_value
        if self._number and link:
            self._work_out(link)
        elif link:
            self.may_learn(link)
        if self._applying:
            self._step_aside()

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
        reads = {
            key: command
            for key, command in commands.items()
            if machine.is_read(command) and not self.takes_link(command)
        }
        if not (reads and self._holds_lease() and (self._number or self.is_steady())):
            return {}
        now = self.time_unless_expired()
        if now is None:
            return {}  # A link must remove that key first.
        if self.early_votes:
            ahead_of = self.last_link_ahead_of
            reads = {key: read for key, read in reads.items() if ahead_of(read) < self.instance}
        elif not self.is_untouched:
            changing = self._keys_in_flight()
            reads = {key: read for key, read in reads.items() if self.avoids(read, changing)}
        _, results = for_brief_reads(machine, now).apply_all(self.snapshot.value, reads.values())
        return dict(zip(reads, results, strict=True)) if are_brief(results) else {}

    def _keys_in_flight(self) -> Changing:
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

    def _propose_if_due(self) -> None:
        """Do what ``propose_next`` does at a steady master, unless that takes the strategies."""
        number = self._number
        is_routine = not self.has_open_window if self.driving else _are_routine(self.queue.values())
        if number is None or not is_routine:
            self._step_aside()
            self.propose_next()
        elif self.queue and not (self.driving or self.updates_linger()):
            self._propose(number)

    def _propose(self, number: ProposalID) -> None:
        """Ask all to accept a link with the updates that wait, and accept it."""
        assert self.is_untouched, "OneValuePerNumber: the master's number is used once"
        passed = self.time_proposal(after=())
        updates = self.next_batch(self.queue.values())
        tag = self.draw_tag() if self.has_open_window else ""
        link = Updates(updates=updates, passed=passed if self.machine.keeps_time else 0, tag=tag)
        self.driving = True
        self.set_timer(Timer.RETRANSMIT, self.settings.retransmit_seconds)
        accept = self.paxos.skip_prepare(number, link)
        self.cancel_announcement()
        first = self.outbox.before_save = Outbox()
        for uid in self.peers:
            first.send += (self.envelope_to(uid, accept),)
        accepted = self._accept(accept)
        self.paxos.receive_accepted(accepted)
        self.enlist_learners(self.instance, link)
        if self.learners:
            self.tell_learners(accepted)

    def _vote(self, message: Accept) -> None:
        """Accept the master's link, and tell the master."""
        self._accept(message)
        self._is_uncounted = True
        if self._reply is None:
            self._reply = Accepted(acceptor=self.uid, proposal_id=message.proposal_id, value=None)
        self.outbox.send += (self.envelope_to(message.proposal_id.uid, self._reply),)

    def _accept(self, accept: Accept) -> Accepted:
        """Accept a link, and have the vote saved."""
        self.time_vote()
        accepted = self.paxos.receive_accept(accept)
        assert isinstance(accepted, Accepted), "PromiseKept: nothing was promised here"
        if self.is_watched and not self.is_only_counted:
            self._note_vote(accept, accepted)
        self._complete, self._takes_more_steps = self._save_vote, False
        return accepted

    def _count(self, message: Accepted) -> None:
        """Count a vote; if it decides the link, apply that, and propose the next one."""
        number, link = message.proposal_id, self.paxos.wish
        vote = Accepted(acceptor=message.acceptor, proposal_id=number, value=link)
        if self.paxos.receive_accepted(vote) is None:
            return
        if link.tag:
            self.tag_decided(link.tag)
        self.cancel_timer(Timer.RETRANSMIT)
        self._learn(number)
        self._complete, self.driving = self.save_later, False
        self.end_clients_turn()
        waiting = self.settle_origins(link)
        if self.reads:
            self.answer_due_reads()
        if self.queue:
            self._propose_if_due()
        self.announce_link(link, waiting)
        if waiting:
            self._takes_more_steps = False  # A later Accept would overtake the announcement.

    def _count_masters_vote(self, message: Accepted) -> None:
        """Count the master's vote beside this follower's own, and apply the link if they decide."""
        number, link = message.proposal_id, self.paxos.state.accepted_value
        self._is_uncounted = False
        for uid in (self.uid, message.acceptor):
            self.paxos.receive_accepted(Accepted(acceptor=uid, proposal_id=number, value=link))
        if self.paxos.resolution:
            self._learn_as_follower()

    def _learn_as_follower(self) -> None:
        """Apply the accepted link; if this very event accepted it, all must wait for the save."""
        self.cancel_timer(Timer.TAKEOVER)
        self._learn(self.paxos.state.accepted_id)
        self.has_unsaved_vote = not self._takes_more_steps
        self._complete = self._save_decision if self.has_unsaved_vote else self.save_later

    def _learn(self, number: ProposalID) -> None:
        """Apply the link that this server voted for, which is decided, and move on."""
        link = self.paxos.state.accepted_value
        if self.is_only_counted:
            self.outbox.events += (_RESOLVED,)
        elif self.is_watched:
            told = Resolution(proposal_id=number, value=link, acceptors=frozenset())
            self._note_resolution(self.paxos.resolution or told)
        effect = self._effect_of(link)
        self._report_link(link, effect)
        self.keep_link(self.unsaved_links[-1])
        self.decided_by = number
        self._enter_next_instance(effect.snapshot)
        self.follow_accepted_updates(are_own=self.driving)
        self.digests.append(self.snapshot.digest)

    def _save_decision(self) -> None:
        """Complete the outbox with the save of a deciding vote, which nothing overtakes."""
        self.outbox.save, self.save_decides = ChainPosition.take_save(self), True
        self.has_unsaved_vote = False

    def _save_vote(self) -> None:
        """Complete the outbox with the save of a vote, which answers need not wait for."""
        outbox = self.outbox
        outbox.save, self.save_decides = ChainPosition.take_save(self), False
        if outbox.answers:
            outbox.before_save = outbox.before_save or Outbox()
            outbox.before_save.answers, outbox.answers = outbox.answers, ()


_REPLACED = tuple(vars(base)["strategy"].name for base in Express.__bases__)
Express.strategy = replace(Express.strategy, needs=_REPLACED)


def _is_routine(link: Link | None) -> bool:
    """Return whether *link* holds updates that leave the members and rules as they are."""
    return type(link) is Updates and keep_charter(link.updates)


def _are_routine(queued: Iterable[Update]) -> bool:
    """Return whether the *queued* updates can be proposed as they are, in a routine link."""
    return keep_charter(queued) and not needs_evaluation(queued)


def _do_nothing() -> None:
    """Complete an outbox that needs nothing more."""


@lru_cache
def _is_covered(server: type) -> bool:
    """Return whether *server* has no strategy that :class:`Express` does not know."""
    # A subclass may change the private steps. Any hook could change what they rely on.
    allowed = HARMLESS | {name for name in vars(Express) if name.startswith("_")}
    return all(
        name in allowed or not isinstance(method, FunctionType)
        for layer in server.__mro__
        if layer not in (*Express.__mro__, Pipelining, Heartbeats)
        for name, method in vars(layer).items()
    )
