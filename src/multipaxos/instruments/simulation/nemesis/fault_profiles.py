"""
A fault profile makes a short simulation stress one part of the protocol, and targets faults at it.

Swarm testing (see the module ``swarm``) samples each condition of a run independently, so
conditions seldom coincide. For example, few runs have all three of these: a lagging server that
needs a snapshot, a snapshot that takes several chunks, and a fault during the transfer.

A profile, selected with ``--focus``, sets such conditions together. It lists the messages, triggers
and limits that matter to its part of the protocol, and adds no check of its own.

A *trigger* is a protocol event that can set off a fault. For example, a server proposes itself as
master (BIDS), starts to honour another server's lease (RESPECTS), or forwards a request
(HANDS_OVER).

The strings passed to ``RandomSource`` only seed the choices. Changing them would change the runs.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from composable_paxos import Accept, Accepted, Nack, PeerID, Prepare, Promise
from multipaxos.chain.messages import AskVouch, Forward, Vouch
from multipaxos.instruments.simulation.nemesis.fault_plan import FaultKind, PermanentFailure
from multipaxos.instruments.simulation.nemesis.schedule import Fault, random_fault
from multipaxos.instruments.simulation.nemesis.swarm import (
    FIRST_TRIGGERED_FAULT_NUMBER,
    ServerConfig,
    SwarmConfig,
)
from multipaxos.instruments.simulation.nemesis.triggers import Trigger, TriggerCondition
from multipaxos.instruments.simulation.network import MessageFaults
from multipaxos.instruments.simulation.random_source import RandomSource
from multipaxos.speed.heartbeats import LeaseRenewed, RenewLease
from multipaxos.speed.parts import FetchPart, SnapshotPart
from multipaxos.speed.pipelining import AcceptEarly, AcceptedEarly


@dataclass(frozen=True, slots=True, kw_only=True)
class FaultProfile:
    """The conditions that stress one part of the protocol, and the faults that target it."""

    settings: Mapping[str, float]
    """Settings for all servers."""
    limits: Mapping[str, int] = field(default_factory=dict)
    """Overrides for size limits of all servers, by the name of the limit's class attribute."""
    strategies: tuple[str, ...] = ()
    """
    The names of the strategies that implement the part of the protocol under test. Normally every
    server has them all. In some runs, one server lacks one of them.
    """
    competing_strategies: tuple[str, ...] = ()
    """
    The names of strategies that would take work away from the part of the protocol under test. Most
    servers therefore run without these strategies.
    """
    extra_keys: int = 0
    """The number of extra keys in the replicated dictionary. Every write changes all of them."""
    faulty_messages: tuple[type, ...]
    """The kinds of message that may be lost, duplicated or delayed."""
    delay_seconds: float
    """The longest extra delay for the *faulty_messages*."""
    latencies_seconds: tuple[float, ...] = (0.0,)
    """The choices for the time that a message takes between servers, in seconds."""
    trigger_probability: float = 1.0
    """The probability, for each event in *triggers*, that a run attaches a fault to it."""
    target_source_probability: float = 0.7
    """
    The probability that a triggered fault hits the server that caused the trigger. Otherwise it
    hits a random server.
    """
    needs_all_strategies: bool = False
    """
    Whether every server has all the optional protocol features and uses majority quorums. The
    servers' fast path runs only under these two conditions.
    """
    weight: int = 1
    """How often this profile is picked in a batch of random runs, relative to the others."""
    sends_flushdb: bool = False
    """Whether many writes are FLUSHDB."""
    stale_vote_probability: float = 0.0
    """
    The fraction of Paxos Accept messages that reach only a minority of the servers. See the module
    ``stale_votes``.
    """
    apply_seconds_max: float = 0.0
    """The longest time that a server takes to apply one entry of the replicated log."""
    permanent_failures: tuple[PermanentFailure | None, ...] = (None,)
    """
    The ways in which a minority of the servers may stay unavailable after all other faults end.
    Each run picks one. If it picks None, the run's fault plan decides.
    """
    trigger_intervals: tuple[int, ...] = (3, 5, 8)
    """The choices for n, where a fault occurs at every n-th occurrence of its trigger."""
    fault_speedup: int = 1
    """
    How many times faster than usual the run's ordinary random faults come and go. The default, 1,
    is special: it switches those faults off.
    """
    has_redis_clients: bool = False
    triggers: tuple[Trigger, ...]
    """The events at which faults may occur repeatedly."""
    faults: tuple[FaultKind, ...]
    """The kinds of fault to choose from."""
    outages_seconds: tuple[float, ...]
    """The lengths of faults to choose from, in seconds."""
    plan_overrides: Mapping[str, Any]
    """Values for fields of the RunPlan, used when this profile is picked in a batch of runs."""


_SHORT_LEASES = {
    "lease_seconds": 0.2,
    "renewal_head_start_seconds": 0.1,
    "retransmit_seconds": 0.05,
    "election_seconds_max": 0.01,
    "rejoin_seconds": 0.02,
}

_QUICK_ROUNDS = {
    "retransmit_seconds": 0.1,
    "takeover_seconds": 0.1,
    "election_seconds_max": 0.01,
    "rejoin_seconds": 0.05,
}
_SHORT_TIMEOUTS = {**_SHORT_LEASES, **_QUICK_ROUNDS}
_REDIS_PROFILE = FaultProfile(
    settings={**_SHORT_TIMEOUTS, "lease_seconds": 0.5, "catch_up_seconds": 0.05},
    limits={"link_bytes_max": 65536, "part_characters": 4096},  # A part is a snapshot chunk.
    needs_all_strategies=True,
    has_redis_clients=True,
    weight=0,
    faulty_messages=(Accepted, AcceptedEarly, Forward),
    delay_seconds=0.02,
    latencies_seconds=(0.0001, 0.003),
    trigger_probability=0.3,
    trigger_intervals=(30, 100, 300),
    fault_speedup=3,
    triggers=(Trigger.ASKS_TO_ACCEPT, Trigger.ACCEPTS, Trigger.HANDS_OVER),
    faults=(FaultKind.ONE_WAY, FaultKind.PARTITION, FaultKind.CRASH, FaultKind.PAUSE),
    outages_seconds=(0.02, 0.15, 0.7),
    permanent_failures=(*PermanentFailure, PermanentFailure.NONE, PermanentFailure.NONE),
    plan_overrides={
        "state": "dictionary",  # The key-value state machine.
        "inherited": False,  # The cluster was not created by an older release.
        "sessions": None,  # The default limit on client sessions.
        "seconds": 3.0,
        "rate": 100.0,  # Requests per second.
    },
)

FAULT_PROFILES: Final[Mapping[str, FaultProfile]] = {
    # Chunked snapshot transfers.
    "transfers": FaultProfile(
        settings={"retransmit_seconds": 0.02, "catch_up_seconds": 0.02, "rejoin_seconds": 0.02},
        limits={"part_characters": 1, "kept_links_max": 0},
        strategies=("parts",),
        competing_strategies=("replay",),  # Catching up link by link.
        extra_keys=3,
        faulty_messages=(SnapshotPart, FetchPart),
        delay_seconds=0.02,
        triggers=(Trigger.ACCEPTS, Trigger.FETCHES_PART, Trigger.SENDS_PART),
        faults=(FaultKind.CRASH, FaultKind.LOST_DISK),
        outages_seconds=(0.02, 0.06, 0.15),
        plan_overrides={"state": "dictionary", "seconds": 0.8, "rate": 20.0, "clients": 2},
    ),
    "elections": FaultProfile(
        settings={
            "lease_seconds": 0.3,
            "renewal_head_start_seconds": 0.02,
            "election_seconds_max": 0.01,
            "rejoin_seconds": 0.05,
        },
        strategies=("master",),
        faulty_messages=(Promise, Accepted),
        delay_seconds=0.2,
        trigger_probability=0.4,
        triggers=(Trigger.BIDS, Trigger.IS_MASTER, Trigger.RESPECTS),
        faults=(FaultKind.CRASH, FaultKind.PARTITION, FaultKind.PARTITION, FaultKind.PAUSE),
        outages_seconds=(0.01, 0.2, 0.6),
        plan_overrides={"seconds": 1.2, "rate": 5.0},
    ),
    "rounds": FaultProfile(
        settings=_QUICK_ROUNDS,
        faulty_messages=(Promise, Accepted, Nack, Forward),
        delay_seconds=0.05,
        triggers=(Trigger.ASKS_FOR_PROMISES, Trigger.ASKS_TO_ACCEPT, Trigger.ACCEPTS),
        faults=(FaultKind.CRASH_IN_SAVE, FaultKind.CRASH_IN_SAVE, FaultKind.LOST_DISK),
        outages_seconds=(0.001, 0.005, 0.05),
        plan_overrides={"seconds": 1.0, "rate": 20.0, "clients": 3},
    ),
    "votes": FaultProfile(
        settings={**_SHORT_TIMEOUTS, "catch_up_seconds": 0.02},
        strategies=("master",),
        needs_all_strategies=True,
        weight=6,
        stale_vote_probability=0.3,
        latencies_seconds=(0.0001, 0.0001, 0.003),
        limits={"decided_links_max": 3},
        faulty_messages=(),
        delay_seconds=0.02,
        triggers=(),
        faults=(),
        outages_seconds=(),
        plan_overrides={"seconds": 5.0, "rate": 25.0, "clients": 3},
    ),
    # Pipelining, with several links in flight (``AcceptEarly``).
    "windows": FaultProfile(
        settings={**_SHORT_TIMEOUTS, "catch_up_seconds": 0.05},
        limits={"kept_links_max": 1},
        strategies=("pipelining",),
        faulty_messages=(Accept, AcceptEarly, AcceptedEarly),
        delay_seconds=0.3,
        latencies_seconds=(0.003,),
        trigger_probability=0.6,
        triggers=(Trigger.ASKS_TO_ACCEPT, Trigger.BIDS, Trigger.IS_MASTER),
        faults=(
            *(FaultKind.CRASH_IN_SAVE, FaultKind.PAUSE, FaultKind.LOST_DISK),
            *(FaultKind.PARTITION, FaultKind.PARTITION),
        ),
        outages_seconds=(0.01, 0.3, 0.3),
        plan_overrides={"seconds": 1.5, "rate": 80.0, "clients": 6},
    ),
    "applying": FaultProfile(
        settings={**_SHORT_TIMEOUTS, "catch_up_seconds": 0.05},
        strategies=("master",),
        needs_all_strategies=True,
        apply_seconds_max=0.5,
        stale_vote_probability=0.1,
        latencies_seconds=(0.0001, 0.003),
        faulty_messages=(Accept, Accepted),
        delay_seconds=0.02,
        trigger_probability=0.3,
        triggers=(Trigger.BIDS, Trigger.IS_MASTER),
        faults=(FaultKind.CRASH, FaultKind.PAUSE, FaultKind.PARTITION),
        outages_seconds=(0.01, 0.3),
        plan_overrides={"state": "dictionary", "seconds": 4.0, "rate": 30.0, "clients": 5},
    ),
    # These differ only in the workload of their Redis clients.
    **dict.fromkeys(
        ("service", "scripts", "collections", "waiting", "groups", "proxy"), _REDIS_PROFILE
    ),
    # A mostly idle cluster, whose master renews its lease with heartbeats.
    "rest": FaultProfile(
        settings=_SHORT_LEASES,
        strategies=("heartbeats",),
        weight=2,
        faulty_messages=(RenewLease, LeaseRenewed, Prepare, Accept),
        delay_seconds=0.3,
        trigger_probability=0.6,
        triggers=(Trigger.IS_MASTER, Trigger.RESPECTS, Trigger.ASKS_FOR_PROMISES),
        faults=(FaultKind.CRASH, FaultKind.PARTITION, FaultKind.PARTITION, FaultKind.LOST_DISK),
        outages_seconds=(0.005, 0.15, 0.3),
        plan_overrides={"seconds": 3.0, "rate": 2.0},
    ),
    # Reads by the lease.
    "reads": FaultProfile(
        settings={**_SHORT_LEASES, "lease_reads": True},
        strategies=("reads",),
        needs_all_strategies=True,
        target_source_probability=1.0,
        weight=5,
        sends_flushdb=True,
        faulty_messages=(Accepted, AcceptedEarly),
        delay_seconds=0.02,
        latencies_seconds=(0.003,),
        triggers=(Trigger.IS_MASTER,),
        faults=(FaultKind.PAUSE,),
        outages_seconds=(0.25, 0.3),
        plan_overrides={"state": "dictionary", "seconds": 1.2, "rate": 120.0, "clients": 8},
    ),
    # Reads that vouches confirm, while masters come and go.
    "vouches": FaultProfile(
        settings={**_SHORT_TIMEOUTS, "catch_up_seconds": 0.02, "lease_reads": False},
        strategies=("reads",),
        weight=3,
        faulty_messages=(AskVouch, Vouch, Prepare, Accept),
        delay_seconds=0.4,
        latencies_seconds=(0.0001, 0.003),
        trigger_probability=0.8,
        trigger_intervals=(2, 3, 5),
        triggers=(Trigger.IS_MASTER, Trigger.RESPECTS, Trigger.ASKS_FOR_PROMISES),
        faults=(
            *(FaultKind.PAUSE, FaultKind.PAUSE, FaultKind.PARTITION),
            *(FaultKind.CRASH, FaultKind.LOST_DISK),
        ),
        outages_seconds=(0.005, 0.25, 0.4),
        plan_overrides={"seconds": 2.0, "rate": 60.0, "clients": 5},
    ),
}

MESSAGE_FAULT_PROBABILITY = 0.7
"""The probability that each of a profile's ``faulty_messages`` gets its own fault rates."""
LOSS_PROBABILITIES = (0.0, 0.0, 0.3)
DUPLICATION_PROBABILITIES = (0.0, 0.5)
EXTRA_DELAY_PROBABILITIES = (0.0, 0.3)
CONGESTED_FRACTIONS = (0.0, 0.5, 0.5, 0.7)

TRIGGER_DELAYS_SECONDS = (0.0, 0.0, 0.005)
"""The choices for the delay from a triggering event to its fault, in seconds: 0 or a round trip."""

RETRY_INTERVAL_FACTOR = 0.02
"""
The factor by which the clients' retry interval is multiplied. With the usual interval of two
seconds, one lost request would keep a client waiting for the whole run.
"""

MIXED_CLUSTER_FRACTION = 0.3
"""The fraction of runs in which one server lacks one of the profile's ``strategies``."""
DISABLE_COMPETING_PROBABILITY = 0.9
"""The probability that a server lacks any given one of a profile's ``competing_strategies``."""


def apply_fault_profile(
    swarm: SwarmConfig, profile: FaultProfile, source: RandomSource
) -> SwarmConfig:
    """Return a copy of *swarm*, a run's random conditions, adjusted to fit *profile*."""
    # How far the quorum of phase 1 exceeds a majority.
    quorum_shift = 0 if profile.needs_all_strategies else swarm.quorum_shift
    return replace(
        swarm,
        limits={**swarm.limits, **profile.limits},
        quorum_shift=quorum_shift,
        servers=dict(_random_server_configs(profile, swarm.servers, source.child("servers"))),
        triggered_faults=tuple(_random_triggered_faults(profile, source.child("aims"))),
        message_faults=dict(_random_message_faults(profile, source.child("messages"))),
        duplicate_delay_seconds=profile.delay_seconds,
        extra_keys=profile.extra_keys,
        rewrites_extra_keys=profile.extra_keys > 0,
        sends_flushdb=profile.sends_flushdb,
        stale_vote_probability=profile.stale_vote_probability,
        apply_seconds_max=profile.apply_seconds_max,
        permanent_failure=source.choice("gone", profile.permanent_failures),
        retry_interval_factor=RETRY_INTERVAL_FACTOR,
        has_sticky_clients=True,
        latency_seconds=source.choice("distance", profile.latencies_seconds),
        has_short_timeouts=False,
        fault_speedup=profile.fault_speedup,
    )


def _random_server_configs(
    profile: FaultProfile, servers: Mapping[PeerID, ServerConfig], source: RandomSource
) -> Iterator[tuple[PeerID, ServerConfig]]:
    is_mixed = profile.strategies and source.happens("odd", MIXED_CLUSTER_FRACTION)
    differing_uid = min(servers, key=source.fraction) if is_mixed else None
    for uid, server in servers.items():
        without = server.missing_strategies.difference(profile.strategies)
        without |= {
            name
            for name in profile.competing_strategies
            if source.happens(f"{uid}/{name}", DISABLE_COMPETING_PROBABILITY)
        }
        if profile.needs_all_strategies:
            without = frozenset()
        elif uid == differing_uid:
            without |= {source.choice("lacks", profile.strategies)}
        settings = {**server.settings, **profile.settings}
        yield uid, ServerConfig(settings=settings, missing_strategies=without, starts_at=0.0)


def _random_triggered_faults(profile: FaultProfile, source: RandomSource) -> Iterator[Fault]:
    triggers = [
        trigger
        for trigger in profile.triggers
        if source.happens(trigger.name, profile.trigger_probability)
    ]
    for number, trigger in enumerate(triggers):
        child_source = source.child(trigger.name)
        count = child_source.choice("count", profile.trigger_intervals)
        targets_source = child_source.happens("hits", profile.target_source_probability)
        outage_seconds = child_source.choice("outage", profile.outages_seconds)
        condition = TriggerCondition(
            trigger, count=count, targets_source=targets_source, repeats=True
        )
        fault = random_fault(
            child_source.stream("fault"),
            number=FIRST_TRIGGERED_FAULT_NUMBER + number,
            at=child_source.choice("delay", TRIGGER_DELAYS_SECONDS),
            kind=child_source.choice("kind", profile.faults),
            outage_seconds_max=outage_seconds,
            condition=condition,
        )
        yield replace(fault, seconds=outage_seconds)


def _random_message_faults(
    profile: FaultProfile, source: RandomSource
) -> Iterator[tuple[type, MessageFaults]]:
    for kind in profile.faulty_messages:
        child_source = source.child(kind.__name__)
        if child_source.happens("hindered", MESSAGE_FAULT_PROBABILITY):
            faults = MessageFaults(
                loss=child_source.choice("loss", LOSS_PROBABILITIES),
                duplication=child_source.choice("duplication", DUPLICATION_PROBABILITIES),
                detour=child_source.choice("detour", EXTRA_DELAY_PROBABILITIES),
                detour_seconds_max=profile.delay_seconds,
                congested_fraction=child_source.choice("jam", CONGESTED_FRACTIONS),
            )
            yield kind, faults
