"""I14 for the service: the steps that its saves, messages and answers stand for."""

from bisect import bisect_left, insort
from collections.abc import Callable, Mapping
from copy import copy
from math import inf
from typing import Any, TypeVarTuple, cast

from typing_extensions import override

from composable_paxos import Accept, PeerID, Prepare, Promise, ProposalID
from multipaxos.chain.effects import Outbox
from multipaxos.chain.links import (
    DurableState,
    Link,
    NewMaster,
    RequestID,
    tag_of,
    updates_in,
)
from multipaxos.chain.messages import Answered, Envelope, Forward
from multipaxos.instruments.invariants.applied import Applied
from multipaxos.instruments.invariants.cluster import ACCEPTED, ACCEPTED_EARLY, VOTES
from multipaxos.instruments.invariants.results import same
from multipaxos.instruments.invariants.shown import shown, shown_command
from multipaxos.instruments.invariants.specification import rules
from multipaxos.instruments.invariants.steps import NOBODY, NONE, ONE, ROUNDING_SECONDS, Node, Steps
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.machines.charter import MULTIPAXOS, amend
from multipaxos.machines.pipelines import commands_of
from multipaxos.machines.state_machine import Command, State, StateMachine, apply_safely
from multipaxos.machines.texts import bytes_of
from multipaxos.speed.heartbeats import LeaseRenewed, RenewLease
from multipaxos.speed.pipelining import AcceptEarly

Ts = TypeVarTuple("Ts")

OLD_COPY = "an old copy of a disk takes part, which the proof assumes not to happen"


class ServiceSteps(Steps):
    """Follows one chain behind its founding. The *model* tells what the decided links amount to."""

    SAID = frozenset({Prepare, Accept, AcceptEarly, Answered, RenewLease, LeaseRenewed})
    HEARD = frozenset({Promise, Forward, Answered, RenewLease})
    """The kinds of message that matter when they are sent, and when they are delivered."""

    def __init__(self, applied: Applied, now: Callable[[], float], rate_error: float) -> None:
        """Begin behind the founding of the chain in *applied*; clocks drift by *rate_error*."""
        super().__init__(applied.votes.quorums_on, now)
        self.model = applied.model
        self.rate_error = rate_error
        self.lost = ""
        """Why the run can no longer be followed; empty while it can."""
        self._said: object = None
        self.put_back: set[PeerID] = set()
        """The servers that were put back to an old copy of their disk, and have no new life yet."""
        self._tagged: dict[tuple[int, str], Node] = {}
        """The links that have a tag, by their number and that tag."""
        self._forwarded: dict[tuple[PeerID, RequestID], tuple[Command, float]] = {}
        """The command and the time of each forwarded request, by server and request id."""
        self._told: set[tuple[PeerID, int]] = set()
        """Each server with the links as of which a master has answered its reads."""
        self._looks: dict[PeerID, list[tuple[float, int]]] = {}
        """The read barriers of each server, each with its time and its link."""
        self._lease_seconds: dict[rules.Run, float] = {}
        """The length of the lease of each run of a server."""
        self._renewals: dict[rules.Run, dict[tuple[str, int], rules.Renewal]] = {}
        """The renewals that each run has asked for."""
        self._when_asked: dict[rules.Run, rules.Server] = {}
        """The state of each run when it was last asked for a renewal."""

    # -- what the servers do -----------------------------------------------------------------------

    def take(self, action: Callable[[*Ts], None], *arguments: *Ts) -> None:
        """Call *action*, one of the methods below, while the run can be followed."""
        if not self.lost:
            action(*arguments)

    def started(self, uid: PeerID, state: DurableState | None) -> None:
        """Take a start with *state* on the disk."""
        s = self.server(uid)
        self.restart(s, rules.Run(uid=uid))
        self.heard[uid] = {}
        if state is not None and uid not in self.put_back:
            self._live(s, state)
            self.holds(s, state.instance, state.acceptor)

    def saved(self, uid: PeerID, outbox: Outbox) -> None:
        """Take the votes and decisions in a save, in their order."""
        assert outbox.save is not None
        s, state = self.server(uid), outbox.save.state
        if uid in self.put_back and state.birth in s.lives:
            if any(event.kind in VOTES for event in outbox.events):
                self.lost = OLD_COPY
            return
        self._live(s, state)
        early: list[Mapping[str, Any]] = []
        for event in outbox.events:
            vote: Mapping[str, Any] = event.details
            if event.kind not in VOTES or vote["instance"] <= self.founding.place:
                continue
            if event.kind is ACCEPTED_EARLY:
                early.append(vote)
            elif event.kind is ACCEPTED:
                self.accepts(s, vote["instance"], vote["proposal_id"], vote["value"])
            else:
                self.promises(s, vote["instance"], vote["proposal_id"])
            if early:
                # A master notes its early votes before its vote for the link that they follow.
                early = [vote for vote in early if not self._accepted_early(s, vote)]
        for decided in outbox.save.decided:
            if decided.number > self.founding.place:
                self.learns(s, decided.number, decided.link)
        self.holds(s, state.instance, state.acceptor)

    def sent(self, envelope: Envelope) -> None:
        """Take a request, a grant, or the answer to a forwarded read."""
        uid, number, message = envelope.sender, envelope.instance, envelope.message
        is_no_grant = type(message) is LeaseRenewed and not (message.is_granted and message.count)
        if number <= self.founding.place or message is self._said or is_no_grant:
            return
        self._said = message  # A broadcast is one step.
        s = self.server(uid)
        if type(message) is Answered:
            if read := self._forwarded.get((uid, message.request_id)):
                self.answered(uid, message.link, *read)
        elif uid in self.put_back:
            self.lost = OLD_COPY
        elif type(message) is Accept:
            self.proposes(s, number, message.proposal_id, message.value)
        elif type(message) is Prepare:
            self.prepares(s, number, message.proposal_id)
        elif isinstance(message, RenewLease | LeaseRenewed):
            take = self._asks if type(message) is RenewLease else self._grants
            take(s, number, (message.bid, message.count))
        elif type(message) is AcceptEarly:
            self.action = s, message.link, "proposes early", ONE
            self.learn(s, self.before(number))
            if p := self._tagged.get((message.link - 1, message.after)):
                self._propose_early(s, self.node(s, p, message.value))

    def delivered(self, envelope: Envelope) -> None:
        """Note a promise, a request for a renewal, a forwarded read, or its answer."""
        uid, message = envelope.receiver, envelope.message
        if type(message) is Promise:
            self.hears(self.server(uid), envelope.instance, message)
        elif type(message) is Answered:
            self._told.add((uid, message.link))
        elif type(message) is RenewLease:
            # The grant leaves after the event, in which later messages may have moved the disk on.
            s = self.server(uid)
            self._when_asked[s.run] = copy(s)
        elif type(message) is Forward:
            for update in message.updates:
                self._forwarded.setdefault((uid, update.request_id), (update.command, self.now()))

    def answered(self, uid: PeerID, number: int, command: Command, called_at: float) -> None:
        """
        Take the answer to *command* as of the link *number*: a decision, or a local read.

        A long read is neither. It relies on an empty read that its server made after the call.
        """
        looks = self._looks.setdefault(uid, [])
        is_told = (uid, number) in self._told
        is_covered = any(link <= number for _, link in looks[bisect_left(looks, (called_at,)) :])
        if not commands_of(command):
            insort(looks, (called_at, number))
        if is_told or number < self.founding.place:
            return
        s = self.server(uid)
        self.action = s, number, "answers a client", NONE
        p = self.before(number + 1)
        self.learn(s, p)
        if self.model.machine.is_read(command) and not (is_covered or _holds(p.content, command)):
            self.action = s, number, "reads alone", NONE
            self.trusted_until = called_at
            try:
                self.read(s, p, command, called_at - 4 * ROUNDING_SECONDS, self.renewal_of(s, p))
            except InvariantViolation as violation:
                violation.explanation += f". The read is {shown_command(command)}"
                violation.link = number
                raise

    def _live(self, s: rules.Server, state: DurableState) -> None:
        first = self.model.first
        if first > self.founding.place + 1:
            # A successor begins far above 0. A vote that a recovery carries over founds it, too.
            is_carried = state.instance == first and state.acceptor.accepted_id != NONE
            self.founding.place = first if is_carried else first - 1
        if state.birth != s.life:
            self.action = s, state.instance, "takes the name of an earlier life", NONE
            self.lose_disk(s, state.birth)
            self.put_back.discard(s.uid)

    @override
    def promises(self, s: rules.Server, number: int, b: ProposalID) -> None:
        """Take a promise; one to itself shows a round before its Prepare leaves."""
        if b.uid == s.uid:
            self.prepares(s, number, b)
        super().promises(s, number, b)

    @override
    def accepts(self, s: rules.Server, number: int, b: ProposalID, content: Any) -> None:
        """Take a vote; one for its own proposal shows that before its Accept leaves."""
        if b.uid == s.uid:
            self.proposes(s, number, b, content)
        super().accepts(s, number, b, content)

    def _accepted_early(self, s: rules.Server, vote: Mapping[str, Any]) -> bool:
        """Take an early vote; return False if the link before it was not seen yet."""
        p = self._tagged.get((vote["instance"] - 1, vote["after"]))
        if p is None:
            return False
        v = self.node(s, p, vote["value"])
        if p.charter.is_decided and s.saved.place < p.charter.place:
            self.enters(s, p.charter.place + 1)
        self.action = s, v.place, "votes early", ONE
        if vote["proposal_id"].uid == s.uid:
            self.learn(s, s.saved)
            self._propose_early(s, v)
        self.vote_early(s, v, p.charter)
        return True

    def _propose_early(self, s: rules.Server, v: Node) -> None:
        if not v.early:
            self.propose_early(s, v)

    # -- renewals without a link -------------------------------------------------------------------

    def renews_alone(self, uid: PeerID, number: int, until: float) -> None:
        """Take a lease *until* that time. If *uid* is a quorum by itself, no message shows it."""
        s, p = self.server(uid), self.before(number)
        is_alone = p.charter.is_accept_quorum(frozenset({s}))
        if is_alone and until > max(p.expires, self.renewal_of(s, p).expires):
            self._asks(s, number, (uid, len(self._renewals.get(s.run, ()))))

    @override
    def trusts(self, uid: PeerID, number: int, until: float) -> None:
        self.renews_alone(uid, number, until - 2 * ROUNDING_SECONDS)
        super().trusts(uid, number, until)

    def _asks(self, s: rules.Server, number: int, name: tuple[str, int]) -> None:
        renewals = self._renewals.setdefault(s.run, {})
        if name not in renewals:
            end = rules.lease_end(self.now(), self._lease_seconds.get(s.run, 0.0), self.rate_error)
            renewals[name] = rules.Renewal(link=self.before(number), expires=end - ROUNDING_SECONDS)
            self.action = s, number, "asks for a renewal", NONE
            self.ask_renewal(s, renewals[name])

    def _grants(self, s: rules.Server, number: int, name: tuple[str, int]) -> None:
        self.action = s, number, "grants a renewal", NONE
        for renewals in self._renewals.values():
            if name in renewals:
                self.grant_renewal(self._when_asked.get(s.run, s), renewals[name])

    @override
    def renewal_of(self, s: rules.Server, p: rules.Link) -> rules.Renewal:
        """Return the newest renewal up to *p* that a quorum has granted."""
        for r in reversed(self._renewals.get(s.run, {}).values()):
            if not r.is_granted:
                quorum = frozenset(t for t in self.servers.values() if t is s or r in t.granted)
                if r.link.charter.is_accept_quorum(quorum):
                    self.count_grants(r, quorum)
            if r.is_granted and r.link.place <= p.place:
                return r
        return super().renewal_of(s, p)

    # -- what the links mean -----------------------------------------------------------------------

    @override
    def node(self, s: rules.Server | None, p: Node, content: Any) -> Node:
        """Find a link with a tag wherever it was first proposed: a tag stands for one link."""
        if p.children and p.children[0].content is content:
            return p.children[0]
        tag = tag_of(content)
        if not tag:
            return super().node(s, p, content)
        v = self._tagged.get((p.place + 1, tag))
        if v is None or not (v.content is content or v.content == content):
            v = self._tagged[p.place + 1, tag] = super().node(s, p, content)
        return v

    @override
    def shown(self, content: Any) -> str:
        return shown(content)

    @override
    def describe(self, v: Node, proposer: rules.Server) -> None:
        link = v.content
        if isinstance(link, NewMaster) and link.uid == proposer.uid:
            self._lease_seconds[proposer.run] = link.lease_seconds
            self.grant(v, proposer.run, link.lease_seconds, self.rate_error)
        elif isinstance(link, NewMaster):
            v.office, v.expires = NOBODY, -inf
        elif amendments := [each for each in _commands_in(link) if each[0] == MULTIPAXOS]:
            # Whether they take effect is certain only once the link is decided: see count().
            v.charter, charter = v, self.model.charter_before(v.place)
            for command in amendments:
                charter = amend(charter, v.place, command)[0]
            if charter is not None and charter.member(v.office.uid) is None:
                v.office, v.expires = NOBODY, -inf

    @override
    def count(self, v: Node) -> None:
        super().count(v)
        if v.charter is v and v.place < self.model.length:
            before, after = self.model.prefix(v.place), self.model.prefix(v.place + 1)
            if after.charter == before.charter:
                v.charter = v.parent.charter
            office = self.founding if after.master is None else v.parent
            v.office, v.expires = office.office, office.expires

    @override
    def life_named(self, number: int, s: rules.Server) -> str:
        charter = self.model.charter_before(number)
        if charter is None:
            return s.life  # A chain of an older version does not name lives.
        for member in charter.members:
            if member.uid == s.uid:
                return member.birth
        return ""

    @override
    def changes(self, v: Node, read: rules.Read) -> bool:
        """Apply *v*, and compare. The keys that it claims to change are not taken on trust."""
        machine, before = self._state_after(v.parent)
        _, after = self._state_after(v)
        if not commands_of(read):
            return bool(before != after)  # An empty read vouches for the whole state.
        return not same(*(apply_safely(machine, each, read)[1] for each in (before, after)))

    def _state_after(self, v: rules.Link) -> tuple[StateMachine, State]:
        """Return the machine at the chain's time, and the state that *v* leaves once decided."""
        model = self.model
        if v is self.founding or (v.is_decided and v.place < model.length):
            prefix = model.prefix(min(v.place + 1, model.length))
            return model.machine.at(prefix.time), prefix.value
        machine, state = self._state_after(v.parent)
        for command in _commands_in(cast("Node", v).content):
            state = apply_safely(machine, state, command)[0]
        return machine, state


def _commands_in(link: Link) -> list[Command]:
    return [update.command for update in updates_in(link)]


def _holds(link: Link, read: Command) -> bool:
    """Tell whether *link* holds all commands of *read*, be it in a coalesced request."""
    held = {_as_bytes(one) for each in _commands_in(link) for one in commands_of(each) or (each,)}
    return held.issuperset(map(_as_bytes, commands_of(read) or (read,)))


def _as_bytes(command: Command) -> tuple[bytes, ...]:
    # A server that does not know the cluster's version yet proposes binary data in an older form.
    return tuple(map(bytes_of, command))
