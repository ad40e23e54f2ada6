"""
The schedule of a run's faults. Every fault is drawn from the seed before the run starts.

A failing run can therefore be shrunk, that is, simplified by leaving out single faults. A fault
does not name its server; it holds a number that selects one in a cluster of any size.
"""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from random import Random

from composable_paxos import PeerID
from multipaxos.instruments.simulation.nemesis.fault_plan import FaultKind, FaultPlan
from multipaxos.instruments.simulation.nemesis.triggers import Aim
from multipaxos.instruments.simulation.network import often_short

DRAWS = 2520
"""
The exclusive upper bound of ``Fault.draw``. It is divisible by every cluster size up to ten, so
that each server is picked equally often.
"""

SERVERS_MAX = 9
"""The maximum cluster size, the same as for real servers."""

GROUP_SHARE = 0.3
"""The probability that a server is on the same side of a partition as the fault's target."""

Pair = tuple[PeerID, PeerID]


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """One scheduled fault."""

    number: int
    """The fault's id, by which it is kept or left out when a failing run is simplified."""
    at: float
    """
    When the fault strikes, in seconds from the start of the run. If the fault waits for a protocol
    event (see *aim*), the seconds count from that event.
    """
    kind: FaultKind
    draw: int
    """A random number that selects the target server, and other details."""
    seconds: float
    """How long it lasts."""
    amount: float
    """From zero to one: how much of a torn write reaches the disk, or how fast a clock runs."""
    companions: tuple[bool, ...]
    """For each server, whether it is on the target's side of a partition."""
    aim: Aim | None = None
    """The protocol event (*trigger*) that the fault waits for; None if it has a fixed time."""

    def aimed_at(self, uid: PeerID, uids: Sequence[PeerID]) -> "Fault":
        """Return this fault aimed at *uid* if ``aim.hits`` is true, or else at a random server."""
        assert self.aim is not None
        place = uids.index(uid) + (0 if self.aim.hits else self.draw)
        return replace(self, draw=self.draw - self.draw % len(uids) + place % len(uids))

    def server(self, uids: Sequence[PeerID]) -> PeerID:
        """Return the target among *uids*."""
        return uids[self.draw % len(uids)]

    def other(self, uids: Sequence[PeerID]) -> PeerID:
        """Return a server other than the target. The cluster must have one."""
        step = 1 + self.draw // len(uids) % (len(uids) - 1)
        return uids[(self.draw + step) % len(uids)]

    def group(self, uids: Sequence[PeerID]) -> tuple[PeerID, ...]:
        """Return the target and the servers that are cut off with it."""
        first = self.server(uids)
        return tuple(
            uid for uid, joins in zip(uids, self.companions, strict=False) if joins or uid == first
        )

    def sides(self, uids: Sequence[PeerID]) -> tuple[tuple[PeerID, ...], tuple[PeerID, ...]]:
        """
        Return the two sides of a *bridge*, a partition in which both sides reach one server.

        That server is the fault's target, and is on neither side.
        """
        hinge = self.draw % len(uids)
        others = (*uids[hinge + 1 :], *uids[:hinge])
        joins = (True, *self.companions)
        left = tuple(uid for uid, join in zip(others[:-1], joins, strict=False) if join)
        return left, tuple(uid for uid in others if uid not in left)

    def cuts(self, uids: Sequence[PeerID]) -> tuple[Pair, ...]:
        """Return the (sender, receiver) pairs that this network fault blocks."""
        if self.kind is FaultKind.BRIDGE:
            return between(*self.sides(uids))
        if self.kind is FaultKind.ONE_WAY:
            return ((self.server(uids), self.other(uids)),) if len(uids) > 1 else ()
        group = self.group(uids)
        return between(group, [uid for uid in uids if uid not in group])


def between(left: Sequence[PeerID], right: Sequence[PeerID]) -> tuple[Pair, ...]:
    """Return all (sender, receiver) pairs between two groups of servers, in both directions."""
    return tuple(pair for one in left for other in right for pair in ((one, other), (other, one)))


def draw_faults(seed: int, plan: FaultPlan, seconds: float) -> tuple[Fault, ...]:
    """
    Draw the faults for a run of *seconds* from *plan*, in time order.

    Each kind is drawn independently. A longer run begins with the same faults as a shorter one.
    """
    drawn = [
        fault
        for kind, chance in plan.chances.items()
        for fault in _draw_kind(Random(f"{seed}/{kind}"), kind, chance, plan, seconds)
    ]
    drawn.sort(key=lambda fault: (fault.at, fault.kind))
    return tuple(replace(fault, number=number) for number, fault in enumerate(drawn, 1))


def _draw_kind(
    rng: Random, kind: FaultKind, chance: float, plan: FaultPlan, seconds: float
) -> Iterator[Fault]:
    for second in range(math.ceil(seconds)):
        if rng.random() >= chance:
            continue
        at = second + rng.random()
        fault = draw_fault(rng, at=at, kind=kind, outage_seconds_max=plan.outage_seconds_max)
        if fault.at < seconds:
            yield fault


def draw_fault(
    rng: Random,
    *,
    at: float,
    kind: FaultKind,
    outage_seconds_max: float,
    number: int = 0,
    aim: Aim | None = None,
) -> Fault:
    """Return a fault whose remaining fields are drawn from *rng*."""
    return Fault(
        number=number,
        at=at,
        kind=kind,
        draw=rng.randrange(DRAWS),
        seconds=often_short(rng.random(), outage_seconds_max),
        amount=rng.random(),
        companions=tuple(rng.random() < GROUP_SHARE for _ in range(SERVERS_MAX)),
        aim=aim,
    )
