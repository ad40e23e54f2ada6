"""
Maps the servers' saves, messages and answers to steps of the specification, ``spec/rules.py``.

:mod:`.refinement` explains the specification's terms. The root of its tree of links is
``founding``. A server's ``life`` is its birth. ONE is the master's ballot, and NONE is no ballot.
An early vote names its undecided parent by a unique tag (``after``).
"""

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
from multipaxos.chain.messages import Answered, Envelope, Forward, Vouch
from multipaxos.instruments.invariants.applied_state import AppliedStateChecker
from multipaxos.instruments.invariants.cluster import ACCEPTED, ACCEPTED_EARLY, VOTE_EVENTS
from multipaxos.instruments.invariants.formatting import format_command, format_link
from multipaxos.instruments.invariants.refinement import (
    NO_MASTER,
    NONE,
    ONE,
    ROUNDING_SECONDS,
    LinkNode,
    RefinementChecker,
)
from multipaxos.instruments.invariants.results import results_equal
from multipaxos.instruments.invariants.specification import rules
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.invariants.vouches import VouchRecords
from multipaxos.machines.charter import MULTIPAXOS, apply_charter_command
from multipaxos.machines.declaring.command_parser import NOW_KEYWORD
from multipaxos.machines.pipelines import commands_of
from multipaxos.machines.state_machine import Command, State, StateMachine, apply_safely
from multipaxos.machines.texts import bytes_of
from multipaxos.speed.heartbeats import LeaseRenewed, RenewLease
from multipaxos.speed.pipelining import AcceptEarly

Ts = TypeVarTuple("Ts")

DISK_ROLLBACK_REASON = "an old copy of a disk takes part, which the proof assumes not to happen"


class ServiceRefinementChecker(RefinementChecker):
    """Checks the steps on one chain. The *model* provides the state after each decided link."""

    CHECKED_ON_SEND = frozenset(
        {Prepare, Accept, AcceptEarly, Answered, RenewLease, LeaseRenewed, Vouch}
    )
    CHECKED_ON_DELIVERY = frozenset({Promise, Forward, Answered, RenewLease, Vouch})
    """The kinds of message that matter when they are sent, and when they are delivered."""

    def __init__(
        self, applied: AppliedStateChecker, now: Callable[[], float], rate_error: float
    ) -> None:
        """Check the chain that *applied* tracks. Clocks may drift by *rate_error*."""
        super().__init__(applied.votes.quorums_on, now)
        self.model = applied.model
        self.rate_error = rate_error
        self.abandoned_reason = ""
        """Why checking had to stop; empty while it continues."""
        self._last_sent: object = None
        self.rolled_back_servers: set[PeerID] = set()
        """The servers whose disk was rolled back, and that have no new incarnation yet."""
        self._nodes_by_tag: dict[tuple[int, str], LinkNode] = {}
        """The links that have a tag, by their number and that tag."""
        self._forwarded: dict[tuple[PeerID, RequestID], tuple[Command, float]] = {}
        """The command and the time of each forwarded request, by server and request id."""
        self._answered_by_master: set[tuple[PeerID, int]] = set()
        """Each server with the links as of which a master has answered its reads."""
        self._read_barriers: dict[PeerID, list[tuple[float, int]]] = {}
        """The read barriers of each server, each with its time and its link."""
        self._lease_seconds: dict[rules.Run, float] = {}
        """The lease duration of each server process."""
        self._renewals: dict[rules.Run, dict[tuple[str, int], rules.Renewal]] = {}
        """The lease renewals that each process has requested."""
        self._state_at_renewal_request: dict[rules.Run, rules.Server] = {}
        """The state of each process when it last received a renewal request."""
        self._vouches = VouchRecords()
        self.needs_vouches: dict[PeerID, bool] = {}
        """Whether each server's reads must be confirmed by vouches. If unknown, a lease will do."""

    # -- what the servers do -----------------------------------------------------------------------

    def run_check(self, action: Callable[[*Ts], None], *arguments: *Ts) -> None:
        """Call *action*, one of the methods below, unless checking was abandoned."""
        if not self.abandoned_reason:
            action(*arguments)

    def on_start(self, uid: PeerID, state: DurableState | None) -> None:
        """Check a process start with *state* on the disk."""
        server = self.server(uid)
        self.restart(server, rules.Run(uid=uid))
        self.received_promises[uid] = {}
        if state is not None and uid not in self.rolled_back_servers:
            self._update_incarnation(server, state)
            self.on_disk_state(server, state.instance, state.acceptor)

    def on_save(self, uid: PeerID, outbox: Outbox) -> None:
        """Check the votes and decisions in a save, in their order."""
        assert outbox.save is not None
        server = self.server(uid)
        state = outbox.save.state
        if uid in self.rolled_back_servers and state.birth in server.lives:
            if any(event.kind in VOTE_EVENTS for event in outbox.events):
                self.abandoned_reason = DISK_ROLLBACK_REASON
            return
        self._update_incarnation(server, state)
        early_votes: list[Mapping[str, Any]] = []
        for event in outbox.events:
            vote: Mapping[str, Any] = event.details
            if event.kind not in VOTE_EVENTS or vote["instance"] <= self.founding.place:
                continue
            if event.kind is ACCEPTED_EARLY:
                early_votes.append(vote)
            elif event.kind is ACCEPTED:
                self.on_accept(server, vote["instance"], vote["proposal_id"], vote["value"])
            else:
                self.on_promise(server, vote["instance"], vote["proposal_id"])
            if early_votes:
                # A master records its early votes before its vote for the link that they follow.
                early_votes = [
                    vote for vote in early_votes if not self._on_early_vote(server, vote)
                ]
        for decided in outbox.save.decided:
            if decided.number > self.founding.place:
                self.on_learn(server, decided.number, decided.link)
        self.on_disk_state(server, state.instance, state.acceptor)

    def on_send(self, envelope: Envelope) -> None:
        """Check a request, a grant, a vouch, or the answer to a forwarded read."""
        uid = envelope.sender
        number = envelope.instance
        message = envelope.message
        is_no_grant = type(message) is LeaseRenewed and not (message.is_granted and message.count)
        is_repeated = message is self._last_sent and type(message) is not Vouch
        if number <= self.founding.place or is_repeated or is_no_grant:
            return
        self._last_sent = message  # A broadcast is one step.
        server = self.server(uid)
        if type(message) is Answered:
            if read := self._forwarded.get((uid, message.request_id)):
                self.on_answer(uid, message.link, *read)
        elif uid in self.rolled_back_servers:
            self.abandoned_reason = DISK_ROLLBACK_REASON
        elif type(message) is Accept:
            self.on_propose(server, number, message.proposal_id, message.value)
        elif type(message) is Prepare:
            self.on_prepare(server, number, message.proposal_id)
        elif type(message) is Vouch:
            self._on_vouch(server, envelope, message)
        elif isinstance(message, RenewLease | LeaseRenewed):
            self._on_renewal_message(server, number, message)
        elif type(message) is AcceptEarly:
            self._on_early_request(server, number, message)

    def _on_early_request(self, server: rules.Server, number: int, message: AcceptEarly) -> None:
        # The action describes the step in error messages.
        self.action = server, message.link, "proposes early", ONE
        self.learn(server, self.decided_link_before(number))
        if parent := self._nodes_by_tag.get((message.link - 1, message.after)):
            self._propose_early(server, self.find_or_add_child(server, parent, message.value))

    def on_delivery(self, envelope: Envelope) -> None:
        """Record a promise, a renewal request, a vouch, a forwarded read, or its answer."""
        uid = envelope.receiver
        message = envelope.message
        if type(message) is Promise:
            self.on_promise_received(self.server(uid), envelope.instance, message)
        elif type(message) is Answered:
            self._answered_by_master.add((uid, message.link))
        elif type(message) is RenewLease:
            # The grant is sent after the event, in which later messages may advance the disk.
            server = self.server(uid)
            self._state_at_renewal_request[server.run] = copy(server)
        elif type(message) is Vouch:
            self._vouches.record_delivery(self.server(uid), self.server(envelope.sender), message)
        elif type(message) is Forward:
            for update in message.updates:
                self._forwarded.setdefault((uid, update.request_id), (update.command, self.now()))

    def on_answer(self, uid: PeerID, number: int, command: Command, called_at: float) -> None:
        """
        Check the answer to *command* as of the link *number*: a decision, or a local read.

        A read that is too slow to run at once is neither. It relies on a read barrier (an empty
        read) that its server made after the call.
        """
        barriers = self._read_barriers.setdefault(uid, [])
        is_from_master = (uid, number) in self._answered_by_master
        later_barriers = barriers[bisect_left(barriers, (called_at,)) :]
        is_covered = any(link <= number for _, link in later_barriers)
        if not commands_of(command):
            insort(barriers, (called_at, number))
        if is_from_master or number < self.founding.place:
            return
        server = self.server(uid)
        self.action = server, number, "answers a client", NONE
        parent = self.decided_link_before(number + 1)
        self.learn(server, parent)
        if not self.model.machine.is_read(command):
            return
        if is_covered or _contains_read(self.model.machine, parent.content, command):
            return
        self.action = server, number, "reads alone", NONE
        self.trusted_until = called_at
        try:
            self._on_local_read(server, parent, command, called_at - 4 * ROUNDING_SECONDS)
        except InvariantViolation as violation:
            violation.explanation += f". The read is {format_command(command)}"
            violation.link = number
            raise

    def _on_local_read(
        self, server: rules.Server, parent: LinkNode, read: Command, called_at: float
    ) -> None:
        """Check the read with the vouches that count, or else with the lease."""

        def counts(peer: rules.Server, vouch: rules.Vouch) -> bool:
            is_member = vouch.life == parent.charter.life_of(peer)
            covers_link = vouch.since <= parent.place
            return is_member and covers_link and self.is_after_call(vouch, called_at)

        own_vouch = self._make_vouch(server, at=called_at)
        oldest_first = [*self._vouches.delivered_to(server), (server, own_vouch)]
        vouches = {peer: vouch for peer, vouch in oldest_first if counts(peer, vouch)}
        has_quorum = parent.charter.is_accept_quorum(frozenset(vouches))
        if not self.needs_vouches.get(server.uid, has_quorum):
            self.read(server, parent, read, called_at, self.usable_renewal(server, parent))
            return
        # If they are too few, add the newest others, so that the violation names their flaw.
        while oldest_first and not parent.charter.is_accept_quorum(frozenset(vouches)):
            vouches.setdefault(*oldest_first.pop())
        self.read_vouched(server, parent, read, called_at, frozenset(vouches), vouches)

    def is_after_call(self, vouch: rules.Vouch, called_at: float) -> bool:
        """Return whether *vouch* was made after a read's call."""
        return vouch.at >= called_at

    def _on_vouch(self, server: rules.Server, envelope: Envelope, message: Vouch) -> None:
        self.action = server, message.no_promise_since, "vouches", NONE
        # The specification assumes a promise behind the founding, where no master reads.
        since = max(message.no_promise_since - 1, self.founding.place + 1)
        vouch = self._make_vouch(server, at=self.now(), since=since)
        self._vouches.record_send(server, message, vouch)
        for update in message.reads:
            key = envelope.receiver, update.request_id
            self._forwarded.setdefault(key, (update.command, self.now()))

    def _make_vouch(
        self, server: rules.Server, *, at: float, since: int | None = None
    ) -> rules.Vouch:
        """
        Check a vouch of the time *at*. By default, it says all that was true then.

        The master's own vouch is in no message. It shows only in an answer, which may come later.
        """
        voucher = copy(server)
        voucher.promised_in = self._vouches.promised_in(server, before=at) or self.founding
        if since is None:
            since = voucher.promised_in.place + 1
        vouch = rules.Vouch(life=server.life, since=since, at=at)
        self.vouch(voucher, vouch)
        return vouch

    def _update_incarnation(self, server: rules.Server, state: DurableState) -> None:
        first = self.model.first_link
        if first > self.founding.place + 1:
            # A chain that succeeds an older chain begins far above link 0. A vote that was carried
            # over by a forced recovery from quorum loss counts as part of its initial state.
            is_carried = state.instance == first and state.acceptor.accepted_id != NONE
            self.founding.place = first if is_carried else first - 1
        if state.birth != server.life:
            self.action = server, state.instance, "takes the name of an earlier life", NONE
            self.lose_disk(server, state.birth)
            self.rolled_back_servers.discard(server.uid)

    @override
    def on_promise(self, server: rules.Server, number: int, ballot: ProposalID) -> None:
        """Check a promise. A promise to oneself reveals a round before its Prepare is sent."""
        if ballot.uid == server.uid:
            self.on_prepare(server, number, ballot)
        super().on_promise(server, number, ballot)
        self._vouches.record_promise(server, self.decided_link_before(number), self.now())

    @override
    def on_accept(
        self, server: rules.Server, number: int, ballot: ProposalID, content: Any
    ) -> None:
        """Check a vote. A proposer's own vote reveals its proposal before the Accept is sent."""
        if ballot.uid == server.uid:
            self.on_propose(server, number, ballot, content)
        super().on_accept(server, number, ballot, content)

    def _on_early_vote(self, server: rules.Server, vote: Mapping[str, Any]) -> bool:
        """Check an early vote; return False if its parent link has not been seen yet."""
        parent = self._nodes_by_tag.get((vote["instance"] - 1, vote["after"]))
        if parent is None:
            return False
        node = self.find_or_add_child(server, parent, vote["value"])
        if parent.charter.is_decided and server.saved.place < parent.charter.place:
            self.advance_to_link(server, parent.charter.place + 1)
        self.action = server, node.place, "votes early", ONE
        if vote["proposal_id"].uid == server.uid:
            self.learn(server, server.saved)
            self._propose_early(server, node)
        self.vote_early(server, node, parent.charter)
        return True

    def _propose_early(self, server: rules.Server, node: LinkNode) -> None:
        if not node.early:
            self.propose_early(server, node)

    # -- lease renewals by heartbeat ---------------------------------------------------------------

    def on_self_renewal(self, uid: PeerID, number: int, until: float) -> None:
        """Infer a renewal *until* that time if *uid* alone is a quorum: it sends no message."""
        server = self.server(uid)
        parent = self.decided_link_before(number)
        is_alone = parent.charter.is_accept_quorum(frozenset({server}))
        if is_alone and until > max(parent.expires, self.usable_renewal(server, parent).expires):
            renewal_count = len(self._renewals.get(server.run, ()))
            self._on_renewal_request(server, number, (uid, renewal_count))

    @override
    def on_lease_trusted(self, uid: PeerID, number: int, until: float) -> None:
        self.on_self_renewal(uid, number, until - 2 * ROUNDING_SECONDS)
        super().on_lease_trusted(uid, number, until)

    def _on_renewal_message(
        self, server: rules.Server, number: int, message: RenewLease | LeaseRenewed
    ) -> None:
        # The bid for mastership identifies the lease, and the count its renewal.
        renewal_id = (message.bid, message.count)
        if type(message) is RenewLease:
            self._on_renewal_request(server, number, renewal_id)
        else:
            self._on_renewal_grant(server, number, renewal_id)

    def _on_renewal_request(
        self, server: rules.Server, number: int, renewal_id: tuple[str, int]
    ) -> None:
        renewals = self._renewals.setdefault(server.run, {})
        if renewal_id not in renewals:
            lease_seconds = self._lease_seconds.get(server.run, 0.0)
            end = rules.lease_end(self.now(), lease_seconds, self.rate_error)
            renewals[renewal_id] = rules.Renewal(
                link=self.decided_link_before(number), expires=end - ROUNDING_SECONDS
            )
            self.action = server, number, "asks for a renewal", NONE
            self.ask_renewal(server, renewals[renewal_id])

    def _on_renewal_grant(
        self, server: rules.Server, number: int, renewal_id: tuple[str, int]
    ) -> None:
        self.action = server, number, "grants a renewal", NONE
        for renewals in self._renewals.values():
            if renewal_id in renewals:
                granter = self._state_at_renewal_request.get(server.run, server)
                self.grant_renewal(granter, renewals[renewal_id])

    @override
    def usable_renewal(self, server: rules.Server, parent: rules.Link) -> rules.Renewal:
        """Return the newest renewal up to *parent* that a quorum has granted."""
        for renewal in reversed(self._renewals.get(server.run, {}).values()):
            if not renewal.is_granted:
                quorum = frozenset(
                    peer
                    for peer in self.servers.values()
                    if peer is server or renewal in peer.granted
                )
                if renewal.link.charter.is_accept_quorum(quorum):
                    self.count_grants(renewal, quorum)
            if renewal.is_granted and renewal.link.place <= parent.place:
                return renewal
        return super().usable_renewal(server, parent)

    # -- what the links mean -----------------------------------------------------------------------

    @override
    def find_or_add_child(
        self, server: rules.Server | None, parent: LinkNode, content: Any
    ) -> LinkNode:
        """Look a tagged link up by its tag, under whichever parent it was first proposed."""
        if parent.children and parent.children[0].content is content:
            return parent.children[0]
        tag = tag_of(content)
        if not tag:
            return super().find_or_add_child(server, parent, content)
        node = self._nodes_by_tag.get((parent.place + 1, tag))
        if node is None or not (node.content is content or node.content == content):
            node = super().find_or_add_child(server, parent, content)
            self._nodes_by_tag[parent.place + 1, tag] = node
        return node

    @override
    def format_content(self, content: Any) -> str:
        return format_link(content)

    @override
    def init_link_node(self, node: LinkNode, proposer: rules.Server) -> None:
        link = node.content
        if isinstance(link, NewMaster) and link.uid == proposer.uid:
            self._lease_seconds[proposer.run] = link.lease_seconds
            self.grant_lease(node, proposer.run, link.lease_seconds, self.rate_error)
        elif isinstance(link, NewMaster):
            node.office = NO_MASTER
            node.expires = -inf
        else:
            commands = _link_commands(link)
            reconfigurations = [command for command in commands if command[0] == MULTIPAXOS]
            if not reconfigurations:
                return
            # Whether they take effect is certain only in decide_by_votes().
            node.charter = node
            charter = self.model.charter_before(node.place)
            for command in reconfigurations:
                charter, _ = apply_charter_command(charter, node.place, command)
            if charter is not None and charter.member(node.office.uid) is None:
                node.office = NO_MASTER
                node.expires = -inf

    @override
    def decide_by_votes(self, node: LinkNode) -> None:
        super().decide_by_votes(node)
        if node.charter is node and node.place < self.model.length:
            before = self.model.state_before(node.place)
            after = self.model.state_before(node.place + 1)
            if after.charter == before.charter:
                node.charter = node.parent.charter
            lease_source = self.founding if after.master is None else node.parent
            node.office = lease_source.office
            node.expires = lease_source.expires

    @override
    def voting_incarnation(self, number: int, server: rules.Server) -> str:
        charter = self.model.charter_before(number)
        if charter is None:
            return server.life  # A chain of an older version does not list incarnations.
        for member in charter.members:
            if member.uid == server.uid:
                return member.birth
        return ""

    @override
    def changes_read_result(self, node: LinkNode, read: rules.Read) -> bool:
        """Apply *node* and compare the results, rather than trust its declared keys."""
        machine, before = self._state_after(node.parent)
        _, after = self._state_after(node)
        if not commands_of(read):
            return bool(before != after)  # A read barrier covers the whole state.
        _, result_before = apply_safely(machine, before, read)
        _, result_after = apply_safely(machine, after, read)
        return not results_equal(result_before, result_after)

    def _state_after(self, node: rules.Link) -> tuple[StateMachine, State]:
        """Return the machine at the chain's time, and the state that *node* leaves once decided."""
        model = self.model
        if node is self.founding or (node.is_decided and node.place < model.length):
            prefix = model.state_before(min(node.place + 1, model.length))
            return model.machine.at(prefix.time), prefix.value
        machine, state = self._state_after(node.parent)
        for command in _link_commands(cast("LinkNode", node).content):
            state, _ = apply_safely(machine, state, command)
        return machine, state


def _link_commands(link: Link) -> list[Command]:
    return [update.command for update in updates_in(link)]


def _contains_read(machine: StateMachine, link: Link, read: Command) -> bool:
    """Return whether *link* holds all commands of *read*, possibly in a coalesced request."""
    contained = {
        _normal_form(machine, command)
        for request in _link_commands(link)
        for command in commands_of(request) or (request,)
    }
    return all(
        _normal_form(machine, command) in contained for command in commands_of(read) or (read,)
    )


def _normal_form(machine: StateMachine, command: Command) -> tuple[bytes, ...]:
    # A server refreshes the timestamp of a command that has waited to be proposed.
    if NOW_KEYWORD in command:
        command = machine.dated(command, 0)
    # A server that does not know the cluster's version yet proposes binary data in an older form.
    return tuple(map(bytes_of, command))
