"""
A *focus* makes a short run keep one part of the protocol busy, and aims the faults at that part.

Swarm testing (see the module ``swarm``) draws each condition of a run independently, so conditions
seldom coincide. For example, few runs have all three of these: a lagging server that needs a copy
of the data, a copy so large that it takes several messages, and a fault during the transfer.

A focus draws such conditions together. It lists the messages, triggers and limits that matter to
its part of the protocol, and adds no check of its own.

A *trigger* is a protocol event, such as the sending of a Prepare, that can set off a fault. A
*strategy* is a mixin that adds one feature to the servers' protocol.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Final

from composable_paxos import Accept, Accepted, Nack, PeerID, Prepare, Promise
from multipaxos.chain.messages import Forward
from multipaxos.instruments.simulation.nemesis.fault_plan import FaultKind, Gone
from multipaxos.instruments.simulation.nemesis.schedule import Fault, draw_fault
from multipaxos.instruments.simulation.nemesis.swarm import AIMED_FROM, ServerConfig, SwarmConfig
from multipaxos.instruments.simulation.nemesis.triggers import Aim, Trigger
from multipaxos.instruments.simulation.network import Hindrance
from multipaxos.instruments.simulation.random_source import RandomSource
from multipaxos.speed.heartbeats import LeaseRenewed, RenewLease
from multipaxos.speed.parts import FetchPart, SnapshotPart
from multipaxos.speed.pipelining import AcceptEarly, AcceptedEarly


@dataclass(frozen=True, slots=True, kw_only=True)
class Focus:
    """The conditions that keep one part of the protocol busy, and the faults to aim at it."""

    settings: Mapping[str, float]
    """Settings for all servers."""
    limits: Mapping[str, int] = field(default_factory=dict)
    """Overrides for size limits of all servers, by the name of the limit's class attribute."""
    strategies: tuple[str, ...] = ()
    """
    The names of the strategies (server mixins) that implement the part of the protocol under test.
    Normally every server has them all. In some runs, one server lacks one of them.
    """
    rivals: tuple[str, ...] = ()
    """
    The names of server mixins that would take work away from the part of the protocol under test.
    Most servers therefore run without these mixins.
    """
    entries: int = 0
    """The number of extra keys in the replicated dictionary. Every write changes all of them."""
    messages: tuple[type, ...]
    """The kinds of message that may be lost, duplicated or delayed."""
    delay_seconds: float
    """The longest extra delay, in seconds, for the kinds of message listed in *messages*."""
    distances: tuple[float, ...] = (0.0,)
    """The choices for the time that a message takes between servers, in seconds."""
    aimed: float = 1.0
    """The probability, for each event in *triggers*, that a run aims a fault at that event."""
    hits: float = 0.7
    """
    The probability that a triggered fault strikes the server that caused the trigger. Otherwise it
    strikes a random server.
    """
    is_complete: bool = False
    """
    Whether every server has all the optional protocol features and uses majority quorums. The
    servers' optimized code path ("express") runs only under these two conditions.
    """
    weight: int = 1
    """How often this focus is picked for a batch of random runs, relative to the other focuses."""
    flushes: bool = False
    """Whether many writes are FLUSHDB."""
    stale_votes: float = 0.0
    """
    The fraction of Paxos Accept messages that reach only a minority of the servers. See the module
    ``nemesis.stale_votes``.
    """
    applying_seconds: float = 0.0
    """The longest time that a server takes to apply one entry of the replicated log."""
    ends: tuple[Gone | None, ...] = (None,)
    """
    The ways in which a minority of the servers may stay unavailable after all other faults end.
    Each run draws one. If it draws None, the run's fault plan decides.
    """
    counts: tuple[int, ...] = (3, 5, 8)
    """The choices for n, where a fault strikes at every n-th occurrence of its trigger."""
    tempo: int = 1
    """
    How many times faster than usual the run's ordinary random faults come and go. The default, 1,
    is special: it switches those faults off.
    """
    has_redis_clients: bool = False
    triggers: tuple[Trigger, ...]
    """The events at which faults may strike repeatedly."""
    faults: tuple[FaultKind, ...]
    """The kinds of fault to draw from."""
    outages: tuple[float, ...]
    """The lengths of faults to draw from, in seconds."""
    plan: Mapping[str, Any]
    """Values for fields of the RunPlan, used when this focus is picked for a batch of runs."""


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
_BRISK = {**_SHORT_LEASES, **_QUICK_ROUNDS}
_SERVICE = Focus(
    settings={**_BRISK, "lease_seconds": 0.5, "catch_up_seconds": 0.05},
    limits={"link_bytes_max": 65536, "part_characters": 4096},
    is_complete=True,
    has_redis_clients=True,
    weight=0,
    messages=(Accepted, AcceptedEarly, Forward),
    delay_seconds=0.02,
    distances=(0.0001, 0.003),
    aimed=0.3,
    counts=(30, 100, 300),
    tempo=3,
    triggers=(Trigger.ASKS_TO_ACCEPT, Trigger.ACCEPTS, Trigger.HANDS_OVER),
    faults=(FaultKind.ONE_WAY, FaultKind.PARTITION, FaultKind.CRASH, FaultKind.PAUSE),
    outages=(0.02, 0.15, 0.7),
    ends=(*Gone, Gone.NOBODY, Gone.NOBODY),
    plan={
        "state": "dictionary",
        "inherited": False,
        "sessions": None,
        "seconds": 3.0,
        "rate": 100.0,
    },
)

FOCUSES: Final[Mapping[str, Focus]] = {
    "transfers": Focus(
        settings={"retransmit_seconds": 0.02, "catch_up_seconds": 0.02, "rejoin_seconds": 0.02},
        limits={"part_characters": 1, "kept_links_max": 0},
        strategies=("parts",),
        rivals=("replay",),
        entries=3,
        messages=(SnapshotPart, FetchPart),
        delay_seconds=0.02,
        triggers=(Trigger.ACCEPTS, Trigger.FETCHES_PART, Trigger.SENDS_PART),
        faults=(FaultKind.CRASH, FaultKind.LOST_DISK),
        outages=(0.02, 0.06, 0.15),
        plan={"state": "dictionary", "seconds": 0.8, "rate": 20.0, "clients": 2},
    ),
    "elections": Focus(
        settings={
            "lease_seconds": 0.3,
            "renewal_head_start_seconds": 0.02,
            "election_seconds_max": 0.01,
            "rejoin_seconds": 0.05,
        },
        strategies=("master",),
        messages=(Promise, Accepted),
        delay_seconds=0.2,
        aimed=0.4,
        triggers=(Trigger.BIDS, Trigger.IS_MASTER, Trigger.RESPECTS),
        faults=(FaultKind.CRASH, FaultKind.PARTITION, FaultKind.PARTITION, FaultKind.PAUSE),
        outages=(0.01, 0.2, 0.6),
        plan={"seconds": 1.2, "rate": 5.0},
    ),
    "rounds": Focus(
        settings=_QUICK_ROUNDS,
        messages=(Promise, Accepted, Nack, Forward),
        delay_seconds=0.05,
        triggers=(Trigger.ASKS_FOR_PROMISES, Trigger.ASKS_TO_ACCEPT, Trigger.ACCEPTS),
        faults=(FaultKind.CRASH_IN_SAVE, FaultKind.CRASH_IN_SAVE, FaultKind.LOST_DISK),
        outages=(0.001, 0.005, 0.05),
        plan={"seconds": 1.0, "rate": 20.0, "clients": 3},
    ),
    "votes": Focus(
        settings={**_BRISK, "catch_up_seconds": 0.02},
        strategies=("master",),
        is_complete=True,
        weight=6,
        stale_votes=0.3,
        distances=(0.0001, 0.0001, 0.003),
        limits={"decided_links_max": 3},
        messages=(),
        delay_seconds=0.02,
        triggers=(),
        faults=(),
        outages=(),
        plan={"seconds": 5.0, "rate": 25.0, "clients": 3},
    ),
    "windows": Focus(
        settings={**_BRISK, "catch_up_seconds": 0.05},
        limits={"kept_links_max": 1},
        strategies=("pipelining",),
        messages=(Accept, AcceptEarly, AcceptedEarly),
        delay_seconds=0.3,
        distances=(0.003,),
        aimed=0.6,
        triggers=(Trigger.ASKS_TO_ACCEPT, Trigger.BIDS, Trigger.IS_MASTER),
        faults=(
            *(FaultKind.CRASH_IN_SAVE, FaultKind.PAUSE, FaultKind.LOST_DISK),
            *(FaultKind.PARTITION, FaultKind.PARTITION),
        ),
        outages=(0.01, 0.3, 0.3),
        plan={"seconds": 1.5, "rate": 80.0, "clients": 6},
    ),
    "applying": Focus(
        settings={**_BRISK, "catch_up_seconds": 0.05},
        strategies=("master",),
        is_complete=True,
        applying_seconds=0.5,
        stale_votes=0.1,
        distances=(0.0001, 0.003),
        messages=(Accept, Accepted),
        delay_seconds=0.02,
        aimed=0.3,
        triggers=(Trigger.BIDS, Trigger.IS_MASTER),
        faults=(FaultKind.CRASH, FaultKind.PAUSE, FaultKind.PARTITION),
        outages=(0.01, 0.3),
        plan={"state": "dictionary", "seconds": 4.0, "rate": 30.0, "clients": 5},
    ),
    **dict.fromkeys(("service", "scripts", "collections", "waiting", "groups", "proxy"), _SERVICE),
    "rest": Focus(
        settings=_SHORT_LEASES,
        strategies=("heartbeats",),
        weight=2,
        messages=(RenewLease, LeaseRenewed, Prepare, Accept),
        delay_seconds=0.3,
        aimed=0.6,
        triggers=(Trigger.IS_MASTER, Trigger.RESPECTS, Trigger.ASKS_FOR_PROMISES),
        faults=(FaultKind.CRASH, FaultKind.PARTITION, FaultKind.PARTITION, FaultKind.LOST_DISK),
        outages=(0.005, 0.15, 0.3),
        plan={"seconds": 3.0, "rate": 2.0},
    ),
    "reads": Focus(
        settings=_SHORT_LEASES,
        strategies=("reads",),
        is_complete=True,
        hits=1.0,
        weight=5,
        flushes=True,
        messages=(Accepted, AcceptedEarly),
        delay_seconds=0.02,
        distances=(0.003,),
        triggers=(Trigger.IS_MASTER,),
        faults=(FaultKind.PAUSE,),
        outages=(0.25, 0.3),
        plan={"state": "dictionary", "seconds": 1.2, "rate": 120.0, "clients": 8},
    ),
}
"""The focuses by name."""

HINDERED = 0.7
"""The probability that any given kind in ``Focus.messages`` gets its own loss and delay rates."""
LOSSES = (0.0, 0.0, 0.3)
DUPLICATIONS = (0.0, 0.5)
DETOURS = (0.0, 0.3)
JAMS = (0.0, 0.5, 0.5, 0.7)

DELAYS = (0.0, 0.0, 0.005)
"""The choices for the delay from a triggering event to its fault, in seconds: 0 or a round trip."""

PATIENCE = 0.02
"""
The factor by which the clients' retry interval is multiplied. With the usual interval of two
seconds, one lost request would keep a client waiting for the whole run.
"""

ODD = 0.3
"""The fraction of runs in which one server lacks one of the mixins in ``Focus.strategies``."""
UNRIVALLED = 0.9
"""The probability that a given server runs without a given mixin from ``Focus.rivals``."""


def focused(swarm: SwarmConfig, focus: Focus, source: RandomSource) -> SwarmConfig:
    """Return a copy of *swarm*, a run's randomly drawn conditions, adjusted to fit *focus*."""
    return replace(
        swarm,
        limits={**swarm.limits, **focus.limits},
        shifted=0 if focus.is_complete else swarm.shifted,
        servers=dict(_draw_servers(focus, swarm.servers, source.of("servers"))),
        aimed=tuple(_draw_aimed(focus, source.of("aims"))),
        hindrances=dict(_draw_hindrances(focus, source.of("messages"))),
        straggler_seconds=focus.delay_seconds,
        entries=focus.entries,
        churns=focus.entries > 0,
        flushes=focus.flushes,
        stale_votes=focus.stale_votes,
        applying_seconds=focus.applying_seconds,
        gone=source.choice("gone", focus.ends),
        patience=PATIENCE,
        are_loyal=True,
        distance=source.choice("distance", focus.distances),
        are_hasty=False,
        tempo=focus.tempo,
    )


def _draw_servers(
    focus: Focus, servers: Mapping[PeerID, ServerConfig], source: RandomSource
) -> Iterator[tuple[PeerID, ServerConfig]]:
    has_odd = focus.strategies and source.happens("odd", ODD)
    odd = min(servers, key=source.fraction) if has_odd else None
    for uid, server in servers.items():
        without = server.without.difference(focus.strategies)
        without |= {name for name in focus.rivals if source.happens(f"{uid}/{name}", UNRIVALLED)}
        if focus.is_complete:
            without = frozenset()
        elif uid == odd:
            without |= {source.choice("lacks", focus.strategies)}
        settings = {**server.settings, **focus.settings}
        yield uid, ServerConfig(settings=settings, without=without, starts_at=0.0)


def _draw_aimed(focus: Focus, source: RandomSource) -> Iterator[Fault]:
    triggers = [trigger for trigger in focus.triggers if source.happens(trigger.name, focus.aimed)]
    for number, trigger in enumerate(triggers):
        own = source.of(trigger.name)
        count, hits = own.choice("count", focus.counts), own.happens("hits", focus.hits)
        outage_seconds = own.choice("outage", focus.outages)
        fault = draw_fault(
            own.stream("fault"),
            number=AIMED_FROM + number,
            at=own.choice("delay", DELAYS),
            kind=own.choice("kind", focus.faults),
            outage_seconds_max=outage_seconds,
            aim=Aim(trigger, count=count, hits=hits, again=True),
        )
        yield replace(fault, seconds=outage_seconds)


def _draw_hindrances(focus: Focus, source: RandomSource) -> Iterator[tuple[type, Hindrance]]:
    for kind in focus.messages:
        own = source.of(kind.__name__)
        if own.happens("hindered", HINDERED):
            hindrance = Hindrance(
                loss=own.choice("loss", LOSSES),
                duplication=own.choice("duplication", DUPLICATIONS),
                detour=own.choice("detour", DETOURS),
                detour_seconds_max=focus.delay_seconds,
                jam=own.choice("jam", JAMS),
            )
            yield kind, hindrance
