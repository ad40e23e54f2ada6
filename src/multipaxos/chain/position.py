"""A server's state, and the effects that it can ask its driver for."""

from collections import deque
from collections.abc import Sequence
from random import Random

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
from multipaxos.chain.effects import Answer, LocalRead, Outbox, Save, Timer
from multipaxos.chain.events import Event, EventKind, Reason, Refusal, literally, name_of
from multipaxos.chain.links import (
    NO_VOTES,
    DecidedLink,
    DurableState,
    Founders,
    Founding,
    Outcome,
    RequestID,
    Snapshot,
)
from multipaxos.chain.messages import ChainMessage, Envelope
from multipaxos.chain.settings import Membership, Settings
from multipaxos.machines.charter import Rules, quorums_of, version_of_machine
from multipaxos.machines.state_machine import StateMachine

LOWEST_ORDINARY_NUMBER = 2
"""Rounds begin at this proposal number; the one below it belongs to the master."""

_PROMISED, _ACCEPTED = EventKind.PROMISED, EventKind.ACCEPTED  # Enums are slow.


class ChainPosition:
    """
    One server's place in the chain, and the outbox of the event in progress.

    Durable state, which is saved whenever it changes (see :class:`DurableState`): *birth*,
    *founders*, *founding*, *instance*, *votes_from*, *snapshot*, *early_votes*, and the acceptor in
    *paxos*.

    Derived from that:

    - *voters*, *quorums*: who votes on this link, and how many of them it takes.
    - *memoryless*: true until this server votes or learns the chain. It may have lost a state.
    - *is_member*: true if the chain lists this server with its present birth. Only members vote.
    - *is_outsider*: true if the chain does not even list its uid, here or at *unlisted_at*.
    - *sessions_max*, *queue_max*: how many clients the chain remembers, and updates may wait here.

    The driver sets *now*, the time on this server's clock at which the event began, and
    *is_watched*, which is false if nobody reads the trace events.
    """

    roles: type[PaxosInstance] = PaxosInstance
    """The class that runs one instance: single-decree Paxos, or a variant."""
    chain_id = ""
    """The chain's name; empty until link 0 is known."""
    peers: tuple[PeerID, ...] = ()
    """The other voters."""
    unlisted_at = 0
    """A link at which, as another server has said, the chain does not list this one."""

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
        self.chain_id = state.chain_id
        self.instance = state.instance
        self.votes_from = state.votes_from
        self.snapshot = state.snapshot
        self.early_votes = state.early_votes
        self._take_place()
        self.paxos = self._new_paxos(state.acceptor)
        self.is_watched = True
        self.decided_by: ProposalID | None = None
        self.unsaved_links: list[DecidedLink] = []
        self.outbox = Outbox()
        self._waiting: set[RequestID] = set()
        self._to_self: deque[tuple[int, Message | Envelope]] = deque()

    @property
    def durable(self) -> DurableState:
        """What must survive a crash, as of now: the same object as long as nothing changes."""
        last = self._durable
        # Most events change nothing, and comparing is much cheaper than building the state.
        if (
            self.instance != last.instance
            or (self.paxos.state, self.snapshot) != (last.acceptor, last.snapshot)
            or (self.birth, self.votes_from) != (last.birth, last.votes_from)
            or self.early_votes != last.early_votes
            or (self.founding, self.founders) != (last.founding, last.founders)
        ):
            self._durable = DurableState(
                self.birth,
                self.founders,
                self.founding,
                self.instance,
                self.votes_from,
                self.paxos.state,
                self.snapshot,
                self.early_votes,
            )
        return self._durable

    @property
    def master(self) -> PeerID | None:
        """The master that the links before this instance name; None if they name none."""
        return None if self.snapshot.master is None else self.snapshot.master.uid

    @property
    def was_member(self) -> bool:
        """Whether the chain has ever named this server in its present life."""
        return self.votes_from > 0 or (
            self.founding is not None and (self.uid, self.birth) in self.founding.founders
        )

    @property
    def is_untouched(self) -> bool:
        """Whether this server has neither proposed nor promised anything in this instance."""
        return self.paxos.proposal_id == self.paxos.state.promised_id == LOWEST

    @property
    def usual_quorums(self) -> Quorums:
        """The voters' quorums on every link but the first."""
        charter = self.snapshot.charter
        return self.choose_quorums(self.voters, None if charter is None else charter.rules)

    def lists(self, uid: PeerID) -> bool:
        """Tell whether *uid* is a member or is expected, and so may have the chain's data."""
        charter = self.snapshot.charter
        return uid in self.peers or charter is None or charter.member(uid) is not None

    def choose_quorums(self, voters: Sequence[PeerID], rules: Rules | None) -> Quorums:
        """Return the quorums of *voters*: majorities, unless the chain's *rules* say otherwise."""
        return Quorums.majority(voters) if rules is None else quorums_of(voters, rules)

    def draw_name(self) -> str:
        """Draw a unique name: 64 random bits."""
        return f"{self.rng.getrandbits(64):016x}"

    def forget_votes(self) -> None:
        """Take a new birth, without any votes. Once started, call ``become_stranger`` instead."""
        self.birth = self.draw_name()
        self.votes_from = 0
        self.founders = ()
        self.early_votes = ()
        self._take_place()
        self.paxos = self._new_paxos(NO_VOTES)

    def _take_place(self) -> None:
        """Derive the voters, quorums and limits from the durable state."""
        charter = self.snapshot.charter
        if self.founding is not None:
            self.machine = self.newest_machine.of_version(version_of_machine(charter))
        if charter is not None:
            self._name_voters(charter.voters)
            self.is_member = charter.names(self.uid, self.birth)
            self.is_outsider = charter.member(self.uid) is None or self.instance < self.unlisted_at
            self.sessions_max = charter.rules.sessions_max
        else:
            self._name_voters(self.membership.servers)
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

    def _name_voters(self, voters: tuple[PeerID, ...]) -> None:
        self.voters = voters
        self.peers = tuple(uid for uid in voters if uid != self.uid)

    def _new_paxos(self, acceptor: AcceptorState) -> PaxosInstance:
        return self.roles(self.uid, self.quorums, acceptor, lowest_number=LOWEST_ORDINARY_NUMBER)

    # -- effects -----------------------------------------------------------------------------------

    def send(self, receiver: PeerID, message: Message | ChainMessage) -> None:
        """Send *message* about the instance in progress; to oneself, at the end of this event."""
        if receiver != self.uid:
            self.outbox.send += (self.envelope_to(receiver, message),)
        elif isinstance(message, Message):
            self._to_self.append((self.instance, message))
        else:
            self._to_self.append((self.instance, self.envelope_to(receiver, message)))

    def envelope_to(self, receiver: PeerID, message: Message | ChainMessage) -> Envelope:
        """Return *message* in an envelope that says where this server is."""
        cluster, sender = self.membership.cluster, self.uid
        return Envelope(
            cluster, self.chain_id, self.instance, sender, receiver, message, self.decided_by
        )

    def broadcast(self, message: Message | ChainMessage) -> None:
        """Send *message* to all voters, this server included."""
        for uid in self.voters:
            self.send(uid, message)

    def take_later(self, message: Message | ChainMessage) -> None:
        """Handle *message*, about the instance in progress, before this event ends."""
        self.send(self.uid, message)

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
            self.outbox.answers += (Answer(request_id, outcome),)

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

    def take_save(self) -> Save | None:
        """Return the save of this event; there is one whenever the durable state changed."""
        state = self.durable
        if state is self.saved:
            return None
        self.saved = state
        decided, self.unsaved_links = tuple(self.unsaved_links), []
        return Save(state, decided)

    # -- the trace ---------------------------------------------------------------------------------

    def note(self, kind: EventKind, template: str, **details: object) -> None:
        """Record an :class:`Event` for the trace."""
        if self.is_watched:
            self.outbox.events += (Event(kind, template, {"instance": self.instance, **details}),)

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

    def _note_vote(self, message: Prepare | Accept, reply: Promise | Accepted | Nack) -> None:
        number = reply.proposal_id
        if isinstance(reply, Promise):
            last = reply.accepted_id
            self.note(_PROMISED, "promised {proposal_id}", proposal_id=number, accepted_id=last)
        elif isinstance(reply, Accepted):
            self.note(_ACCEPTED, "accepted {proposal_id}", proposal_id=number, value=reply.value)
        else:
            promised = reply.promised_id
            refusal = Refusal(Reason.PROMISED, f"promised {promised}", {"promised_id": promised})
            self.note_refusal(message, refusal, sender=number.uid)

    def _note_resolution(self, resolution: Resolution) -> None:
        self.note(
            EventKind.RESOLVED,
            "link {instance} is decided",
            link=resolution.value,
            proposal_id=resolution.proposal_id,
            acceptors=tuple(sorted(resolution.acceptors)),
        )
