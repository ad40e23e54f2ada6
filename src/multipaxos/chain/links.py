"""What the chain holds, from a client's request to what a server must remember across a crash."""
# ruff: noqa: PLC0414 - servers and their strategies import the outcomes from here

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import repeat
from operator import attrgetter, itemgetter
from typing import Any, Self, TypeAlias

from composable_paxos import LOWEST, AcceptorState, PeerID, ProposalID
from multipaxos.chain.fast_dataclass import fast_dataclass
from multipaxos.chain.outcomes import DERIVED
from multipaxos.chain.outcomes import Chosen as Chosen
from multipaxos.chain.outcomes import Code as Code
from multipaxos.chain.outcomes import Outcome as Outcome
from multipaxos.chain.outcomes import Refused as Refused
from multipaxos.chain.outcomes import RequestID as RequestID
from multipaxos.chain.outcomes import Unknown as Unknown
from multipaxos.chain.proxy_sessions import (
    ProxySessions,
)
from multipaxos.machines.charter import MULTIPAXOS, Charter, Rules
from multipaxos.machines.chunking import MeasuredRequest, count_characters
from multipaxos.machines.keyspace.databases import FlushChanges
from multipaxos.machines.keyspace.quota import SizedState, measure_state
from multipaxos.machines.state_machine import Command, Result, State

LINK_BYTES_MAX = 79 * 2**20
"""The limit on a link as JSON. A message holds that, and an envelope."""
UPDATE_OVERHEAD_BYTES_MAX = 200
"""The most that a link with one update takes beside its command."""
MERGED_RENEWALS_PREFIX = "renewals:"
"""The prefix of a bid in the history that stands for many. No server draws a name like it."""
NO_VOTES = AcceptorState()
_command_of, _name_of = attrgetter("command"), itemgetter(0)

# -- requests --------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, kw_only=True)
class Update:
    """
    A command for the state machine, with its request's id.

    *since* is the link in progress when the client first asked: no earlier one holds the request.
    The chain remembers a limited number of requests; *since* tells whether that covers this one.
    """

    request_id: RequestID
    command: Command
    since: int

    client = property(lambda self: self.request_id.client)
    sequence = property(lambda self: self.request_id.sequence)

    @property
    def characters(self) -> int:
        """About how many characters it takes in a message."""
        return 80 + count_characters(self.command) + 3 * len(self.command)


FORGOTTEN = Unknown(
    reason="it waited so long that servers may have forgotten it", code=Code.FORGOTTEN
)
NOT_PROPOSED = Unknown(
    reason=f"{FORGOTTEN.reason}; this time it was not proposed", code=Code.NOT_PROPOSED
)


def busy_refusal(why: str) -> Refused:
    """Return the refusal of an overloaded server."""
    return Refused(reason=f"busy: {why}", code=Code.BUSY)


# -- links -----------------------------------------------------------------------------------------

Founders: TypeAlias = tuple[tuple[PeerID, str], ...]
"""Servers that began without memory, each with the *birth* that names that life."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Founding:
    """
    Link 0: names the chain, its first members and its rules.

    *founders* are all configured servers, each with its birth at that time. *machine_kind* is the
    kind of state machine. *rules* is None if an older version founded the chain. *succeeds* is
    the chain that this one continues after a disaster, alone or from a :class:`Backup`. For a copy,
    it is a name that no chain has; see :mod:`multipaxos.chain.successor_chains`.
    """

    chain_id: str
    machine_kind: str
    founders: Founders
    rules: Rules | None = None
    succeeds: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Updates:
    """
    Commands for the state machine, applied in this order.

    *passed* is a lower bound for the microseconds since the last such link was proposed, whatever
    the proposer's clock. It is 0 if the state machine keeps no time. *tag* is a unique name by
    which an :class:`EarlyVote` refers to this link; it is empty unless the master is pipelining.
    """

    updates: tuple[Update, ...]
    passed: int = 0
    tag: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class NewMaster:
    """
    Elects *uid*, or renews its lease, for *lease_seconds* on every server's own clock.

    *bid* tells this proposal from one that the same server made before a crash.
    """

    uid: PeerID
    lease_seconds: float
    bid: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Nothing:
    """A no-op that closes an instance."""


Link: TypeAlias = Founding | Updates | NewMaster | Nothing


def merged_renewal_count(bid: object) -> int:
    """Return how many renewals were merged into the link with this *bid*."""
    if not isinstance(bid, str) or not bid.startswith(MERGED_RENEWALS_PREFIX):
        return 0
    count = bid.removeprefix(MERGED_RENEWALS_PREFIX)
    return int(count) if count.isascii() and count.isdecimal() else 0


def updates_in(link: Link) -> tuple[Update, ...]:
    """Return the updates that *link* holds; only one kind of link has any."""
    return link.updates if isinstance(link, Updates) else ()


def has_large_request(link: Link | None) -> bool:
    """Tell whether *link* holds a long request."""
    return type(link) is Updates and any(
        map(isinstance, map(_command_of, link.updates), repeat(MeasuredRequest))
    )


def has_no_reconfiguration(updates: Iterable[Update]) -> bool:
    """Tell whether *updates* leave the chain's members and rules as they are."""
    return MULTIPAXOS not in map(_name_of, map(_command_of, updates))


def tag_of(link: Link) -> str:
    """Return the name that *link* has and no other, for one link number; empty if it has none."""
    if isinstance(link, Updates):
        return link.tag
    return link.bid if isinstance(link, NewMaster) else ""


# -- what the links lead to, and what a server must remember ---------------------------------------


@fast_dataclass
class Session:
    """The newest request of one client that is in the chain: *sequence*, its *link*, *result*."""

    sequence: int
    link: int
    result: Result


@dataclass(frozen=True, kw_only=True)
class Snapshot:
    """
    The state after the links so far; equal on every server at the same instance.

    *value* is the state machine's state. *sessions* has the newest request of each client, the
    least recently used first, and is never changed in place; requests in links below
    *forgotten_before* may be missing. *master* is the newest NewMaster link. The *charter* is None
    in a chain of an older version that does not know its members yet. *digest* is a checksum of all
    changes, which servers compare. *time* is the chain's own, in microseconds. *tag* is that of the
    newest updates.
    """

    value: State = None
    sessions: Mapping[str, Session] = field(default_factory=dict)
    forgotten_before: int = 0
    master: NewMaster | None = None
    charter: Charter | None = None
    digest: int = 0
    time: int = 0
    tag: str = ""
    proxies: ProxySessions | None = None
    """The sessions of proxies, once one has written."""
    known: SizedState | None = field(default=None, compare=False, repr=False, metadata=DERIVED)
    """*value*, or an older state, together with its size; None until one has been measured."""
    retimed: tuple[str, ...] | FlushChanges | None = field(
        default=None, compare=False, repr=False, metadata=DERIVED
    )
    """The keys whose expiry the newest updates may have changed; None for any."""

    def replaced(self, **fields: Any) -> Self:
        """Return a copy with these *fields* changed."""
        return replace(self, **fields)

    def tally(self) -> SizedState:
        """Return the size of *value*, and more. Only the first call for a state may take long."""
        sized_state = self.known
        if sized_state is None or sized_state.state is not self.value:
            object.__setattr__(self, "known", sized_state := measure_state(self.value))
        return sized_state

    def follows(self, tag: str) -> bool:
        """Tell whether the newest updates, or the newest bid, have this *tag*."""
        return tag == self.tag or (self.master is not None and tag == self.master.bid)


@dataclass(frozen=True, slots=True, kw_only=True)
class EarlyVote:
    """
    An acceptance of *value* on a *link* that the voter has not reached, under the master's number.

    It takes effect only if the link before has the tag *after*. See
    :mod:`multipaxos.speed.pipelining`.
    """

    link: int
    after: str
    proposal_id: ProposalID
    value: Link

    @property
    def acceptance(self) -> AcceptorState:
        """The acceptor's state once the vote has taken effect."""
        number = self.proposal_id
        return AcceptorState(promised_id=number, accepted_id=number, accepted_value=self.value)


def new_votes(old_votes: Sequence[EarlyVote], votes: Iterable[EarlyVote]) -> list[EarlyVote]:
    """Return those *votes* that are not *old_votes*. Most are the very same, which is quick to see."""
    old_ids = set(map(id, old_votes))
    return [vote for vote in votes if id(vote) not in old_ids and vote not in old_votes]


def initial_acceptor_state(
    instance: int, snapshot: Snapshot, early_votes: Iterable[EarlyVote]
) -> AcceptorState:
    """Return the votes with which a server begins *instance*: an early one that holds, or none."""
    for vote in early_votes:
        if vote.link == instance and snapshot.follows(vote.after):
            return vote.acceptance
    return NO_VOTES


@dataclass(frozen=True, slots=True, kw_only=True)
class Backup:
    """
    The state of the chain *chain_id*, from which a new chain starts.

    The new chain continues at *instance*, far above the old links, so clients never see a link
    number twice. It remembers *sessions_max* clients, and none of the old ones. *quota_mib* is 0
    if the old chain had no quota. The state is in the newest version of its machine, unless the
    chain is *held at* an earlier one. For the log, *taken_at* says when the backup was made.
    The new chain replaces the old one, unless it *is_copy*.
    """

    chain_id: str
    instance: int
    sessions_max: int
    snapshot: Snapshot
    quota_mib: int = 0
    pinned_version: int | None = None
    taken_at: str = ""
    is_copy: bool = False


@fast_dataclass
class DurableState:
    """
    What a server must remember across a crash; saved as one.

    A server that lost its disk may have forgotten votes, so it counts as a new member. Each life
    has a random name, its *birth*, and does not vote below *votes_from*, the first link on which it
    is a member (0 for a founder). *founding* is link 0, once known; *instance* is the link in
    progress, and *acceptor* this server's votes on it; *early_votes* are on later links.
    *founders* matter to chains of an older version only.
    """

    birth: str
    founders: Founders = ()
    founding: Founding | None = None
    instance: int = 0
    votes_from: int = 0
    acceptor: AcceptorState = NO_VOTES
    snapshot: Snapshot = field(default_factory=Snapshot)
    early_votes: tuple[EarlyVote, ...] = ()

    @property
    def is_blank(self) -> bool:
        """Whether this life has neither voted nor learned of a chain."""
        return self.founding is None and self.acceptor.promised_id == LOWEST

    @property
    def chain_id(self) -> str:
        """The chain's name; empty until link 0 is known."""
        return "" if self.founding is None else self.founding.chain_id


@fast_dataclass
class DecidedLink:
    """A link for the history: its number and what it holds."""

    number: int
    link: Link
