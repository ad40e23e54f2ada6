"""
Injects the faults of one run, by a tactic: which faults it uses, and how often.

A mistake in Paxos shows when rounds overlap and each reaches only some of the servers. Faults that
are all drawn independently mostly get in each other's way, so each run follows one tactic.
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
"""A straggler is drawn from this many of the latest messages to a node."""

LATE_DELIVERIES_MAX = 100
MINORITY_DOWN_CHANCE = 0.25
DEFAULT_NETWORK = NetworkModel(delay_seconds_min=0.001, delay_seconds_max=0.01)


@dataclass(frozen=True, slots=True, kw_only=True)
class FaultMix:
    """
    How a run is disturbed. All chances are per event of a node.

    *partitions* and *pauses* say how many of each occur, at random times. With a *bridge*, two
    sides can only reach one node in the middle, and only that one crashes.

    A broadcast may be *partial_broadcast_chance*: it is held for up to *hold_seconds*, and then reaches at most a bare
    majority. A node may be *isolation_chance* when it reports a result, or get a *duplicate_chance*, a copy of an
    old message. It may *crash_chance* after an event, or be *crash_at_save_chance* off at a save, for up to *down_seconds*.
    """

    network: NetworkModel = DEFAULT_NETWORK
    partitions: int = 0
    pauses: int = 0
    bridge: bool = False
    partial_broadcast_chance: float = 0.0
    hold_seconds: float = 0.0
    isolation_chance: float = 0.0
    duplicate_chance: float = 0.0
    crash_chance: float = 0.0
    crash_at_save_chance: float = 0.0
    down_seconds: float = 0.0

    def restricted_to(self, faults: tuple[str, ...]) -> "FaultMix":
        """Return this tactic without the kinds of fault that are not among *faults*."""
        fault_mix, network = self, self.network
        if "delay" not in faults:
            network = replace(DEFAULT_NETWORK, loss=network.loss, duplication=network.duplication)
            fault_mix = replace(fault_mix, partial_broadcast_chance=0.0)
        if "loss" not in faults:
            network = replace(network, loss=0.0)
        if "duplicates" not in faults:
            network, fault_mix = (
                replace(network, duplication=0.0),
                replace(fault_mix, duplicate_chance=0.0),
            )
        if "partitions" not in faults:
            fault_mix = replace(fault_mix, partitions=0, bridge=False, isolation_chance=0.0)
        if "pauses" not in faults:
            fault_mix = replace(fault_mix, pauses=0)
        if "crashes" not in faults:
            fault_mix = replace(fault_mix, crash_chance=0.0, crash_at_save_chance=0.0)
        return replace(fault_mix, network=network)


def choose_fault_mix(source: RandomSource, seconds: float) -> FaultMix:
    """Draw the tactic for a run whose clients ask for *seconds*."""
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
    network = replace(
        DEFAULT_NETWORK,
        law=distribution,
        delay_seconds_max=0.5
        if distribution is DelayLaw.HEAVY_TAIL
        else DEFAULT_NETWORK.delay_seconds_max,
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
    """Two quorums meet in a single node, so everything depends on what that one remembers."""
    return FaultMix(
        network=replace(
            DEFAULT_NETWORK, detour=1.0, detour_seconds_max=source.choice("hold", (0.03, 0.1))
        ),
        bridge=True,
        duplicate_chance=source.choice("straggler", (0.0, 0.3)),
    )


class Nemesis:
    """Disturbs *cluster* for about *seconds*, by a *fault_mix*. It lets the *workload* ask, too."""

    def __init__(
        self, cluster: Cluster, workload: Workload, seconds: float, fault_mix: FaultMix
    ) -> None:
        source = RandomSource(cluster.setup.seed).child("faults")
        self.are_clients_paused = False
        """While this is true, the clients make no requests of their own."""
        self._fault_mix = fault_mix = fault_mix.restricted_to(cluster.setup.faults)
        self._cluster = cluster
        self._names = self._crashable_nodes = cluster.setup.names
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
            cluster.after_event, cluster.choose_crash_point = (
                self._after_event,
                self._choose_crash_point,
            )
        self._schedule_faults(fault_mix.partitions, PARTITION_FAULTS, self._partition)
        self._schedule_faults(fault_mix.pauses, (FaultKind.PAUSE,), self._pause)
        if fault_mix.bridge:
            middle, *others = self._random.sample(self._names, len(self._names))
            self._crashable_nodes = (middle,)
            self._set_partition("bridge", paths_between(others[::2], others[1::2]))

    def send_client_request(self) -> None:
        """Let a client ask any node."""
        if not self.are_clients_paused:
            self._workload.send_request(self.scheduler)

    def stop(self) -> None:
        """End all faults. In some runs, a minority of the nodes is down from now on."""
        cluster, faults = self._cluster, self._cluster.setup.faults
        cluster.on_send, cluster.after_event = lambda _: None, lambda *_: None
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
            for name in self._random.sample(self._names, (len(self._names) - 1) // 2):
                cluster.take_step(ScheduleStep(Action.CRASH, name))

    def _happens(self, chance: float) -> bool:
        return chance > 0 and self._random.random() < chance

    def _after_event(self, name: str, outputs: Sequence[Message]) -> None:
        """Send what the node *name* has just printed, and perhaps strike while that matters."""
        fault_mix = self._fault_mix
        if self._happens(fault_mix.isolation_chance) and any(map(self._is_result, outputs)):
            self._set_partition(
                "isolated", paths_between([name], [n for n in self._names if n != name])
            )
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
        return (
            output.kind == "decided"
            if output.dest == HARNESS_NAME
            else output.dest not in self._names
        )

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
        """Let *broadcast* reach a bare majority or fewer. The rest are leftovers."""
        majority = len(self._names) // 2 + 1
        count = self._random.choice((1, majority, majority, majority))
        chosen = self._random.sample(self._names, count)
        held_seconds = skew_toward_zero(self._random.random(), self._fault_mix.hold_seconds)
        for packet in broadcast:
            if packet.receiver in chosen:
                self.scheduler.time.call_later(held_seconds, partial(self.scheduler.send, packet))

    def _send_delayed_duplicates(self, name: str) -> None:
        """Repeat an old message to *name*. A timer often begins a new round: then repeat many."""
        latest, steps = self._sent[name][-DUPLICATE_CANDIDATES_MAX:], self._cluster.steps
        count = len(latest) if steps and steps[-1].action is Action.TIMER else min(1, len(latest))
        for packet in self._random.sample(latest, count):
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
        rng, longest = self._random, min(self._seconds, OUTAGE_SECONDS_MAX)
        for number in range(count):
            at, kind = rng.uniform(0, self._seconds), rng.choice(kinds)
            fault = random_fault(rng, at=at, kind=kind, outage_seconds_max=longest, number=number)
            self.scheduler.time.call_later(at, partial(inject, fault))

    def _partition(self, fault: Fault) -> None:
        self._set_partition(fault.number, fault.blocked_paths(self._names))
        self.scheduler.time.call_later(
            fault.seconds, partial(self._set_partition, fault.number, ())
        )

    def _set_partition(self, cause: object, pairs: tuple[SenderReceiver, ...]) -> None:
        self._partitions[cause] = pairs
        blocked = {pair: None for pairs in self._partitions.values() for pair in pairs}
        paths = self.scheduler.network.wires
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
        should_crash = (
            self._crashes_left > 0 and name in self._crashable_nodes and self._happens(chance)
        )
        self._crashes_left -= should_crash
        return should_crash

    def _choose_crash_point(self, name: str, outputs: Sequence[Message]) -> int | None:
        """Sometimes let a node crash just before or just after one of its saves."""
        saves = [
            i
            for i, output in enumerate(outputs)
            if (output.dest, output.kind) == (HARNESS_NAME, "save")
        ]
        # A crash does the most harm where something has left before the save.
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
