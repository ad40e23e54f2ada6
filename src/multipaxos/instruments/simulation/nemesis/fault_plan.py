"""
The probabilities of a run's faults, drawn from its seed and printed before it starts.

Each run gets a random subset of the fault kinds, each with its own probability. Varying the kinds
from run to run finds more bugs than putting all kinds into one run.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from random import Random

from multipaxos.instruments.simulation.network import CALM, NONE, DelayLaw, NetworkModel

LEVELS = ("none", "calm", "rough", "cruel")
"""
The fault levels: "none" has fixed message delays, "calm" has random delays, "rough" adds faults,
and "cruel" has many faults.
"""

HARD_LEVELS = ("rough", "cruel")
"""Levels at which there are faults."""

PARTS = (
    *("loss", "duplication", "detour", "delay", "clocks", "gone"),
    *("replays", "hand-overs", "stale-votes", "lost-replies"),
)
"""The names of the features of a fault plan that ``FaultPlan.without`` can switch off."""


class FaultKind(StrEnum):
    """The kinds of fault that can hit a server or the network."""

    CRASH = "crash"
    CRASH_IN_SAVE = "crash in save"
    POWER_FAILURE = "power failure"
    LOST_DISK = "lost disk"
    POWER_CUT = "power cut"
    FULL_DISK = "full disk"
    FAILING_WRITE = "failing write"
    PAUSE = "pause"
    STALL = "stall"
    PARTITION = "partition"
    ONE_WAY = "one-way"
    BRIDGE = "bridge"
    CLOCK = "clock"


class Gone(StrEnum):
    """The ways in which a minority of the servers can stay unavailable after all other faults."""

    NOBODY = "nobody"
    DEAD = "dead"
    CUT_OFF = "cut off"
    MUTE = "mute"
    DEAF = "deaf"
    HALF_CUT = "half cut off"
    """The minority's connections to the majority are cut at random, each direction separately."""


@dataclass(frozen=True, slots=True, kw_only=True)
class FaultPlan:
    """The fault probabilities of one run."""

    network: NetworkModel = CALM
    """The delays of messages, and the probabilities of loss and duplication."""
    chances: Mapping[FaultKind, float] = field(default_factory=dict)
    """The probability of each kind of fault, per second for the whole cluster."""
    outage_seconds_max: float = 9.0
    """The longest that a fault lasts."""
    clock_error: float = 0.0
    """The largest drift of a clock, as a fraction of the drift that the settings tolerate."""
    gone: Gone = Gone.NOBODY
    """Whether and how a minority of the servers stays unavailable after all other faults end."""
    replay_seconds: float = 0.0
    """The interval in seconds at which recorded old messages are sent again; 0 for never."""
    hand_overs: int = 0
    """How many times an operator asks the master (the leader) to hand over to another server."""
    stale_votes: float = 0.0
    """
    The fraction of Paxos Accept messages that reach only a minority of the servers. That minority
    is then cut off from the others.
    """
    lost_replies: float = 0.0
    """The probability that a fault strikes while a server's reply is on its way to a proxy."""

    def without(self, *parts: str) -> "FaultPlan":
        """Return a copy without the faults named in *parts*; :data:`PARTS` lists the names."""
        network, calm = self.network, CALM
        off = {name: 0.0 for name in ("loss", "duplication", "detour") if name in parts}
        off_too = off | ({"jam": 0.0} if "delay" in parts else {})
        hindrances = {kind: replace(own, **off_too) for kind, own in network.hindrances.items()}
        network = replace(network, hindrances=hindrances, **off)  # type: ignore[arg-type]
        if "delay" in parts:
            network = replace(
                network,
                law=DelayLaw.UNIFORM,
                delay_seconds_min=calm.delay_seconds_min,
                delay_seconds_max=calm.delay_seconds_max,
            )
        return replace(
            self,
            network=network,
            clock_error=0.0 if "clocks" in parts else self.clock_error,
            gone=Gone.NOBODY if "gone" in parts else self.gone,
            replay_seconds=0.0 if "replays" in parts else self.replay_seconds,
            hand_overs=0 if "hand-overs" in parts else self.hand_overs,
            stale_votes=0.0 if "stale-votes" in parts else self.stale_votes,
            lost_replies=0.0 if "lost-replies" in parts else self.lost_replies,
        )

    def describe(self) -> list[str]:
        """Return the plan in words, a line for each concern."""
        network = self.network
        lines = [f"delays: {_describe_delays(network)}"]
        per_message = [
            f"{chance:.1%} {word}"
            for chance, word in (
                (network.loss, "lost"),
                (network.duplication, "doubled"),
                (network.detour, f"up to {network.detour_seconds_max:g} s late, out of order"),
            )
            if chance
        ]
        if per_message:
            lines.append(f"messages: {', '.join(per_message)}")
        lines += [
            f"{kind.__name__}: {own.loss:.0%} lost, {own.duplication:.0%} doubled, "
            f"{own.detour:.0%} up to {own.detour_seconds_max:g} s late, "
            f"jammed {own.jam:.0%} of the time"
            for kind, own in network.hindrances.items()
        ]
        if self.chances:
            each = ", ".join(f"{kind} {chance:.1%}" for kind, chance in self.chances.items())
            lines.append(f"faults, a second: {each}")
            lines.append(f"mended: after at most {self.outage_seconds_max:g} s")
        if self.clock_error:
            lines.append(f"clocks: up to {self.clock_error:.0%} of the allowed error")
        if self.hand_overs:
            lines.append(f"hand-overs: an operator asks for {self.hand_overs}")
        if self.stale_votes:
            lines.append(f"stale votes: after {self.stale_votes:.0%} of the requests to accept")
        if self.lost_replies:
            lines.append(f"lost replies: a fault at {self.lost_replies:.1%} of those to proxies")
        if self.replay_seconds:
            lines.append(
                f"replays: every {self.replay_seconds:g} s, also when the faults have ended"
            )
        if self.gone is not Gone.NOBODY:
            lines.append(f"in the end: a minority stays {self.gone}")
        return lines


@dataclass(frozen=True, slots=True, kw_only=True)
class _Level:
    """A fault level's upper bounds. *share* is the chance that a run has a given fault kind."""

    share: float
    loss: float
    duplication: float
    detour: float
    detour_seconds: float
    delay_seconds: float
    burst: float
    burst_seconds: float
    outage_seconds: float
    chances: Mapping[FaultKind, float]


_ROUGH_CHANCES = {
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
}

_LEVELS = {
    "rough": _Level(
        share=0.7,
        loss=0.1,
        duplication=0.1,
        detour=0.2,
        detour_seconds=0.5,
        delay_seconds=0.5,
        burst=0.02,
        burst_seconds=0.5,
        outage_seconds=9.0,
        chances=_ROUGH_CHANCES,
    ),
    "cruel": _Level(
        share=0.85,
        loss=0.3,
        duplication=0.3,
        detour=0.3,
        detour_seconds=4.0,
        delay_seconds=4.0,
        burst=0.05,
        burst_seconds=3.0,
        outage_seconds=6.0,
        chances={kind: 2.5 * chance for kind, chance in _ROUGH_CHANCES.items()},
    ),
}


def draw_fault_plan(seed: int, level: str) -> FaultPlan:
    """
    Draw the fault plan for *seed* at *level*, one of :data:`LEVELS`.

    All numbers are rounded, so that the printed plan is exact.
    """
    if level == "none":
        return FaultPlan(network=NONE)
    if level == "calm":
        return FaultPlan(network=CALM)
    bounds = _LEVELS[level]
    rng = Random(f"{seed}/{level}")
    return FaultPlan(
        network=_draw_network_model(rng, bounds),
        chances=_draw_chances(rng, bounds),
        outage_seconds_max=bounds.outage_seconds,
        clock_error=round(rng.random(), 2),
        gone=rng.choice((Gone.NOBODY, Gone.NOBODY, Gone.DEAD, Gone.CUT_OFF)),
    )


def _draw_network_model(rng: Random, bounds: _Level) -> NetworkModel:
    def chance(most: float) -> float:
        has_it, value = rng.random() < bounds.share, rng.uniform(0.0, most)
        return round(value, 3) if has_it else 0.0

    law = rng.choice(tuple(DelayLaw))
    return NetworkModel(
        loss=chance(bounds.loss),
        duplication=chance(bounds.duplication),
        detour=chance(bounds.detour),
        detour_seconds_max=round(rng.uniform(0.05, bounds.detour_seconds), 2),
        law=law,
        delay_seconds_max=(
            bounds.delay_seconds if law is DelayLaw.HEAVY_TAIL else CALM.delay_seconds_max
        ),
        burst=round(rng.uniform(0.002, bounds.burst), 3),
        burst_seconds_max=round(rng.uniform(0.1, bounds.burst_seconds), 1),
    )


def _draw_chances(rng: Random, bounds: _Level) -> dict[FaultKind, float]:
    chances = {}
    for kind, most in bounds.chances.items():
        has_it, chance = rng.random() < bounds.share, round(rng.uniform(0.002, most), 3)
        if has_it:
            chances[kind] = chance
    return chances


def _describe_delays(network: NetworkModel) -> str:
    least, most = network.delay_seconds_min * 1000, network.delay_seconds_max * 1000
    if least == most:
        return f"{least:g} ms each"
    words = f"{least:g} to {most:g} ms, {network.law}"
    if network.law is DelayLaw.BURSTS:
        words += f": {network.burst:.1%} stop a wire for up to {network.burst_seconds_max:g} s"
    return words
