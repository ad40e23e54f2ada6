"""
The network between simulated servers, with every fault that UDP has.

Faults are drawn from a seed, so they are reproducible. Delays are drawn with additions,
multiplications and divisions only. Those are exact to the last bit on every machine; logarithms and
powers are not.

A *wire* is the one-way network path from one server to another.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cache
from itertools import permutations, product
from random import Random
from typing import Generic, Protocol, TypeAlias, TypeVar

from composable_paxos import PeerID
from multipaxos.instruments.simulation.clock import Planned, VirtualTime

__all__ = [
    "CALM",
    "CRUEL",
    "NONE",
    "ROUGH",
    "DelayLaw",
    "LostBecause",
    "Postal",
    "SimulatedNetwork",
    "Weather",
    "Wires",
]

Wire: TypeAlias = tuple[PeerID, PeerID]
"""A sender and a receiver."""

Chance: TypeAlias = Callable[[], float]
"""Draws a number from [0, 1)."""


class DelayLaw(StrEnum):
    """The distribution of message delays."""

    UNIFORM = "uniform"
    """Uniform between the shortest and the longest delay."""
    BURSTS = "bursts"
    """The path from one server to another may stall; the held-up messages then arrive together."""
    HEAVY_TAIL = "heavy tail"
    """Mostly short, with a long tail: twice the delay is half as likely."""


# These enum members are copied into module constants for speed: looking one up on its class takes
# as long as a function call.
_BURSTS, _HEAVY_TAIL = DelayLaw.BURSTS, DelayLaw.HEAVY_TAIL


@dataclass(frozen=True, slots=True, kw_only=True)
class Hindrance:
    """
    Fault probabilities for one kind of message, which replace those of the network model.

    *detour* is the probability that a single message gets an extra delay. Such delays hardly slow
    Paxos down, since it waits only for the quickest answers.

    To slow Paxos down, there are *jams*: periods in which all messages of the kind are held up.
    Each period lasts up to *detour_seconds_max*. The field *jam* is the fraction of the time that
    is spent in jams.
    """

    loss: float
    duplication: float
    detour: float
    detour_seconds_max: float
    jam: float


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkModel:
    """How the network delays, loses and duplicates messages."""

    loss: float = 0.0
    """The probability that a message is lost."""
    duplication: float = 0.0
    """The probability that a message arrives twice."""
    detour: float = 0.0
    """The probability of an extra delay of up to *detour_seconds_max*, which reorders messages."""
    law: DelayLaw = DelayLaw.UNIFORM
    """How the usual delay is distributed between *delay_seconds_min* and *delay_seconds_max*."""
    delay_seconds_min: float = 0.000_5
    delay_seconds_max: float = 0.002
    detour_seconds_max: float = 0.0
    burst: float = 0.0
    """
    The probability that a message stalls all traffic from its sender to its receiver, for up to
    *burst_seconds_max*. It applies only if *law* is BURSTS.
    """
    burst_seconds_max: float = 0.0
    hindrances: Mapping[type, Hindrance] = field(default_factory=dict, hash=False)
    """Overrides the probabilities for some kinds of message."""

    def draw_delay(self, chance: Callable[[], float]) -> float:
        """Return the seconds that a message takes; *chance* draws evenly from [0, 1)."""
        least, most = self.delay_seconds_min, self.delay_seconds_max
        if self.law is _HEAVY_TAIL:
            # The delay exceeds x with a probability of about least / x (a bounded Pareto
            # distribution).
            return least / (1.0 - chance() * (1.0 - least / most))
        return least if least == most else least + (most - least) * chance()


NONE = NetworkModel(delay_seconds_min=0.001, delay_seconds_max=0.001)
"""The network model without randomness: every message takes one millisecond."""

CALM = NetworkModel()
ROUGH = NetworkModel(loss=0.05, duplication=0.05, detour=0.1, detour_seconds_max=0.3)
CRUEL = NetworkModel(loss=0.2, duplication=0.2, detour=0.2, detour_seconds_max=4.0)


def often_short(chance: float, most: float) -> float:
    """Turn *chance*, uniform in [0, 1), into a number from 0 to *most* whose mean is *most* / 3."""
    return most * chance * chance


class LostBecause(StrEnum):
    """Why a message did not arrive."""

    LOSS = "lost"
    PARTITION = "partition"
    RECEIVER_DOWN = "receiver is down"
    ADDRESS = "unknown address"


class Addressed(Protocol):
    """
    Anything that the network can carry: it has a sender, a receiver and a message.

    This is usually an Envelope. Users who simulate servers of their own may use another class.
    """

    @property
    def sender(self) -> PeerID:
        """The server that sent it."""

    @property
    def receiver(self) -> PeerID:
        """The server that it is for."""

    @property
    def message(self) -> object:
        """What it holds."""


E = TypeVar("E", bound=Addressed)
E_contra = TypeVar("E_contra", bound=Addressed, contravariant=True)


class NetworkObserver(Protocol[E_contra]):
    """Sees what the network does to messages; changes nothing."""

    def dropped(self, envelope: E_contra, reason: str) -> None:
        """Report that *envelope* was dropped."""

    def duplicated(self, envelope: E_contra) -> None:
        """Report that *envelope* was duplicated."""


Postal = NetworkObserver
Weather = NetworkModel
"""Postal and Weather are public aliases of NetworkObserver and NetworkModel."""


class Wires:
    """Which servers can reach which. A *wire* is one direction between two servers."""

    def __init__(self) -> None:
        """Begin with every server reaching every other."""
        self.blocked: dict[tuple[PeerID, PeerID], None] = {}
        """The blocked (sender, receiver) pairs, as an ordered set."""

    def block(self, sender: PeerID, receiver: PeerID) -> None:
        """Let nothing through from *sender* to *receiver*."""
        self.blocked[sender, receiver] = None

    def cut(self, one: PeerID, other: PeerID) -> None:
        """Let nothing through between two servers."""
        self.block(one, other)
        self.block(other, one)

    def partition(self, *groups: tuple[PeerID, ...]) -> None:
        """Block all traffic between different *groups*, and unblock all other traffic."""
        self.heal()
        for group, other in permutations(groups, 2):
            self.blocked |= dict.fromkeys(product(group, other))

    def heal(self) -> None:
        """Let everything through."""
        self.blocked.clear()

    def carry(self, sender: PeerID, receiver: PeerID) -> bool:
        """Tell whether a message from *sender* reaches *receiver* now."""
        return (sender, receiver) not in self.blocked


class SimulatedNetwork(Generic[E]):
    """
    Carries envelopes after a delay, or loses, duplicates and reorders them.

    *weather* is the network model, which may change at any time. *postal* is an observer that is
    told of lost and duplicated envelopes. *deliver* hands an envelope to its receiver and returns
    False if the receiver is down.

    Partitions are checked on departure and on arrival. Each wire has its own random source, derived
    from *seed*, so traffic on one wire does not affect another.
    """

    def __init__(
        self,
        time: VirtualTime,
        *,
        seed: str,
        weather: NetworkModel,
        deliver: Callable[[E], bool],
        postal: NetworkObserver[E],
    ) -> None:
        """Start with no message in flight."""
        self.weather = weather
        self.wires = Wires()
        self.in_flight = 0
        self.delivered = 0
        self._time = time
        self._deliver = deliver
        self.observer = postal
        self._chance_on = cache(lambda wire: Random(f"{seed}/{wire[0]}->{wire[1]}").random)
        self._stopped_until: dict[Wire, float] = {}
        """For each (sender, receiver) pair, the time at which its latest stall ends."""
        self._spells: dict[type, tuple[float, bool]] = {}
        """
        For each kind of message, time is divided into random periods. In a *jammed* period, all
        messages of that kind are held up. This maps each kind to a pair: when the current period
        ends, and whether it is jammed.
        """
        self._spell_chance = Random(f"{seed}/jams").random

    def under_way(self) -> list[E]:
        """Return the messages in flight in order of arrival; a duplicate appears twice."""
        return [arrival.argument for arrival in self._arrivals()]

    def take(self, envelope: E) -> None:
        """Remove the first copy of *envelope* from the network."""
        planned = next(each for each in self._arrivals() if each.argument is envelope)
        planned.cancelled = True
        self.in_flight -= 1

    def arrive(self, envelope: E) -> None:
        """Deliver *envelope* now. If it is in flight, the caller must first :meth:`take` it."""
        self.in_flight += 1
        self._arrive(envelope)

    def carry(self, envelope: E, *, delay_seconds: float | None = None) -> None:
        """Deliver *envelope* after *delay_seconds*; by default the network model sets the delay."""
        kind = type(envelope.message)
        if delay_seconds is None:
            wire, own = (envelope.sender, envelope.receiver), self.weather.hindrances.get(kind)
            self._carry_by_model(envelope, wire, self._chance_on(wire), own or self.weather)
        else:
            self.in_flight += 1
            arrives_at = self._time.now + delay_seconds + self._jam_seconds(kind)
            self._time.plan(arrives_at, Planned(self._arrive, envelope))

    def repeat(self, envelope: E, *, delay_seconds: float | None = None) -> None:
        """Carry one more copy of *envelope*."""
        self.observer.duplicated(envelope)
        self.carry(envelope, delay_seconds=delay_seconds)

    def send(self, envelope: E) -> None:
        """Send *envelope* on its way, or lose it."""
        wire = (envelope.sender, envelope.receiver)
        if wire in self.wires.blocked:
            self.observer.dropped(envelope, LostBecause.PARTITION)
            return
        chance = self._chance_on(wire)
        own = self.weather.hindrances.get(type(envelope.message), self.weather)
        if own.loss and chance() < own.loss:
            self.observer.dropped(envelope, LostBecause.LOSS)
            return
        self._carry_by_model(envelope, wire, chance, own)
        if own.duplication and chance() < own.duplication:
            self.repeat(envelope)

    def _arrivals(self) -> list[Planned]:
        # Search the scheduled calls, because keeping a separate list of arrivals would slow down
        # every message.
        return [planned for planned in self._time.pending() if planned.function == self._arrive]

    def _carry_by_model(
        self, envelope: E, wire: Wire, chance: Chance, own: Hindrance | NetworkModel
    ) -> None:
        """Schedule the arrival of *envelope*, with the fault probabilities given in *own*."""
        model = self.weather
        arrives_at = self._time.now + model.draw_delay(chance)
        if own.detour:
            luck = chance()
            if luck < own.detour:
                # Given that luck is below own.detour, luck / own.detour is uniform in [0, 1). So it
                # also serves as the draw for the length of the delay.
                arrives_at += own.detour_seconds_max * (luck / own.detour)
        if own is not model:
            arrives_at += self._jam_seconds(type(envelope.message))
        if model.law is _BURSTS:
            arrives_at = self._wait_for_burst(arrives_at, wire, chance)
        self.in_flight += 1
        self._time.plan(arrives_at, Planned(self._arrive, envelope))

    def _jam_seconds(self, kind: type) -> float:
        """Return for how much longer all messages of this *kind* are held up."""
        own, now = self.weather.hindrances.get(kind), self._time.now
        if own is None or not own.jam:
            return 0.0
        until, is_jammed = self._spells.get(kind, (0.0, False))
        if now >= until:
            until = now + own.detour_seconds_max * self._spell_chance()
            is_jammed = self._spell_chance() < own.jam
            self._spells[kind] = (until, is_jammed)
        return until - now if is_jammed else 0.0

    def _wait_for_burst(self, arrives_at: float, wire: Wire, chance: Chance) -> float:
        until = self._stopped_until.get(wire, 0.0)
        luck = chance()
        if self._time.now >= until and luck < self.weather.burst:
            until = self._time.now + self.weather.burst_seconds_max * (luck / self.weather.burst)
            self._stopped_until[wire] = until
        return max(arrives_at, until)

    def _arrive(self, envelope: E) -> None:
        self.in_flight -= 1
        if (envelope.sender, envelope.receiver) in self.wires.blocked:
            self.observer.dropped(envelope, LostBecause.PARTITION)
        elif self._deliver(envelope):
            self.delivered += 1
        else:
            self.observer.dropped(envelope, LostBecause.RECEIVER_DOWN)
