"""
Injects the faults of one run of ``multipaxos attack``.

As in Maelstrom, nodes print their messages. They report saves and decisions to the test harness.

A bug in Paxos shows when rounds overlap and each reaches only some of the servers. Independently
chosen faults mostly mask each other, so each run uses one coherent mix of faults. Faults that react
to a node's output need lockstep mode.

The string passed to ``RandomSource.choice`` only seeds that choice; changing it changes the runs.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial

from multipaxos.instruments.attack.cluster import Cluster, Packet
from multipaxos.instruments.attack.protocol import HARNESS_NAME, Message
from multipaxos.instruments.attack.scheduler import Scheduler
from multipaxos.instruments.attack.steps import Action, Event, ScheduleStep
from multipaxos.instruments.attack.workload import Workload
from multipaxos.instruments.simulation.nemesis.fault_plan import FaultKind
from multipaxos.instruments.simulation.nemesis.schedule import (
    Fault,
    SenderReceiver,
    paths_between,
    random_fault,
)
from multipaxos.instruments.simulation.network import DelayLaw, NetworkModel, skew_toward_zero
from multipaxos.instruments.simulation.random_source import RandomSource
from multipaxos.trace.descriptions.events import describe_partition

PARTITION_FAULTS = (FaultKind.PARTITION, FaultKind.PARTITION, FaultKind.ONE_WAY, FaultKind.BRIDGE)
OUTAGE_SECONDS_MAX = 8.0
CRASHES_MAX = 12
DUPLICATE_CANDIDATES_MAX = 10
"""A delayed duplicate is chosen from this many of the latest messages to a node."""

LATE_DELIVERIES_MAX = 100
MINORITY_DOWN_CHANCE = 0.25
DEFAULT_NETWORK = NetworkModel(delay_seconds_min=0.001, delay_seconds_max=0.01)


@dataclass(frozen=True, slots=True, kw_only=True)
class FaultMix:
    """Which faults a run uses, and how often. All chances are per event of a node."""

    network: NetworkModel = DEFAULT_NETWORK
    """Message loss, duplication and delay. Its *detour* is the chance of an extra delay."""
    partitions: int = 0
    """The number of partitions, which begin at random times."""
    pauses: int = 0
    """The number of process pauses, which begin at random times."""
    bridge: bool = False
    """Whether two sides can reach only one node in the middle. Only that node crashes."""
    partial_broadcast_chance: float = 0.0
    """The chance that a broadcast is delayed, and then reaches at most a bare majority."""
    hold_seconds: float = 0.0
    """The longest delay of a partial broadcast."""
    isolation_chance: float = 0.0
    """The chance that a node is isolated when it reports a result."""
    duplicate_chance: float = 0.0
    """The chance that a node gets a copy of an old message."""
    crash_chance: float = 0.0
    """The chance of a crash after an event."""
    crash_at_save_chance: float = 0.0
    """The chance of a crash during an event, next to a disk write."""
    down_seconds: float = 0.0
    """The longest time from a crash to the restart."""

    def restricted_to(self, faults: tuple[str, ...]) -> "FaultMix":
        """Return this mix with only the kinds of fault that are named in *faults*."""
        fault_mix = self
        network = self.network
        if "delay" not in faults:
            network = replace(DEFAULT_NETWORK, loss=network.loss, duplication=network.duplication)
            fault_mix = replace(fault_mix, partial_broadcast_chance=0.0)
        if "loss" not in faults:
            network = replace(network, loss=0.0)
        if "duplicates" not in faults:
            network = replace(network, duplication=0.0)
            fault_mix = replace(fault_mix, duplicate_chance=0.0)
        if "partitions" not in faults:
            fault_mix = replace(fault_mix, partitions=0, bridge=False, isolation_chance=0.0)
        if "pauses" not in faults:
            fault_mix = replace(fault_mix, pauses=0)
        if "crashes" not in faults:
            fault_mix = replace(fault_mix, crash_chance=0.0, crash_at_save_chance=0.0)
        return replace(fault_mix, network=network)


def choose_fault_mix(source: RandomSource, seconds: float) -> FaultMix:
    """Choose the fault mix for a run whose clients send requests for *seconds*."""
    build_mix = source.choice(
        "tactic", (_all_faults_mix, _bare_quorums_mix, _bare_quorums_mix, _bridge_mix)
    )
    crash_chance, crash_at_save_chance = source.choice(
        "crashes", ((0, 0), (0.05, 0.2), (0.3, 0), (0, 0.7))
    )
    return replace(
        build_mix(source, seconds),
        crash_chance=crash_chance,
        crash_at_save_chance=crash_at_save_chance,
    )


def _all_faults_mix(source: RandomSource, seconds: float) -> FaultMix:
    """Anything may happen to any message and any node."""
    distribution = source.choice("law", (DelayLaw.UNIFORM, DelayLaw.HEAVY_TAIL))
    delay_seconds_max = DEFAULT_NETWORK.delay_seconds_max
    if distribution is DelayLaw.HEAVY_TAIL:
        delay_seconds_max = 0.5
    network = replace(
        DEFAULT_NETWORK,
        law=distribution,
        delay_seconds_max=delay_seconds_max,
        loss=source.choice("loss", (0.0, 0.1, 0.3)),
        duplication=source.choice("duplication", (0.0, 0.3)),
        detour=source.choice("detour", (0.0, 0.1, 0.4)),
        detour_seconds_max=source.choice("detour seconds", (0.05, seconds / 2)),
    )
    return FaultMix(
        network=network,
        partitions=source.choice("partitions", (0, 2, 5)),
        pauses=source.choice("pauses", (0, 2, 5)),
        isolation_chance=source.choice("isolated", (0.0, 0.5)),
        down_seconds=source.choice("down", (0.02, seconds)),
    )


def _bare_quorums_mix(source: RandomSource, _seconds: float) -> FaultMix:
    """Each phase of each round gets just the votes that it needs, or too few."""
    return FaultMix(
        partial_broadcast_chance=source.choice("split", (0.7, 1.0)),
        hold_seconds=source.choice("hold", (0.03, 0.1, 0.4)),
        duplicate_chance=source.choice("straggler", (0.0, 0.3)),
    )


def _bridge_mix(source: RandomSource, _seconds: float) -> FaultMix:
    """Two quorums intersect in a single node, so safety depends on what that node has saved."""
    extra_delay_seconds = source.choice("hold", (0.03, 0.1))
    return FaultMix(
        network=replace(DEFAULT_NETWORK, detour=1.0, detour_seconds_max=extra_delay_seconds),
        bridge=True,
        duplicate_chance=source.choice("straggler", (0.0, 0.3)),
    )


class Nemesis:
    """Injects *fault_mix* into *cluster* for about *seconds*, and triggers client requests."""

    def __init__(
        self, cluster: Cluster, workload: Workload, seconds: float, fault_mix: FaultMix
    ) -> None:
        source = RandomSource(cluster.setup.seed).child("faults")
        self.are_clients_paused = False
        """While this is true, the clients make no requests of their own."""
        fault_mix = fault_mix.restricted_to(cluster.setup.faults)
        self._fault_mix = fault_mix
        self._cluster = cluster
        self._names = cluster.setup.names
        self._crashable_nodes = self._names
        self._seconds = seconds
        self._workload = workload
        self._random = source.stream("moments")
        self._partitions: dict[object, tuple[SenderReceiver, ...]] = {}
        """The pairs of nodes that each partition separates."""
        self._crashes_left = CRASHES_MAX
        self._unsent: list[Packet] = []
        """The packets that were sent in the event in progress."""
        self._sent: dict[str, list[Packet]] = {name: [] for name in self._names}
        """All packets so far, by receiver."""
        self.scheduler = Scheduler(cluster, model=fault_mix.network, seed=source.seed, now=0.0)
        if cluster.is_lockstep:
            cluster.on_send = self._unsent.append
            cluster.after_event = self._after_event
            cluster.choose_crash_point = self._choose_crash_point
        self._schedule_faults(fault_mix.partitions, PARTITION_FAULTS, self._partition)
        self._schedule_faults(fault_mix.pauses, (FaultKind.PAUSE,), self._pause)
        if fault_mix.bridge:
            middle, *others = self._random.sample(self._names, len(self._names))
            self._crashable_nodes = (middle,)
            self._set_partition("bridge", paths_between(others[::2], others[1::2]))

    def send_client_request(self) -> None:
        """Send a client request to a random node, unless the clients are paused."""
        if not self.are_clients_paused:
            self._workload.send_request(self.scheduler)

    def stop(self) -> None:
        """End all faults. In some runs, a minority of the nodes is down from now on."""
        cluster = self._cluster
        faults = cluster.setup.faults
        cluster.on_send = lambda _: None
        cluster.after_event = lambda *_: None
        cluster.choose_crash_point = lambda *_: None
        for name, gate in self.scheduler.pause_gates.items():
            if gate.is_paused:
                self._resume(name)
        if not cluster.is_lockstep:
            return
        for name in self._names:
            cluster.take_step(ScheduleStep(Action.RESTART, name))
        if "delay" in faults and self._happens(0.5):
            self._deliver_late_messages()
        if "crashes" in faults and self._happens(MINORITY_DOWN_CHANCE):
            minority = (len(self._names) - 1) // 2
            for name in self._random.sample(self._names, minority):
                cluster.take_step(ScheduleStep(Action.CRASH, name))

    def _happens(self, chance: float) -> bool:
        return chance > 0 and self._random.random() < chance

    def _after_event(self, name: str, outputs: Sequence[Message]) -> None:
        """Send the messages that node *name* has just printed, and perhaps inject a fault."""
        fault_mix = self._fault_mix
        if self._happens(fault_mix.isolation_chance) and any(map(self._is_result, outputs)):
            others = [other for other in self._names if other != name]
            self._set_partition("isolated", paths_between([name], others))
        self._send_all()
        if outputs and self._happens(fault_mix.duplicate_chance):
            self._send_delayed_duplicates(name)
        if (
            outputs
            and name in self._cluster.running_nodes
            and self._should_crash(name, fault_mix.crash_chance)
        ):
            self._cluster.take_step(ScheduleStep(Action.CRASH, name))
        if self._cluster.nodes[name].process is None:
            down_seconds = skew_toward_zero(self._random.random(), fault_mix.down_seconds)
            self.scheduler.time.call_later(down_seconds, partial(self._restart, name))

    # -- messages ----------------------------------------------------------------------------------

    def _is_result(self, output: Message) -> bool:
        if output.dest == HARNESS_NAME:
            return output.kind == "decided"
        return output.dest not in self._names

    def _send_all(self) -> None:
        by_kind: dict[str, list[Packet]] = {}
        for packet in self._unsent:
            by_kind.setdefault(packet.step.name, []).append(packet)
            if packet.message.src in self._names:
                self._sent[packet.receiver].append(packet)
        self._unsent.clear()
        for packets in by_kind.values():
            if len(packets) > 1 and self._happens(self._fault_mix.partial_broadcast_chance):
                self._broadcast_partially(packets)
            else:
                for packet in packets:
                    self.scheduler.send(packet)

    def _broadcast_partially(self, broadcast: list[Packet]) -> None:
        """Send *broadcast* to a bare majority or fewer. The rest may arrive when the faults end."""
        majority = len(self._names) // 2 + 1
        count = self._random.choice((1, majority, majority, majority))
        chosen = self._random.sample(self._names, count)
        held_seconds = skew_toward_zero(self._random.random(), self._fault_mix.hold_seconds)
        for packet in broadcast:
            if packet.receiver in chosen:
                self.scheduler.time.call_later(held_seconds, partial(self.scheduler.send, packet))

    def _send_delayed_duplicates(self, name: str) -> None:
        """Resend an old message to *name*; several after a timer, which often starts a round."""
        latest = self._sent[name][-DUPLICATE_CANDIDATES_MAX:]
        steps = self._cluster.steps
        is_after_timer = bool(steps) and steps[-1].action is Action.TIMER
        count = len(latest) if is_after_timer else min(1, len(latest))
        for packet in self._random.sample(latest, count):
            # Bypass the network's random delay.
            self.scheduler.network.carry(packet, delay_seconds=0.0)

    def _deliver_late_messages(self) -> None:
        """Deliver messages that seemed lost. They may reveal that a second value was chosen."""
        undelivered = [packet for packet in self._cluster.packets.values() if not packet.arrived]
        for packet in self._random.sample(undelivered, min(len(undelivered), LATE_DELIVERIES_MAX)):
            self._cluster.take_step(packet.step)

    # -- partitions and pauses ---------------------------------------------------------------------

    def _schedule_faults(
        self, count: int, kinds: Sequence[FaultKind], inject: Callable[[Fault], None]
    ) -> None:
        rng = self._random
        longest = min(self._seconds, OUTAGE_SECONDS_MAX)
        for number in range(count):
            at = rng.uniform(0, self._seconds)
            kind = rng.choice(kinds)
            fault = random_fault(rng, at=at, kind=kind, outage_seconds_max=longest, number=number)
            self.scheduler.time.call_later(at, partial(inject, fault))

    def _partition(self, fault: Fault) -> None:
        self._set_partition(fault.number, fault.blocked_paths(self._names))
        heal = partial(self._set_partition, fault.number, ())
        self.scheduler.time.call_later(fault.seconds, heal)

    def _set_partition(self, cause: object, pairs: tuple[SenderReceiver, ...]) -> None:
        self._partitions[cause] = pairs
        blocked = {pair: None for pairs in self._partitions.values() for pair in pairs}
        paths = self.scheduler.network.wires  # The one-way network paths between the nodes.
        if blocked != paths.blocked:
            description = describe_partition(list(blocked), self._names)
            self._cluster.record_fault(Event("wires", self.scheduler.time.now, text=description))
        paths.blocked = blocked

    def _pause(self, fault: Fault) -> None:
        name = fault.target(self._names)
        gate = self.scheduler.pause_gates[name]
        if not gate.is_paused:
            gate.is_paused = True
            self._cluster.record_fault(Event("pause", self.scheduler.time.now, name))
            self.scheduler.time.call_later(fault.seconds, partial(self._resume, name))

    def _resume(self, name: str) -> None:
        self._cluster.record_fault(Event("resume", self.scheduler.time.now, name))
        self.scheduler.pause_gates[name].resume()

    # -- crashes -----------------------------------------------------------------------------------

    def _should_crash(self, name: str, chance: float) -> bool:
        if self._crashes_left > 0 and name in self._crashable_nodes and self._happens(chance):
            self._crashes_left -= 1
            return True
        return False

    def _choose_crash_point(self, name: str, outputs: Sequence[Message]) -> int | None:
        """Sometimes let a node crash just before or just after one of its saves."""
        saves = [
            i
            for i, output in enumerate(outputs)
            if (output.dest, output.kind) == (HARNESS_NAME, "save")
        ]
        # A crash does the most harm if a message was sent before the save.
        saves_after_send = [
            i for i in saves if any(output.dest != HARNESS_NAME for output in outputs[:i])
        ]
        if saves_after_send and self._should_crash(name, self._fault_mix.crash_at_save_chance):
            return self._random.choice(saves_after_send)
        if saves and self._should_crash(name, self._fault_mix.crash_at_save_chance / 4):
            return self._random.choice(saves) + self._random.choice((0, 1))
        return None

    def _restart(self, name: str) -> None:
        self._cluster.take_step(ScheduleStep(Action.RESTART, name))
        if self._happens(0.3):
            self._workload.send_request(self.scheduler, name)
