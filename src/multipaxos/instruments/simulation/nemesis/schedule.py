"""
The schedule of a simulation run's faults, which is generated from the seed before the run starts.

A failing run can therefore be shrunk, that is, simplified by leaving out single faults. A fault
does not name its server; it holds a number that selects one in a cluster of any size.
"""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from random import Random

from composable_paxos import PeerID
from multipaxos.instruments.simulation.nemesis.fault_plan import FaultKind, FaultPlan
from multipaxos.instruments.simulation.nemesis.triggers import TriggerCondition
from multipaxos.instruments.simulation.network import skew_toward_zero

SELECTOR_RANGE = 2520
"""
The exclusive upper bound of ``Fault.selector``. It is divisible by every cluster size up to ten, so
that each server is picked equally often.
"""

SERVERS_MAX = 9
"""The maximum cluster size, the same as for real servers."""

SAME_SIDE_PROBABILITY = 0.3
"""The probability that a server is on the same side of a partition as the fault's target."""

SenderReceiver = tuple[PeerID, PeerID]


@dataclass(frozen=True, slots=True, kw_only=True)
class Fault:
    """One scheduled fault."""

    number: int
    """The fault's id, by which it is kept or left out when a failing run is simplified."""
    at: float
    """
    When the fault occurs, in seconds from the start of the run. If the fault waits for a protocol
    event (see *condition*), the seconds count from that event.
    """
    kind: FaultKind
    selector: int
    """A random number that selects the target server, and other details."""
    seconds: float
    """How long it lasts."""
    magnitude: float
    """From zero to one: how much of a torn write reaches the disk, or how fast a clock runs."""
    on_target_side: tuple[bool, ...]
    """For each server, whether it is on the target's side of a partition."""
    condition: TriggerCondition | None = None
    """The protocol event (*trigger*) that the fault waits for; None if it has a fixed time."""

    def triggered_by(self, uid: PeerID, uids: Sequence[PeerID]) -> "Fault":
        """Return this fault aimed at *uid*, where its trigger occurred, or at a random server."""
        assert self.condition is not None
        index = uids.index(uid)
        if not self.condition.targets_source:
            index += self.selector
        # The selector's remainder picks the target. Keep its quotient, which picks other details.
        base = self.selector - self.selector % len(uids)
        return replace(self, selector=base + index % len(uids))

    def target(self, uids: Sequence[PeerID]) -> PeerID:
        """Return the target among *uids*."""
        return uids[self.selector % len(uids)]

    def other_server(self, uids: Sequence[PeerID]) -> PeerID:
        """Return a server other than the target. The cluster must have one."""
        step = 1 + self.selector // len(uids) % (len(uids) - 1)
        return uids[(self.selector + step) % len(uids)]

    def target_side(self, uids: Sequence[PeerID]) -> tuple[PeerID, ...]:
        """Return the target and the servers that are cut off with it."""
        target = self.target(uids)
        return tuple(
            uid
            for uid, is_on_side in zip(uids, self.on_target_side, strict=False)
            if is_on_side or uid == target
        )

    def bridge_sides(self, uids: Sequence[PeerID]) -> tuple[tuple[PeerID, ...], tuple[PeerID, ...]]:
        """
        Return the two sides of a *bridge*, a partition in which both sides reach one server.

        That server is the fault's target, and is on neither side.
        """
        bridge_index = self.selector % len(uids)
        others = (*uids[bridge_index + 1 :], *uids[:bridge_index])
        left_flags = (True, *self.on_target_side)
        left = tuple(uid for uid, is_left in zip(others[:-1], left_flags, strict=False) if is_left)
        return left, tuple(uid for uid in others if uid not in left)

    def blocked_paths(self, uids: Sequence[PeerID]) -> tuple[SenderReceiver, ...]:
        """Return the (sender, receiver) pairs that this network fault blocks."""
        if self.kind is FaultKind.BRIDGE:
            return paths_between(*self.bridge_sides(uids))
        if self.kind is FaultKind.ONE_WAY:
            if len(uids) <= 1:
                return ()
            return ((self.target(uids), self.other_server(uids)),)
        group = self.target_side(uids)
        return paths_between(group, [uid for uid in uids if uid not in group])


def paths_between(left: Sequence[PeerID], right: Sequence[PeerID]) -> tuple[SenderReceiver, ...]:
    """Return all (sender, receiver) pairs between two groups of servers, in both directions."""
    paths = []
    for left_uid in left:
        for right_uid in right:
            paths.append((left_uid, right_uid))
            paths.append((right_uid, left_uid))
    return tuple(paths)


def generate_faults(seed: int, plan: FaultPlan, seconds: float) -> tuple[Fault, ...]:
    """
    Generate the faults for a run of *seconds* from *plan*, in time order.

    Each kind is generated independently. A longer run begins with the same faults as a shorter one.
    """
    faults: list[Fault] = []
    for kind, probability in plan.probabilities.items():
        rng = Random(f"{seed}/{kind}")
        faults.extend(_generate_faults_of_kind(rng, kind, probability, plan, seconds))
    faults.sort(key=lambda fault: (fault.at, fault.kind))
    return tuple(replace(fault, number=number) for number, fault in enumerate(faults, 1))


def _generate_faults_of_kind(
    rng: Random, kind: FaultKind, probability: float, plan: FaultPlan, seconds: float
) -> Iterator[Fault]:
    for second in range(math.ceil(seconds)):
        if rng.random() >= probability:
            continue
        at = second + rng.random()
        fault = random_fault(rng, at=at, kind=kind, outage_seconds_max=plan.outage_seconds_max)
        if fault.at < seconds:
            yield fault


def random_fault(
    rng: Random,
    *,
    at: float,
    kind: FaultKind,
    outage_seconds_max: float,
    number: int = 0,
    condition: TriggerCondition | None = None,
) -> Fault:
    """Return a fault whose remaining fields are generated from *rng*."""
    return Fault(
        number=number,
        at=at,
        kind=kind,
        selector=rng.randrange(SELECTOR_RANGE),
        seconds=skew_toward_zero(rng.random(), outage_seconds_max),
        magnitude=rng.random(),
        on_target_side=tuple(rng.random() < SAME_SIDE_PROBABILITY for _ in range(SERVERS_MAX)),
        condition=condition,
    )
