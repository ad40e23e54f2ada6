"""
The passive server: it answers messages and applies links, and starts nothing.

:class:`ChainPosition` is its state and its effects. :class:`BaseReplicatedValue` is its behaviour,
in the order in which a write meets it. A strategy is a mixin over that class: it overrides hooks,
calls ``super()``, and knows no other mixin.
"""

from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import replace
from random import Random
from typing import Any, ClassVar, assert_never

from composable_paxos import (
    LOWEST,
    Accept,
    Accepted,
    AcceptorState,
    Message,
    Nack,
    PaxosInstance,
    PeerID,
    Prepare,
    Promise,
    ProposalID,
    Quorums,
    Resolution,
)
from multipaxos.chain.effects import Answer, Applied, Changes, LocalRead, Outbox, Save, Timer
from multipaxos.chain.events import Event, EventKind, Reason, Refusal, literally, name_of
from multipaxos.chain.ledger import apply_link, outcome_so_far
from multipaxos.chain.links import (
    FORGOTTEN,
    LINK_BYTES_MAX,
    NOT_PROPOSED,
    UPDATE_BYTES_MAX,
    Backup,
    Chosen,
    DecidedLink,
    DurableState,
    Founders,
    Founding,
    Link,
    Outcome,
    Refused,
    RequestID,
    Snapshot,
    Update,
    Updates,
)
from multipaxos.chain.messages import (
    QUOTA_RELEASE,
    RELEASE,
    Answered,
    CatchUp,
    ChainMessage,
    Decided,
    Envelope,
    Forward,
    IAmAt,
    OtherChain,
    SnapshotPart,
    Sync,
    WhereAreYou,
)
from multipaxos.chain.settings import Membership, Settings
from multipaxos.chain.strategy import Strategy
from multipaxos.machines.charter import (
    QUOTA_MIB_DEFAULT,
    Rules,
    named_by,
    quorums_of,
    version_of_machine,
)
from multipaxos.machines.sizes import fits_message
from multipaxos.machines.state_machine import (
    THIRD_VERSION,
    Command,
    StateMachine,
    UnknownVersionError,
)

MASTERS_NUMBER = 1
"""The proposal number that only the master named by the chain may use, in every instance."""

LOWEST_ORDINARY_NUMBER = 2


class ChainPosition:
    """
    One server's place in the chain, and what it asks its driver for.

    Durable state: *birth*, *founders*, *founding*, *instance*, *votes_from*, *snapshot*, and the
    acceptor's state in *paxos*; :class:`DurableState` explains them. Every change to it is saved
    automatically. A server is *memoryless* until it votes or learns the chain: it may have had a
    state before, and lost it.

    Derived from that: the *voters* and their *quorums*; whether this server *is a member* in its
    present life (only members vote), or *is an outsider*, not even listed by uid; how many clients
    the chain remembers, and so how many updates may wait here.

    Of the event in progress: when it began, by this server's clock (*now*, which the driver sets);
    the *outbox*, the messages to oneself, and the requests whose clients wait here. Trace events
    are recorded only if the server *is watched*.
    """

    roles: type[PaxosInstance] = PaxosInstance
    """The class that runs one instance: single-decree Paxos, or a variant."""

    def __init__(
        self,
        *,
        membership: Membership,
        settings: Settings,
        machine: StateMachine,
        state: DurableState | None,
        rng: Random,
    ) -> None:
        """Resume from *state*, or begin without memory (None). All randomness is from *rng*."""
        self.membership = membership
        self.settings = settings
        self.newest_machine = self.machine = machine
        self.rng = rng
        self.uid = membership.uid
        self.saved = state
        self.now = 0.0
        if state is None:
            empty = Snapshot(value=machine.initial())
            state = DurableState(birth=self.draw_name(), snapshot=empty)
        self.memoryless = state.is_blank
        self._durable = state
        self.birth = state.birth
        self.founders: Founders = state.founders
        self.founding: Founding | None = state.founding
        self.instance = state.instance
        self.votes_from = state.votes_from
        self.snapshot = state.snapshot
        self._take_place()
        self.paxos = self._new_paxos(state.acceptor)
        self.is_watched = True
        self.decided_by: ProposalID | None = None
        self.unsaved_links: list[DecidedLink] = []
        self.outbox = Outbox()
        self._waiting: set[RequestID] = set()
        self._to_self: deque[tuple[int, Message]] = deque()

    @property
    def durable(self) -> DurableState:
        """What must survive a crash, as of now: the same object as long as nothing changes."""
        state = DurableState(
            birth=self.birth,
            founders=self.founders,
            founding=self.founding,
            instance=self.instance,
            votes_from=self.votes_from,
            acceptor=self.paxos.state,
            snapshot=self.snapshot,
        )
        if state != self._durable:
            self._durable = state
        return self._durable

    @property
    def chain_id(self) -> str:
        """The chain's name; empty until link 0 is known."""
        return "" if self.founding is None else self.founding.chain_id

    @property
    def master(self) -> PeerID | None:
        """The master that the links before this instance name; None if they name none."""
        return None if self.snapshot.master is None else self.snapshot.master.uid

    @property
    def peers(self) -> tuple[PeerID, ...]:
        """The other voters."""
        return tuple(uid for uid in self.voters if uid != self.uid)

    @property
    def was_member(self) -> bool:
        """Whether the chain has ever named this server in its present life."""
        return self.votes_from > 0 or (
            self.founding is not None and (self.uid, self.birth) in self.founding.founders
        )

    @property
    def is_untouched(self) -> bool:
        """Whether this server has neither proposed nor promised anything in this instance."""
        return self.paxos.proposal_id == LOWEST and self.paxos.state.promised_id == LOWEST

    @property
    def usual_quorums(self) -> Quorums:
        """The voters' quorums on every link but the first."""
        charter = self.snapshot.charter
        return self.choose_quorums(self.voters, None if charter is None else charter.rules)

    def choose_quorums(self, voters: Sequence[PeerID], rules: Rules | None) -> Quorums:
        """Return the quorums of *voters*: majorities, unless the chain's *rules* say otherwise."""
        return Quorums.majority(voters) if rules is None else quorums_of(voters, rules)

    def draw_name(self) -> str:
        """Draw a unique name: 64 random bits."""
        return f"{self.rng.getrandbits(64):016x}"

    def become_stranger(self) -> None:
        """Take a new birth, because this server no longer knows how it voted."""
        self.birth = self.draw_name()
        self.votes_from = 0
        self.founders = ()
        self._take_place()
        self.paxos = self._new_paxos(AcceptorState())

    def _take_place(self) -> None:
        """Derive the voters, quorums and limits from the durable state."""
        charter = self.snapshot.charter
        if self.founding is not None:
            self.machine = self.newest_machine.of_version(version_of_machine(charter))
        if charter is not None:
            self.voters = charter.voters
            self.is_member = charter.names(self.uid, self.birth)
            self.is_outsider = charter.member(self.uid) is None
            self.sessions_max = charter.rules.sessions_max
        else:
            self.voters = self.membership.servers
            self.is_member = self.founding is None or self.was_member
            self.is_outsider = False
            self.sessions_max = self.settings.sessions_max
        # A request must not be forgotten while it waits.
        self.queue_max = min(self.settings.queue_max, max(1, self.sessions_max - 1))
        self.quorums = self.usual_quorums
        if self.instance == 0:
            # Link 0 takes every server. A majority could lose one member's memory, and found a
            # second chain with the others.
            everybody = len(self.voters)
            self.quorums = Quorums(
                acceptors=frozenset(self.voters), promise_size=everybody, accept_size=everybody
            )

    def _new_paxos(self, acceptor: AcceptorState) -> PaxosInstance:
        return self.roles(self.uid, self.quorums, acceptor, lowest_number=LOWEST_ORDINARY_NUMBER)

    # -- effects -----------------------------------------------------------------------------------

    def send(self, receiver: PeerID, message: Message | ChainMessage) -> None:
        """Send *message* about the instance in progress; to oneself, at the end of this event."""
        if receiver == self.uid:
            assert isinstance(message, Message), "only Paxos messages go to oneself"
            self._to_self.append((self.instance, message))
            return
        envelope = Envelope(
            cluster=self.membership.cluster,
            chain_id=self.chain_id,
            instance=self.instance,
            sender=self.uid,
            receiver=receiver,
            message=message,
            decided_by=self.decided_by,
        )
        self.outbox.send += (envelope,)

    def broadcast(self, message: Message) -> None:
        """Send *message* to all voters, this server included."""
        for uid in self.voters:
            self.send(uid, message)

    def set_timer(self, timer: Timer, seconds: float) -> None:
        """Let *timer* fire in *seconds*, counted from this event; restart it if it runs."""
        self.outbox.timers[timer] = seconds

    def cancel_timer(self, timer: Timer) -> None:
        """Stop *timer*, if it runs."""
        self.outbox.timers[timer] = None

    def answer(self, request_id: RequestID, outcome: Outcome) -> None:
        """Tell the client of *request_id*, if it waits here."""
        if request_id in self._waiting:
            self._waiting.remove(request_id)
            self.outbox.answers += (Answer(request_id=request_id, outcome=outcome),)

    def read_locally(self, read: LocalRead) -> None:
        """Have the driver answer *read* if the lease still runs."""
        self.outbox.reads += (read,)

    def tell_charter(self) -> None:
        """Report the members and their addresses to the driver and the trace."""
        charter = self.outbox.charter = self.snapshot.charter
        if charter is not None:
            self.note(EventKind.MEMBERS, literally(charter.in_words()), charter=charter)

    def warn(self, sentence: str) -> None:
        """Warn the operator with a *sentence* that says what to do."""
        self.outbox.warning = sentence

    def halt(self, reason: str) -> None:
        """Stop this server for good. The *reason* says what to do."""
        self.outbox.halt = reason

    def note(self, kind: EventKind, template: str, **details: object) -> None:
        """Record an :class:`Event` for the trace."""
        if self.is_watched:
            details = {"instance": self.instance, **details}
            self.outbox.events += (Event(kind=kind, template=template, details=details),)

    def note_refusal(
        self, message: Message | ChainMessage, refusal: Refusal, *, sender: PeerID
    ) -> None:
        """Record that *message* from *sender* was refused, and why."""
        self.note(
            EventKind.REFUSED,
            literally(f"refused {name_of(message)}: {refusal.words}"),
            message=message,
            sender=sender,
            reason=refusal.reason,
            **refusal.details,
        )

    def take_save(self) -> Save | None:
        """Return the save of this event; there is one whenever the durable state changed."""
        state = self.durable
        if state is self.saved:
            return None
        self.saved = state
        decided, self.unsaved_links = tuple(self.unsaved_links), []
        return Save(state=state, decided=decided)


class BaseReplicatedValue(ChainPosition):
    """
    One server's part in keeping the chain: proposes, votes, learns and applies.

    State, beside that of the base class: the *queue* of updates that are in no link yet; the
    *lease*, the timer that runs while this server may answer reads alone; the *whereabouts* that
    peers have reported since its birth; and whether it *is replaying* a batch of missed links. The
    runtime supplies the *backup* to found a chain with, and the *wall_microseconds* of a recovery.

    Call one of the events, then perform :meth:`take_outbox`.
    """

    strategy: ClassVar = Strategy()
    """Each strategy declares its own."""

    link_bytes_max: ClassVar = LINK_BYTES_MAX

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.queue: dict[RequestID, Update] = {}
        self.lease: Timer | None = None
        self.whereabouts: dict[PeerID, IAmAt] = {}
        self.is_replaying = False
        self.backup: Backup | None = None
        self.wall_microseconds = 0

    # -- events ------------------------------------------------------------------------------------

    def start(self) -> None:
        """Begin. Called once, before any other event."""
        self.tell_charter()
        if not self.memoryless:
            self.joined()

    def propose_update(
        self, request_id: RequestID, command: Command, since: int | None = None
    ) -> None:
        """
        Take a request of a client of this server. Its outcome comes as an Answer.

        *since* is the newest link that the client knew when it first asked, if it says so.
        """
        self.propose_updates(((request_id, command, since),))

    def propose_updates(self, requests: Iterable[tuple[RequestID, Command, int | None]]) -> None:
        """Take requests that came in together, each as :meth:`propose_update` takes one."""
        for request_id, command, since in requests:
            self._waiting.add(request_id)
            first_asked = self.instance if since is None else since
            update = Update(request_id=request_id, command=command, since=first_asked)
            self.take_update(update, origin=self.uid)
        self.propose_next()

    def withdraw_update(self, request_id: RequestID) -> None:
        """Stop proposing an update whose client is gone, unless it is proposed already."""
        self._waiting.discard(request_id)
        link = self.paxos.wish
        proposed = link.updates if isinstance(link, Updates) else ()
        if all(update.request_id != request_id for update in proposed):
            self.queue.pop(request_id, None)

    def receive(self, envelope: Envelope) -> None:
        """Handle a message of another server."""
        message, refusal = envelope.message, self._envelope_refusal(envelope)
        if refusal is not None:
            self.note_refusal(message, refusal, sender=envelope.sender)
            return
        self.take_hint(envelope)
        if not isinstance(message, Message):
            self.receive_of_chain(envelope, message)
        elif envelope.instance < self.instance:
            self.receive_from_behind(envelope)
        elif envelope.instance > self.instance:
            self.receive_from_ahead(envelope)
        else:
            if self.memoryless:
                self.begin_life()
            self.receive_in_instance(message)

    def timeout(self, timer: Timer) -> None:
        """Handle the end of *timer*: its strategy has a method such as ``timeout_catch_up``."""
        handle = getattr(self, f"timeout_{timer.replace(' ', '_')}", None)
        if handle is not None:
            handle()

    def prepare_to_stop(self) -> None:
        """Propose what a stop would lose. The server runs on briefly while updates are queued."""

    def release_read(self, read: LocalRead) -> None:
        """Answer *read*: the lease still ran after its value was read."""
        request_id, outcome = read.update.request_id, read.outcome
        if read.origin == self.uid:
            self.answer(request_id, outcome)
        elif isinstance(outcome, Chosen):
            answered = Answered(request_id=request_id, link=outcome.link, result=outcome.result)
            self.send(read.origin, answered)

    def retry_read(self, read: LocalRead) -> None:
        """Start *read* over: the lease ended before the read could be answered."""
        self.take_update(read.update, origin=read.origin)
        self.propose_next()

    def take_outbox(self) -> Outbox:
        """
        Return the effects of the event, and forget them.

        Messages to oneself are delivered first, so that their effects are saved together with what
        leaves (SavedBeforeSent).
        """
        while self._to_self:
            instance, message = self._to_self.popleft()
            if instance == self.instance:
                self.receive_in_instance(message)
            elif isinstance(message, Prepare):
                # The link closed before this server promised the number to itself.
                self.outbox.send = tuple(e for e in self.outbox.send if e.message is not message)
        self.outbox.save = self.take_save()
        outbox, self.outbox = self.outbox, Outbox()
        return outbox

    # -- from a request to a proposal --------------------------------------------------------------

    def take_update(self, update: Update, *, origin: PeerID) -> None:  # noqa: ARG002 - for strategies
        """
        Queue *update*, unless the chain has it already; the caller then calls propose_next.

        *origin* is the server whose client asked.
        """
        request_id = update.request_id
        if self.is_outsider:
            members = " or ".join(self.voters)
            reason = f"{self.uid} is not a member of the cluster: ask {members}"
            self.answer(request_id, Refused(reason=reason))
        elif self.settle(update, self.snapshot):
            return
        elif not self.fits_link(update):
            reason = f"the request is too large: a link holds at most {self.link_bytes_max} bytes"
            self.answer(request_id, Refused(reason=reason))
        elif request_id not in self.queue and len(self.queue) >= self.queue_max:
            self.answer(request_id, Refused(reason=f"busy: {len(self.queue)} updates wait already"))
        else:
            self.queue[request_id] = update

    def fits_link(self, update: Update) -> bool:
        """
        Tell whether a link with *update* can be sent; no other is queued.

        An acceptor reports its vote to every later proposer, so one vote that fits no message would
        silence it for good.
        """
        return fits_message(update.command, self.link_bytes_max - UPDATE_BYTES_MAX)

    def settle(self, update: Update, snapshot: Snapshot) -> bool:
        """Answer *update*, and drop it, if the links of *snapshot* tell its outcome."""
        outcome = outcome_so_far(update, snapshot.sessions, snapshot.forgotten_before)
        if outcome is None or self.machine.is_read(update.command):
            return False
        was_queued = self.queue.pop(update.request_id, None) is not None
        if outcome == FORGOTTEN and not was_queued:
            outcome = NOT_PROPOSED
        self.answer(update.request_id, outcome)
        return True

    def propose_next(self) -> None:
        """Choose the value to propose in this instance, if there is none yet."""
        # During a replay this instance is about to close. A Prepare for it would be sent, but
        # this server's own promise of that number would never be saved.
        if self.paxos.wish is None and not self.is_replaying and self.may_propose():
            link = self.next_link()
            if link is not None:
                # It returns no Accept: a round begins only once there is a value.
                self.paxos.propose_value(link)

    def may_propose(self) -> bool:
        """Tell whether this server may begin rounds now: nobody else leads, and it votes itself."""
        if self.founding is None:
            is_turn = self.paxos.wish is not None  # Only a founder has one.
        else:
            is_turn = self.master is not None or self.whose_turn() in (None, self.uid)
        own = ProposalID(LOWEST_ORDINARY_NUMBER, self.uid)
        return is_turn and self.vote_refusal(own) is None

    def next_link(self) -> Link | None:
        """Return the link to propose: the oldest update, None if none waits."""
        for update in self.queue.values():
            return Updates(updates=(update,))
        return None

    # -- a round, in the order of the paper --------------------------------------------------------

    def start_round(self) -> None:
        """Begin a round: ask for promises."""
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
        """Ask all acceptors, for the first time in this round, to accept."""
        self.broadcast(accept)

    def receive_accept(self, message: Accept) -> None:
        """Accept, and tell all learners; or refuse, as acceptor."""
        reply = self.vote(message)
        if isinstance(reply, Accepted):
            self.tell_acceptance(reply)
        elif reply is not None:
            self.send(message.proposal_id.uid, reply)

    def tell_acceptance(self, accepted: Accepted) -> None:
        """Tell all learners of this server's acceptance."""
        self.broadcast(accepted)

    def receive_accepted(self, message: Accepted) -> None:
        """Count an acceptance, as learner."""
        resolution = self.paxos.receive_accepted(message)
        if resolution is not None:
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
        """Go on after a round that can no longer succeed: send *prepare*, by default."""
        self.broadcast(prepare)

    # -- voting, or refusing to --------------------------------------------------------------------

    def vote(self, message: Prepare | Accept) -> Promise | Accepted | Nack | None:
        """Return the acceptor's answer to *message*; None if this server does not vote on it."""
        refusal = self.vote_refusal(message.proposal_id)
        if refusal is not None:
            self.leave_unanswered(message, refusal)
            return None
        reply = (
            self.paxos.receive_prepare(message)
            if isinstance(message, Prepare)
            else self.paxos.receive_accept(message)
        )
        if self.is_watched:
            self._note_vote(message, reply)
        return reply

    def vote_refusal(self, proposal_id: ProposalID) -> Refusal | None:
        """
        Return why this server does not vote on *proposal_id* at all; None if it votes.

        Such a refusal is silent; the acceptor's own is a Nack.
        """
        if not self.is_member:
            return Refusal(Reason.NO_MEMBER, "this server, as it is now, is not a member")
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
        """Do not vote on *message*, because of *refusal*, and tell only the trace."""
        self.note_refusal(message, refusal, sender=message.proposal_id.uid)

    def _note_vote(self, message: Prepare | Accept, reply: Promise | Accepted | Nack) -> None:
        number = reply.proposal_id
        match reply:
            case Promise(accepted_id=last):
                text = "promised {proposal_id}"
                self.note(EventKind.PROMISED, text, proposal_id=number, accepted_id=last)
            case Accepted(value=value):
                text = "accepted {proposal_id}"
                self.note(EventKind.ACCEPTED, text, proposal_id=number, value=value)
            case Nack(promised_id=promised):
                refusal = Refusal(
                    Reason.PROMISED, f"promised {promised}", {"promised_id": promised}
                )
                self.note_refusal(message, refusal, sender=number.uid)
            case _:
                assert_never(reply)

    # -- learning ----------------------------------------------------------------------------------

    def resolve(self, resolution: Resolution) -> None:
        """Learn the link that this instance has chosen."""
        if self.is_watched:
            self._note_resolution(resolution)
        self.learn_link(resolution.value)
        self.propose_next()

    def _note_resolution(self, resolution: Resolution) -> None:
        self.note(
            EventKind.RESOLVED,
            "link {instance} is decided",
            link=resolution.value,
            proposal_id=resolution.proposal_id,
            acceptors=tuple(sorted(resolution.acceptors)),
        )

    def learn_link(self, link: Link) -> None:
        """Apply *link*, which this instance has chosen, and go on to the next instance."""
        number = self.instance
        try:
            effect = apply_link(
                self.snapshot,
                number,
                link,
                machine=self.newest_machine,
                sessions_max=self.sessions_max,
            )
        except UnknownVersionError as error:
            # The link is not applied. After an upgrade, the server learns it again.
            self.halt(f"At link {number}, {error}")
            return
        self.unsaved_links.append(DecidedLink(number=number, link=link))
        self.outbox.learned += (link,)
        if isinstance(link, Founding):
            self.founding = link
        if effect.applied:
            before, machine = self.snapshot.value, self.machine.at(effect.snapshot.time)
            applied = Applied(link=number, commands=effect.applied, before=before, machine=machine)
            self.outbox.changes += (applied,)
        for request_id, outcome in effect.outcomes:
            self.queue.pop(request_id, None)
            self.answer(request_id, outcome)
        self.advance_instance(number + 1, effect.snapshot, learned=link)

    def install(self, instance: int, founding: Founding, snapshot: Snapshot) -> None:
        """Take over the state before *instance*, without learning the links that led to it."""
        assert instance > self.instance, "AppliedOnce: a chain never goes back"
        first, last = self.instance, instance - 1
        links = f"link {first}" if first == last else f"links {first} to {last}"
        text = literally(f"caught up with {links}")
        self.note(EventKind.CAUGHT_UP, text, instance=instance, value=snapshot.value)
        self.founding = founding
        self.outbox.changes += (Changes(link=last, changes=None),)
        for update in tuple(self.queue.values()):
            self.settle(update, snapshot)
        self.advance_instance(instance, snapshot, learned=None)
        self.begin_life()
        self.propose_next()

    def advance_instance(self, instance: int, snapshot: Snapshot, *, learned: Link | None) -> None:
        """
        Go on to *instance* with the state *snapshot*; the caller then calls propose_next.

        *learned* is the link just before it; None after a catch-up, which may have skipped many.
        Change the snapshot in no other way: unless links were skipped, only the links are saved.
        """
        is_first, is_amended = self.instance == 0, snapshot.charter is not self.snapshot.charter
        self.instance, self.snapshot = instance, snapshot
        if is_first or is_amended:
            self._take_place()
        self.paxos = self._new_paxos(AcceptorState())
        if is_amended:
            self.charter_changed()
        self.instance_began(learned=learned)

    def charter_changed(self) -> None:
        """Handle new members or rules of the chain."""
        self.tell_charter()

    def instance_began(self, *, learned: Link | None) -> None:
        """Handle the beginning of an instance. Does nothing by default."""

    # -- messages about other links, and about the chain -------------------------------------------

    def _envelope_refusal(self, envelope: Envelope) -> Refusal | None:
        message, theirs = envelope.message, envelope.chain_id
        if isinstance(message, WhereAreYou | IAmAt):
            return None
        if self.memoryless and not _is_for_newcomers(envelope):
            return Refusal(Reason.NO_MEMORY, "this server has no memory yet")
        if isinstance(message, Accept) and envelope.instance == self.instance == 0:
            why_not = self._objection_to(message.value)
            if why_not:
                words = f"{envelope.sender} founds a chain {why_not}"
                return Refusal(Reason.FOUNDERS, words)
        is_same = theirs in ("", self.chain_id) or not self.chain_id
        if is_same or isinstance(message, OtherChain):
            return None
        self.send(envelope.sender, OtherChain())
        words = f"it speaks of chain {theirs}, this is chain {self.chain_id}"
        return Refusal(Reason.OTHER_CHAIN, words, {"chain": theirs})

    def _objection_to(self, link: Link) -> str:
        """Return what is wrong with *link* as link 0; empty if nothing is."""
        if not isinstance(link, Founding) or link.rules is None:
            return "as older versions do"
        # A future member may be running already, and list itself as a founder.
        uids = {uid for uid, _ in link.founders}
        return "" if uids == {*self.voters} else "with other servers than are configured here"

    def take_hint(self, envelope: Envelope) -> None:
        """Handle the hints in any message's *envelope*."""

    def receive_from_behind(self, envelope: Envelope) -> None:
        """Refuse a request about a closed link, and help its sender; a reply may just be late."""
        if isinstance(envelope.message, Prepare | Accept):
            self._refuse_instance(envelope, Reason.BEHIND, "closed")
            self.help_peer(envelope.sender, envelope.instance)

    def receive_from_ahead(self, envelope: Envelope) -> None:
        """Refuse a request about a link to come, and ask the sender of any message for help."""
        if isinstance(envelope.message, Prepare | Accept):
            self._refuse_instance(envelope, Reason.AHEAD, "to come")
        self.ask_for_help(envelope.sender)

    def _refuse_instance(self, envelope: Envelope, reason: Reason, words: str) -> None:
        asked = envelope.instance
        refusal = Refusal(reason, f"link {asked} is {words} here", {"asked": asked})
        self.note_refusal(envelope.message, refusal, sender=envelope.sender)

    def receive_of_chain(self, envelope: Envelope, message: ChainMessage) -> None:
        """Handle a message that is not one of Paxos."""
        match message:
            case Sync():
                self.receive_sync(envelope, message)
            case CatchUp():
                self.receive_catch_up(envelope, message)
            case Decided():
                self.receive_decided(envelope, message)
            case Forward():
                self.receive_forward(envelope, message)
            case Answered():
                self.receive_answered(message)
            case OtherChain():
                self.receive_other_chain(envelope)
            case WhereAreYou():
                self.receive_where_are_you(envelope, message)
            case IAmAt():
                self.receive_i_am_at(envelope, message)
            case _:
                pass  # The parts of a snapshot, which a plain server never fetches.

    def receive_sync(self, envelope: Envelope, message: Sync) -> None:  # noqa: ARG002 - for strategies
        """Help a server that is behind, and ask one that is ahead for help."""
        if envelope.instance < self.instance:
            self.help_peer(envelope.sender, envelope.instance)
        elif envelope.instance > self.instance:
            self.ask_for_help(envelope.sender)

    def ask_for_help(self, uid: PeerID) -> None:
        """Ask *uid*, which is at a later link, for what this server missed."""

    def help_peer(self, uid: PeerID, instance: int) -> None:
        """Tell *uid*, which is only at *instance*, what it missed."""

    def receive_catch_up(self, envelope: Envelope, message: CatchUp) -> None:
        """Handle a snapshot of the state before the envelope's instance."""

    def receive_decided(self, envelope: Envelope, message: Decided) -> None:
        """Handle links that another server has learned."""

    def receive_other_chain(self, envelope: Envelope) -> None:
        """Handle the news that a server keeps another chain."""

    # -- joining a chain ---------------------------------------------------------------------------

    def ask_around(self) -> None:
        """Ask every other server where it is."""
        for uid in self.peers:
            self.ask_where(uid)

    def ask_where(self, uid: PeerID) -> None:
        """Ask *uid* where it is."""
        self.send(uid, WhereAreYou(birth=self.birth, release=RELEASE))

    def receive_where_are_you(self, envelope: Envelope, message: WhereAreYou) -> None:
        """Handle the question of a server that may know no chain."""

    def receive_i_am_at(self, envelope: Envelope, message: IAmAt) -> None:
        """Record a peer's position, unless it answers an earlier life of this server."""
        if message.asked_in == self.birth:
            self.whereabouts[envelope.sender] = message

    def waits_for(self) -> tuple[PeerID, ...]:
        """Return the peers that have not replied while this server knows no chain."""
        if self.founding is not None:
            return ()
        return tuple(uid for uid in self.peers if uid not in self.whereabouts)

    def newborn(self) -> Founders:
        """Return the voters that answered, and this one, each with its present life."""
        born = {uid: at.birth for uid, at in self.whereabouts.items() if uid in self.voters}
        return tuple(sorted({**born, self.uid: self.birth}.items()))

    def may_found_yet(self) -> bool:
        """Tell whether to found a chain once no configured server knows one. True by default."""
        return True

    def newest_vote_of(self, uid: PeerID) -> tuple[int, ProposalID] | None:  # noqa: ARG002
        """Return the link and proposal of the newest vote seen from *uid*."""
        return None

    def first_rules(self) -> Rules:
        """Return the initial rules of a new or upgraded chain: the newest that all servers know."""
        machine, sessions_max = self.newest_machine, self.settings.sessions_max
        rules = Rules(sessions_max=sessions_max, machine_version=machine.version)
        if self.founding is None and all(
            at.release >= QUOTA_RELEASE for at in self.whereabouts.values()
        ):
            return replace(rules, quota_mib=QUOTA_MIB_DEFAULT)
        if machine.is_built_in:
            return replace(rules, machine_version=min(machine.version, THIRD_VERSION - 1))
        # Some servers of an old chain may lack the newest version of a custom machine.
        return rules if self.founding is None else replace(rules, machine_version=1)

    def begin_life(self) -> None:
        """Stop being memoryless: this server votes, or knows the chain."""
        if self.memoryless:
            self.memoryless = False
            self.joined()

    def joined(self) -> None:
        """Begin to work, now that this server has memory: propose what waits, by default."""
        self.propose_next()

    def go_on_alone(self) -> None:
        """Begin another chain with this server's state, and with this server only."""

    # -- if one server leads -----------------------------------------------------------------------

    def leader(self) -> PeerID | None:
        """
        Return the server that proposes for all clients: the master, or whose turn it is.

        None: each server proposes for its own clients.
        """
        return self.master or (None if self.founding is None else self.whose_turn())

    def whose_turn(self) -> PeerID | None:
        """Return who proposes for all while there is no master; None: every server may."""
        return None

    def takes_part(self, uid: PeerID) -> bool:
        """
        Tell whether *uid* may vote and propose in this instance, as far as this server knows.

        A server that lost its memory may not while its request to be readmitted is pending.
        """
        if uid == self.uid:
            return not self.memoryless and self.is_member and self.instance >= self.votes_from
        asks = (update.command for update in self.queue.values())
        return uid in self.voters and not any(named_by(command) == uid for command in asks)

    def receive_forward(self, envelope: Envelope, message: Forward) -> None:
        """Take updates of another server's clients."""
        for update in message.updates:
            self.take_update(update, origin=envelope.sender)
        self.propose_next()

    def receive_answered(self, message: Answered) -> None:
        """Take the result of a read that was forwarded."""
        self.queue.pop(message.request_id, None)
        self.answer(message.request_id, Chosen(link=message.link, result=message.result))

    def ways_to(self, uid: PeerID) -> tuple[PeerID, ...]:
        """Return the servers that relay forwarded updates to *uid*: itself, by default."""
        return (uid,)

    def leader_is_late(self, uid: PeerID) -> None:
        """Note that the leader *uid* has not put forwarded updates into the chain in time."""

    def foreign_lease_ended(self) -> None:
        """Handle the end of another server's lease: propose what waits, by default."""
        self.propose_next()

    def time_to_read_at(self) -> int:
        """Return the chain's time for a read made now: by default that of the newest link."""
        return self.snapshot.time


def _is_for_newcomers(envelope: Envelope) -> bool:
    """Tell whether *envelope* founds a chain, or carries its whole state."""
    match envelope.message:
        case CatchUp() | SnapshotPart():
            return True
        case Prepare() | Accept():
            return envelope.instance == 0
        case _:
            return False
