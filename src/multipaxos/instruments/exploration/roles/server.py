"""
One server in the model of single-decree Paxos: what an event does to a real :class:`PaxosInstance`.

The effect depends only on the local state. So the model checker runs the real roles (proposer,
acceptor, learner) once for each pair of local state and event, and caches the result.
"""

from collections import deque
from collections.abc import Hashable
from dataclasses import KW_ONLY, dataclass, field
from typing import TypeAlias

from composable_paxos import (
    Accept,
    Accepted,
    AcceptorState,
    Message,
    Nack,
    PaxosInstance,
    PeerID,
    Prepare,
    Promise,
    Quorums,
    Resolution,
)
from multipaxos.chain.messages import Envelope
from multipaxos.chain.position import LOWEST_ORDINARY_NUMBER
from multipaxos.instruments.exploration.roles.checker import LINK, BrokenInvariant, RoleChecker
from multipaxos.instruments.exploration.state_keys import clone, paxos_instance_key
from multipaxos.instruments.invariants.violation import violation_from_assertion

Reply: TypeAlias = Prepare | Promise | Accept | Accepted | Nack | Resolution | None


@dataclass(frozen=True, slots=True)
class SentMessage:
    """A *message* to *receivers*. It stays in the network, and can be delivered at any time."""

    sender: PeerID
    receivers: tuple[PeerID, ...]
    message: Message

    @property
    def envelope(self) -> Envelope:
        """The message, addressed to the first of the receivers."""
        return Envelope(
            cluster="",
            sender=self.sender,
            receiver=self.receivers[0],
            chain_id="",
            instance=LINK,  # The only Paxos instance in this model.
            message=self.message,
        )


@dataclass(frozen=True, slots=True)
class Propose:
    """A client asks *server* for *value*, which starts its first round."""

    server: PeerID
    value: str


@dataclass(frozen=True, slots=True)
class Timeout:
    """*server* times out and begins another round."""

    server: PeerID


@dataclass(frozen=True, slots=True)
class Retransmit:
    """*server* retransmits the request of its round, also to itself."""

    server: PeerID


@dataclass(frozen=True, slots=True)
class Deliver:
    """*sent* reaches *server*, for the first time or again."""

    server: PeerID
    sent: SentMessage


@dataclass(frozen=True, slots=True)
class Restart:
    """*server* crashes and comes back with what it had saved."""

    server: PeerID


Event: TypeAlias = Propose | Timeout | Retransmit | Deliver | Restart


@dataclass(frozen=True, slots=True)
class RoleState:
    """
    The local state of a server: the content of its roles, and the number of rounds begun.

    *instance* never changes, because events run on copies. *broken* records a violation by the step
    into this state, which the state alone would not show.
    """

    rounds: int
    key: Hashable
    broken: BrokenInvariant | None
    instance: PaxosInstance = field(compare=False)

    @property
    def saved(self) -> AcceptorState:
        """The state on disk. Each event saves before it sends anything."""
        return self.instance.state


@dataclass(frozen=True, slots=True, kw_only=True)
class RoleTransition:
    """
    The result of an event: *after* is the next state, and *sent* the outgoing messages.

    *handled* serves the trace. It lists each message that a role received, including the server's
    own, with the reply.
    """

    after: RoleState
    sent: tuple[SentMessage, ...]
    handled: tuple[tuple[Message, Reply], ...] = ()


@dataclass(frozen=True, slots=True)
class RoleServer:
    """
    Runs events on one server, as a real server would.

    As in :meth:`multipaxos.chain.replicated_value.BaseReplicatedValue.take_outbox`, the server
    first receives its own messages, then saves, then sends. With *separate_learners*, acceptances
    are not delivered. *rounds* is the most rounds that the server may begin.
    """

    uid: PeerID
    _: KW_ONLY
    quorums: Quorums
    roles: type[PaxosInstance]
    rounds: int
    separate_learners: bool
    checker: RoleChecker

    def initial(self) -> RoleState:
        """Return the server as it starts for the first time."""
        instance = self._new_instance(AcceptorState())
        return RoleState(rounds=0, key=paxos_instance_key(instance), broken=None, instance=instance)

    def run_event(self, before: RoleState, event: Event) -> RoleTransition | None:
        """Return what *event* leads to; None if it cannot happen, or changes nothing."""
        if isinstance(event, Restart):
            return self._restart(before)
        execution = _EventExecution(self, before)
        try:
            execution.execute(event)
        except AssertionError as error:
            return execution.finish(error)
        return None if execution.rounds > self.rounds else execution.finish()

    def _new_instance(self, saved: AcceptorState) -> PaxosInstance:
        # As in a real server, skip the proposal number that is reserved for the master.
        return self.roles(self.uid, self.quorums, saved, lowest_number=LOWEST_ORDINARY_NUMBER)

    def _restart(self, before: RoleState) -> RoleTransition | None:
        instance = self._new_instance(before.saved)
        key = paxos_instance_key(instance)
        if key == before.key:
            return None
        broken = self.checker.check_step(self.uid, before.saved, instance.state, ())
        return RoleTransition(after=RoleState(before.rounds, key, broken, instance), sent=())


class _EventExecution:
    """One event on a copy: carries messages between the server's own roles until none is left."""

    def __init__(self, server: RoleServer, before: RoleState) -> None:
        self.server = server
        self.before = before
        self.rounds = before.rounds
        self.instance = clone(before.instance)
        self.sent: list[SentMessage] = []
        self.handled: list[tuple[Message, Reply]] = []
        self.to_self: deque[Message] = deque()

    def execute(self, event: Event) -> None:
        match event:
            case Propose(value=value):
                if self.instance.wish is None:  # The proposer has no value of its own yet.
                    self._send(self.instance.propose_value(value))
                    self._begin_round(self.instance.prepare())
            case Timeout():
                if self.instance.wish is not None:
                    self._begin_round(self.instance.prepare())
            case Retransmit():
                self._send(self.instance.request_in_flight())
            case Deliver(sent=sent):
                self._receive(sent.message)
            case Restart():
                raise AssertionError("a restart plays nothing")
        # A server that refuses its own rounds would begin one after the other for ever.
        while self.to_self and self.rounds <= self.server.rounds:
            self._receive(self.to_self.popleft())

    def finish(self, assertion: AssertionError | None = None) -> RoleTransition | None:
        server = self.server
        before = self.before
        sent = [outgoing.envelope for outgoing in self.sent]
        broken = server.checker.check_step(server.uid, before.saved, self.instance.state, sent)
        if assertion:
            violation = violation_from_assertion(assertion)
            if violation.name in server.checker.checked:
                broken = violation.name, violation.explanation
        after = RoleState(self.rounds, paxos_instance_key(self.instance), broken, self.instance)
        if after.key == before.key and not self.sent and broken is None:
            return None
        return RoleTransition(after=after, sent=tuple(self.sent), handled=tuple(self.handled))

    def _begin_round(self, request: Prepare | Accept) -> None:
        self.rounds += 1
        self._send(request)

    def _receive(self, message: Message) -> None:
        if isinstance(message, Accepted) and self.server.separate_learners:
            return
        reply = self.instance.receive(message)
        self.handled.append((message, reply))
        if isinstance(message, Nack) and reply is not None:
            self.rounds += 1
        self._send(reply)

    def _send(self, message: Reply) -> None:
        match message:
            case None | Resolution():  # A Resolution only reports the chosen value locally.
                return
            case Promise() | Nack():
                self._send_to((message.proposal_id.uid,), message)
            case _:
                self._send_to(tuple(sorted(self.server.quorums.acceptors)), message)

    def _send_to(self, receivers: tuple[PeerID, ...], message: Message) -> None:
        uid = self.server.uid
        if uid in receivers:
            self.to_self.append(message)
        others = tuple(receiver for receiver in receivers if receiver != uid)
        if others:
            self.sent.append(SentMessage(uid, others, message))
