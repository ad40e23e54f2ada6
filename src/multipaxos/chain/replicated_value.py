"""
The passive replicated value: it answers messages and applies links, and starts nothing.

Every behaviour that a strategy may change is a method here. A strategy is a mixin over this class:
it overrides hooks, calls ``super()``, and knows no other mixin.
"""

from collections.abc import Iterable
from typing import Any, ClassVar

from typing_extensions import override

from composable_paxos import Accept, AcceptorState, Message, PeerID, Prepare, ProposalID, Resolution
from multipaxos.chain.effects import Applied, Changes, LocalRead, Outbox, Timer
from multipaxos.chain.events import EventKind, Reason, Refusal, literally
from multipaxos.chain.ledger import apply_link, outcome_so_far
from multipaxos.chain.links import (
    FORGOTTEN,
    NOT_PROPOSED,
    Backup,
    Chosen,
    DecidedLink,
    Founders,
    Founding,
    Link,
    Refused,
    RequestID,
    Snapshot,
    Update,
    Updates,
)
from multipaxos.chain.messages import (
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
from multipaxos.chain.strategy import Strategy
from multipaxos.chain.voting import LOWEST_ORDINARY_NUMBER, Voting
from multipaxos.machines.charter import Rules, named_by
from multipaxos.machines.state_machine import Command, UnknownVersionError


class BaseReplicatedValue(Voting):
    """
    One server's part in keeping the chain: learns, applies, proposes its clients' updates.

    State, beside that of the base classes: the *queue* of updates that are in no link yet; the
    *lease*, the timer that runs while this server may answer reads alone; the *whereabouts* that
    peers have reported since its birth; and whether it *is replaying* a batch of missed links.

    Call one of the events, then perform :meth:`take_outbox`.
    """

    strategy: ClassVar = Strategy()
    """Each strategy declares its own."""

    def __init__(self, **arguments: Any) -> None:
        super().__init__(**arguments)
        self.queue: dict[RequestID, Update] = {}
        self.lease: Timer | None = None
        self.whereabouts: dict[PeerID, IAmAt] = {}
        self.is_replaying = False
        self.backup: Backup | None = None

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

    # -- messages ----------------------------------------------------------------------------------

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

    def receive_sync(self, envelope: Envelope, message: Sync) -> None:  # noqa: ARG002 - for strategies
        """Help a server that is behind, and ask one that is ahead for help."""
        if envelope.instance < self.instance:
            self.help_peer(envelope.sender, envelope.instance)
        elif envelope.instance > self.instance:
            self.ask_for_help(envelope.sender)

    def receive_catch_up(self, envelope: Envelope, message: CatchUp) -> None:
        """Handle a snapshot of the state before the envelope's instance."""

    def receive_decided(self, envelope: Envelope, message: Decided) -> None:
        """Handle links that another server has learned."""

    def receive_other_chain(self, envelope: Envelope) -> None:
        """Handle the news that a server keeps another chain."""

    def receive_where_are_you(self, envelope: Envelope, message: WhereAreYou) -> None:
        """Handle the question of a server that may know no chain."""

    def receive_i_am_at(self, envelope: Envelope, message: IAmAt) -> None:
        """Record a peer's position, unless it answers an earlier life of this server."""
        if message.asked_in == self.birth:
            self.whereabouts[envelope.sender] = message

    def receive_forward(self, envelope: Envelope, message: Forward) -> None:
        """Take updates of another server's clients."""
        for update in message.updates:
            self.take_update(update, origin=envelope.sender)
        self.propose_next()

    def receive_answered(self, message: Answered) -> None:
        """Take the result of a read that was forwarded."""
        self.queue.pop(message.request_id, None)
        self.answer(message.request_id, Chosen(link=message.link, result=message.result))

    # -- what strategies offer each other ----------------------------------------------------------

    def ask_for_help(self, uid: PeerID) -> None:
        """Ask *uid*, which is at a later link, for what this server missed."""

    def help_peer(self, uid: PeerID, instance: int) -> None:
        """Tell *uid*, which is only at *instance*, what it missed."""

    def ask_around(self) -> None:
        """Ask every other server where it is."""
        for uid in self.peers:
            self.send(uid, WhereAreYou(birth=self.birth, release=RELEASE))

    def go_on_alone(self) -> None:
        """Begin another chain with this server's state, and with this server only."""

    def waits_for(self) -> tuple[PeerID, ...]:
        """Return the peers that have not replied while this server knows no chain."""
        if self.founding is not None:
            return ()
        return tuple(uid for uid in self.peers if uid not in self.whereabouts)

    def newest_vote_of(self, uid: PeerID) -> tuple[int, ProposalID] | None:  # noqa: ARG002
        """Return the link and proposal of the newest vote seen from *uid*."""
        return None

    # -- proposing ---------------------------------------------------------------------------------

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
        elif request_id not in self.queue and len(self.queue) >= self.queue_max:
            self.answer(request_id, Refused(reason=f"busy: {len(self.queue)} updates wait already"))
        else:
            self.queue[request_id] = update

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

    def next_link(self) -> Link | None:
        """Return the link to propose: the oldest update, None if none waits."""
        for update in self.queue.values():
            return Updates(updates=(update,))
        return None

    def first_rules(self) -> Rules:
        """Return the initial rules of a new or upgraded chain."""
        # Some servers of an old chain may lack the newest version of a custom machine.
        machine = self.newest_machine
        version = machine.version if self.founding is None or machine.is_built_in else 1
        return Rules(sessions_max=self.settings.sessions_max, machine_version=version)

    def may_propose(self) -> bool:
        """Tell whether this server may begin rounds now: nobody else leads, and it votes itself."""
        if self.founding is None:
            is_turn = self.paxos.wish is not None  # Only a founder has one.
        else:
            is_turn = self.master is not None or self.whose_turn() in (None, self.uid)
        own = ProposalID(LOWEST_ORDINARY_NUMBER, self.uid)
        return is_turn and self.vote_refusal(own) is None

    def newborn(self) -> Founders:
        """Return the servers that answered, and this one, each with its present life."""
        born = {uid: at.birth for uid, at in self.whereabouts.items()}
        return tuple(sorted({**born, self.uid: self.birth}.items()))

    def takes_part(self, uid: PeerID) -> bool:
        """
        Tell whether *uid* may vote and propose in this instance, as far as this server knows.

        A server that lost its memory may not while its request to be readmitted is pending.
        """
        if uid == self.uid:
            return not self.memoryless and self.is_member and self.instance >= self.votes_from
        asks = (update.command for update in self.queue.values())
        return uid in self.voters and not any(named_by(command) == uid for command in asks)

    def time_to_read_at(self) -> int:
        """Return the chain's time for a read made now: by default that of the newest link."""
        return self.snapshot.time

    def leader(self) -> PeerID | None:
        """
        Return the server that proposes for all clients: the master, or whose turn it is.

        None: each server proposes for its own clients.
        """
        return self.master or (None if self.founding is None else self.whose_turn())

    def whose_turn(self) -> PeerID | None:
        """Return who proposes for all while there is no master; None: every server may."""
        return None

    def ways_to(self, uid: PeerID) -> tuple[PeerID, ...]:
        """Return the servers that relay forwarded updates to *uid*: itself, by default."""
        return (uid,)

    def leader_is_late(self, uid: PeerID) -> None:
        """Note that the leader *uid* has not put forwarded updates into the chain in time."""

    # -- learning ----------------------------------------------------------------------------------

    @override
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

    def begin_life(self) -> None:
        """Stop being memoryless: this server votes, or knows the chain."""
        if self.memoryless:
            self.memoryless = False
            self.joined()

    def joined(self) -> None:
        """Begin to work, now that this server has memory: propose what waits, by default."""
        self.propose_next()

    def foreign_lease_ended(self) -> None:
        """Handle the end of another server's lease: propose what waits, by default."""
        self.propose_next()

    # -- checking and routing messages -------------------------------------------------------------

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

    def _refuse_instance(self, envelope: Envelope, reason: Reason, words: str) -> None:
        asked = envelope.instance
        refusal = Refusal(reason, f"link {asked} is {words} here", {"asked": asked})
        self.note_refusal(envelope.message, refusal, sender=envelope.sender)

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


def _is_for_newcomers(envelope: Envelope) -> bool:
    """Tell whether *envelope* founds a chain, or carries its whole state."""
    match envelope.message:
        case CatchUp() | SnapshotPart():
            return True
        case Prepare() | Accept():
            return envelope.instance == 0
        case _:
            return False
