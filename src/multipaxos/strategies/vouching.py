"""Vouching: a restarted server asks its peers whether it remembers all its votes."""

from dataclasses import replace
from typing import Any

from typing_extensions import override

from composable_paxos import Accept, Accepted, Message, PeerID, Prepare, Promise, ProposalID
from multipaxos.chain.effects import Timer
from multipaxos.chain.events import EventKind, Reason, Refusal
from multipaxos.chain.messages import ChainMessage, Envelope, IAmAt, WhereAreYou
from multipaxos.chain.replicated_value import MASTERS_NUMBER, BaseReplicatedValue
from multipaxos.chain.strategy import Strategy

UNSAVED_LINKS = 64
"""
An upper bound for the unsaved decided links of a server that reports its position.

Group commit leaves 16 at most. So a server that restarts further than this behind its last reported
position has an older copy of its state.
"""


class Vouching(BaseReplicatedValue):
    """
    Detects that a server's state is an older copy, and treats it as lost.

    An operator may restore a whole disk. The server has voted since, does not know it, and would
    vote again. Its peers remember those votes. So after a start it waits for replies from all of
    them or, after a while, from a quorum. If one knows of a later vote, or of a position that the
    server does not remember, the server begins a new life. A vote goes undetected if nobody heard
    it, or if all who did are down or were restarted since. No protocol can do better, so never
    restore the state of a single server.

    The server goes on catching up while it waits. Peers infer votes from its position, so it hides
    the new one from each of them until that peer has answered.

    Peers know votes by the voter's name, not by its life. So a life that is not a member yet keeps
    their *evidence* until it is admitted; only a vote after that link can be its own.

    State:

    - *heard*: the newest vote known of each peer.
    - *_asked*: each peer's last Accept, which implies its own vote.
    - *waits*: true until this server trusts its state. *vouched*: the peers that have confirmed it.
    - *_has_waited*: true once a quorum of replies is enough.
    - *_remembered*: the newest vote in its state at the start.
    - *_remembered_early*: the early votes in that state.
    - *_answered*: the servers that have answered since the start, whatever they said.
    """

    strategy = Strategy("vouching", is_plain=False, is_explored=False)

    def __init__(self, **arguments: Any) -> None:
        """Begin by waiting for the peers, if there is a state to check."""
        super().__init__(**arguments)
        self.heard: dict[PeerID, tuple[int, ProposalID]] = {}
        self._asked: dict[PeerID, tuple[int, ProposalID]] = {}
        self.vouched: set[PeerID] = set()
        is_old_chain = self.founding is not None and self.snapshot.charter is None
        # A non-member may have become a member in a later link, and voted there.
        self.waits = not self.memoryless and not is_old_chain
        self._has_waited = False
        self._remembered = (self.instance, self.paxos.state.promised_id)
        self._remembered_early = {(vote.link, vote.proposal_id) for vote in self.early_votes}
        self._answered: set[PeerID] = set()
        self._evidence: dict[PeerID, tuple[int, ProposalID]] = {}
        self._admitted = -1

    @override
    def start(self) -> None:
        super().start()
        self._consider_state()
        self._ask_while_unsure()

    def timeout_vouch(self) -> None:
        """Settle for a quorum from now on; ask again if there is none."""
        self._has_waited = True
        self._consider_state()
        self._ask_while_unsure()

    def _ask_while_unsure(self) -> None:
        if self.waits:
            self.ask_around()
            self.set_timer(Timer.VOUCH, self.settings.rejoin_seconds)

    @override
    def charter_changed(self) -> None:
        charter = self.snapshot.charter
        if charter is not None and self.is_member and not self.was_member:
            self._admitted = charter.since
            self._judge_evidence()
        super().charter_changed()
        # A peer that this server waited for may have been removed. It must not propose yet: the
        # instance has not begun, and a lease may keep it from promising its own number.
        self._stop_waiting_if_sure()

    # -- for others --------------------------------------------------------------------------------

    @override
    def take_hint(self, envelope: Envelope) -> None:
        self._infer_votes(envelope)
        super().take_hint(envelope)

    def _infer_votes(self, envelope: Envelope) -> None:
        """Note which votes the sender must have saved to be where it is."""
        # A master asks for votes while its own is still being saved. Any message about a later link
        # comes after that save.
        asked = self._asked.get(envelope.sender)
        if asked is not None and envelope.instance > asked[0]:
            self._hear(envelope.sender, *asked)
        known, passed = self.heard.get(envelope.sender), envelope.instance - UNSAVED_LINKS
        if passed > (0 if known is None else known[0]):
            self._hear_of_link(envelope, passed)

    def _hear_of_link(self, envelope: Envelope, passed: int) -> None:
        """Note that the sender has saved all links below *passed*, as if it had voted there."""
        # An Accept may leave before its sender has saved what it learned, and a position in another
        # chain means nothing here.
        if not isinstance(envelope.message, Accept) and envelope.chain_id == self.chain_id:
            self._hear(envelope.sender, passed, ProposalID(MASTERS_NUMBER, envelope.sender))

    @override
    def go_on_alone(self) -> None:
        self._evidence.clear()
        # The others will return without their state, perhaps behind where they were.
        self.heard.clear()
        self._asked.clear()
        super().go_on_alone()

    @override
    def receive_where_are_you(self, envelope: Envelope, message: WhereAreYou) -> None:
        # The sender has restarted, perhaps without a vote that it was saving.
        self._asked.pop(envelope.sender, None)
        super().receive_where_are_you(envelope, message)

    @override
    def receive_accept(self, message: Accept) -> None:
        self._asked[message.proposal_id.uid] = (self.instance, message.proposal_id)
        super().receive_accept(message)

    @override
    def receive_prepare(self, message: Prepare) -> None:
        # A proposer has promised the number to itself.
        self._hear(message.proposal_id.uid, self.instance, message.proposal_id)
        super().receive_prepare(message)

    @override
    def receive_promise(self, message: Promise) -> None:
        self._hear(message.acceptor, self.instance, message.proposal_id)
        super().receive_promise(message)

    @override
    def receive_accepted(self, message: Accepted) -> None:
        self._hear(message.acceptor, self.instance, message.proposal_id)
        super().receive_accepted(message)

    @override
    def newest_vote_of(self, uid: PeerID) -> tuple[int, ProposalID] | None:
        return self.heard.get(uid)

    @override
    def receive_from_behind(self, envelope: Envelope) -> None:
        super().receive_from_behind(envelope)
        message = envelope.message
        if isinstance(message, Promise | Accepted):
            self._hear(message.acceptor, envelope.instance, message.proposal_id)
        elif isinstance(message, Prepare):
            self._hear(envelope.sender, envelope.instance, message.proposal_id)

    def _hear(self, uid: PeerID, instance: int, proposal_id: ProposalID) -> None:
        if uid != self.uid:
            known = self.heard.get(uid)
            if known is None or known < (instance, proposal_id):
                self.heard[uid] = (instance, proposal_id)

    # -- for this server ---------------------------------------------------------------------------

    @override
    def send(self, receiver: PeerID, message: Message | ChainMessage) -> None:
        if not (self.waits and self.hides_position_from(receiver)):
            super().send(receiver, message)
        elif isinstance(message, WhereAreYou | IAmAt):
            super().send(receiver, message)
            *earlier, envelope = self.outbox.send
            as_at_start = replace(envelope, instance=self._remembered[0], decided_by=None)
            self.outbox.send = (*earlier, as_at_start)
        else:
            self.ask_where(receiver)  # The message is as good as lost.

    def hides_position_from(self, uid: PeerID) -> bool:
        """Tell whether this server has caught up since its start, and *uid* has yet to answer."""
        return self.instance > self._remembered[0] and uid != self.uid and uid not in self._answered

    def _is_forgotten(self, heard: tuple[int, ProposalID]) -> bool:
        return heard > self._remembered and heard not in self._remembered_early

    def _is_own_echo(self, witness: PeerID, heard: tuple[int, ProposalID]) -> bool:
        """
        Tell whether *witness* may have inferred *heard* from messages sent since the start.

        Its first answer is free of that. Only the master's number is inferred; any other was saved
        before it was sent.
        """
        link, proposal_id = heard
        is_inferred = proposal_id == (MASTERS_NUMBER, self.uid) and link < self.instance
        return is_inferred and witness in self._answered

    @override
    def receive_i_am_at(self, envelope: Envelope, message: IAmAt) -> None:
        # An answer in the form of release 0 leaves out what the peer has heard. Only a chain
        # without a charter can have members that know no other form.
        is_complete = message.release or self.snapshot.charter is None
        if self.waits and message.asked_in == self.birth and is_complete:
            if not self.chain_id or envelope.chain_id == self.chain_id:
                self._weigh_answer(envelope.sender, message)
            self._answered.add(envelope.sender)
        super().receive_i_am_at(envelope, message)

    def _weigh_answer(self, witness: PeerID, answer: IAmAt) -> None:
        heard = answer.heard
        if heard and self._is_forgotten(heard) and not self._is_own_echo(witness, heard):
            self._evidence[witness] = heard
            self._judge_evidence()
        if answer.founding == self.founding:
            self.vouched.add(witness)
            self._consider_state()

    def _judge_evidence(self) -> None:
        """Begin anew if a peer knows of a forgotten vote that this life may have cast."""
        if self._evidence and (self.is_member or self.was_member):
            witness, heard = max(self._evidence.items(), key=lambda item: item[1])
            self._evidence.clear()
            if heard[0] > self._admitted:
                self._discard_old_copy(witness, heard)

    def _discard_old_copy(self, witness: PeerID, heard: tuple[int, ProposalID]) -> None:
        self.note(
            EventKind.FORGOT,
            "its state is an older copy: {witness} knows of its vote on link {voted}",
            witness=witness,
            voted=heard[0],
        )
        if self.was_member:
            self.warn(
                f"an older copy of its state was put back: {witness} saw it at link "
                f"{heard[0]}, and the copy is of link {self._remembered[0]}. It has forgotten how "
                "it voted since, so it takes the state from the others, and votes again when they "
                "have admitted it. Never restore the files of a single server: start it without "
                "state. To copy the data of the cluster, use 'multipaxos backup'"
            )
        self.waits = False
        self.become_stranger()

    def _consider_state(self) -> None:
        if self._stop_waiting_if_sure():
            self.propose_next()

    def _stop_waiting_if_sure(self) -> bool:
        # Only its proposer hears a promise, so every live peer should get to answer.
        are_all = self._has_waited or self.vouched.issuperset(self.peers)
        is_sure = self.waits and are_all and self.quorums.can_decide([self.uid, *self.vouched])
        if is_sure:
            self.waits = False
            self.cancel_timer(Timer.VOUCH)
        return is_sure

    @override
    def vote_refusal(self, proposal_id: ProposalID) -> Refusal | None:
        refusal = super().vote_refusal(proposal_id)
        if refusal is None and self.waits:
            return Refusal(Reason.UNSURE, "the others are still to say whether this state is new")
        return refusal
