"""
The protocol's rules: what a server may do, and when.

A step of :class:`World` states its conditions, and then changes the state. Any step may happen at
any time if its conditions hold; nothing ever has to. A message that was sent stays in the state, so
it may arrive late, often or never.

This file is used twice. ``proof.py`` reads it as logic, and proves that every sequence of steps is
safe. The simulator and ``multipaxos conform`` run it, to check that the servers take no other step.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import TypeAlias

from composable_paxos import LOWEST, PeerID, ProposalID

RULES = {
    # Paxos, in each instance.
    "promise-grows": "a server promises only a number above its promise",
    "respect-promise": "a server accepts no number below its promise",
    "was-asked": "a server votes only for what a proposer asked for",
    "own-number": "a round has a number of its proposer's, above the master's",
    "new-number": "a server never begins two rounds with one number",
    "one-value": "a round asks for one value, and ends with a restart",
    "promise-quorum": "a proposal needs a quorum of promises",
    "true-promises": "a promise counts if it is saved, and reports the last acceptance",
    "highest-wins": "a proposal has the value of the highest acceptance reported, if there is one",
    "accept-quorum": "a decision needs a quorum of votes for one number",
    "true-votes": "a vote counts if it is saved, and only for its own number and value",
    # The chain, and the disk.
    "same-place": "a server votes only in the instance that it is in",
    "decided": "a server learns only decided links",
    "known": "a server builds only on a link that it has learned",
    "forward-only": "a disk never goes back to an earlier instance",
    "keep-promise": "a disk keeps its promise",
    "keep-vote": "a disk keeps its acceptance",
    # Members.
    "members-only": "only a life that the chain names may begin a round, promise or vote",
    "new-life": "a server that has lost its disk takes a new name for its life",
    # The master.
    "own-office": "only the master may use number 1 or read alone, and only until it restarts",
    "number-one-once": "the master uses number 1 for one value in each instance",
    "new-run": "a restarted server holds no office that it won before",
    # Early votes.
    "same-members": "nothing is proposed early behind a change of members",
    "knows-members": "a server votes early only if it knows the members that the master named",
    "only-ahead": "a server votes early only in an instance that it has not reached",
    "check-late": "an early request that comes late is accepted only behind the link that it names",
    "keep-early-vote": "on entering an instance, an early vote in it becomes the acceptance",
    "drop-void-vote": "a server enters an instance with no other vote",
    "count-in-turn": "votes decide a link only once the link before it is decided",
    # Leases.
    "wait-out-lease": "no rival proposes a link of its own before the lease ends",
    "lease-runs": "a master reads alone only until its lease ends",
    "give-up-first": "a master stops reading alone when it proposes a link that ends its lease",
    "wait-for-own-links": "a read waits for the links in flight that may change its result",
    # Renewals without a link.
    "no-rival-yet": "a server backs a renewal only if it has promised nothing from its link on",
    "keep-grant": "a server promises no rival before a renewal that it has granted ends",
    "grant-quorum": "a renewal needs a quorum of grants, like a decision",
    "true-grants": "a grant counts only for its own renewal",
    "own-renewal": "a master that has promised a rival trusts no renewal from before",
    "same-term": "a master stops trusting a renewal when it proposes a change of members",
    # Reads without a clock.
    "honest-vouch": "a vouch names its server's life, and no link that it has promised in",
    "vouch-quorum": "a read needs a quorum of vouches, like a decision",
    "true-vouches": "a vouch counts only for the server that has made it",
    "vouch-of-member": "a vouch counts only from the life that the chain names",
    "vouch-covers-link": "a vouch counts only if it covers the master's instance",
    "vouch-after-call": "a vouch counts only for reads that were called before it",
    "keep-term": "a read waits for a hand-over or a change of members in flight",
}

NONE = LOWEST
"""Stands for no promise, or no acceptance."""
ONE = ProposalID(1, "")
"""The master's number: the lowest that can be proposed."""

Life: TypeAlias = str
"""The name of a server from one empty disk to the next."""
Read: TypeAlias = tuple[str, ...]
"""A client's question."""


@dataclass(eq=False, kw_only=True)
class Run:
    """A process of the server *uid*, from its start to its crash."""

    uid: PeerID
    is_named: bool = False  # It has begun, or a link names it.


@dataclass(eq=False, kw_only=True)
class Link(ABC):
    """
    A value for one place in the chain, behind one particular link: its *parent*.

    So links form a tree. Behind each link is an instance of Paxos, which decides at most one child.
    The chain is the path of decided links.
    """

    # What never changes. Times are true times, which no server can read.
    parent: Link
    place: int
    charter: Link  # The newest link that changed the members; it may be this one.
    office: Run  # The run that made the newest bid for mastership, if it still counts.
    expires: float  # When the lease of that bid ends.
    sent_at: float  # When this link was first proposed.

    # All that was ever said about it.
    is_proposed: bool = False
    requests: set[ProposalID] = field(default_factory=set)  # The numbers of its Accepts.
    early: set[Link] = field(default_factory=set)  # If asked for early: the charter named there.
    votes: set[tuple[Server, ProposalID]] = field(default_factory=set)
    is_decided: bool = False
    decided_in: ProposalID = NONE
    decided_by: Quorum = frozenset()

    # The promises in the instance behind it: who, which number, and the acceptance reported.
    promises: set[tuple[Server, ProposalID, ProposalID, Link]] = field(default_factory=set)

    @abstractmethod
    def life_of(self, s: Server) -> Life:
        """Return the life of *s* that this charter names as a member."""

    @abstractmethod
    def is_promise_quorum(self, quorum: Quorum) -> bool:
        """Tell whether *quorum* suffices in phase 1, by this charter."""

    @abstractmethod
    def is_accept_quorum(self, quorum: Quorum) -> bool:
        """Tell whether *quorum* suffices in phase 2, by this charter."""

    @abstractmethod
    def changes(self, read: Read) -> bool:
        """Tell whether this link may change the result of *read*."""

    @abstractmethod
    def promised_at(self, s: Server, b: ProposalID) -> float:
        """Return when *s* promises *b* in the instance behind this link."""

    @abstractmethod
    def descendants(self) -> Iterable[Link]:
        """Return its children, their children, and so on."""

    def keeps_lease(self) -> bool:
        """Tell whether the lease goes on behind this link. A hand-over ends it."""
        return self.office == self.parent.office and self.expires >= self.parent.expires

    def is_in_term_of(self, p: Link) -> bool:
        """Tell whether this is *p* or a later link, with the same master and the same members."""
        return self.place >= p.place and self.office == p.office and self.charter == p.charter


@dataclass(eq=False, kw_only=True)
class Renewal:
    """A request for a longer lease, which is no link. It holds for the term of its *link*."""

    link: Link  # The newest that the master knew when it asked.
    expires: float
    is_granted: bool = False
    granted_by: Quorum = frozenset()


@dataclass(eq=False, kw_only=True)
class Vouch:
    """A statement: until the time *at*, this *life* has promised nothing from a link on."""

    life: Life
    since: int  # It covers the instances behind the links from this place on.
    at: float


@dataclass(eq=False, kw_only=True)
class Server:
    """A server. It votes in the instance behind *saved*, but may know of later links."""

    uid: PeerID
    lives: set[Life] = field(default_factory=set)  # All that it ever had.
    vouches: set[Vouch] = field(default_factory=set)  # All that it ever made.

    # Its disk.
    life: Life
    saved: Link
    promised: ProposalID = NONE
    accepted: ProposalID = NONE
    value: Link  # What it accepted, if it did.
    early_votes: set[Link] = field(default_factory=set)
    numbers: set[tuple[Link, ProposalID]] = field(default_factory=set)  # Of its rounds so far.

    # Its memory.
    run: Run
    known: Link
    rounds: set[tuple[Link, ProposalID]] = field(default_factory=set)  # Those in phase 1.
    used_one: set[Link] = field(default_factory=set)  # The instances where it used number 1.
    proposed: set[Link] = field(default_factory=set)  # The links that it was first to propose.
    asked: set[Renewal] = field(default_factory=set)  # As master.

    # On no disk. A restart keeps these all the same, because it waits out a whole lease, and
    # assumes a promise in every instance that it has left.
    promised_in: Link  # The instance of its newest promise.
    granted: set[Renewal] = field(default_factory=set)

    def is_member(self, p: Link) -> bool:
        """Tell whether it is a member, in its present life, of the instance behind *p*."""
        return p.charter.life_of(self) == self.life

    def knows(self, p: Link) -> bool:
        """Tell whether it has learned *p*."""
        return p.is_decided and p.place <= self.known.place


Quorum: TypeAlias = frozenset[Server]


class World(ABC):
    """
    The steps. In each, *s* is the server that acts, *b* a proposal number, and *v* a link.

    *p* is the link before: it stands for the instance behind it.
    """

    founding: Link

    @abstractmethod
    def require(self, rule: str, condition: bool, /) -> None:  # noqa: FBT001
        """Allow the step only if *condition* holds; *rule* is one of :data:`RULES`."""

    # -- a round of Paxos --------------------------------------------------------------------------

    def prepare(self, s: Server, p: Link, b: ProposalID) -> None:
        """Phase 1a: begin a round."""
        self.require("members-only", s.is_member(p))
        self.require("own-number", b.uid == s.uid and b > ONE)
        self.require("new-number", (p, b) not in s.numbers)
        s.numbers.add((p, b))
        s.rounds.add((p, b))

    def promise(self, s: Server, b: ProposalID) -> None:
        """Phase 1b: save a promise, which reports the last acceptance."""
        self.require("members-only", s.is_member(s.saved))
        self.require("promise-grows", b > s.promised)
        self.require(
            "keep-grant",
            all(
                b.uid == r.link.office.uid or s.saved.promised_at(s, b) >= r.expires
                for r in s.granted
                if s.saved.is_in_term_of(r.link)
            ),
        )
        assert all(s.saved.promised_at(s, b) >= w.at for w in s.vouches)  # They are in the past.
        if b.uid != s.uid:
            s.asked = set()
        s.promised = b
        s.promised_in = s.saved
        s.saved.promises.add((s, b, s.accepted, s.value))

    def propose(
        self,
        s: Server,
        b: ProposalID,
        v: Link,
        quorum: Quorum,
        accepted: dict[Server, ProposalID],
        value: dict[Server, Link],
    ) -> None:
        """Phase 2a: ask for votes. Each of *quorum* reported that it *accepted* that *value*."""
        p = v.parent
        self.require("promise-quorum", p.charter.is_promise_quorum(quorum))
        self.require(
            "true-promises", all((t, b, accepted[t], value[t]) in p.promises for t in quorum)
        )
        self.require(
            "highest-wins",
            all(accepted[t] == NONE for t in quorum)
            or any(
                value[t] == v and all(accepted[u] <= accepted[t] for u in quorum) for t in quorum
            ),
        )
        self.require("one-value", (p, b) in s.rounds)
        assert v.is_proposed or all(p.promised_at(t, b) <= v.sent_at for t in quorum)
        # A master need not wait for itself: if it was restarted, the run with the lease is gone.
        self.require(
            "wait-out-lease", v.is_proposed or v.sent_at >= p.expires or p.office.uid == s.uid
        )
        s.rounds.discard((p, b))
        self._request(s, b, v)

    def accept(self, s: Server, b: ProposalID, v: Link) -> None:
        """Phase 2b: save a vote. An ordinary request tells the place of *v*, not its parent."""
        self.require("members-only", s.is_member(s.saved))
        self.require("was-asked", b in v.requests)
        self.require("same-place", v.place == s.saved.place + 1)
        self.require("check-late", v.parent == s.saved or not v.early)
        self.require("respect-promise", b >= s.promised)
        s.promised = s.accepted = b
        s.value = v
        v.votes.add((s, b))

    def decide(self, b: ProposalID, v: Link, quorum: Quorum) -> None:
        """Any server counts the votes."""
        self.require("count-in-turn", v.parent.is_decided)
        self.require("accept-quorum", v.parent.charter.is_accept_quorum(quorum))
        self.require("true-votes", all((t, b) in v.votes for t in quorum))
        v.is_decided = True
        v.decided_in = b
        v.decided_by = quorum

    # -- moving along the chain --------------------------------------------------------------------

    def learn(self, s: Server, v: Link) -> None:
        """Learn a link, from votes or in a catch-up. With group commit, this saves nothing."""
        self.require("decided", v.is_decided)
        s.known = v

    def enter(self, s: Server, p: Link, b: ProposalID, v: Link) -> None:
        """Save that *s* is behind *p*. It begins there with the vote *b* for *v*, or with NONE."""
        self.require("known", s.knows(p))
        self.require("forward-only", p.place > s.saved.place)
        self.require(
            "keep-early-vote", all(b == ONE and v == w for w in s.early_votes if w.parent == p)
        )
        self.require(
            "drop-void-vote", b == NONE or (b == ONE and v in s.early_votes and v.parent == p)
        )
        s.saved = p
        s.promised = s.accepted = b
        s.value = v
        s.early_votes = {w for w in s.early_votes if w.parent.place > p.place}

    # -- the master --------------------------------------------------------------------------------

    def propose_as_master(self, s: Server, v: Link) -> None:
        """Skip phase 1: nothing can have been accepted below number 1. This saves nothing."""
        self.require("known", s.knows(v.parent))
        self._use_number_one(s, v)

    def propose_early(self, s: Server, v: Link) -> None:
        """Do the same behind a link that is not decided yet, and may never be."""
        self.require("same-members", v.parent.charter == s.known.charter)
        self._use_number_one(s, v)
        v.early.add(s.known.charter)

    def vote_early(self, s: Server, v: Link, charter: Link) -> None:
        """Save a vote in an instance that *s* has not reached. The request named *charter*."""
        self.require("members-only", s.is_member(s.saved))
        self.require("was-asked", charter in v.early)
        self.require("knows-members", s.saved.charter.place == charter.place)
        self.require("only-ahead", s.saved.place < v.parent.place)
        s.early_votes.add(v)
        v.votes.add((s, ONE))

    def _use_number_one(self, s: Server, v: Link) -> None:
        self.require("own-office", v.parent.office == s.run)
        self.require("number-one-once", v.parent not in s.used_one)
        s.used_one.add(v.parent)
        self._request(s, ONE, v)

    def _request(self, s: Server, b: ProposalID, v: Link) -> None:
        assert v != self.founding
        if not v.is_proposed:
            s.proposed.add(v)
            v.office.is_named = True
        v.is_proposed = True
        v.requests.add(b)

    # -- leases ------------------------------------------------------------------------------------

    def trust(self, s: Server, until: float, r: Renewal) -> None:
        """Believe that no other server reads alone, from now *until* that time."""
        p = s.known
        self._hold_lease(s, p, until, r, {v for v in p.descendants() if v in s.proposed})

    def read(self, s: Server, p: Link, read: Read, called_at: float, r: Renewal) -> None:
        """Answer *read* alone, with the state after *p*."""
        self.require("known", s.knows(p))
        in_flight = {v for v in p.descendants() if v in s.proposed and v.sent_at < called_at}
        self._hold_lease(s, p, called_at, r, in_flight)
        self.require("wait-for-own-links", not any(v.changes(read) for v in in_flight))

    def _hold_lease(self, s: Server, p: Link, at: float, r: Renewal, in_flight: set[Link]) -> None:
        """The lease is that of the newest bid. Once that has expired, it is the renewal *r*."""
        self.require("own-office", p.office == s.run)
        self.require("lease-runs", at <= p.expires or (r.is_granted and at <= r.expires))
        self.require("give-up-first", all(v.keeps_lease() for v in in_flight))
        if at > p.expires:
            self.require("own-renewal", r in s.asked)
            self.require(
                "same-term",
                p.is_in_term_of(r.link) and all(v.is_in_term_of(r.link) for v in in_flight),
            )

    # -- renewals without a link: these steps save nothing -----------------------------------------

    def ask_renewal(self, s: Server, r: Renewal) -> None:
        """Ask for grants, as master. That counts as its own grant, until it promises a rival."""
        self._back(s, r)
        s.asked.add(r)

    def grant_renewal(self, s: Server, r: Renewal) -> None:
        """Undertake to promise no rival of the master until *r* expires."""
        self._back(s, r)
        s.granted.add(r)

    def count_grants(self, r: Renewal, quorum: Quorum) -> None:
        """The master counts the grants. Any rival needs the promise of one of these servers."""
        self.require("grant-quorum", r.link.charter.is_accept_quorum(quorum))
        self.require(
            "true-grants", all(t.uid == r.link.office.uid or r in t.granted for t in quorum)
        )
        r.is_granted = True
        r.granted_by = quorum

    def _back(self, s: Server, r: Renewal) -> None:
        self.require("members-only", s.is_member(r.link))
        self.require("no-rival-yet", s.promised_in.place < r.link.place)

    # -- reads without a clock: no server compares these times -------------------------------------

    def vouch(self, s: Server, w: Vouch) -> None:
        """Say what a grant says, but undertake nothing. This saves nothing."""
        self.require("honest-vouch", w.life == s.life and s.promised_in.place < w.since)
        s.vouches.add(w)

    def read_vouched(
        self,
        s: Server,
        p: Link,
        read: Read,
        called_at: float,
        quorum: Quorum,
        vouch: dict[Server, Vouch],
    ) -> None:
        """Answer *read* with the state after *p*. Each of *quorum* has made that *vouch*."""
        self.require("known", s.knows(p))
        self.require("own-office", p.office == s.run)
        self.require("vouch-quorum", p.charter.is_accept_quorum(quorum))
        self.require("true-vouches", all(vouch[t] in t.vouches for t in quorum))
        self.require("vouch-of-member", all(vouch[t].life == p.charter.life_of(t) for t in quorum))
        self.require("vouch-covers-link", all(vouch[t].since <= p.place for t in quorum))
        self.require("vouch-after-call", all(vouch[t].at >= called_at for t in quorum))
        in_flight = {v for v in p.descendants() if v in s.proposed and v.sent_at < called_at}
        self.require("keep-term", all(v.is_in_term_of(p) for v in in_flight))
        self.require("wait-for-own-links", not any(v.changes(read) for v in in_flight))

    # -- disks and faults --------------------------------------------------------------------------

    def rewrite(self, s: Server, promised: ProposalID, accepted: ProposalID, v: Link) -> None:
        """Write the disk again, or read it after a crash."""
        self.require("keep-promise", promised == s.promised)
        self.require("keep-vote", accepted == s.accepted and (accepted == NONE or v == s.value))
        s.promised = promised
        s.accepted = accepted
        s.value = v

    def restart(self, s: Server, run: Run) -> None:
        """Crash and start again. This forgets the links that were learned and not saved."""
        assert run.uid == s.uid
        self.require("new-run", not run.is_named)
        run.is_named = True
        s.run = run
        s.known = s.saved
        s.rounds = set()
        s.used_one = set()
        s.proposed = set()

    def lose_disk(self, s: Server, life: Life) -> None:
        """Lose all promises and votes. *s* is no member until a link names its new *life*."""
        self.require("new-life", life not in s.lives)
        s.lives.add(life)
        s.life = life
        s.saved = s.value = s.promised_in = self.founding
        s.promised = s.accepted = NONE
        s.early_votes = set()
        s.numbers = set()
        s.rounds = set()


def lease_end(sent_at: float, lease_seconds: float, rate_error: float) -> float:
    """
    Return when the lease of a bid expires, in true time.

    Clocks run at 1 - *rate_error* to 1 + *rate_error* of the true rate. This is the first instant
    at which one of them can have counted *lease_seconds* since the bid left.
    """
    return sent_at + lease_seconds / (1 + rate_error)
