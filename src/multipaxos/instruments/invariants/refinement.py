"""
Checks refinement: the servers take only steps that the formal specification allows.

This module has no conditions of its own. It maps each action of a server to a step and its
arguments, and executes that step in ``spec/rules.py``.

The specification arranges all proposed links in a tree. A link's ``place`` is its number, its
``charter`` the latest link that changed the membership, and its ``office`` the master's process
(a ``Run``). A server's ``life`` is its incarnation id, and ``known`` the newest link that it has
learned. An "early" vote is for a pipelined link, whose parent is not decided yet.

The check has these limits:

- It does not cover link 0, nor who may vote in a chain that lists no members yet.
- It stops when a server whose disk was rolled back votes or proposes.
- It shows that a step's conditions were true, not that the server tested them.
- It does not run in scenarios, in the explorer, or in simulations with ``--recipes``.
- ``conform`` checks leases only if all traces have the same clock. It assumes that the steps around
  a kill were allowed, because the last save may be missing from the trace.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from math import inf
from typing import Any, cast

from typing_extensions import override

from composable_paxos import AcceptorState, PeerID, Promise, ProposalID
from multipaxos.instruments.invariants.names import STEPS_ALLOWED
from multipaxos.instruments.invariants.quorums import QuorumTables, format_names
from multipaxos.instruments.invariants.specification import rules
from multipaxos.instruments.invariants.violation import server_violation

NONE = rules.NONE
"""The ballot that stands for no promise, or no acceptance."""
ONE = rules.ONE
"""The ballot reserved for the master, which needs no phase 1."""
NO_MASTER = rules.Run(uid="", is_named=True)
"""The ``office`` of a link after which nobody holds a lease. ``is_named``: the Run is in use."""
ROUNDING_SECONDS = 2e-6
"""The tolerance for rounded timestamps."""


@dataclass(eq=False, kw_only=True, repr=False)
class LinkNode(rules.Link):
    """A link of the specification, with the *content* that the servers proposed for it."""

    checker: "RefinementChecker"
    content: Any
    children: list["LinkNode"] = field(default_factory=list)
    promise_times: dict[tuple[PeerID, ProposalID], float] = field(default_factory=dict)

    @override
    def life_of(self, s: rules.Server) -> str:
        return self.checker.voting_incarnation(self.place + 1, s)

    @override
    def is_promise_quorum(self, quorum: rules.Quorum) -> bool:
        # The proof assumes that quorums intersect, so a set that might not is rejected.
        quorums = self.checker.quorums_on(self.place + 1)
        return quorums.is_safe_promise_quorum([server.uid for server in quorum])

    @override
    def is_accept_quorum(self, quorum: rules.Quorum) -> bool:
        quorums = self.checker.quorums_on(self.place + 1)
        members = quorums.to_bit_set([server.uid for server in quorum])
        return bool(quorums.is_accept_quorum[members])

    @override
    def changes(self, read: rules.Read) -> bool:
        return self.checker.changes_read_result(self, read)

    @override
    def promised_at(self, s: rules.Server, b: ProposalID) -> float:
        return self.promise_times[s.uid, b]

    @override
    def descendants(self) -> Iterator["LinkNode"]:
        nodes = list(self.children)
        for node in nodes:
            nodes += node.children
        return iter(nodes)


class RefinementChecker(rules.World):
    """
    Checks the actions of servers, and raises InvariantViolation if an action breaks a rule.

    In all methods, *number* is a link's number, and *content* that link's value.
    """

    def __init__(self, quorums_on: Callable[[int], QuorumTables], now: Callable[[], float]) -> None:
        """Start at link 1. *now* returns real time, not the time of a server's clock."""
        self.quorums_on = quorums_on
        self.now = now
        # ``founding`` is link 0, which creates the cluster. It also stands for "no value".
        root = self.founding = LinkNode(
            checker=self,
            content=None,
            parent=cast("LinkNode", None),
            charter=cast("LinkNode", None),
            place=0,
            office=NO_MASTER,
            expires=-inf,
            sent_at=-inf,
            is_decided=True,
        )
        root.parent = root.charter = root
        self.chain = [root]
        """The decided links."""
        self.servers: dict[PeerID, rules.Server] = {}
        """The servers as the specification sees them."""
        self.received_promises: dict[
            PeerID, dict[tuple[int, ProposalID], dict[PeerID, Promise]]
        ] = {}
        """The promises that each process has received, by link and ballot, and then by sender."""
        self.action: tuple[rules.Server, int, str, ProposalID]
        """The action in progress, for error messages: server, link, message template, ballot."""
        self._last_action_on_link: tuple[object, LinkNode | None] = None, None
        """The last action that was about a link's content, and that link."""
        self.trusted_until = -inf
        """The time up to which the action in progress relies on a lease."""

    @override
    def require(self, rule: str, condition: bool, /) -> None:
        if not condition:
            server, number, template, ballot = self.action
            why = f', against the rule "{rule}": {rules.RULES[rule]}'
            last_action, node = self._last_action_on_link
            if last_action is self.action and node is not None:
                why += self._describe_competing_values(node)
            if facts := self._describe_conflict(rule, server):
                why += f". {facts}"
            action = template.format(_format_ballot(ballot))
            raise server_violation(STEPS_ALLOWED, number, server.uid, action, why)

    def _describe_promises(self, uids: Sequence[PeerID], link: int) -> str:
        """Say who has promised, and whether the remaining servers could choose a value."""
        quorums = self.quorums_on(link)
        sentence = f"It knows that {format_names(uids)} promised that number"
        others = [uid for uid in quorums.servers if uid not in uids]
        members = quorums.to_bit_set(uids)
        is_own_quorum = any(quorums.is_promise_quorum(uid, members) for uid in uids)
        if is_own_quorum and quorums.is_accept_quorum[quorums.to_bit_set(others)]:
            sentence += f", but the acceptances of {format_names(others)} also count as a quorum"
        return sentence

    def _describe_conflict(self, rule: str, server: rules.Server) -> str:  # noqa: C901, PLR0911 - a case for each rule
        """Return a sentence with any facts that the action of *server* conflicts with."""
        parent = server.known
        master = parent.office.uid
        match rule:  # ``rules.RULES`` states each rule in words.
            case "promise-grows" | "respect-promise" | "keep-promise":
                return f"It has promised {_format_ballot(server.promised)}"
            case "no-rival-yet" | "own-renewal":
                return f"Its newest promise is for link {server.promised_in.place + 1}"
            case "keep-vote" if server.accepted != NONE:
                value = self.format_content(cast("LinkNode", server.value).content)
                return f"It has accepted {value} under {_format_ballot(server.accepted)}"
            case "members-only":
                is_listed = parent.charter.life_of(server) in server.lives
                which = "only an earlier" if is_listed else "no"
                return f"The chain names {which} life of {server.uid}"
            case "promise-quorum":
                _, number, _, ballot = self.action
                promises_by_round = self.received_promises.get(server.uid, {})
                received = {server.uid, *promises_by_round.get((number, ballot), ())}
                promised = {
                    peer.uid
                    for peer, promised_ballot, _, _ in parent.promises
                    if promised_ballot == ballot
                }
                return self._describe_promises(sorted(received & promised), number)
            case "own-office" if master == server.uid:
                return "It has restarted since it became the master"
            case "own-office":
                return f"The master is {master}" if master else "There is no master"
            case "lease-runs":
                end = max(parent.expires, self.usable_renewal(server, parent).expires)
                return (
                    f"It relies on the lease until {self.trusted_until:.3f} s, but that ends at "
                    f"{end:.3f} s, counted from when the master asked for it"
                )
            case "wait-out-lease":
                return f"The lease of {master} runs until {parent.expires:.3f} s"
            case "keep-grant":
                renewal = max(server.granted, key=lambda renewal: renewal.expires)
                holder = renewal.link.office.uid
                return f"It has granted {holder} a lease until {renewal.expires:.3f} s"
            case "wait-for-own-links" | "give-up-first" | "same-term":
                proposed = [
                    cast("LinkNode", node)
                    for node in parent.descendants()
                    if node in server.proposed
                ]
                links = (
                    f"{self.format_content(node.content)} for link {node.place}"
                    for node in proposed
                )
                return f"It has proposed {', '.join(links)}" if proposed else ""
        return ""

    def _describe_competing_values(self, node: LinkNode) -> str:
        """Return a sentence that names the content of *node*, and what else was proposed for it."""
        competitors = []
        for sibling in cast("LinkNode", node.parent).children:
            if sibling is not node and sibling.requests:
                ballots = " and ".join(map(_format_ballot, sorted(sibling.requests)))
                competitors.append(f"{self._format_competitor(sibling, node)} under {ballots}")
        also = f"; also proposed: {', '.join(competitors)}" if competitors else ""
        return f". The value is {self.format_content(node.content)}{also}"

    def _format_competitor(self, other_node: LinkNode, node: LinkNode) -> str:
        """Describe *other_node* so that it can be distinguished from *node*."""
        text = self.format_content(other_node.content)
        if text == self.format_content(node.content):
            return f"{text} of another request"
        return text

    def server(self, uid: PeerID) -> rules.Server:
        """Return the server *uid*."""
        server = self.servers.get(uid)
        if server is None:
            root = self.founding
            run = rules.Run(uid=uid, is_named=True)
            server = rules.Server(
                uid=uid, life="", saved=root, value=root, known=root, run=run, promised_in=root
            )
            self.servers[uid] = server
            self.received_promises[uid] = {}
        return server

    # -- hooks for the implementation under test ---------------------------------------------------

    def format_content(self, content: Any) -> str:
        """Describe the *content* of a link."""
        return str(content)

    def init_link_node(self, node: LinkNode, proposer: rules.Server) -> None:
        """Record in the new *node* any change of membership or master that its content makes."""

    def voting_incarnation(self, number: int, server: rules.Server) -> str:  # noqa: ARG002 - for subclasses
        """Return the incarnation that may vote on the link *number*: by default, the current."""
        return server.life

    def usable_renewal(self, server: rules.Server, parent: rules.Link) -> rules.Renewal:  # noqa: ARG002 - the same
        """Return the lease renewal that is usable after *parent*: by default, an expired one."""
        return rules.Renewal(link=parent, expires=-inf)

    def changes_read_result(self, node: LinkNode, read: rules.Read) -> bool:  # noqa: ARG002 - the same
        """Return whether *node* changes the result of *read*: by default, True."""
        return True

    # -- the actions -------------------------------------------------------------------------------

    def on_prepare(self, server: rules.Server, number: int, ballot: ProposalID) -> None:
        """Check the start of a round, unless this process has started it before."""
        if (number, ballot) not in self.received_promises[server.uid]:
            self.received_promises[server.uid][number, ballot] = {}
            self.action = server, number, "begins round {}", ballot
            self.prepare(server, self.decided_link_before(number), ballot)

    def on_promise_received(self, server: rules.Server, number: int, promise: Promise) -> None:
        """Record a *promise* that reaches *server*."""
        received = self.received_promises[server.uid].get((number, promise.proposal_id), {})
        received.setdefault(promise.acceptor, promise)

    def on_promise(self, server: rules.Server, number: int, ballot: ProposalID) -> None:
        """Check a saved promise, unless it is a repetition."""
        self.advance_to_link(server, number)
        if ballot != server.promised:
            self.action = server, number, "promises {}", ballot
            self.decided_link_before(number).promise_times[server.uid, ballot] = self.now()
            self.promise(server, ballot)

    def on_propose(
        self, server: rules.Server, number: int, ballot: ProposalID, content: Any
    ) -> LinkNode:
        """Check an Accept request, unless it is a repetition."""
        ballot = to_spec_ballot(ballot)
        self.action = server, number, "proposes under {}", ballot
        parent = self.decided_link_before(number)
        node = self.find_or_add_child(server, parent, content)
        if ballot not in node.requests:
            self._last_action_on_link = self.action, node
            self.learn(server, parent)
            if ballot == ONE:
                self.propose_as_master(server, node)
            else:
                self._propose_with_promises(server, ballot, node)
        return node

    def on_accept(
        self, server: rules.Server, number: int, ballot: ProposalID, content: Any
    ) -> None:
        """Check a saved acceptance, unless it is a repetition."""
        ballot = to_spec_ballot(ballot)
        self.advance_to_link(server, number)
        node = self.find_or_add_child(server, self.decided_link_before(number), content)
        if ballot != server.accepted or node is not server.value:
            self.action = server, number, "accepts {}", ballot
            self._last_action_on_link = self.action, node
            self.accept(server, ballot, node)

    def on_learn(self, server: rules.Server, number: int, content: Any) -> None:
        """Check that *server* may learn *content* as the decision for the link *number*."""
        self.action = server, number, "takes it for decided", NONE
        node = self.find_or_add_child(server, self.decided_link_before(number), content)
        self._last_action_on_link = self.action, node
        if not node.is_decided:
            self.decide_by_votes(node)
        self.learn(server, node)

    def advance_to_link(self, server: rules.Server, number: int, *, has_vote: bool = True) -> None:
        """Move the disk of *server* to the link *number*, with any early vote that holds there."""
        if server.saved.place != number - 1:
            self.action = server, number, "goes to this link", NONE
            parent = self.decided_link_before(number)
            self.learn(server, parent)
            for node in server.early_votes:
                if has_vote and node.parent is parent:
                    self.enter(server, parent, ONE, node)
                    return
            self.enter(server, parent, NONE, self.founding)

    def on_disk_state(self, server: rules.Server, number: int, acceptor: AcceptorState) -> None:
        """Check the saved *acceptor* state for the link *number*, including any new vote."""
        if number <= self.founding.place:
            return
        promised = to_spec_ballot(acceptor.promised_id)
        accepted = to_spec_ballot(acceptor.accepted_id)
        self.advance_to_link(server, number, has_vote=accepted != NONE)
        if accepted > server.accepted:
            self.on_accept(server, number, acceptor.accepted_id, acceptor.accepted_value)
        if promised > server.promised:
            self.on_promise(server, number, acceptor.promised_id)
        self.action = server, number, f"has {_format_votes(promised, accepted)} on its disk", NONE
        node: Any = server.value
        if node.content is not acceptor.accepted_value and accepted != NONE:
            parent = self.decided_link_before(number)
            node = self.find_or_add_child(server, parent, acceptor.accepted_value)
        self.rewrite(server, promised, accepted, node)  # Requires that no vote was lost.

    def on_lease_trusted(self, uid: PeerID, number: int, until: float) -> None:
        """Check that *uid*, at the link *number*, may serve local reads *until* that time."""
        server = self.server(uid)
        self.action = server, number, "trusts a lease", NONE
        self.trusted_until = until
        self.learn(server, self.decided_link_before(number))
        self.trust(server, until - 2 * ROUNDING_SECONDS, self.usable_renewal(server, server.known))

    # -- finding the arguments ---------------------------------------------------------------------

    def decided_link_before(self, number: int) -> LinkNode:
        """Return the decided link before the link *number*; count the votes up to it."""
        chain = self.chain
        index = number - 1 - self.founding.place
        while index >= len(chain):
            parent = chain[-1]
            competitors = parent.children or [self.find_or_add_child(None, parent, None)]
            if len(competitors) == 1:
                self.decide_by_votes(competitors[0])
            else:
                self.decide_by_votes(max(competitors, key=_most_votes))
        return chain[index] if index > 0 else chain[0]

    def decide_by_votes(self, node: LinkNode) -> None:
        """Decide *node*, under a ballot that has a quorum, or else the most votes."""
        voters = _voters_by_ballot(node)
        is_quorum = node.parent.charter.is_accept_quorum
        ballot = next(iter(voters), NONE)
        if len(voters) > 1:
            ranks = {
                candidate: (is_quorum(frozenset(servers)), len(servers))
                for candidate, servers in voters.items()
            }
            ballot = max(ranks, key=ranks.__getitem__)
        self.decide(ballot, node, frozenset(voters.get(ballot, ())))
        self.chain.append(node)

    def find_or_add_child(
        self, server: rules.Server | None, parent: LinkNode, content: Any
    ) -> LinkNode:
        """Return the child of *parent* with *content*. If it is new, *server* proposes it now."""
        for node in parent.children:
            if node.content is content or node.content == content:
                return node
        node = LinkNode(
            checker=self,
            content=content,
            parent=parent,
            place=parent.place + 1,
            charter=parent.charter,
            office=parent.office,
            expires=parent.expires,
            sent_at=self.now(),
        )
        parent.children.append(node)
        if server is not None:
            self.init_link_node(node, server)
        return node

    def grant_lease(
        self, node: LinkNode, run: rules.Run, lease_seconds: float, rate_error: float
    ) -> None:
        """Make *node* a link that grants the master's lease to the process *run*."""
        node.office = run
        node.expires = rules.lease_end(node.sent_at, lease_seconds, rate_error) - ROUNDING_SECONDS

    def _propose_with_promises(
        self, server: rules.Server, ballot: ProposalID, node: LinkNode
    ) -> None:
        parent = self.decided_link_before(node.place)
        # The last accepted ballot and value that each promise reports.
        accepted: dict[rules.Server, ProposalID] = {}
        value: dict[rules.Server, rules.Link] = {}
        for peer, promised, reported, reported_node in parent.promises:
            # A server's promise to itself may never be sent.
            if peer is server and promised == ballot:
                accepted[peer] = reported
                value[peer] = reported_node
        received = self.received_promises[server.uid].get((node.place, ballot), {})
        for uid, promise in received.items():
            peer = self.server(uid)
            accepted[peer] = to_spec_ballot(promise.accepted_id)
            if promise.accepted_id == NONE:
                value[peer] = self.founding
            else:
                value[peer] = self.find_or_add_child(peer, parent, promise.accepted_value)
        # A proposer may leave out any promises, as long as a quorum remains.
        matching = (reported for peer, reported in accepted.items() if value[peer] is node)
        highest = max(matching, default=NONE)
        quorum = frozenset(peer for peer, reported in accepted.items() if reported <= highest)
        if len(quorum) < len(accepted) and not parent.charter.is_promise_quorum(quorum):
            quorum = frozenset(accepted)
        self.propose(server, ballot, node, quorum, accepted, value)


def to_spec_ballot(ballot: ProposalID) -> ProposalID:
    """Convert *ballot* for the specification, in which all masters share the ballot ONE."""
    return ONE if ballot.number == 1 else ballot


def _voters_by_ballot(node: rules.Link) -> dict[ProposalID, list[rules.Server]]:
    voters: dict[ProposalID, list[rules.Server]] = {}
    for server, ballot in node.votes:
        voters.setdefault(ballot, []).append(server)
    return voters


def _most_votes(node: rules.Link) -> int:
    return max(map(len, _voters_by_ballot(node).values()), default=0)


def _format_ballot(ballot: ProposalID) -> str:
    return "number 1" if ballot == ONE else str(ballot)


def _format_votes(promised: ProposalID, accepted: ProposalID) -> str:
    promise = "no promise" if promised == NONE else f"the promise of {_format_ballot(promised)}"
    vote = "no acceptance" if accepted == NONE else f"an acceptance of {_format_ballot(accepted)}"
    return f"{promise} and {vote}"
