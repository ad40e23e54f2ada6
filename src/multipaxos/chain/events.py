"""What the protocol reports to the trace. It has no effect on the run."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from composable_paxos import Message
from multipaxos.chain.fast_dataclass import fast_dataclass
from multipaxos.chain.messages import ChainMessage


class EventKind(StrEnum):
    """The kinds of events that the protocol reports; the engines report the rest."""

    REFUSED = "refused"
    PROMISED = "promised"
    ACCEPTED = "accepted"
    ACCEPTED_EARLY = "accepted early"
    RESOLVED = "resolved"
    LEARNED = "learned"
    CAUGHT_UP = "caught up"
    ROUND_LOST = "round lost"
    TAKEOVER = "takeover"
    FORWARDED = "forwarded"
    LEASE_BEGAN = "lease began"
    LEASE_ENDED = "lease ended"
    FOREIGN_LEASE = "foreign lease"
    MEMBERS = "members"
    WAITING = "waiting"
    FOUNDED = "founded"
    REJOINED = "rejoined"
    FORGOT = "forgot"
    DIFFERS = "differs"


@fast_dataclass
class Event:
    """
    One trace event, with the *details* that docs/reference/trace.md lists for its *kind*.

    *template* is a format string over the details. Most events are only counted, so it is lazy.
    """

    kind: EventKind
    template: str
    details: Mapping[str, object]

    @property
    def text(self) -> str:
        """The event in words."""
        return self.template.format_map(self.details)


def escape_template(text: str) -> str:
    """Escape *text* for use as a template."""
    return text.replace("{", "{{").replace("}", "}}")


class Reason(StrEnum):
    """Why a message is refused. In brackets: the details that come with it."""

    PROMISED = "promised"  # The acceptor has promised more (promised_id).
    LEASE = "lease"  # Another server's lease still runs (master).
    NUMBER_ONE = "number one"  # The number belongs to the master alone (master, None if none).
    VOTES_FROM = "votes from"  # Votes below link votes_from may have been forgotten (votes_from).
    FOUNDERS = "founders"  # The proposer founds a chain without this server or rules.
    NO_MEMBER = "no member"  # The chain does not name this server in its present life.
    NO_MEMORY = "no memory"  # This server has no memory yet.
    UNSURE = "unsure"  # Only in traces of earlier releases: its state may be an old copy.
    NO_STRATEGY = "no strategy"  # None of this server's strategies takes such a message.
    OTHER_CHAIN = "other chain"  # The message is about another chain (chain).
    OTHER_FOUNDING = "other founding"  # A catch-up tells of another link 0 (chain).
    TOO_FAR = "too far"  # A catch-up skips more links than is plausible (links).
    BEHIND = "behind"  # The message asks about a link that is closed here (asked).
    CONDITION = "condition"  # An early request names another link than the one decided before it.
    AHEAD = "ahead"  # The message asks about a link that is still to come here (asked).


@dataclass(frozen=True, slots=True)
class Refusal:
    """Why a message is refused: a *reason* that programs compare, *words*, and *details*."""

    reason: Reason
    words: str
    details: Mapping[str, object] = field(default_factory=dict)


def message_label(message: Message | ChainMessage) -> str:
    """Return the name of *message*, with its proposal if it has one: ``Accept 1.A``."""
    proposal_id = getattr(message, "proposal_id", None)
    name = type(message).__name__
    return name if proposal_id is None else f"{name} {proposal_id}"
