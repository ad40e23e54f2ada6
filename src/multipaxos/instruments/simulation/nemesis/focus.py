"""
A focus: a short run in which one part of the protocol works all the time, and is always disturbed.

Swarm testing draws each trait alone. So a state that goes in parts, a server that needs it and a
fault during the transfer seldom meet in one run. A focus draws them together. It knows the part's
messages, moments and limits, and adds no check.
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
    """
    One part of the protocol, and what keeps it busy.

    *settings*, *limits* and *strategies* apply to all servers, except that one may lack a strategy.
    *rivals* are strategies that would do its work; most servers lack them. *entries* is the number
    of a dictionary's keys, which every write changes. *messages* are the kinds that are hindered,
    for up to *delay_seconds*. *triggers* are the events at which faults may strike repeatedly, and
    *aimed* is the share of them that do, and *hits* the share that strike the server whose event it
    is; *faults* and *outages* hold the kinds and lengths to draw from. *plan* holds the arguments
    with which a campaign runs it, which draws it by its *weight*, if any. The servers are one of
    *distances* seconds apart. If it *is_complete*, they have all strategies and usual quorums,
    so the fast path is open. If it *flushes*, many writes are FLUSHDB. A share *stale_votes* of
    the requests to accept leaves such votes behind. *ends* are the ways in which a minority may
    stay away, if not the usual ones. Some links take up to *applying_seconds* to apply.
    """

    settings: Mapping[str, float]
    limits: Mapping[str, int] = field(default_factory=dict)
    strategies: tuple[str, ...] = ()
    rivals: tuple[str, ...] = ()
    entries: int = 0
    messages: tuple[type, ...]
    delay_seconds: float
    distances: tuple[float, ...] = (0.0,)
    aimed: float = 1.0
    hits: float = 0.7
    is_complete: bool = False
    weight: int = 1
    flushes: bool = False
    stale_votes: float = 0.0
    applying_seconds: float = 0.0
    ends: tuple[Gone | None, ...] = (None,)
    counts: tuple[int, ...] = (3, 5, 8)
    """A fault strikes each time that its trigger has occurred one of these many times."""
    tempo: int = 1
    """Above 1, the run also gets its level's faults, this much more often and more briefly."""
    has_redis_clients: bool = False
    triggers: tuple[Trigger, ...]
    faults: tuple[FaultKind, ...]
    outages: tuple[float, ...]
    plan: Mapping[str, Any]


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
"""The average share of a part's kinds of message that are hindered."""
LOSSES = (0.0, 0.0, 0.3)
DUPLICATIONS = (0.0, 0.5)
DETOURS = (0.0, 0.3)
JAMS = (0.0, 0.5, 0.5, 0.7)

DELAYS = (0.0, 0.0, 0.005)
"""Seconds from a moment to its fault: none, or a round trip."""

PATIENCE = 0.02
"""A client that waited two seconds for a dead server would sit out the whole run."""

ODD = 0.3
"""The share of runs in which one server lacks one of the part's strategies."""
UNRIVALLED = 0.9
"""The share of servers that lack a rival of the part."""


def focused(swarm: SwarmConfig, focus: Focus, source: RandomSource) -> SwarmConfig:
    """Return *swarm* with a *focus*. The traits that do not matter to it stay as drawn."""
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
