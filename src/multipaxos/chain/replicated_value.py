"""
The passive server: a chain of Paxos instances, each of which decides the next link.

This class answers messages and never takes the initiative; strategies add that. A strategy
overrides hooks, calls ``super()``, and knows no other strategy.

The methods are in the order in which a write passes through them. A first reading can skip the base
classes: the state and the effects (``position``), client requests (``request_queue``), Lua scripts
and WATCH (``evaluation``), links that take long to apply (``slow_links``), and the hooks for
catching up, joining and leading.
"""

from typing import Any, ClassVar, assert_never

from typing_extensions import override

from composable_paxos import (
    Accept,
    Accepted,
    AcceptorState,
    Message,
    Nack,
    Prepare,
    Promise,
    ProposalID,
    Resolution,
)
from multipaxos.chain.catch_up_hooks import CatchUpHooks
from multipaxos.chain.effects import Changes, Outbox, Timer, timer_method
from multipaxos.chain.events import EventKind, Reason, Refusal, escape_template
from multipaxos.chain.joining_hooks import JoiningHooks
from multipaxos.chain.leader_hooks import LeaderHooks
from multipaxos.chain.ledger import LinkEffect
from multipaxos.chain.links import (
    FORGOTTEN,
    NO_VOTES,
    DecidedLink,
    Founding,
    Link,
    Snapshot,
    Updates,
    initial_acceptor_state,
)
from multipaxos.chain.messages import (
    Answered,
    ChainMessage,
    Envelope,
    OtherChain,
    Sync,
    message_method,
)
from multipaxos.chain.position import LOWEST_ORDINARY_NUMBER
from multipaxos.chain.slow_links import SlowLinks
from multipaxos.chain.strategy import Strategy, StrategyError
from multipaxos.machines.charter import version_of_machine
from multipaxos.machines.state_machine import UnknownVersionError

MASTERS_NUMBER = 1
"""The proposal number that only the master named by the chain may use, in every instance."""

_PER_LINK_MESSAGES = Message | Sync
"""The Paxos messages, and Sync, with which a server reports its position in the chain."""


class BaseReplicatedValue(LeaderHooks, JoiningHooks, CatchUpHooks, SlowLinks):
    """
    One server's part in keeping the chain: proposes, votes, learns and applies.

    The driver, which does all I/O, calls one event (``start``, ``receive``, ``timeout``,
    ``propose_update``), and then performs the effects that :meth:`take_outbox` returns.

    *is_replaying*: true while this server applies a batch of links that it missed.
    """

    strategy: ClassVar = Strategy()
    """The name and options of a strategy. Each mixin sets this attribute."""
    save_decides = True
    """Whether a decision may depend on the newest save, so that reads must wait for that save."""

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.is_replaying = False

    # -- events ------------------------------------------------------------------------------------

    def start(self) -> None:
        """Start the replica. Called once, before any other event."""
        self.tell_charter()  # Reports the members to the driver.
        if not self.memoryless:  # A server without durable state must first find its cluster.
            self.joined()

    @override
    def receive(self, envelope: Envelope) -> None:
        """Handle a message from another server."""
        message = envelope.message
        refusal = self._envelope_refusal(envelope)
        if refusal is not None:
            self.note_refusal(message, refusal, sender=envelope.sender)
            return
        self.take_hint(envelope)  # Any envelope may report that the previous link is decided.
        self.note_progress(envelope)
        if (
            self._applying
            and envelope.instance > self.instance
            and isinstance(message, _PER_LINK_MESSAGES)
        ):
            self.keep_for_later(envelope)
        elif not isinstance(message, Message):
            self.receive_of_chain(envelope, message)
        elif envelope.instance < self.instance:
            self.receive_from_behind(envelope)
        elif envelope.instance > self.instance:
            self.receive_from_ahead(envelope)
        else:
            if self.memoryless:
                self.begin_life()  # Its first vote gives an empty server durable state.
            self.receive_in_instance(message)

    def receive_of_chain(self, envelope: Envelope, message: ChainMessage) -> None:
        """Dispatch a non-Paxos message to the method of its name, such as ``receive_catch_up``."""
        if type(message) is Answered:  # The master's reply to a forwarded read.
            self.receive_answered(message)
        elif type(message) is OtherChain:  # The sender belongs to another cluster.
            self.receive_other_chain(envelope)
        elif handle := getattr(self, message_method(type(message)), None):
            handle(envelope, message)
        else:
            refusal = Refusal(Reason.NO_STRATEGY, "no strategy of this server handles it")
            self.note_refusal(message, refusal, sender=envelope.sender)

    def timeout(self, timer: Timer) -> None:
        """Dispatch the expired *timer* to the method of its name, such as ``timeout_catch_up``."""
        handle = getattr(self, timer_method(timer), None)
        if handle is not None:
            handle()
        elif timer not in tuple(Timer) and not _user_overrides_timeout(type(self)):
            raise StrategyError(f"the timer '{timer}' has no method {timer_method(timer)}")

    def take_outbox(self) -> Outbox:
        """
        Return the effects of the event, and forget them.

        The server's messages to itself are delivered first, so that their effects are saved before
        any other message is sent (SavedBeforeSent).
        """
        while self._messages_to_self:
            instance, message = self._messages_to_self.popleft()
            if isinstance(message, Envelope):
                self.receive(message)
            elif instance == self.instance:
                self.receive_in_instance(message)
            elif isinstance(message, Prepare):
                # The link was decided before this server promised the number to itself.
                self.outbox.send = tuple(
                    envelope for envelope in self.outbox.send if envelope.message is not message
                )
        self.outbox.save = self.take_save()
        outbox = self.outbox
        self.outbox = Outbox()
        return outbox

    def is_steady(self) -> bool:
        """
        Return whether a link of ordinary updates would need no special handling here.

        This server must be a voting member, and must not be waiting for a slow link to be applied
        (``is_patient_at``). A strategy that handles ordinary links differently in some state
        returns False in that state, to disable the fast path.
        """
        can_vote = self.is_member and self.instance >= self.votes_from
        is_listed = self.snapshot.charter is not None and not self.is_outsider
        return can_vote and is_listed and not self.is_patient_at(self.now)

    @property
    def awaits_own_link(self) -> bool:
        """Whether this master is applying its own slow link, so no link can renew its lease."""
        return self.is_applying and self.paxos.proposal_id == (MASTERS_NUMBER, self.uid)

    def work_ahead(self) -> None:
        """Precompute in the idle time after a save, without any visible effect."""

    # -- proposing ---------------------------------------------------------------------------------

    @override
    def propose_next(self) -> None:
        """Choose the value to propose in this instance, if there is none yet."""
        # During a replay this instance is about to end. A Prepare for it would be sent, but
        # this server's own promise of that number would never be saved.
        if self.paxos.wish is None and not self.is_replaying and self.may_propose():
            link = self.evaluated(self.next_link())  # Runs any Lua scripts in it.
            if link is not None:
                # It returns no Accept: a round begins only once there is a value.
                self.paxos.propose_value(link)

    def may_propose(self) -> bool:
        """Return whether this server may begin rounds now: nobody else leads, and it may vote."""
        if self.founding is None:
            # Only a server that bootstraps the chain has a value for link 0.
            is_our_turn = self.paxos.wish is not None
        else:
            is_our_turn = self.master is not None or self.whose_turn() in (None, self.uid)
        own_proposal_id = ProposalID(LOWEST_ORDINARY_NUMBER, self.uid)
        return is_our_turn and self.vote_refusal(own_proposal_id) is None

    def next_link(self) -> Link | None:
        """Return the link to propose: the oldest update, None if none waits."""
        for update in self.waiting_updates():
            return Updates(updates=(update,))
        return None

    # -- a round, in the order of the paper --------------------------------------------------------

    def start_round(self) -> None:
        """
        Begin a round: ask for promises. Only while ``may_propose()`` is true.

        A server that does not vote would not save its own promise, and could use the same number
        for another value after a restart (OneValuePerNumber).
        """
        if not self.may_propose():
            raise StrategyError("start_round() was called while may_propose() is false")
        self.broadcast(self.paxos.prepare())

    def receive_in_instance(self, message: Message) -> None:
        """Handle a Paxos message of the instance in progress."""
        match message:
            case Prepare():
                self.receive_prepare(message)
            case Promise():
                self.receive_promise(message)
            case Accept():
                self.receive_accept(message)
            case Accepted():
                self.receive_accepted(message)
            case Nack():
                self.receive_nack(message)
            case _:
                assert_never(message)

    def receive_prepare(self, message: Prepare) -> None:
        """Promise or refuse, as acceptor."""
        reply = self.vote(message)
        if reply is not None:
            self.send(message.proposal_id.uid, reply)

    def receive_promise(self, message: Promise) -> None:
        """Count a promise, as proposer."""
        accept = self.paxos.receive_promise(message)
        if accept is not None:
            self.send_accept(accept)

    def send_accept(self, accept: Accept) -> None:
        """Ask all acceptors, for the first time in this server's own round, to accept."""
        if accept.proposal_id.uid != self.uid:
            raise StrategyError(
                f"send_accept() got another server's proposal, {accept.proposal_id}"
            )
        self.broadcast(accept)

    def receive_accept(self, message: Accept) -> None:
        """Accept and notify all learners, or refuse, as acceptor."""
        reply = self.vote(message)
        if isinstance(reply, Accepted):
            self.tell_acceptance(reply)
        elif reply is not None:
            self.send(message.proposal_id.uid, reply)

    def tell_acceptance(self, accepted: Accepted) -> None:
        """Send this server's acceptance to all learners."""
        self.broadcast(accepted)

    def receive_accepted(self, message: Accepted) -> None:
        """Count an acceptance, as learner."""
        resolution = self.paxos.receive_accepted(message)
        if resolution is not None and self.may_learn(resolution.value):
            self.resolve(resolution)

    def receive_nack(self, message: Nack) -> None:
        """Count a refusal, as proposer."""
        prepare = self.paxos.receive_nack(message)
        if prepare is not None:
            self.note(
                EventKind.ROUND_LOST,
                "too many refuse {proposal_id}",
                proposal_id=message.proposal_id,
                promised_id=message.promised_id,
            )
            self.round_lost(prepare)

    def round_lost(self, prepare: Prepare) -> None:
        """Retry after a round that can no longer succeed. By default, send *prepare* at once."""
        self.broadcast(prepare)

    # -- voting, or refusing to --------------------------------------------------------------------

    def vote(self, message: Prepare | Accept) -> Promise | Accepted | Nack | None:
        """Return the acceptor's answer to *message*; None if this server does not vote on it."""
        refusal = self.vote_refusal(message.proposal_id)
        if refusal is not None:
            self.leave_unanswered(message, refusal)
            return None
        reply: Promise | Accepted | Nack
        if isinstance(message, Prepare):
            reply = self.paxos.receive_prepare(message)
        else:
            reply = self.paxos.receive_accept(message)
        if self.is_watched:  # Tracing is enabled.
            self._trace_vote(message, reply)
        return reply

    def vote_refusal(self, proposal_id: ProposalID) -> Refusal | None:
        """
        Return why this server does not vote on *proposal_id* at all; None if it votes.

        Such a refusal sends no reply, whereas the acceptor refuses with a Nack.
        """
        if not self.is_member:
            return Refusal(Reason.NO_MEMBER, "this incarnation of the server is not a member")
        if self.instance < self.votes_from:
            return Refusal(
                Reason.VOTES_FROM,
                f"no votes below link {self.votes_from}: some may have been forgotten",
                {"votes_from": self.votes_from},
            )
        if proposal_id.number == MASTERS_NUMBER and proposal_id.uid != self.master:
            return Refusal(
                Reason.NUMBER_ONE,
                f"number {MASTERS_NUMBER} belongs to the master, {self.master or 'nobody'}",
                {"master": self.master},
            )
        return None

    def leave_unanswered(self, message: Prepare | Accept, refusal: Refusal) -> None:
        """Do not vote on *message*, and only record *refusal* in the trace."""
        self.note_refusal(message, refusal, sender=message.proposal_id.uid)

    # -- learning ----------------------------------------------------------------------------------

    @override
    def resolve(self, resolution: Resolution) -> None:
        """Learn the link that this instance has chosen."""
        if self.is_watched:
            self._trace_resolution(resolution)
        self.learn_link(resolution.value)
        self.propose_next()

    def learn_link(self, link: Link) -> None:
        """Apply *link*, which this instance has chosen, and advance to the next instance."""
        number = self.instance
        try:
            effect = self._effect_of(link)
        except UnknownVersionError as error:
            # The link is not applied. After an upgrade, the server learns it again.
            self.halt(f"At link {number}, {error}")
            return
        if isinstance(link, Founding):
            self.founding = link
            self.chain_id = link.chain_id
        self._report_link(link, effect)
        self.advance_instance(number + 1, effect.snapshot, learned=link)

    def _report_link(self, link: Link, effect: LinkEffect) -> None:
        """Pass the decided *link* on to the disk, and its *effect* to watchers and clients."""
        self.unsaved_links.append(DecidedLink(self.instance, link))
        self.outbox.learned += (link,)
        self.outbox.changes += effect.changes
        if self.write_history is not None:
            self.write_history.record(self.instance, effect.written_keys)
        # Most links that a follower learns hold only the requests of other servers' clients.
        if self.queue or self._awaiting_answer:
            for request_id, outcome in effect.outcomes:
                # A queued update that was too old to deduplicate may still be proposed again.
                if outcome is not FORGOTTEN or request_id not in self.queue:
                    self.queue.pop(request_id, None)
                    self.answer(request_id, outcome)
            if self.queue:
                self.renew_updates(effect)  # They must stay valid if client sessions were evicted.

    def install(self, instance: int, founding: Founding, snapshot: Snapshot) -> None:
        """Install a *snapshot* of the state before a later *instance*, skipping some links."""
        assert instance > self.instance, "AppliedOnce: a chain never goes back"
        first = self.instance
        last = instance - 1
        try:
            self.newest_machine.of_version(version_of_machine(snapshot.charter))
        except UnknownVersionError as error:
            self.halt(f"At link {last}, {error}")
            return
        links = f"link {first}" if first == last else f"links {first} to {last}"
        text = escape_template(f"caught up with {links}")
        self.note(EventKind.CAUGHT_UP, text, instance=instance, value=snapshot.value)
        self.founding = founding
        self.chain_id = founding.chain_id
        self.outbox.changes += (Changes(link=last, changes=None),)
        if self.write_history is not None:
            self.write_history.skip_to(last)
        for update in tuple(self.queue.values()):
            self.settle(update, snapshot)  # This answers it if a skipped link has applied it.
        self.advance_instance(instance, snapshot, learned=None)
        self.begin_life()
        self.propose_next()

    def advance_instance(self, instance: int, snapshot: Snapshot, *, learned: Link | None) -> None:
        """
        Advance to *instance* with the state *snapshot*; the caller then calls propose_next.

        *learned* is the link just before it; None after a catch-up, which may have skipped many.
        Change the snapshot in no other way: unless links were skipped, only the links are saved.
        """
        is_first = self.instance == 0
        is_reconfigured = snapshot.charter is not self.snapshot.charter
        if self._has_promised_in_instance:
            self._no_promise_since = self.instance + 1
        self.instance = instance
        self.snapshot = snapshot
        if is_first or is_reconfigured:
            self._derive_membership()
        self.paxos = self._new_paxos(self.promote_early_vote(learned=learned))
        if is_reconfigured:
            self.charter_changed()
        self.instance_began(learned=learned)

    def promote_early_vote(self, *, learned: Link | None) -> AcceptorState:  # noqa: ARG002 - for subclasses
        """
        Return the new instance's acceptor state, and drop the early (pipelined) votes up to it.

        Every server does this, because it may have been restarted without ``pipelining``.
        """
        if not self.early_votes:
            return NO_VOTES
        acceptor = initial_acceptor_state(self.instance, self.snapshot, self.early_votes)
        self.early_votes = tuple(vote for vote in self.early_votes if vote.link > self.instance)
        if acceptor.accepted_value is not None:
            number = acceptor.accepted_id
            value = acceptor.accepted_value
            text = "accepted {proposal_id}: the condition of its early vote holds"
            self.note(EventKind.ACCEPTED, text, proposal_id=number, value=value, was_early=True)
        return acceptor

    def become_stranger(self) -> None:
        """Become a new incarnation, which keeps the snapshot but is not a member."""
        self.forget_votes()
        self.advance_instance(self.instance, self.snapshot, learned=None)
        self.charter_changed()

    def charter_changed(self) -> None:
        """Handle a change of the members or the replicated settings."""
        self.tell_charter()

    def instance_began(self, *, learned: Link | None) -> None:
        """Handle the beginning of an instance. Does nothing by default."""


def _user_overrides_timeout(server: type) -> bool:
    """Return whether a user's strategy overrides ``timeout``, and so may handle any timer."""
    layers = (layer for layer in server.__mro__ if "timeout" in vars(layer))
    return any(not layer.__module__.startswith("multipaxos.") for layer in layers)
