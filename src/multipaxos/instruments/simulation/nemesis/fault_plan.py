"""
The fault probabilities of a simulation run, generated from its seed and printed before it starts.

Each run gets a random subset of the fault kinds, each with its own probability. Varying the kinds
from run to run finds more bugs than putting all kinds into one run.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from random import Random

from multipaxos.instruments.simulation.network import CALM, NONE, DelayLaw, NetworkModel

FAULT_LEVELS = ("none", "calm", "rough", "cruel")
"""
The fault levels: "none" has fixed message delays, "calm" has random delays, "rough" adds faults,
and "cruel" has many faults.
"""

LEVELS_WITH_FAULTS = ("rough", "cruel")
"""Levels at which there are faults."""

SWITCHABLE_FAULTS = (
    *("loss", "duplication", "detour", "delay", "clocks", "gone"),
    *("replays", "hand-overs", "stale-votes", "lost-replies"),
)
"""The faults that ``FaultPlan.without`` can switch off. "gone" is the permanent failure."""


class FaultKind(StrEnum):
    """The kinds of fault that can hit a server or the network."""

    CRASH = "crash"
    CRASH_IN_SAVE = "crash in save"  # A crash during a write to disk.
    POWER_FAILURE = "power failure"  # One server loses power.
    LOST_DISK = "lost disk"
    POWER_CUT = "power cut"  # All servers lose power.
    FULL_DISK = "full disk"
    FAILING_WRITE = "failing write"
    PAUSE = "pause"
    STALL = "stall"  # A pause in the middle of handling an event.
    PARTITION = "partition"
    ONE_WAY = "one-way"  # A partition in one direction only.
    BRIDGE = "bridge"  # A partition in which both sides reach one server.
    CLOCK = "clock"  # A clock changes its rate.
    CLOCK_JUMP = "clock jump"  # All servers restart, and one's time of day jumps meanwhile.


class PermanentFailure(StrEnum):
    """The ways in which a minority of the servers can stay unavailable after all other faults."""

    NONE = "nobody"
    DEAD = "dead"
    CUT_OFF = "cut off"
    CANNOT_SEND = "mute"
    CANNOT_RECEIVE = "deaf"
    PARTLY_CUT_OFF = "half cut off"
    """The minority's connections to the majority are cut at random, each direction separately."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FaultPlan:
    """The fault probabilities of one run."""

    network: NetworkModel = CALM
    """The delays of messages, and the probabilities of loss and duplication."""
    probabilities: Mapping[FaultKind, float] = field(default_factory=dict)
    """The probability of each kind of fault, per second for the whole cluster."""
    outage_seconds_max: float = 9.0
    """The longest that a fault lasts."""
    clock_error: float = 0.0
    """The largest drift of a clock, as a fraction of the drift that the settings tolerate."""
    permanent_failure: PermanentFailure = PermanentFailure.NONE
    """Whether and how a minority of the servers stays unavailable after all other faults end."""
    replay_interval_seconds: float = 0.0
    """The interval in seconds at which recorded old messages are sent again; 0 for never."""
    hand_over_count: int = 0
    """How many times an operator asks the master to hand over to another server."""
    stale_vote_probability: float = 0.0
    """
    The fraction of Paxos Accept messages that reach only a minority of the servers. That minority
    is then cut off from the others.
    """
    lost_reply_probability: float = 0.0
    """The probability of a fault while a server's reply is on its way to our Redis proxy."""

    def without(self, *fault_names: str) -> "FaultPlan":
        """Return a copy without *fault_names*, which are among :data:`SWITCHABLE_FAULTS`."""
        network = self.network
        network_changes: dict[str, float] = {
            name: 0.0 for name in ("loss", "duplication", "detour") if name in fault_names
        }
        message_changes = dict(network_changes)
        if "delay" in fault_names:
            message_changes["congested_fraction"] = 0.0
        message_faults = {
            kind: replace(faults, **message_changes) for kind, faults in network.hindrances.items()
        }
        network = replace(network, hindrances=message_faults, **network_changes)  # type: ignore[arg-type]
        if "delay" in fault_names:
            network = replace(
                network,
                law=DelayLaw.UNIFORM,
                delay_seconds_min=CALM.delay_seconds_min,
                delay_seconds_max=CALM.delay_seconds_max,
            )
        plan = self._without_non_network_faults(fault_names)
        return replace(plan, network=network)

    def _without_non_network_faults(self, fault_names: tuple[str, ...]) -> "FaultPlan":
        plan = self
        if "clocks" in fault_names:
            plan = replace(plan, clock_error=0.0)
        if "gone" in fault_names:
            plan = replace(plan, permanent_failure=PermanentFailure.NONE)
        if "replays" in fault_names:
            plan = replace(plan, replay_interval_seconds=0.0)
        if "hand-overs" in fault_names:
            plan = replace(plan, hand_over_count=0)
        if "stale-votes" in fault_names:
            plan = replace(plan, stale_vote_probability=0.0)
        if "lost-replies" in fault_names:
            plan = replace(plan, lost_reply_probability=0.0)
        return plan

    def describe(self) -> list[str]:
        """Return a description of the plan, one line per group of faults."""
        network = self.network
        lines = [f"delays: {_describe_delays(network)}"]
        message_faults = (
            (network.loss, "lost"),
            (network.duplication, "doubled"),
            (network.detour, f"up to {network.detour_seconds_max:g} s late, out of order"),
        )
        per_message = [
            f"{probability:.1%} {label}" for probability, label in message_faults if probability
        ]
        if per_message:
            lines.append(f"messages: {', '.join(per_message)}")
        lines += [
            f"{kind.__name__}: {faults.loss:.0%} lost, {faults.duplication:.0%} doubled, "
            f"{faults.detour:.0%} up to {faults.detour_seconds_max:g} s late, "
            f"jammed {faults.congested_fraction:.0%} of the time"
            for kind, faults in network.hindrances.items()
        ]
        if self.probabilities:
            listing = ", ".join(
                f"{kind} {probability:.1%}" for kind, probability in self.probabilities.items()
            )
            lines.append(f"faults, a second: {listing}")
            lines.append(f"mended: after at most {self.outage_seconds_max:g} s")
        if self.clock_error:
            lines.append(f"clocks: up to {self.clock_error:.0%} of the allowed error")
        if self.hand_over_count:
            lines.append(f"hand-overs: an operator asks for {self.hand_over_count}")
        if self.stale_vote_probability:
            lines.append(
                f"stale votes: after {self.stale_vote_probability:.0%} of the requests to accept"
            )
        if self.lost_reply_probability:
            lines.append(
                f"lost replies: a fault at {self.lost_reply_probability:.1%} of those to proxies"
            )
        if self.replay_interval_seconds:
            lines.append(
                f"replays: every {self.replay_interval_seconds:g} s, "
                "also when the faults have ended"
            )
        if self.permanent_failure is not PermanentFailure.NONE:
            lines.append(f"in the end: a minority stays {self.permanent_failure}")
        return lines


@dataclass(frozen=True, slots=True, kw_only=True)
class _LevelBounds:
    """A fault level's upper bounds."""

    enable_probability: float
    """The probability that a run has any given kind of fault."""
    loss: float
    duplication: float
    extra_delay: float
    extra_delay_seconds: float
    delay_seconds: float
    burst: float
    """The probability that a message stalls its "wire": all traffic from sender to receiver."""
    burst_seconds: float
    outage_seconds: float
    probabilities: Mapping[FaultKind, float]


_ROUGH_PROBABILITIES = {
    FaultKind.CRASH: 0.1,
    FaultKind.CRASH_IN_SAVE: 0.1,
    FaultKind.POWER_FAILURE: 0.05,
    FaultKind.LOST_DISK: 0.03,
    FaultKind.POWER_CUT: 0.02,
    FaultKind.FULL_DISK: 0.03,
    FaultKind.FAILING_WRITE: 0.05,
    FaultKind.PAUSE: 0.08,
    FaultKind.STALL: 0.08,
    FaultKind.PARTITION: 0.06,
    FaultKind.ONE_WAY: 0.06,
    FaultKind.BRIDGE: 0.04,
    FaultKind.CLOCK: 0.1,
    FaultKind.CLOCK_JUMP: 0.03,
}

_BOUNDS_BY_LEVEL = {
    "rough": _LevelBounds(
        enable_probability=0.7,
        loss=0.1,
        duplication=0.1,
        extra_delay=0.2,
        extra_delay_seconds=0.5,
        delay_seconds=0.5,
        burst=0.02,
        burst_seconds=0.5,
        outage_seconds=9.0,
        probabilities=_ROUGH_PROBABILITIES,
    ),
    "cruel": _LevelBounds(
        enable_probability=0.85,
        loss=0.3,
        duplication=0.3,
        extra_delay=0.3,
        extra_delay_seconds=4.0,
        delay_seconds=4.0,
        burst=0.05,
        burst_seconds=3.0,
        outage_seconds=6.0,
        probabilities={
            kind: 2.5 * probability for kind, probability in _ROUGH_PROBABILITIES.items()
        },
    ),
}

_PERMANENT_FAILURE_CHOICES = (
    PermanentFailure.NONE,
    PermanentFailure.NONE,
    PermanentFailure.DEAD,
    PermanentFailure.CUT_OFF,
)


def random_fault_plan(seed: int, level: str) -> FaultPlan:
    """
    Generate the fault plan for *seed* at *level*, one of :data:`FAULT_LEVELS`.

    All numbers are rounded, so that the printed plan is exact.
    """
    if level == "none":
        return FaultPlan(network=NONE)
    if level == "calm":
        return FaultPlan(network=CALM)
    bounds = _BOUNDS_BY_LEVEL[level]
    rng = Random(f"{seed}/{level}")
    return FaultPlan(
        network=_random_network_model(rng, bounds),
        probabilities=_random_probabilities(rng, bounds),
        outage_seconds_max=bounds.outage_seconds,
        clock_error=round(rng.random(), 2),
        permanent_failure=rng.choice(_PERMANENT_FAILURE_CHOICES),
    )


def _random_network_model(rng: Random, bounds: _LevelBounds) -> NetworkModel:
    def probability(maximum: float) -> float:
        is_enabled = rng.random() < bounds.enable_probability
        value = rng.uniform(0.0, maximum)
        return round(value, 3) if is_enabled else 0.0

    distribution = rng.choice(tuple(DelayLaw))
    delay_seconds_max = CALM.delay_seconds_max
    if distribution is DelayLaw.HEAVY_TAIL:
        delay_seconds_max = bounds.delay_seconds
    return NetworkModel(
        loss=probability(bounds.loss),
        duplication=probability(bounds.duplication),
        detour=probability(bounds.extra_delay),
        detour_seconds_max=round(rng.uniform(0.05, bounds.extra_delay_seconds), 2),
        law=distribution,
        delay_seconds_max=delay_seconds_max,
        burst=round(rng.uniform(0.002, bounds.burst), 3),
        burst_seconds_max=round(rng.uniform(0.1, bounds.burst_seconds), 1),
    )


def _random_probabilities(rng: Random, bounds: _LevelBounds) -> dict[FaultKind, float]:
    probabilities = {}
    for kind, maximum in bounds.probabilities.items():
        is_enabled = rng.random() < bounds.enable_probability
        probability = round(rng.uniform(0.002, maximum), 3)
        if is_enabled:
            probabilities[kind] = probability
    return probabilities


def _describe_delays(network: NetworkModel) -> str:
    minimum = network.delay_seconds_min * 1000
    maximum = network.delay_seconds_max * 1000
    if minimum == maximum:
        return f"{minimum:g} ms each"
    description = f"{minimum:g} to {maximum:g} ms, {network.law}"
    if network.law is DelayLaw.BURSTS:
        description += (
            f": {network.burst:.1%} stop a wire for up to {network.burst_seconds_max:g} s"
        )
    return description
