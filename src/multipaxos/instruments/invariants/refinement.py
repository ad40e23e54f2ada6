"""
I14: what the servers do is a sequence of steps that the specification allows.

This module has no condition of its own. It finds the step that an action stands for, and its
arguments, and takes that step in ``spec/rules.py``.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from math import inf
from typing import Any, cast

from typing_extensions import override

from composable_paxos import AcceptorState, PeerID, Promise, ProposalID
from multipaxos.instruments.invariants.names import STEPS_ALLOWED
from multipaxos.instruments.invariants.quorums import QuorumTables, format_names
from multipaxos.instruments.invariants.specification import rules
from multipaxos.instruments.invariants.violation import server_violation

NONE, ONE = rules.NONE, rules.ONE
NO_MASTER = rules.Run(uid="", is_named=True)
"""The office behind a link that grants no lease."""
ROUNDING_SECONDS = 2e-6


@dataclass(eq=False, kw_only=True, repr=False)
class LinkNode(rules.Link):
    """A link of the specification, with the *content* that the servers know it by."""

    checker: "RefinementChecker"
    content: Any
    children: list["LinkNode"] = field(default_factory=list)
    promise_times: dict[tuple[PeerID, ProposalID], float] = field(default_factory=dict)

    @override
    def life_of(self, s: rules.Server) -> str:
        return self.checker.voting_incarnation(self.place + 1, s)

    @override
    def is_promise_quorum(self, quorum: rules.Quorum) -> bool:
        # The proof assumes that quorums overlap, so one that might not is none.
        return self.checker.quorums_on(self.place + 1).is_safe_promise_quorum(
            [s.uid for s in quorum]
        )

    @override
    def is_accept_quorum(self, quorum: rules.Quorum) -> bool:
        quorums = self.checker.quorums_on(self.place + 1)
        return bool(quorums.is_accept_quorum[quorums.to_bit_set([s.uid for s in quorum])])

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
    Takes the actions of servers, and raises InvariantViolation for one that breaks a rule.

    *number* is always that of a link, and *content* what it holds.
    """

    def __init__(self, quorums_on: Callable[[int], QuorumTables], now: Callable[[], float]) -> None:
        """Begin at link 1; *now* returns the true time."""
        self.quorums_on = quorums_on
        self.now = now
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
        """The promises that each process has heard, by link and proposal, and then by sender."""
        self.action: tuple[rules.Server, int, str, ProposalID]
        """The action in progress, for the explanation of a violation."""
        self._last_action_on_link: tuple[object, LinkNode | None] = None, None
        """The last action that was about a link's content, and that link."""
        self.trusted_until = -inf
        """The time up to which the action in progress relies on a lease."""

    @override
    def require(self, rule: str, condition: bool, /) -> None:
        if not condition:
            server, number, verb, ballot = self.action
            why = f', against the rule "{rule}": {rules.RULES[rule]}'
            last_action, node = self._last_action_on_link
            if last_action is self.action and node is not None:
                why += self._describe_competing_values(node)
            if facts := self._describe_conflict(rule, server):
                why += f". {facts}"
            raise server_violation(
                STEPS_ALLOWED, number, server.uid, verb.format(_format_ballot(ballot)), why
            )

    def _describe_conflict(self, rule: str, server: rules.Server) -> str:  # noqa: C901, PLR0911 - a case for each rule
        """Return a sentence with the facts that the action of *server* conflicts with, if it has any."""
        parent = server.known
        master = parent.office.uid
        match rule:
            case "promise-grows" | "respect-promise" | "keep-promise":
                return f"It has promised {_format_ballot(server.promised)}"
            case "no-rival-yet" | "own-renewal":
                return f"Its newest promise is for link {server.promised_in.place + 1}"
            case "keep-vote" if server.accepted != NONE:
                value = self.format_content(cast("LinkNode", server.value).content)
                return f"It has accepted {value} under {_format_ballot(server.accepted)}"
            case "members-only":
                is_listed = parent.charter.life_of(server) in server.lives
                return f"The chain names {'only an earlier' if is_listed else 'no'} life of {server.uid}"
            case "promise-quorum":
                _, number, _, ballot = self.action
                received = {
                    server.uid,
                    *self.received_promises.get(server.uid, {}).get((number, ballot), ()),
                }
                promised = {
                    peer.uid
                    for peer, promised_ballot, _, _ in parent.promises
                    if promised_ballot == ballot
                }
                return f"It knows that {format_names(sorted(received & promised))} promised that number"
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
                return f"It has granted {renewal.link.office.uid} a lease until {renewal.expires:.3f} s"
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
        competitors = [
            f"{self._format_competitor(other_node, node)} under {' and '.join(map(_format_ballot, sorted(other_node.requests)))}"
            for other_node in cast("LinkNode", node.parent).children
            if other_node is not node and other_node.requests
        ]
        also = f"; also proposed: {', '.join(competitors)}" if competitors else ""
        return f". The value is {self.format_content(node.content)}{also}"

    def _format_competitor(self, other_node: LinkNode, node: LinkNode) -> str:
        """Return the content of *other_node* in words that tell it from that of *node*."""
        text = self.format_content(other_node.content)
        return f"{text} of another request" if text == self.format_content(node.content) else text

    def server(self, uid: PeerID) -> rules.Server:
        """Return the server *uid*."""
        server = self.servers.get(uid)
        if server is None:
            root, run = self.founding, rules.Run(uid=uid, is_named=True)
            server = rules.Server(
                uid=uid, life="", saved=root, value=root, known=root, run=run, promised_in=root
            )
            self.servers[uid], self.received_promises[uid] = server, {}
        return server

    # -- what depends on the program ---------------------------------------------------------------

    def format_content(self, content: Any) -> str:
        """Return the *content* of a link in words."""
        return str(content)

    def init_link_node(self, node: LinkNode, proposer: rules.Server) -> None:
        """Give the new link *node* its own charter or office, if it has one."""

    def voting_incarnation(self, number: int, server: rules.Server) -> str:  # noqa: ARG002 - for subclasses
        """Return the life of *server* that votes on the link *number*: by default, any."""
        return server.life

    def usable_renewal(self, server: rules.Server, parent: rules.Link) -> rules.Renewal:  # noqa: ARG002 - the same
        """Return the renewal that *server* may rely on behind *parent*: by default, one that is void."""
        return rules.Renewal(link=parent, expires=-inf)

    def changes_read_result(self, node: LinkNode, read: rules.Read) -> bool:  # noqa: ARG002 - the same
        """Tell whether *node* changes the result of *read*: by default, yes."""
        return True

    # -- the actions -------------------------------------------------------------------------------

    def on_prepare(self, server: rules.Server, number: int, ballot: ProposalID) -> None:
        """Begin a round, unless this run has begun it before."""
        if (number, ballot) not in self.received_promises[server.uid]:
            self.received_promises[server.uid][number, ballot] = {}
            self.action = server, number, "begins round {}", ballot
            self.prepare(server, self.decided_link_before(number), ballot)

    def on_promise_received(self, server: rules.Server, number: int, promise: Promise) -> None:
        """Note a *promise* that reaches *server*."""
        received = self.received_promises[server.uid].get((number, promise.proposal_id), {})
        received.setdefault(promise.acceptor, promise)

    def on_promise(self, server: rules.Server, number: int, ballot: ProposalID) -> None:
        """Take a saved promise, unless it is a repetition."""
        self.advance_to_link(server, number)
        if ballot != server.promised:
            self.action = server, number, "promises {}", ballot
            self.decided_link_before(number).promise_times[server.uid, ballot] = self.now()
            self.promise(server, ballot)

    def on_propose(
        self, server: rules.Server, number: int, ballot: ProposalID, content: Any
    ) -> LinkNode:
        """Take a request to accept, unless it is a repetition."""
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
        """Take a saved vote, unless it is a repetition."""
        ballot = to_spec_ballot(ballot)
        self.advance_to_link(server, number)
        node = self.find_or_add_child(server, self.decided_link_before(number), content)
        if ballot != server.accepted or node is not server.value:
            self.action = server, number, "accepts {}", ballot
            self._last_action_on_link = self.action, node
            self.accept(server, ballot, node)

    def on_learn(self, server: rules.Server, number: int, content: Any) -> None:
        """Take the decision that the link *number* holds *content*."""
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
        """Take a disk with *acceptor* on the link *number*, and any vote on it that is new."""
        if number <= self.founding.place:
            return
        promised, accepted = (
            to_spec_ballot(acceptor.promised_id),
            to_spec_ballot(acceptor.accepted_id),
        )
        self.advance_to_link(server, number, has_vote=accepted != NONE)
        if accepted > server.accepted:
            self.on_accept(server, number, acceptor.accepted_id, acceptor.accepted_value)
        if promised > server.promised:
            self.on_promise(server, number, acceptor.promised_id)
        self.action = server, number, f"has {_format_votes(promised, accepted)} on its disk", NONE
        node: Any = server.value
        if node.content is not acceptor.accepted_value and accepted != NONE:
            node = self.find_or_add_child(
                server, self.decided_link_before(number), acceptor.accepted_value
            )
        self.rewrite(server, promised, accepted, node)

    def on_lease_trusted(self, uid: PeerID, number: int, until: float) -> None:
        """Take the belief of *uid*, which is at the link *number*, that it may read alone."""
        server = self.server(uid)
        self.action = server, number, "trusts a lease", NONE
        self.trusted_until = until
        self.learn(server, self.decided_link_before(number))
        self.trust(server, until - 2 * ROUNDING_SECONDS, self.usable_renewal(server, server.known))

    # -- finding the arguments ---------------------------------------------------------------------

    def decided_link_before(self, number: int) -> LinkNode:
        """Return the decided link before the link *number*; count the votes up to it."""
        chain, index = self.chain, number - 1 - self.founding.place
        while index >= len(chain):
            parent = chain[-1]
            competitors = parent.children or [self.find_or_add_child(None, parent, None)]
            self.decide_by_votes(
                competitors[0] if len(competitors) == 1 else max(competitors, key=_most_votes)
            )
        return chain[index] if index > 0 else chain[0]

    def decide_by_votes(self, node: LinkNode) -> None:
        """Decide *node*, under a number that has a quorum, or else the most votes."""
        voters, is_quorum = _voters_by_ballot(node), node.parent.charter.is_accept_quorum
        ballot = next(iter(voters), NONE)
        if len(voters) > 1:
            ballot = max(
                voters,
                key=lambda other_ballot: (
                    is_quorum(frozenset(voters[other_ballot])),
                    len(voters[other_ballot]),
                ),
            )
        self.decide(ballot, node, frozenset(voters.get(ballot, ())))
        self.chain.append(node)

    def find_or_add_child(
        self, server: rules.Server | None, parent: LinkNode, content: Any
    ) -> LinkNode:
        """Return the child of *parent* with this *content*. If it is new, *server* proposes it now."""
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
        """Make *node* a bid of *run*."""
        node.office = run
        node.expires = rules.lease_end(node.sent_at, lease_seconds, rate_error) - ROUNDING_SECONDS

    def _propose_with_promises(
        self, server: rules.Server, ballot: ProposalID, node: LinkNode
    ) -> None:
        parent = self.decided_link_before(node.place)
        accepted, value = {}, {}
        for peer, promised, other_ballot, other_node in parent.promises:
            if (
                peer is server and promised == ballot
            ):  # A server's promise to itself may never travel.
                accepted[peer], value[peer] = other_ballot, other_node
        for uid, promise in (
            self.received_promises[server.uid].get((node.place, ballot), {}).items()
        ):
            peer, other_ballot = self.server(uid), promise.accepted_id
            accepted[peer] = to_spec_ballot(other_ballot)
            value[peer] = (
                self.founding
                if other_ballot == NONE
                else self.find_or_add_child(peer, parent, promise.accepted_value)
            )
        # A proposer may leave out any promises, as long as a quorum remains.
        highest = max(
            (other_ballot for peer, other_ballot in accepted.items() if value[peer] is node),
            default=NONE,
        )
        quorum = frozenset(
            peer for peer, other_ballot in accepted.items() if other_ballot <= highest
        )
        if len(quorum) < len(accepted) and not parent.charter.is_promise_quorum(quorum):
            quorum = frozenset(accepted)
        self.propose(server, ballot, node, quorum, accepted, value)


def to_spec_ballot(ballot: ProposalID) -> ProposalID:
    """Return *ballot* as the specification has it: the master's number is one, whoever uses it."""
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
