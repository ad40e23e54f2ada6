"""
The network between simulated servers, with every fault that UDP has.

Faults are generated from a seed, so they are reproducible. Delays are computed with additions,
multiplications and divisions only. These operations are exact to the last bit on every machine;
logarithms and powers are not.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cache
from itertools import permutations, product
from random import Random
from typing import Generic, Protocol, TypeAlias, TypeVar

from composable_paxos import PeerID
from multipaxos.instruments.simulation.clock import ScheduledCall, VirtualTime

DirectedPath: TypeAlias = tuple[PeerID, PeerID]
"""A sender and a receiver."""

RandomFraction: TypeAlias = Callable[[], float]
"""Returns a uniform random number from [0, 1)."""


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
_BURSTS = DelayLaw.BURSTS
_HEAVY_TAIL = DelayLaw.HEAVY_TAIL


@dataclass(frozen=True, slots=True, kw_only=True)
class MessageFaults:
    """
    Fault probabilities for one kind of message, which replace those of the network model.

    *detour* is the probability that a single message gets an extra delay. Such delays hardly slow
    Paxos down, since it waits only for the quickest answers.

    Congestion does slow Paxos down: it holds up all messages of the kind, for periods of up to
    *detour_seconds_max*. *congested_fraction* is the fraction of the time spent in such periods.
    """

    loss: float
    duplication: float
    detour: float
    detour_seconds_max: float
    congested_fraction: float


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
    hindrances: Mapping[type, MessageFaults] = field(default_factory=dict, hash=False)
    """Overrides the probabilities for some kinds of message."""

    def draw_delay(self, chance: Callable[[], float]) -> float:
        """Sample a message's delay in seconds; *chance* returns uniform numbers from [0, 1)."""
        shortest = self.delay_seconds_min
        longest = self.delay_seconds_max
        if self.law is _HEAVY_TAIL:
            # The delay exceeds x with a probability of about shortest / x (a bounded Pareto
            # distribution).
            return shortest / (1.0 - chance() * (1.0 - shortest / longest))
        if shortest == longest:
            return shortest
        return shortest + (longest - shortest) * chance()


NONE = NetworkModel(delay_seconds_min=0.001, delay_seconds_max=0.001)
"""The network model without randomness: every message takes one millisecond."""

# The models with no faults, some faults and many faults.
CALM = NetworkModel()
ROUGH = NetworkModel(loss=0.05, duplication=0.05, detour=0.1, detour_seconds_max=0.3)
CRUEL = NetworkModel(loss=0.2, duplication=0.2, detour=0.2, detour_seconds_max=4.0)


def skew_toward_zero(fraction: float, maximum: float) -> float:
    """Map *fraction*, uniform in [0, 1), to [0, *maximum*) with a mean of *maximum* / 3."""
    return maximum * fraction * fraction


class LostBecause(StrEnum):
    """Why a message did not arrive."""

    LOSS = "lost"
    PARTITION = "partition"
    RECEIVER_DOWN = "receiver is down"
    ADDRESS = "unknown address"


class Addressed(Protocol):
    """
    Anything that the network can carry: it has a sender, a receiver and a message.

    This is usually an Envelope, our wrapper of a message between servers. Users who simulate
    servers of their own may use another class.
    """

    @property
    def sender(self) -> PeerID:
        """The server that sent it."""

    @property
    def receiver(self) -> PeerID:
        """The server that it is for."""

    @property
    def message(self) -> object:
        """The payload."""


E = TypeVar("E", bound=Addressed)
E_contra = TypeVar("E_contra", bound=Addressed, contravariant=True)


class NetworkObserver(Protocol[E_contra]):
    """Is notified of dropped and duplicated messages. It must not affect the run."""

    def dropped(self, envelope: E_contra, reason: str) -> None:
        """Report that *envelope* was dropped."""

    def duplicated(self, envelope: E_contra) -> None:
        """Report that *envelope* was duplicated."""


class Wires:
    """The one-way network paths between servers, each of which can be blocked."""

    def __init__(self) -> None:
        self.blocked: dict[tuple[PeerID, PeerID], None] = {}
        """The blocked (sender, receiver) pairs, as an ordered set."""

    def block(self, sender: PeerID, receiver: PeerID) -> None:
        """Block messages from *sender* to *receiver*."""
        self.blocked[sender, receiver] = None

    def cut(self, one: PeerID, other: PeerID) -> None:
        """Block messages between two servers, in both directions."""
        self.block(one, other)
        self.block(other, one)

    def partition(self, *groups: tuple[PeerID, ...]) -> None:
        """Block all traffic between different *groups*, and unblock all other traffic."""
        self.heal()
        for group, other in permutations(groups, 2):
            self.blocked |= dict.fromkeys(product(group, other))

    def heal(self) -> None:
        """Unblock all paths."""
        self.blocked.clear()

    def carry(self, sender: PeerID, receiver: PeerID) -> bool:
        """Return whether a message from *sender* reaches *receiver* now."""
        return (sender, receiver) not in self.blocked


class SimulatedNetwork(Generic[E]):
    """
    Delivers envelopes after a delay, or loses, duplicates and reorders them.

    *weather* is the network model, which may change at any time. *postal* is an observer that is
    notified of lost and duplicated envelopes. *deliver* hands an envelope to its receiver and
    returns False if the receiver is down.

    Partitions are checked on departure and on arrival. Each path has its own random source, derived
    from *seed*, so traffic on one path does not affect another.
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
        self.weather = weather
        self.wires = Wires()
        self.in_flight = 0
        self.delivered = 0
        self._time = time
        self._deliver = deliver
        self.observer = postal
        self._random_for_path = cache(lambda path: Random(f"{seed}/{path[0]}->{path[1]}").random)
        self._stalled_until: dict[DirectedPath, float] = {}
        """For each (sender, receiver) pair, the time at which its latest stall ends."""
        self._congestion_periods: dict[type, tuple[float, bool]] = {}
        """
        For each kind of message, time is divided into random periods. In a congested period, all
        messages of that kind are held up. This maps each kind to a pair: when the current period
        ends, and whether it is congested.
        """
        self._congestion_random = Random(f"{seed}/jams").random

    def under_way(self) -> list[E]:
        """Return the messages in flight in order of arrival; a duplicate appears twice."""
        return [arrival.argument for arrival in self._arrivals()]

    def take(self, envelope: E) -> None:
        """Remove the first copy of *envelope* from the network."""
        scheduled = next(arrival for arrival in self._arrivals() if arrival.argument is envelope)
        scheduled.cancelled = True
        self.in_flight -= 1

    def arrive(self, envelope: E) -> None:
        """Deliver *envelope* now. If it is in flight, the caller must first :meth:`take` it."""
        self.in_flight += 1
        self._arrive(envelope)

    def carry(self, envelope: E, *, delay_seconds: float | None = None) -> None:
        """Deliver *envelope* after *delay_seconds*; by default the network model sets the delay."""
        kind = type(envelope.message)
        if delay_seconds is None:
            path = (envelope.sender, envelope.receiver)
            faults = self.weather.hindrances.get(kind) or self.weather
            self._schedule_arrival(envelope, path, self._random_for_path(path), faults)
        else:
            self.in_flight += 1
            arrives_at = self._time.now + delay_seconds + self._congestion_seconds_left(kind)
            self._time.schedule(arrives_at, ScheduledCall(self._arrive, envelope))

    def repeat(self, envelope: E, *, delay_seconds: float | None = None) -> None:
        """Send a duplicate of *envelope*."""
        self.observer.duplicated(envelope)
        self.carry(envelope, delay_seconds=delay_seconds)

    def send(self, envelope: E) -> None:
        """Send *envelope*, subject to partitions and random faults."""
        path = (envelope.sender, envelope.receiver)
        if path in self.wires.blocked:
            self.observer.dropped(envelope, LostBecause.PARTITION)
            return
        random_fraction = self._random_for_path(path)
        faults = self.weather.hindrances.get(type(envelope.message), self.weather)
        if faults.loss and random_fraction() < faults.loss:
            self.observer.dropped(envelope, LostBecause.LOSS)
            return
        self._schedule_arrival(envelope, path, random_fraction, faults)
        if faults.duplication and random_fraction() < faults.duplication:
            self.repeat(envelope)

    def _arrivals(self) -> list[ScheduledCall]:
        # Search the scheduled calls, because keeping a separate list of arrivals would slow down
        # every message.
        return [
            scheduled for scheduled in self._time.pending() if scheduled.function == self._arrive
        ]

    def _schedule_arrival(
        self,
        envelope: E,
        path: DirectedPath,
        random_fraction: RandomFraction,
        faults: MessageFaults | NetworkModel,
    ) -> None:
        """Schedule the arrival of *envelope*, with the fault probabilities given in *faults*."""
        model = self.weather
        arrives_at = self._time.now + model.draw_delay(random_fraction)
        if faults.detour:
            sample = random_fraction()
            if sample < faults.detour:
                # In this branch, sample / faults.detour is uniform in [0, 1). So the same sample
                # also determines the length of the delay.
                arrives_at += faults.detour_seconds_max * (sample / faults.detour)
        if faults is not model:
            arrives_at += self._congestion_seconds_left(type(envelope.message))
        if model.law is _BURSTS:
            arrives_at = self._wait_for_burst(arrives_at, path, random_fraction)
        self.in_flight += 1
        self._time.schedule(arrives_at, ScheduledCall(self._arrive, envelope))

    def _congestion_seconds_left(self, kind: type) -> float:
        """Return for how much longer all messages of this *kind* are held up."""
        faults = self.weather.hindrances.get(kind)
        now = self._time.now
        if faults is None or not faults.congested_fraction:
            return 0.0
        until, is_congested = self._congestion_periods.get(kind, (0.0, False))
        if now >= until:
            until = now + faults.detour_seconds_max * self._congestion_random()
            is_congested = self._congestion_random() < faults.congested_fraction
            self._congestion_periods[kind] = (until, is_congested)
        return until - now if is_congested else 0.0

    def _wait_for_burst(
        self, arrives_at: float, path: DirectedPath, random_fraction: RandomFraction
    ) -> float:
        until = self._stalled_until.get(path, 0.0)
        sample = random_fraction()
        if self._time.now >= until and sample < self.weather.burst:
            until = self._time.now + self.weather.burst_seconds_max * (sample / self.weather.burst)
            self._stalled_until[path] = until
        return max(arrives_at, until)

    def _arrive(self, envelope: E) -> None:
        self.in_flight -= 1
        if (envelope.sender, envelope.receiver) in self.wires.blocked:
            self.observer.dropped(envelope, LostBecause.PARTITION)
        elif self._deliver(envelope):
            self.delivered += 1
        else:
            self.observer.dropped(envelope, LostBecause.RECEIVER_DOWN)
