"""
Detects rare states in a simulation: they are legal, few runs reach them, and many bugs need them.

They are detected from messages and events, with no particular bug in mind. Their counts show what a
batch of runs has tested, and guide the choice of further runs.
"""

from dataclasses import dataclass
from enum import StrEnum

from composable_paxos import Accept, Accepted, PeerID, Prepare
from multipaxos.chain.effects import Answer, Outbox
from multipaxos.chain.events import Event, EventKind, Reason
from multipaxos.chain.links import FORGOTTEN, NOT_PROPOSED
from multipaxos.chain.messages import Envelope
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.speed.parts import FetchPart, SnapshotPart

LOST_VOTE_REASONS = {Reason.NO_MEMBER, Reason.VOTES_FROM}
"""The reasons with which a server refuses to vote because it may have forgotten earlier votes."""


class RareState(StrEnum):
    """The rare states, each with its description."""

    DIED_BEFORE_SENDING = "a server dies between a save and the message about it"
    PROPOSED_AGAIN_AFTER_CRASH = "a proposer asks about a link that it asked about before a crash"
    CHOSEN_UNNOTICED = "a proposer begins a round, and its last one has chosen a value"
    LATE_QUORUM = "a proposer has gone on, and hears that it was accepted by a quorum"
    ABANDONED_ROUND_WON = "a proposer gives a round up, and hears that it was accepted by a quorum"
    QUORUM_AFTER_CRASH = "a proposer hears after a crash that it was accepted by a quorum before"
    LEASE_ENDED_MID_PROPOSAL = "a lease ends while its master's link is in flight"
    PREEMPTED_BY_NEW_MASTER = "a link in flight gives way to another server's bid"
    FORGOTTEN_REQUEST = "a request comes back after its client was forgotten"
    NEWER_SNAPSHOT = "a newer snapshot comes between the parts of one"
    OVERTAKEN_SNAPSHOT = "a server that fetches parts catches up by another way"
    ABSTAINED_FROM_VOTE = "a server is asked for a vote that it may have cast and forgotten"
    SPLIT_BOOTSTRAP = "servers set out to found two chains"


@dataclass(frozen=True, slots=True)
class _SnapshotFetch:
    """
    A snapshot that a server is fetching in chunks.

    *sender* is the server that sends the chunks. *link* is the snapshot's position in the chain.
    """

    link: int
    sender: PeerID
    start_count: int
    """How many times the server had started when it last requested a chunk; detects restarts."""


@dataclass(frozen=True, slots=True)
class _ProposerRequest:
    """A proposer's latest Prepare or Accept, and the link (*instance*) that it is for."""

    instance: int
    message: Prepare | Accept
    start_count: int
    """How many times the proposer had started when it sent the message. Used to detect restarts."""


class RareStateDetector:
    """Watches *cluster*, and counts how often it reaches each rare state."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self.cluster = cluster
        self.counts = dict.fromkeys(RareState, 0)
        self._requests: dict[PeerID, _ProposerRequest] = {}
        """Each proposer's newest Prepare or Accept."""
        self._before_crash: dict[PeerID, _ProposerRequest] = {}
        """Each proposer's last Prepare or Accept before its latest crash."""
        self._abandoned_rounds: dict[PeerID, tuple[object, object]] = {}
        """The link and the proposal number of the round that each proposer gave up last."""
        self._pending_sender: tuple[PeerID, int] | None = None
        """
        The process that has just saved and has yet to send its messages. It is identified by its
        server's uid and by how often that server has started.
        """
        self._fetches: dict[PeerID, _SnapshotFetch] = {}
        """The snapshot that each server is fetching in chunks."""
        self._bootstrap_groups: set[object] = set()
        """Each set of servers that has tried to create a new chain."""

    def saved(self, outbox: Outbox) -> None:
        """Remember a server that has just saved, in case it dies before it sends its *outbox*."""
        self._check_pending_sender()
        if outbox.send:
            uid = outbox.send[0].sender
            start_count = self._start_count(uid) if self.cluster.servers[uid].up else 0
            self._pending_sender = (uid, start_count)

    def _check_pending_sender(self) -> None:
        if self._pending_sender is not None:
            uid, start_count = self._pending_sender
            self._pending_sender = None
            is_alive = self.cluster.servers[uid].up and self._start_count(uid) == start_count
            if not is_alive:
                self.counts[RareState.DIED_BEFORE_SENDING] += 1

    def sent(self, envelope: Envelope) -> None:
        """
        Look for rare states in a sent Prepare or Accept, and record any snapshot request.

        A message that is broadcast to several servers is inspected only once.
        """
        self._check_pending_sender()
        message = envelope.message
        if type(message) is Prepare or type(message) is Accept:
            previous = self._requests.get(envelope.sender)
            if previous is None or previous.message is not message:
                self._inspect_request(envelope, message, previous)
        elif type(message) is FetchPart:
            uid = envelope.sender
            start_count = self._start_count(uid)
            self._fetches[uid] = _SnapshotFetch(message.at, envelope.receiver, start_count)

    def _inspect_request(
        self, envelope: Envelope, message: Prepare | Accept, previous: _ProposerRequest | None
    ) -> None:
        uid = envelope.sender
        instance = envelope.instance
        start_count = self._start_count(uid)
        self._requests[uid] = _ProposerRequest(instance, message, start_count)
        if previous is None:
            return
        if previous.start_count != start_count:
            self._before_crash[uid] = previous
        if previous.instance != instance:
            return
        if previous.start_count != start_count:
            self.counts[RareState.PROPOSED_AGAIN_AFTER_CRASH] += 1
        chosen = self.cluster.invariants.chosen.get(instance)
        if chosen is not None and chosen.proposal_id == previous.message.proposal_id:
            self.counts[RareState.CHOSEN_UNNOTICED] += message.proposal_id > chosen.proposal_id

    def delivered(self, envelope: Envelope) -> None:
        """Look for rare states in a delivered Accepted message or snapshot chunk."""
        message = envelope.message
        uid = envelope.receiver
        if type(message) is Accepted and message.proposal_id.uid == uid:
            self._inspect_vote(uid, envelope.instance, message)
        elif type(message) is SnapshotPart:
            fetch = self._current_fetch(uid)
            if fetch is not None and fetch.sender == envelope.sender:
                self.counts[RareState.NEWER_SNAPSHOT] += message.at > fetch.link

    def _inspect_vote(self, uid: PeerID, instance: int, message: Accepted) -> None:
        newest = self._requests.get(uid)
        chosen = self.cluster.invariants.chosen.get(instance)
        if newest is None or chosen is None or chosen.proposal_id != message.proposal_id:
            return
        if newest.instance == instance and newest.message.proposal_id > message.proposal_id:
            self.counts[RareState.LATE_QUORUM] += 1
        has_restarted = newest.start_count != self._start_count(uid)
        last = newest if has_restarted else self._before_crash.get(uid)
        if last is not None and last.instance == instance:
            was_proposed = last.message.proposal_id >= message.proposal_id
            self.counts[RareState.QUORUM_AFTER_CRASH] += was_proposed

    def happened(self, event: Event) -> None:
        """Inspect a protocol event of the server that is running now (``cluster.acting``)."""
        details = event.details
        match event.kind:
            case EventKind.ROUND_LOST:
                lost = (details["instance"], details["proposal_id"])
                self._abandoned_rounds[self.cluster.acting] = lost
            case EventKind.RESOLVED if details["acceptors"]:  # It has counted a quorum itself.
                won = (details["instance"], details["proposal_id"])
                is_lost = won == self._abandoned_rounds.get(self.cluster.acting)
                self.counts[RareState.ABANDONED_ROUND_WON] += is_lost
            case EventKind.LEASE_ENDED:
                was_proposing = self._last_request_was_for(event, links_ago=0)
                self.counts[RareState.LEASE_ENDED_MID_PROPOSAL] += was_proposing
            case EventKind.FOREIGN_LEASE:  # Another server has become master.
                was_proposing = self._last_request_was_for(event, links_ago=1)
                self.counts[RareState.PREEMPTED_BY_NEW_MASTER] += was_proposing
            case EventKind.CAUGHT_UP:
                fetch = self._current_fetch(self.cluster.acting)
                if fetch is not None:
                    del self._fetches[self.cluster.acting]
                    is_another = fetch.link != details["instance"]
                    self.counts[RareState.OVERTAKEN_SNAPSHOT] += is_another
            case EventKind.REFUSED:
                self.counts[RareState.ABSTAINED_FROM_VOTE] += details["reason"] in LOST_VOTE_REASONS
            case EventKind.FOUNDED:  # It bootstraps a chain, with "founders" as the first members.
                self._bootstrap_groups.add(details["founders"])
                self.counts[RareState.SPLIT_BOOTSTRAP] += len(self._bootstrap_groups) > 1

    def _current_fetch(self, uid: PeerID) -> _SnapshotFetch | None:
        """Return the snapshot that the present process of *uid* is fetching, if any."""
        fetch = self._fetches.get(uid)
        if fetch is None or fetch.start_count != self._start_count(uid):
            return None
        return fetch

    def _start_count(self, uid: PeerID) -> int:
        return self.cluster.servers[uid].starts

    def _last_request_was_for(self, event: Event, links_ago: int) -> bool:
        """
        Return whether the acting server's last Prepare or Accept was for a particular link.

        That link's number is the link number in *event*, minus *links_ago*.
        """
        newest = self._requests.get(self.cluster.acting)
        return newest is not None and event.details["instance"] == newest.instance + links_ago

    def answered(self, answer: Answer) -> None:
        """Count the requests whose outcome is unknown because the servers forgot their client."""
        self.counts[RareState.FORGOTTEN_REQUEST] += answer.outcome in (FORGOTTEN, NOT_PROPOSED)
