"""The state of each server and of the cluster, reconstructed from a trace to explain its events."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from multipaxos.instruments.diagram.index import list_servers
from multipaxos.instruments.lab.explain.ballots import Ballot, Ballots, parse_proposal_id
from multipaxos.instruments.lab.explain.bug_rules import active_bug
from multipaxos.trace import TraceEvent
from multipaxos.trace.descriptions.values import NO_PROPOSAL
from multipaxos.trace.plain import master_elected_by
from multipaxos.trace.quorums import QuorumsByLink

LINKS_KEPT = 4
"""The number of recent links for which a server's votes are kept."""


@dataclass(slots=True)
class Vote:
    """An acceptor's state in one link. *promised* and *accepted* are None if unknown."""

    promised: str | None
    accepted: str | None
    value: Any = None


@dataclass(slots=True)
class ServerState:
    """What the trace has shown of one server."""

    uid: str
    is_fully_traced: bool
    link: int | None = None
    """The current link, or None if unknown."""
    first_link: int | None = None
    votes: dict[int, Vote] = field(default_factory=dict)
    last_save: Mapping[str, Any] | None = None
    """The fields of the latest ``saved`` event, in which ``instance`` is the link's number."""
    votes_from: int = 0
    """The first link on which the server may vote."""
    acceptances: dict[tuple[int, str], dict[str, None]] = field(default_factory=dict)
    """The acceptors whose acceptances have arrived, by link and proposal."""
    highest_seen: str = NO_PROPOSAL
    """The highest proposal id seen in the current link."""
    own_proposal_id: str | None = None
    lost_rounds: int = 0
    """The number of rounds abandoned in the current link."""
    pending_requests: dict[str, Mapping[str, Any]] = field(default_factory=dict)
    master: str | None = None
    """The latest master that the server learned of."""
    lease: Mapping[str, Any] | None = None
    """The server's own lease as master."""
    respected_lease: Mapping[str, Any] | None = None
    """Another server's lease, during which this server votes for no other proposer."""
    members: tuple[str, ...] | None = None
    """The known voters, or None before the server knows a chain."""

    def vote(self, link: int) -> Vote:
        """Return this server's vote on *link*."""
        vote = self.votes.get(link)
        if vote is None:
            is_later_link = self.first_link is not None and link > self.first_link
            is_new = self.is_fully_traced or is_later_link
            initial_id = NO_PROPOSAL if is_new else None
            vote = self.votes[link] = Vote(initial_id, initial_id)
        return vote

    def acceptors_seen(self, link: int, proposal_id: str) -> dict[str, None]:
        """Return the acceptors whose acceptances of *proposal_id* reached this server."""
        return self.acceptances.setdefault((link, proposal_id), {})

    def observe_proposal(self, link: int, proposal_id: str) -> None:
        """Record that this server has seen *proposal_id* in *link*."""
        if link != self.link:
            return
        if parse_proposal_id(proposal_id) > parse_proposal_id(self.highest_seen):
            self.highest_seen = proposal_id

    def advance_to(self, link: int) -> None:
        """Advance to *link*; never move back."""
        if self.link is not None and link <= self.link:
            return
        if self.first_link is None:
            self.first_link = link
        self.link = link
        self.highest_seen = NO_PROPOSAL
        self.own_proposal_id = None
        self.lost_rounds = 0
        self.votes = {
            vote_link: vote
            for vote_link, vote in self.votes.items()
            if vote_link > link - LINKS_KEPT
        }
        self.acceptances = {
            (vote_link, proposal_id): uids
            for (vote_link, proposal_id), uids in self.acceptances.items()
            if vote_link > link - 2
        }

    def stop(self) -> None:
        """Discard the state in memory, and keep the disk."""
        self.votes = {}
        self.acceptances = {}
        self.pending_requests = {}
        self.own_proposal_id = None
        self.lost_rounds = 0
        self.highest_seen = NO_PROPOSAL
        self.lease = self.respected_lease = self.members = None

    def start(self, *, has_saved_state: bool) -> None:
        """Restart from the last save, or with an empty disk if *has_saved_state* is false."""
        self.stop()
        if not has_saved_state:
            self.last_save = None
            self.link = None
            self.votes_from = 0
        elif self.last_save is not None:
            link = self.link = self.last_save["instance"]
            if self.first_link is None:
                self.first_link = link
            self.votes[link] = Vote(
                self.last_save["promised"], self.last_save["accepted"], self.last_save["value"]
            )
            self.highest_seen = self.last_save["promised"]


SERVERS_MAX = 1000
"""Maximum size of a cluster. A header that names more servers is not trusted."""
LOGICAL_CLOCKS = ("steps", "order of causes")
"""Clocks that count events instead of seconds."""

MASTERS_KEPT = 64
"""The number of recent elections to remember."""


@dataclass(frozen=True, slots=True)
class ChosenValue:
    """A value that a quorum has accepted. *place* is the index of that event in the trace."""

    place: int
    link: int
    proposal_id: str
    value: Any
    acceptors: tuple[str, ...]


class ClusterState:
    """The state implied by all events before the current one."""

    def __init__(self, events: Sequence[TraceEvent]) -> None:
        """Start before the first of *events*, reading only their headers."""
        headers: list[Any] = [event.fields for event in events if event.kind == "trace"]
        header_uids = {uid: None for header in headers for uid in header["servers"][:SERVERS_MAX]}
        # A real server traces only itself, but the simulator and the model checker see everything.
        self.has_complete_trace = bool(headers) and all(
            header["engine"] != "server" for header in headers
        )
        # The model checker's "roles" model is single-decree Paxos. Unlike a chain, it does not
        # reserve proposal number 1 for a master.
        self.reserves_master_number = all(
            header["about"].get("model") != "roles" for header in headers
        )
        self.bug = next((bug for bug in map(active_bug, headers) if bug is not None), None)
        """The bug that was injected into the servers, if any."""
        self.uids = tuple(header_uids) or list_servers((), events)[:SERVERS_MAX]
        # A partial trace that lists no servers has no votes to count either.
        self.quorums = QuorumsByLink(events, self.uids or ("nobody",))
        strategy_lists = [header["about"].get("strategies") for header in headers]
        self.strategies = next(
            (candidate for candidate in strategy_lists if isinstance(candidate, list)), None
        )
        settings = [header["about"].get("settings") for header in headers]
        self.settings: Mapping[str, Any] = next(
            (candidate for candidate in settings if isinstance(candidate, Mapping)), {}
        )
        self.has_times_in_seconds = {header["clock"] for header in headers}.isdisjoint(
            LOGICAL_CLOCKS
        )
        self.servers: dict[str, ServerState] = {}
        self.ballots = Ballots()
        self.last_proposed_ballot: Ballot | None = None
        """The ballot whose first Accept is the most recent."""
        self.choices: list[ChosenValue] = []
        self.choices_by_link: dict[int, list[ChosenValue]] = {}
        self.masters_by_link: dict[int, str] = {}
        """The masters, by the link that elected them."""
        self.sent_message_keys: set[tuple[Any, ...]] = set()
        """The requests that were sent, to detect retransmissions."""
        self.newest_acknowledged_link = 0
        """The newest link that was reported to a client."""
        self.acknowledged_link_at_call: dict[str, int] = {}
        """The newest acknowledged link when each pending request began. No reply may be older."""

    def uses_strategy(self, strategy: str) -> bool:
        """Return whether the trace headers list *strategy*, an optional part of the protocol."""
        return self.strategies is None or strategy in self.strategies

    @property
    def has_leases(self) -> bool:
        """Whether master leases decide who proposes, as far as the trace shows."""
        return bool(self.masters_by_link) or self.uses_strategy("master")

    @property
    def newest_link(self) -> int:
        """The furthest link that any server works on."""
        return max((server.link or 0 for server in self.servers.values()), default=0)

    def voters(self, link: int) -> tuple[str, ...]:
        """Return who votes on *link*."""
        return tuple(sorted(self.quorums.for_link(link).acceptors))

    def server(self, uid: str) -> ServerState:
        """Return the known state of *uid*."""
        server = self.servers.get(uid)
        if server is None:
            server = self.servers[uid] = ServerState(uid, is_fully_traced=self.has_complete_trace)
        return server

    def is_chosen(self, link: int, proposal_id: str) -> bool:
        """Return whether a quorum is known to have accepted *proposal_id*."""
        if any(choice.proposal_id == proposal_id for choice in self.choices_by_link.get(link, ())):
            return True
        ballot = self.ballots.in_link(link).get(proposal_id)
        return ballot is not None and self.quorums.for_link(link).have_accepted(ballot.accepted_by)

    def is_decided(self, link: int) -> bool:
        """Return whether a quorum is known to have accepted anything for *link*."""
        return any(self.is_chosen(link, proposal_id) for proposal_id in self.ballots.in_link(link))

    def master_in(self, link: int) -> str | None:
        """Return the master elected before *link*, if known."""
        elections = [election for election in self.masters_by_link if election < link]
        if not elections:
            return None
        return self.masters_by_link[max(elections)]

    def record_election(self, link: int, value: Any) -> None:
        """Record the new master, if the *value* decided in *link* is an election."""
        if master := master_elected_by(value):
            self.masters_by_link[link] = master
            if len(self.masters_by_link) > MASTERS_KEPT:
                del self.masters_by_link[min(self.masters_by_link)]

    def was_sent(self, fields: Mapping[str, Any]) -> bool:
        """Return whether the request in *fields* went to the same receiver before."""
        return message_key(fields) in self.sent_message_keys


def message_key(fields: Mapping[str, Any]) -> tuple[Any, ...]:
    """Return the identity of a request: its link, sender, receiver and content."""
    message = fields["message"]
    message_type = message["type"]
    proposal_id = message.get("proposal_id")
    return fields["instance"], fields["sender"], fields["receiver"], message_type, proposal_id
