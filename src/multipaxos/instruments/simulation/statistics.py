"""
Statistics of simulation runs: an observer that counts without a trace, and totals over many runs.

A *round* is one attempt to decide a link under one Paxos proposal number.
"""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from operator import add

from composable_paxos import LOWEST, Accept, PeerID, Prepare, ProposalID
from multipaxos.chain.events import Event, EventKind
from multipaxos.chain.messages import Envelope
from multipaxos.instruments.invariants.vote_records import ChosenLink
from multipaxos.instruments.simulation.nemesis.fault_plan import FaultKind
from multipaxos.instruments.simulation.random_run import RunResult


class CoverageEvent(StrEnum):
    """
    Events that a batch of simulated runs must see at least once, to prove that it has tested them.

    A duel means that two proposers preempt each other for one link. It is counted at most once per
    link. All other events are counted each time they happen.
    """

    DUEL = "duels"
    TAKEOVER = "takeovers"
    CATCH_UP = "catch-ups"
    LEASE_LOSS = "lease losses"
    FORWARDED = "forwarded requests"
    REFUSED_ACCEPT = "refused accepts"
    ANSWERED_ELSEWHERE = "requests answered elsewhere"
    FAILED_CONDITION = "failed conditions"
    LOCAL_READ = "local reads"


EVENT_DESCRIPTIONS: Mapping[CoverageEvent, str] = {
    CoverageEvent.DUEL: "two servers outbid each other in turn for one link",
    CoverageEvent.TAKEOVER: "a server finishes what a silent proposer began",
    CoverageEvent.CATCH_UP: "a server that was behind is told what it missed",
    CoverageEvent.LEASE_LOSS: "a master's lease ends before it could be renewed",
    CoverageEvent.FORWARDED: "a server hands a client's request to the master",
    CoverageEvent.REFUSED_ACCEPT: "an acceptor refuses an accept request",
    CoverageEvent.ANSWERED_ELSEWHERE: "a request is answered by a server that was not asked first",
    CoverageEvent.FAILED_CONDITION: "a compare-and-set finds an unexpected value",
    CoverageEvent.LOCAL_READ: "a master answers a read alone",
}
"""A one-line explanation of each event in :class:`CoverageEvent`."""

_COUNTED_EVENTS = {
    EventKind.TAKEOVER: CoverageEvent.TAKEOVER,
    EventKind.CAUGHT_UP: CoverageEvent.CATCH_UP,
    EventKind.LEASE_ENDED: CoverageEvent.LEASE_LOSS,
    EventKind.FORWARDED: CoverageEvent.FORWARDED,
}
_REFUSED = EventKind.REFUSED

CRASHES = (
    FaultKind.CRASH,
    FaultKind.CRASH_IN_SAVE,
    FaultKind.POWER_FAILURE,  # Of one server.
    FaultKind.LOST_DISK,
    FaultKind.POWER_CUT,  # Of all servers.
    FaultKind.CLOCK_JUMP,  # It restarts all servers.
)
"""The kinds of fault that kill the process of one server, or the processes of all servers."""

PARTITIONS = (FaultKind.PARTITION, FaultKind.ONE_WAY, FaultKind.BRIDGE)
"""The faults that block messages between servers. In a bridge, both sides reach one server."""


@dataclass(frozen=True)
class Statistics:
    """The counts of one run, or their sums over several."""

    runs: int = 0
    links: int = 0
    sent: int = 0
    delivered: int = 0
    dropped: int = 0
    duplicated: int = 0
    crashes: int = 0
    """The number of injected faults that killed server processes."""
    partitions: int = 0
    """The number of injected faults that partitioned the network."""
    rounds: int = 0
    """The number of rounds that were begun, over all links."""
    wasted_rounds: int = 0
    """The number of Paxos rounds that did not decide their log entry."""
    seconds: float = 0.0
    """The simulated time."""
    event_counts: Counter[CoverageEvent] = field(default_factory=Counter)
    rollbacks_detected_early: int = 0
    """How often a server detected a disk rollback before it acted on the stale data."""
    rollbacks_detected_late: int = 0
    """How often a server detected a disk rollback only after it had acted on the stale data."""
    rollbacks_undetected: int = 0
    """How often a disk was rolled back to an old copy, and its server never noticed."""
    rollback_violations: int = 0
    """The number of runs in which an invariant was violated because a disk was rolled back."""
    possible_spec_steps: Counter[str] = field(default_factory=Counter)
    """
    For each step of the formal specification (in spec/), the number of runs in which that step was
    possible, given the run's servers and faults.
    """
    taken_spec_steps: Counter[str] = field(default_factory=Counter)
    """For each step of the specification, the number of runs that took it."""
    incomplete_spec_checks: int = 0
    """
    The number of runs that were checked against the formal specification for only a part of their
    length, because the check stopped early.
    """

    def __add__(self, other: "Statistics") -> "Statistics":
        """Return the sum of both, field by field."""
        return Statistics(*map(add, vars(self).values(), vars(other).values()))


class StatisticsCollector:
    """Counts what the servers and the network do in one run, with very little overhead."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        """The counts so far, keyed by the names of the matching fields of Statistics."""
        self._sent = 0
        self.event_counts = Counter[CoverageEvent]()
        self.rounds: dict[int, dict[ProposalID, None]] = {}
        """The proposal numbers that were sent for each link, as an ordered set."""
        self._newest_request: Prepare | Accept | None = None

    def sent(self, envelope: Envelope) -> None:
        """Count a sent message, and the round that it may begin."""
        self._sent += 1
        message = envelope.message
        if message is not self._newest_request and isinstance(message, (Prepare, Accept)):
            # A broadcast sends the same message object to several servers, so count it only once.
            self._newest_request = message
            self.rounds.setdefault(envelope.instance, {})[message.proposal_id] = None

    def dropped(self, _envelope: Envelope, _reason: str) -> None:
        """Count a loss."""
        self.counts["dropped"] += 1

    def duplicated(self, _envelope: Envelope) -> None:
        """Count a duplicate."""
        self.counts["duplicated"] += 1

    def happened(self, event: Event) -> None:
        """Count a protocol event."""
        counted = _COUNTED_EVENTS.get(event.kind)
        if counted is not None:
            self.event_counts[counted] += 1
        elif event.kind is _REFUSED and isinstance(event.details["message"], Accept):
            self.event_counts[CoverageEvent.REFUSED_ACCEPT] += 1

    def result(self, chosen: Mapping[int, ChosenLink], result: RunResult) -> Statistics:
        """Return the statistics of a finished run. *chosen* holds its decided log entries."""
        faults = result.happened
        rounds = sum(len(proposal_ids) for proposal_ids in self.rounds.values())
        winning_rounds = sum(
            chosen[link].proposal_id in proposal_ids
            for link, proposal_ids in self.rounds.items()
            if link in chosen
        )
        final_counts = {
            CoverageEvent.DUEL: sum(map(is_duel, self.rounds.values())),
            CoverageEvent.ANSWERED_ELSEWHERE: result.answered_elsewhere,
            CoverageEvent.FAILED_CONDITION: result.failed_conditions,
            CoverageEvent.LOCAL_READ: result.local_reads,
        }
        disk_rollbacks = result.old_copies
        rollback_violation = result.harm
        return Statistics(
            runs=1,
            # Log entry 0 may have been written to the disks before the run began. It then has the
            # proposal number LOWEST, and is not counted, because the run did not decide it.
            links=sum(link.proposal_id != LOWEST for link in chosen.values()),
            sent=self._sent,
            delivered=result.delivered,
            crashes=sum(faults.get(kind, 0) for kind in CRASHES),
            partitions=sum(faults.get(kind, 0) for kind in PARTITIONS),
            rounds=rounds,
            wasted_rounds=rounds - winning_rounds,
            seconds=result.seconds,
            event_counts=self.event_counts + Counter(final_counts),
            rollbacks_detected_early=disk_rollbacks.get("in time", 0),
            rollbacks_detected_late=disk_rollbacks.get("late", 0),
            rollbacks_undetected=disk_rollbacks.get("missed", 0),
            rollback_violations=int(rollback_violation is not None),
            possible_spec_steps=Counter({*result.could_take, *result.took}),
            taken_spec_steps=Counter(result.took),
            incomplete_spec_checks=int(result.stopped_early),
            **self.counts,
        )


def is_duel(rounds: Mapping[ProposalID, None]) -> bool:
    """
    Return whether a server was preempted by another's proposal number, and then proposed again.

    *rounds* holds the proposal numbers that were used for one link.
    """
    preempted: set[PeerID] = set()
    previous_proposer: PeerID | None = None
    for proposal_id in sorted(rounds):
        if proposal_id.uid in preempted:
            return True
        if previous_proposer is not None and previous_proposer != proposal_id.uid:
            preempted.add(previous_proposer)
        previous_proposer = proposal_id.uid
    return False
