"""The trace events that a replica emits for logs, metrics and checkers. They do not affect it."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from composable_paxos import Message
from multipaxos.chain.fast_dataclass import fast_dataclass
from multipaxos.chain.messages import ChainMessage


class EventKind(StrEnum):
    """The kinds of events that the protocol reports. The runtime and simulator report others."""

    REFUSED = "refused"
    PROMISED = "promised"
    ACCEPTED = "accepted"
    ACCEPTED_EARLY = "accepted early"  # A pipelined vote, on a link that has not begun here.
    RESOLVED = "resolved"  # A quorum has accepted the link.
    LEARNED = "learned"  # A peer has reported the decided link.
    CAUGHT_UP = "caught up"
    ROUND_LOST = "round lost"  # A higher proposal has preempted this server's.
    TAKEOVER = "takeover"  # This server completes another server's stalled proposal.
    FORWARDED = "forwarded"
    LEASE_BEGAN = "lease began"
    LEASE_ENDED = "lease ended"
    FOREIGN_LEASE = "foreign lease"  # This server waits out another server's lease.
    MEMBERS = "members"  # The members or the replicated settings have changed.
    WAITING = "waiting"  # This server needs replies from peers to bootstrap or join.
    FOUNDED = "founded"  # The cluster was bootstrapped.
    REJOINED = "rejoined"
    FORGOT = "forgot"  # The disk was rolled back, so votes may be lost.
    DIFFERS = "differs"  # A peer's state checksum differs from this server's.


@fast_dataclass
class Event:
    """
    One trace event, with the *details* that ``trace/schema.py`` lists for its *kind*.

    *template* is a format string over the details. It is formatted only on demand, because most
    events are merely counted.
    """

    kind: EventKind
    template: str
    details: Mapping[str, object]

    @property
    def text(self) -> str:
        """The human-readable description."""
        return self.template.format_map(self.details)


def escape_template(text: str) -> str:
    """Escape *text* for use as a template."""
    return text.replace("{", "{{").replace("}", "}}")


class Reason(StrEnum):
    """Why a message is refused. The comments list the keys of ``Refusal.details`` in brackets."""

    PROMISED = "promised"  # The acceptor has promised a higher proposal (promised_id).
    LEASE = "lease"  # Another server's lease still runs (master).
    NUMBER_ONE = "number one"  # Only the master may use proposal number 1 (master, or None).
    VOTES_FROM = "votes from"  # Votes below link votes_from may have been lost (votes_from).
    FOUNDERS = "founders"  # Link 0 (bootstrap) is proposed with other members, or no settings.
    NO_MEMBER = "no member"  # This incarnation of the server is not a member.
    NO_MEMORY = "no memory"  # This server has no durable state yet.
    UNSURE = "unsure"  # Only in traces of earlier releases: the disk may have been rolled back.
    NO_STRATEGY = "no strategy"  # None of this server's strategies handles the message.
    OTHER_CHAIN = "other chain"  # The message is about another chain (chain).
    OTHER_FOUNDING = "other founding"  # A snapshot comes with a different link 0 (chain).
    TOO_FAR = "too far"  # A snapshot skips more links than is plausible (links).
    BEHIND = "behind"  # The message is about a link that is already decided here (asked).
    CONDITION = "condition"  # A pipelined Accept expects a predecessor that was not chosen.
    AHEAD = "ahead"  # The message is about a link that this server has not reached (asked).


@dataclass(frozen=True, slots=True)
class Refusal:
    """Why a message is refused: a *reason* code, an explanation in *words*, and *details*."""

    reason: Reason
    words: str
    details: Mapping[str, object] = field(default_factory=dict)


def message_label(message: Message | ChainMessage) -> str:
    """Return the name of *message*, with any proposal's number and proposer: ``Accept 1.A``."""
    proposal_id = getattr(message, "proposal_id", None)
    name = type(message).__name__
    return name if proposal_id is None else f"{name} {proposal_id}"
