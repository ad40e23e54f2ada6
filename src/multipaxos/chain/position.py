"""The lowest base class of the replica: its state, and the effects that it can request."""

from collections import deque
from collections.abc import Callable, Sequence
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
from multipaxos.chain.events import (
    Event,
    EventKind,
    Reason,
    Refusal,
    escape_template,
    message_label,
)
from multipaxos.chain.links import (
    NO_VOTES,
    UNKNOWN_MOMENT,
    DecidedLink,
    DurableState,
    EarlyVote,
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
"""
The lowest proposal number for an ordinary round.

The number below it is reserved for the master.
"""

# These are looked up only once, because accessing a member of an enum is slow.
_PROMISED = EventKind.PROMISED
_ACCEPTED = EventKind.ACCEPTED


class ChainPosition:
    """
    One server's position in the chain, and the outbox of the event in progress.

    The fields that are marked as durable, and the acceptor in ``paxos``, are saved whenever they
    change: see :class:`DurableState`. Mixins change them only through this package's methods.
    """

    roles: type[PaxosInstance] = PaxosInstance
    """The class that runs one instance: single-decree Paxos, or a variant."""
    _has_injected_bug = False
    """Whether a deliberate bug is on, which the assertions in :attr:`durable` must not stop."""
    wall_microseconds: Callable[[], int] = int
    """Returns the time of day, which may jump, or 0 if it is unknown. The runtime sets it."""
    boot_id = ""
    """Names the clock behind ``now``, until a reboot; empty if unknown. The runtime sets it."""
    chain_id = ""
    """The chain's name; empty until link 0 is known."""
    peers: tuple[PeerID, ...] = ()
    """The other voters."""
    unlisted_at = 0
    """A link at which, according to a peer, this server is not a member."""
    voters: tuple[PeerID, ...]
    """The servers that vote on the link in progress."""
    quorums: Quorums
    """How many of the voters it takes to decide the link in progress."""
    is_member: bool
    """Whether the chain lists this server in its present incarnation. Only members vote."""
    is_outsider: bool
    """Whether no incarnation of this server is a member, now or at the link ``unlisted_at``."""
    sessions_max: int
    """The maximum number of clients whose last result the chain remembers."""
    queue_max: int
    """The maximum number of updates that may wait at this server."""

    def __init__(
        self,
        *,
        membership: Membership,
        settings: Settings,
        machine: StateMachine,
        state: DurableState | None,
        rng: Random,
    ) -> None:
        """Resume from *state*, or start empty if it is None. All randomness comes from *rng*."""
        self.membership = membership
        self.settings = settings
        # ``machine`` later becomes the version of the state machine that the cluster has agreed on.
        self.newest_machine = self.machine = machine
        self.rng = rng
        self.uid = membership.uid
        self.saved = state
        """The durable state as it was last saved; None if this server has never saved one."""
        self.now = 0.0
        """The time on this server's clock at which the event began. The driver sets it."""
        if state is None:
            empty = Snapshot(value=machine.initial())
            state = DurableState(birth=self.draw_name(), snapshot=empty)
        self.memoryless = state.is_blank
        """
        True until this server votes or learns of a chain.

        Until then, it cannot know whether it is new or has lost its state.
        """
        self._durable = state
        self.birth = state.birth
        """
        The random id of this incarnation of the server, which lasts until it loses its state.

        Durable.
        """
        self.founders: Founders = state.founders
        """The servers that began the chain, which only chains of an older version need. Durable."""
        self.founding: Founding | None = state.founding
        """The chain's first link, number 0, once it is known. Durable."""
        self.chain_id = state.chain_id
        self.instance = state.instance
        """The number of the link in progress. All earlier links are applied here. Durable."""
        self.votes_from = state.votes_from
        """The first link on which this incarnation may vote; 0 if it began the chain. Durable."""
        self.snapshot = state.snapshot
        """The result of applying all links before the one in progress. Durable."""
        self.early_votes = state.early_votes
        """This server's votes on links after the one in progress. Durable."""
        self.seen_at = UNKNOWN_MOMENT
        """Durable, but changes only with a vote or a link. The strategy "expiry" keeps it."""
        self._derive_membership()
        self.paxos = self._new_paxos(state.acceptor)
        """The proposer, acceptor and learner for the link in progress."""
        self.is_watched = True
        """Whether anybody reads the trace events. The driver sets it."""
        self.decided_by: ProposalID | None = None
        """The id of the proposal that decided the previous link, if it is known."""
        self.unsaved_links: list[DecidedLink] = []
        """The links that were decided since the last save."""
        self.outbox = Outbox()
        self._awaiting_answer: set[RequestID] = set()
        """The ids of the requests whose clients wait for an answer at this server."""
        self._messages_to_self: deque[tuple[int, Message | Envelope]] = deque()
        """The messages that this server has sent to itself, each with its instance."""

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
            if self.instance <= last.instance and not self._has_injected_bug:
                assert self.instance == last.instance, "AppliedOnce: the instance has gone back"
                # Only a new incarnation gives up its votes.
                assert (
                    self.paxos.state.promised_id >= last.acceptor.promised_id
                    or self.birth != last.birth
                ), "PromiseKept: the promise has decreased"
            self._durable = DurableState(
                self.birth,
                self.founders,
                self.founding,
                self.instance,
                self.votes_from,
                self.paxos.state,
                self.snapshot,
                self.early_votes,
                self.seen_at,
            )
        return self._durable

    @property
    def master(self) -> PeerID | None:
        """The master that the decided links have elected; None if there is no master."""
        return None if self.snapshot.master is None else self.snapshot.master.uid

    @property
    def was_member(self) -> bool:
        """Whether the chain has ever listed this server in its present incarnation."""
        if self.votes_from > 0:
            return True
        return self.founding is not None and (self.uid, self.birth) in self.founding.founders

    @property
    def is_untouched(self) -> bool:
        """Whether this server has neither proposed nor promised anything in this instance."""
        return self.paxos.proposal_id == self.paxos.state.promised_id == LOWEST

    @property
    def usual_quorums(self) -> Quorums:
        """The voters' quorums on every link but the first."""
        charter = self.snapshot.charter
        rules = None if charter is None else charter.rules
        return self.choose_quorums(self.voters, rules)

    def _members_since(self) -> int:
        """Return the link of the last change to the charter."""
        return 0 if self.snapshot.charter is None else self.snapshot.charter.since

    def lists(self, uid: PeerID) -> bool:
        """Return whether *uid* is a member or is about to join, and so may get the chain's data."""
        charter = self.snapshot.charter
        return uid in self.peers or charter is None or charter.member(uid) is not None

    def choose_quorums(self, voters: Sequence[PeerID], rules: Rules | None) -> Quorums:
        """Return the quorums of *voters*: majorities, unless the chain's *rules* say otherwise."""
        return Quorums.majority(voters) if rules is None else quorums_of(voters, rules)

    def estimated_time(self) -> int:
        """Return the best guess of the replicated clock; by default, the newest link's time."""
        return self.snapshot.time

    def draw_name(self) -> str:
        """Return a unique id of 64 random bits."""
        return f"{self.rng.getrandbits(64):016x}"

    # -- changing the durable state ----------------------------------------------------------------

    def forget_votes(self) -> None:
        """
        Become a new incarnation of this server, which has cast no votes.

        Once the server has started, call the subclass's ``become_stranger`` instead, which does
        the same and also notifies the mixins.
        """
        self.birth = self.draw_name()
        self.votes_from = 0
        self.founders = ()
        self.early_votes = ()
        self._derive_membership()
        self.paxos = self._new_paxos(NO_VOTES)

    def _begin_incarnation(self, *, votes_from: int) -> None:
        """
        Become a new incarnation, which may vote from link *votes_from* on, once a chain lists it.

        No chain lists it yet, so nobody relies on it for the old votes (VotesNotForgotten).
        """
        self.birth = self.draw_name()
        self.votes_from = votes_from
        self.early_votes = ()

    def _begin_voting(self) -> None:
        """
        Vote from the link in progress on. An earlier link must have listed this incarnation.

        The previous incarnation ended before that link was proposed, so it voted on no later link.
        """
        self.votes_from = self.instance

    def _add_early_vote(self, vote: EarlyVote) -> None:
        """Keep *vote*, on a later link, until that link begins. No early vote is ever replaced."""
        self.early_votes += (vote,)

    def _carry_over_votes(self, votes: AcceptorState) -> None:
        """
        Keep the *votes* on the old chain's last link, in a forced recovery after quorum loss.

        This server must be the only voter, and must not have voted in the new chain (PromiseKept).
        """
        self.paxos = self._new_paxos(votes)

    def _enter_next_instance(self, snapshot: Snapshot) -> None:
        """
        Leave a decided link that has led to *snapshot*, without calling any hook.

        The link must not have changed the charter, and this server must have no early votes.
        """
        self.instance += 1
        self.snapshot = snapshot
        self.paxos = self._new_paxos(NO_VOTES)

    def _derive_membership(self) -> None:
        """Derive the voters, quorums and limits from the durable state."""
        charter = self.snapshot.charter
        if self.founding is not None:
            self.machine = self.newest_machine.of_version(version_of_machine(charter))
        if charter is not None:
            self._set_voters(charter.voters)
            self.is_member = charter.has_voter(self.uid, self.birth)
            self.is_outsider = charter.member(self.uid) is None or self.instance < self.unlisted_at
            self.sessions_max = charter.rules.sessions_max
        else:
            self._set_voters(self.membership.servers)
            self.is_member = self.founding is None or self.was_member
            self.is_outsider = False
            self.sessions_max = self.settings.sessions_max
        # The queue is smaller than the session table, so that a link that holds the whole queue
        # evicts none of its own requests' sessions.
        self.queue_max = min(self.settings.queue_max, max(1, self.sessions_max - 1))
        self.quorums = self.usual_quorums
        if self.instance == 0:
            # Link 0 needs the votes of all servers. If a majority were enough, one of its servers
            # could lose its state, and then begin a second chain with the remaining ones.
            everybody = len(self.voters)
            self.quorums = Quorums(
                acceptors=frozenset(self.voters), promise_size=everybody, accept_size=everybody
            )

    def _set_voters(self, voters: tuple[PeerID, ...]) -> None:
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
            self._messages_to_self.append((self.instance, message))
        else:
            self.receive_after_event(self.envelope_to(receiver, message))

    def receive_after_event(self, envelope: Envelope) -> None:
        """Receive *envelope* at the end of this event, when no method is half done."""
        self._messages_to_self.append((self.instance, envelope))

    def envelope_to(self, receiver: PeerID, message: Message | ChainMessage) -> Envelope:
        """Return *message* in an envelope that carries this server's position."""
        cluster = self.membership.cluster
        sender = self.uid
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
        """Send *outcome* to the client of *request_id*, if that client waits at this server."""
        if request_id in self._awaiting_answer:
            self._awaiting_answer.remove(request_id)
            self.outbox.answers += (Answer(request_id, outcome),)

    def read_locally(self, read: LocalRead) -> None:
        """Have the driver answer *read* from the local state, once that is confirmed."""
        self.outbox.reads += (read,)

    def tell_charter(self) -> None:
        """Report the members and their addresses to the driver and the trace."""
        charter = self.outbox.charter = self.snapshot.charter
        if charter is not None:
            template = escape_template(charter.describe_members())
            self.note(EventKind.MEMBERS, template, charter=charter)

    def warn(self, sentence: str) -> None:
        """Warn the operator with a *sentence* that says what to do."""
        self.outbox.warning = sentence

    def halt(self, reason: str) -> None:
        """Stop this server permanently. The *reason* tells the operator what to do."""
        self.outbox.halt = reason

    def take_save(self) -> Save | None:
        """Return what this event must save; None if the durable state has not changed."""
        state = self.durable
        if state is self.saved:
            return None
        self.saved = state
        decided = tuple(self.unsaved_links)
        self.unsaved_links = []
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
            escape_template(f"refused {message_label(message)}: {refusal.words}"),
            message=message,
            sender=sender,
            reason=refusal.reason,
            **refusal.details,
        )

    def _trace_vote(self, message: Prepare | Accept, reply: Promise | Accepted | Nack) -> None:
        proposal_id = reply.proposal_id
        if isinstance(reply, Promise):
            accepted_id = reply.accepted_id
            self.note(
                _PROMISED,
                "promised {proposal_id}",
                proposal_id=proposal_id,
                accepted_id=accepted_id,
            )
        elif isinstance(reply, Accepted):
            self.note(
                _ACCEPTED, "accepted {proposal_id}", proposal_id=proposal_id, value=reply.value
            )
        else:
            promised = reply.promised_id
            refusal = Refusal(Reason.PROMISED, f"promised {promised}", {"promised_id": promised})
            self.note_refusal(message, refusal, sender=proposal_id.uid)

    def _trace_resolution(self, resolution: Resolution) -> None:
        self.note(
            EventKind.RESOLVED,
            "link {instance} is decided",
            link=resolution.value,
            proposal_id=resolution.proposal_id,
            acceptors=tuple(sorted(resolution.acceptors)),
        )
