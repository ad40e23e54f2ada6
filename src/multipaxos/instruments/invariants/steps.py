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
from multipaxos.instruments.invariants.quorums import QuorumsInUse, in_words
from multipaxos.instruments.invariants.specification import rules
from multipaxos.instruments.invariants.violation import blame

NONE, ONE = rules.NONE, rules.ONE
NOBODY = rules.Run(uid="", is_named=True)
"""The office behind a link that grants no lease."""
ROUNDING_SECONDS = 2e-6


@dataclass(eq=False, kw_only=True, repr=False)
class Node(rules.Link):
    """A link of the specification, with the *content* that the servers know it by."""

    steps: "Steps"
    content: Any
    children: list["Node"] = field(default_factory=list)
    promise_times: dict[tuple[PeerID, ProposalID], float] = field(default_factory=dict)

    @override
    def life_of(self, s: rules.Server) -> str:
        return self.steps.life_named(self.place + 1, s)

    @override
    def is_promise_quorum(self, quorum: rules.Quorum) -> bool:
        # The proof assumes that quorums overlap, so one that might not is none.
        return self.steps.quorums_on(self.place + 1).meets_all([s.uid for s in quorum])

    @override
    def is_accept_quorum(self, quorum: rules.Quorum) -> bool:
        quorums = self.steps.quorums_on(self.place + 1)
        return bool(quorums.chosen[quorums.bits_of([s.uid for s in quorum])])

    @override
    def changes(self, read: rules.Read) -> bool:
        return self.steps.changes(self, read)

    @override
    def promised_at(self, s: rules.Server, b: ProposalID) -> float:
        return self.promise_times[s.uid, b]

    @override
    def descendants(self) -> Iterator["Node"]:
        nodes = list(self.children)
        for node in nodes:
            nodes += node.children
        return iter(nodes)


class Steps(rules.World):
    """
    Takes the actions of servers, and raises InvariantViolation for one that breaks a rule.

    *number* is always that of a link, and *content* what it holds.
    """

    def __init__(self, quorums_on: Callable[[int], QuorumsInUse], now: Callable[[], float]) -> None:
        """Begin at link 1; *now* returns the true time."""
        self.quorums_on = quorums_on
        self.now = now
        root = self.founding = Node(
            steps=self,
            content=None,
            parent=cast("Node", None),
            charter=cast("Node", None),
            place=0,
            office=NOBODY,
            expires=-inf,
            sent_at=-inf,
            is_decided=True,
        )
        root.parent = root.charter = root
        self.chain = [root]
        """The decided links."""
        self.servers: dict[PeerID, rules.Server] = {}
        """The servers as the specification sees them."""
        self.heard: dict[PeerID, dict[tuple[int, ProposalID], dict[PeerID, Promise]]] = {}
        """The promises that each process has heard, by link and proposal, and then by sender."""
        self.action: tuple[rules.Server, int, str, ProposalID]
        """The action in progress, for the explanation of a violation."""
        self._subject: tuple[object, Node | None] = None, None
        """The last action that was about a link's content, and that link."""
        self.trusted_until = -inf
        """The time up to which the action in progress relies on a lease."""

    @override
    def require(self, rule: str, condition: bool, /) -> None:
        if not condition:
            s, number, verb, b = self.action
            why = f', against the rule "{rule}": {rules.RULES[rule]}'
            about, v = self._subject
            if about is self.action and v is not None:
                why += self._values_around(v)
            if facts := self._facts_for(rule, s):
                why += f". {facts}"
            raise blame(STEPS_ALLOWED, number, s.uid, verb.format(_in_words(b)), why)

    def _facts_for(self, rule: str, s: rules.Server) -> str:  # noqa: C901, PLR0911 - a case for each rule
        """Return a sentence with the facts that the action of *s* conflicts with, if it has any."""
        p = s.known
        master = p.office.uid
        match rule:
            case "promise-grows" | "respect-promise" | "keep-promise":
                return f"It has promised {_in_words(s.promised)}"
            case "no-rival-yet" | "own-renewal":
                return f"Its newest promise is for link {s.promised_in.place + 1}"
            case "keep-vote" if s.accepted != NONE:
                value = self.shown(cast("Node", s.value).content)
                return f"It has accepted {value} under {_in_words(s.accepted)}"
            case "members-only":
                is_listed = p.charter.life_of(s) in s.lives
                return f"The chain names {'only an earlier' if is_listed else 'no'} life of {s.uid}"
            case "promise-quorum":
                _, number, _, b = self.action
                heard = {s.uid, *self.heard.get(s.uid, {}).get((number, b), ())}
                promised = {t.uid for t, each, _, _ in p.promises if each == b}
                return f"It knows that {in_words(sorted(heard & promised))} promised that number"
            case "own-office" if master == s.uid:
                return "It has restarted since it became the master"
            case "own-office":
                return f"The master is {master}" if master else "There is no master"
            case "lease-runs":
                end = max(p.expires, self.renewal_of(s, p).expires)
                return (
                    f"It relies on the lease until {self.trusted_until:.3f} s, but that ends at "
                    f"{end:.3f} s, counted from when the master asked for it"
                )
            case "wait-out-lease":
                return f"The lease of {master} runs until {p.expires:.3f} s"
            case "keep-grant":
                r = max(s.granted, key=lambda r: r.expires)
                return f"It has granted {r.link.office.uid} a lease until {r.expires:.3f} s"
            case "wait-for-own-links" | "give-up-first" | "same-term":
                own = [cast("Node", v) for v in p.descendants() if v in s.proposed]
                links = (f"{self.shown(v.content)} for link {v.place}" for v in own)
                return f"It has proposed {', '.join(links)}" if own else ""
        return ""

    def _values_around(self, v: Node) -> str:
        """Return a sentence that names the content of *v*, and what else was proposed for it."""
        rivals = [
            f"{self._apart(w, v)} under {' and '.join(map(_in_words, sorted(w.requests)))}"
            for w in cast("Node", v.parent).children
            if w is not v and w.requests
        ]
        also = f"; also proposed: {', '.join(rivals)}" if rivals else ""
        return f". The value is {self.shown(v.content)}{also}"

    def _apart(self, w: Node, v: Node) -> str:
        """Return the content of *w* in words that tell it from that of *v*."""
        words = self.shown(w.content)
        return f"{words} of another request" if words == self.shown(v.content) else words

    def server(self, uid: PeerID) -> rules.Server:
        """Return the server *uid*."""
        s = self.servers.get(uid)
        if s is None:
            root, run = self.founding, rules.Run(uid=uid, is_named=True)
            s = rules.Server(
                uid=uid, life="", saved=root, value=root, known=root, run=run, promised_in=root
            )
            self.servers[uid], self.heard[uid] = s, {}
        return s

    # -- what depends on the program ---------------------------------------------------------------

    def shown(self, content: Any) -> str:
        """Return the *content* of a link in words."""
        return str(content)

    def describe(self, v: Node, proposer: rules.Server) -> None:
        """Give the new link *v* its own charter or office, if it has one."""

    def life_named(self, number: int, s: rules.Server) -> str:  # noqa: ARG002 - for subclasses
        """Return the life of *s* that votes on the link *number*: by default, any."""
        return s.life

    def renewal_of(self, s: rules.Server, p: rules.Link) -> rules.Renewal:  # noqa: ARG002 - the same
        """Return the renewal that *s* may rely on behind *p*: by default, one that is void."""
        return rules.Renewal(link=p, expires=-inf)

    def changes(self, v: Node, read: rules.Read) -> bool:  # noqa: ARG002 - the same
        """Tell whether *v* changes the result of *read*: by default, yes."""
        return True

    # -- the actions -------------------------------------------------------------------------------

    def prepares(self, s: rules.Server, number: int, b: ProposalID) -> None:
        """Begin a round, unless this run has begun it before."""
        if (number, b) not in self.heard[s.uid]:
            self.heard[s.uid][number, b] = {}
            self.action = s, number, "begins round {}", b
            self.prepare(s, self.before(number), b)

    def hears(self, s: rules.Server, number: int, promise: Promise) -> None:
        """Note a *promise* that reaches *s*."""
        heard = self.heard[s.uid].get((number, promise.proposal_id), {})
        heard.setdefault(promise.acceptor, promise)

    def promises(self, s: rules.Server, number: int, b: ProposalID) -> None:
        """Take a saved promise, unless it is a repetition."""
        self.enters(s, number)
        if b != s.promised:
            self.action = s, number, "promises {}", b
            self.before(number).promise_times[s.uid, b] = self.now()
            self.promise(s, b)

    def proposes(self, s: rules.Server, number: int, b: ProposalID, content: Any) -> Node:
        """Take a request to accept, unless it is a repetition."""
        b = number_of(b)
        self.action = s, number, "proposes under {}", b
        p = self.before(number)
        v = self.node(s, p, content)
        if b not in v.requests:
            self._subject = self.action, v
            self.learn(s, p)
            if b == ONE:
                self.propose_as_master(s, v)
            else:
                self._propose_with_promises(s, b, v)
        return v

    def accepts(self, s: rules.Server, number: int, b: ProposalID, content: Any) -> None:
        """Take a saved vote, unless it is a repetition."""
        b = number_of(b)
        self.enters(s, number)
        v = self.node(s, self.before(number), content)
        if b != s.accepted or v is not s.value:
            self.action = s, number, "accepts {}", b
            self._subject = self.action, v
            self.accept(s, b, v)

    def learns(self, s: rules.Server, number: int, content: Any) -> None:
        """Take the decision that the link *number* holds *content*."""
        self.action = s, number, "takes it for decided", NONE
        v = self.node(s, self.before(number), content)
        self._subject = self.action, v
        if not v.is_decided:
            self.count(v)
        self.learn(s, v)

    def enters(self, s: rules.Server, number: int, *, has_vote: bool = True) -> None:
        """Move the disk of *s* to the link *number*, with any early vote that holds there."""
        if s.saved.place != number - 1:
            self.action = s, number, "goes to this link", NONE
            p = self.before(number)
            self.learn(s, p)
            for v in s.early_votes:
                if has_vote and v.parent is p:
                    self.enter(s, p, ONE, v)
                    return
            self.enter(s, p, NONE, self.founding)

    def holds(self, s: rules.Server, number: int, acceptor: AcceptorState) -> None:
        """Take a disk with *acceptor* on the link *number*, and any vote on it that is new."""
        if number <= self.founding.place:
            return
        promised, accepted = number_of(acceptor.promised_id), number_of(acceptor.accepted_id)
        self.enters(s, number, has_vote=accepted != NONE)
        if accepted > s.accepted:
            self.accepts(s, number, acceptor.accepted_id, acceptor.accepted_value)
        if promised > s.promised:
            self.promises(s, number, acceptor.promised_id)
        self.action = s, number, f"has {_votes_in_words(promised, accepted)} on its disk", NONE
        v: Any = s.value
        if v.content is not acceptor.accepted_value and accepted != NONE:
            v = self.node(s, self.before(number), acceptor.accepted_value)
        self.rewrite(s, promised, accepted, v)

    def trusts(self, uid: PeerID, number: int, until: float) -> None:
        """Take the belief of *uid*, which is at the link *number*, that it may read alone."""
        s = self.server(uid)
        self.action = s, number, "trusts a lease", NONE
        self.trusted_until = until
        self.learn(s, self.before(number))
        self.trust(s, until - 2 * ROUNDING_SECONDS, self.renewal_of(s, s.known))

    # -- finding the arguments ---------------------------------------------------------------------

    def before(self, number: int) -> Node:
        """Return the decided link before the link *number*; count the votes up to it."""
        chain, index = self.chain, number - 1 - self.founding.place
        while index >= len(chain):
            p = chain[-1]
            rivals = p.children or [self.node(None, p, None)]
            self.count(rivals[0] if len(rivals) == 1 else max(rivals, key=_most_votes))
        return chain[index] if index > 0 else chain[0]

    def count(self, v: Node) -> None:
        """Decide *v*, under a number that has a quorum, or else the most votes."""
        voters, is_quorum = _voters_of(v), v.parent.charter.is_accept_quorum
        b = next(iter(voters), NONE)
        if len(voters) > 1:
            b = max(voters, key=lambda c: (is_quorum(frozenset(voters[c])), len(voters[c])))
        self.decide(b, v, frozenset(voters.get(b, ())))
        self.chain.append(v)

    def node(self, s: rules.Server | None, p: Node, content: Any) -> Node:
        """Return the child of *p* with this *content*. If it is new, *s* proposes it now."""
        for v in p.children:
            if v.content is content or v.content == content:
                return v
        v = Node(
            steps=self,
            content=content,
            parent=p,
            place=p.place + 1,
            charter=p.charter,
            office=p.office,
            expires=p.expires,
            sent_at=self.now(),
        )
        p.children.append(v)
        if s is not None:
            self.describe(v, s)
        return v

    def grant(self, v: Node, run: rules.Run, lease_seconds: float, rate_error: float) -> None:
        """Make *v* a bid of *run*."""
        v.office = run
        v.expires = rules.lease_end(v.sent_at, lease_seconds, rate_error) - ROUNDING_SECONDS

    def _propose_with_promises(self, s: rules.Server, b: ProposalID, v: Node) -> None:
        p = self.before(v.place)
        accepted, value = {}, {}
        for t, promised, c, w in p.promises:
            if t is s and promised == b:  # A server's promise to itself may never travel.
                accepted[t], value[t] = c, w
        for uid, promise in self.heard[s.uid].get((v.place, b), {}).items():
            t, c = self.server(uid), promise.accepted_id
            accepted[t] = number_of(c)
            value[t] = self.founding if c == NONE else self.node(t, p, promise.accepted_value)
        # A proposer may leave out any promises, as long as a quorum remains.
        highest = max((c for t, c in accepted.items() if value[t] is v), default=NONE)
        quorum = frozenset(t for t, c in accepted.items() if c <= highest)
        if len(quorum) < len(accepted) and not p.charter.is_promise_quorum(quorum):
            quorum = frozenset(accepted)
        self.propose(s, b, v, quorum, accepted, value)


def number_of(b: ProposalID) -> ProposalID:
    """Return *b* as the specification has it: the master's number is one, whoever uses it."""
    return ONE if b.number == 1 else b


def _voters_of(v: rules.Link) -> dict[ProposalID, list[rules.Server]]:
    voters: dict[ProposalID, list[rules.Server]] = {}
    for s, b in v.votes:
        voters.setdefault(b, []).append(s)
    return voters


def _most_votes(v: rules.Link) -> int:
    return max(map(len, _voters_of(v).values()), default=0)


def _in_words(b: ProposalID) -> str:
    return "number 1" if b == ONE else str(b)


def _votes_in_words(promised: ProposalID, accepted: ProposalID) -> str:
    promise = "no promise" if promised == NONE else f"the promise of {_in_words(promised)}"
    vote = "no acceptance" if accepted == NONE else f"an acceptance of {_in_words(accepted)}"
    return f"{promise} and {vote}"
