"""
A single-decree Paxos cluster for tests, which deliver, duplicate or drop each message manually.

A value named "wish of A" is the value that A itself wants to propose.
"""

from dataclasses import dataclass, field

import pytest

from composable_paxos import (
    Accept,
    Accepted,
    AcceptorState,
    Message,
    PaxosInstance,
    PeerID,
    Prepare,
    Promise,
    ProposalID,
    Quorums,
    Resolution,
    Value,
)

Reply = Message | Resolution | None

DELIVERIES_MAX = 1000
"""More than any test needs. An endless exchange of messages fails the test instead of hanging."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Envelope:
    """A message in flight from one server to another."""

    sender: PeerID
    receiver: PeerID
    message: Message


@dataclass(slots=True)
class History:
    """
    A global record of a run, against which the invariants are checked.

    *sent_accepts* holds the Accept requests that were sent. *acceptances* includes those that the
    acceptor has since replaced.
    """

    proposed: set[Value] = field(default_factory=set)
    sent_accepts: list[Accept] = field(default_factory=list)
    promised: dict[PeerID, ProposalID] = field(default_factory=dict)
    acceptances: list[Accepted] = field(default_factory=list)
    resolutions: list[Resolution] = field(default_factory=list)

    def accepted_by(self, accept: Accept) -> set[PeerID]:
        """Return the acceptors that ever accepted *accept*."""
        return {
            accepted.acceptor
            for accepted in self.acceptances
            if accepted.proposal_id == accept.proposal_id and accepted.value == accept.value
        }

    def chosen(self, quorums: Quorums) -> list[Accept]:
        """Return the proposals that a quorum has accepted."""
        proposals = dict.fromkeys(
            Accept(proposal_id=accepted.proposal_id, value=accepted.value)
            for accepted in self.acceptances
        )
        return [
            proposal for proposal in proposals if quorums.have_accepted(self.accepted_by(proposal))
        ]


class Cluster:
    """
    A :class:`PaxosInstance` for each server, the messages in flight, and the history.

    A message between two servers stays in flight until the test delivers it.

    A server's messages to itself arrive at once, so its own acceptor has promised a number before
    any other server receives the Prepare. The acceptor's state counts as saved after every step,
    and :meth:`restart` resumes from it.
    """

    server_class: type[PaxosInstance] = PaxosInstance

    def __init__(self, acceptors: str = "ABC", quorums: Quorums | None = None) -> None:
        self.quorums = quorums or Quorums.majority(acceptors)
        self.servers = {uid: self.start(uid, AcceptorState()) for uid in acceptors}
        self.in_flight: list[Envelope] = []
        self.history = History()
        self.deliveries = 0

    def start(self, uid: PeerID, state: AcceptorState) -> PaxosInstance:
        """Return the server *uid*, resumed from *state*."""
        return self.server_class(uid, self.quorums, state)

    # Server actions.

    def propose(self, uid: PeerID, value: Value) -> None:
        """Give *uid* a value to propose, without starting a round."""
        self.history.proposed.add(value)
        self.record_and_send(uid, self.servers[uid].propose_value(value))

    def prepare(self, uid: PeerID) -> ProposalID:
        """Let *uid* begin a round, and return its number."""
        prepare = self.servers[uid].prepare()
        self.record_and_send(uid, prepare)
        return prepare.proposal_id

    def skip_prepare(self, uid: PeerID, proposal_id: ProposalID, value: Value) -> None:
        """Let *uid* begin a round with phase 2."""
        self.history.proposed.add(value)
        self.record_and_send(uid, self.servers[uid].skip_prepare(proposal_id, value))

    def retransmit(self, uid: PeerID) -> None:
        """Let *uid* send its request in flight once more, if there is one."""
        self.record_and_send(uid, self.servers[uid].request_in_flight())

    def restart(self, uid: PeerID) -> None:
        """Crash *uid* and start it again from what its acceptor has saved."""
        self.servers[uid] = self.start(uid, self.servers[uid].state)

    # Network actions.

    def deliver(self, route: str, kind: type[Message]) -> None:
        """Deliver the oldest message of *kind* on *route*, written as ``A->B``."""
        sender, receiver = route.split("->")
        envelope = next(
            envelope
            for envelope in self.in_flight
            if (envelope.sender, envelope.receiver) == (sender, receiver)
            and isinstance(envelope.message, kind)
        )
        self.deliver_envelope(envelope)

    def deliver_envelope(self, envelope: Envelope, *, duplicate: bool = False) -> None:
        """Deliver *envelope*. With *duplicate*, a copy stays in flight."""
        if not duplicate:
            self.in_flight.remove(envelope)
        self.deliver_to(envelope.receiver, envelope.message)

    def deliver_all(self, among: str | None = None) -> None:
        """Deliver messages in order until none is in flight between the servers in *among*."""
        uids = among or "".join(self.servers)
        while envelopes := [
            envelope
            for envelope in self.in_flight
            if envelope.sender in uids and envelope.receiver in uids
        ]:
            self.deliver_envelope(envelopes[0])

    def lose_all(self) -> None:
        """Lose every message in flight."""
        self.in_flight.clear()

    # Observations.

    @property
    def chosen_values(self) -> set[Value]:
        """The values of the proposals that a quorum has accepted, whether anybody knows or not."""
        return {accept.value for accept in self.history.chosen(self.quorums)}

    def learned(self, uid: PeerID) -> Value:
        """Return what *uid* has learned to be chosen, or None."""
        resolution = self.servers[uid].resolution
        return resolution.value if resolution else None

    def messages_in_flight(self, kind: type[Message]) -> list[Message]:
        """Return the messages of *kind* in flight, in the order of sending."""
        return [
            envelope.message for envelope in self.in_flight if isinstance(envelope.message, kind)
        ]

    # Message routing.

    def deliver_to(self, uid: PeerID, message: Message) -> None:
        """Deliver *message* to *uid*, and send its reply."""
        self.deliveries += 1
        if self.deliveries > DELIVERIES_MAX:
            pytest.fail(f"the servers are still talking after {DELIVERIES_MAX} messages")
        self.record_and_send(uid, self.servers[uid].receive(message))

    def record_and_send(self, uid: PeerID, reply: Reply) -> None:
        """Record the *reply* of *uid* in the history, and send it to its receivers."""
        match reply:
            case None:
                return
            case Resolution():
                self.history.resolutions.append(reply)
                return
            case Accept() if reply not in self.history.sent_accepts:
                self.history.sent_accepts.append(reply)
            case Promise():
                self.history.promised[uid] = max(
                    reply.proposal_id, self.history.promised.get(uid, reply.proposal_id)
                )
            case Accepted():
                self.history.acceptances.append(reply)
            case _:
                pass
        for receiver in self.receivers(reply):
            if receiver == uid:
                self.deliver_to(uid, reply)
            else:
                self.in_flight.append(Envelope(sender=uid, receiver=receiver, message=reply))

    def receivers(self, message: Message) -> list[PeerID]:
        """Address requests and acceptances to all servers, the other replies to the proposer."""
        if isinstance(message, Prepare | Accept | Accepted):
            return list(self.servers)
        return [message.proposal_id.uid]
