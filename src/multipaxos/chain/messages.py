"""
The messages between servers beyond Paxos itself, and the envelope that carries every message.

As in :mod:`composable_paxos.paxos`, a verb asks or tells, a participle answers.
"""

from dataclasses import dataclass
from typing import TypeAlias

from composable_paxos import Message, PeerID, ProposalID
from multipaxos.chain.links import DecidedLink, Founders, Founding, RequestID, Snapshot, Update
from multipaxos.machines.state_machine import Result

RELEASE = 3
"""
The protocol release that servers announce to each other.

Release 0 has no charter; 1 reports no clock and cannot found a chain from a backup; 2 has no quota,
only version 2 of the built-in machines, and names no voters. New messages and links are sent only
if all their receivers understand them.
"""
CHARTER_RELEASE = 1
CLOCK_RELEASE = 2
BACKUP_RELEASE = 2
QUOTA_RELEASE = 3
VOTERS_RELEASE = 3


@dataclass(frozen=True, slots=True, kw_only=True)
class Sync:
    """
    Any server to another: the envelope says which link I am at.

    The one that is behind gets help. The sender votes from link *votes_from* on. *digest* is a
    link, and the digest of the state before it; None if the sender does not say.
    """

    votes_from: int
    digest: tuple[int, int] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class CatchUp:
    """Server to one that is behind: the state before the envelope's instance."""

    founding: Founding
    snapshot: Snapshot


@dataclass(frozen=True, slots=True, kw_only=True)
class Decided:
    """Server to one that missed a few *links*: these, in order."""

    links: tuple[DecidedLink, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotPart:
    """
    Server to one that is far behind: part *number* of the *snapshot* at link *at*.

    Part 0 holds all but the state's entries, each other part some of these. The receiver asks for
    the next part until one *is last*.
    """

    founding: Founding
    at: int
    number: int
    is_last: bool
    snapshot: Snapshot


@dataclass(frozen=True, slots=True, kw_only=True)
class FetchPart:
    """Server that is far behind to its helper: send part *number* of the snapshot at *at*."""

    at: int
    number: int


@dataclass(frozen=True, slots=True, kw_only=True)
class OtherChain:
    """Reply to a message about another chain: this envelope names mine."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Forward:
    """Server to the master: propose these updates of my clients."""

    updates: tuple[Update, ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class Answered:
    """Master to the server that forwarded a read: its *result*, as of *link*."""

    request_id: RequestID
    link: int
    result: Result


@dataclass(frozen=True, slots=True, kw_only=True)
class WhereAreYou:
    """
    Any server to all others: tell me your link.

    The sender has no memory or no chain, or has lately heard from too few peers. *birth* names its
    present life, *release* its protocol.
    """

    birth: str
    release: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class IAmAt:
    """
    The reply to a :class:`WhereAreYou` whose birth was *asked_in*.

    *birth* is the answering server's own. It is a *newborn* if it knows no chain; otherwise
    *founding* is link 0. *may_have_voted_on* is the last link on which it may have voted. *heard*
    is the newest vote of the asking server that it knows: link and proposal. *release* is its
    protocol; *founders* matter to older ones only. One that *has a backup* wants to begin the chain
    with that. *clock* is what its clock shows, in seconds; None if the asking server would not
    understand that. It names its *voters* only to a server on another chain.
    """

    asked_in: str
    birth: str
    newborn: bool
    may_have_voted_on: int
    founders: Founders
    founding: Founding | None
    release: int = 0
    heard: tuple[int, ProposalID] | None = None
    has_backup: bool = False
    clock: float | None = None
    voters: tuple[PeerID, ...] = ()


ChainMessage: TypeAlias = (
    Sync
    | CatchUp
    | Decided
    | SnapshotPart
    | FetchPart
    | OtherChain
    | Forward
    | Answered
    | WhereAreYou
    | IAmAt
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Envelope:
    """
    A message from *sender* to *receiver*, about link *instance* of one chain.

    *cluster* is the configured name; *chain_id* is empty until the sender knows link 0.
    *decided_by* is the proposal that decided the link before *instance*; None if the sender does
    not say.
    """

    cluster: str
    chain_id: str
    instance: int
    sender: PeerID
    receiver: PeerID
    message: Message | ChainMessage
    decided_by: ProposalID | None = None
