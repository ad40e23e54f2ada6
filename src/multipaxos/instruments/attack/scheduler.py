"""
Schedules deliveries and timers for ``multipaxos attack``.

It serves both modes: real time, and lockstep.
"""

from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from multipaxos.instruments.attack.cluster import Cluster, Packet
from multipaxos.instruments.attack.protocol import PROGRESS, STUCK, Violation
from multipaxos.instruments.attack.steps import Action, ScheduleStep
from multipaxos.instruments.simulation.clock import PauseGate, VirtualTime
from multipaxos.instruments.simulation.network import NetworkModel, SimulatedNetwork

STEPS_MAX = 30_000
"""How many steps the nodes may take in lockstep, once the faults have stopped."""

IN_FLIGHT_MAX = 20_000


class Scheduler:
    """Takes over *cluster* from the time *now*, with its timers set and nothing in flight."""

    def __init__(self, cluster: Cluster, *, model: NetworkModel, seed: str, now: float) -> None:
        self.cluster = cluster
        self.time = VirtualTime()
        cluster.time = self.time
        self.time.now = now
        self.pause_gates = {name: PauseGate() for name in cluster.nodes}
        """For each node, the gate that defers its events while it is paused."""
        self.network = SimulatedNetwork[Packet](
            self.time,
            seed=seed,
            weather=model,  # The network conditions, such as delay and loss.
            deliver=self._arrive,
            postal=self,  # The observer whose dropped() and duplicated() the network calls.
        )
        self._steps_max = len(cluster.steps) + STEPS_MAX
        cluster.on_send = self.send
        cluster.on_timer = self._schedule_timer
        for node in cluster.nodes.values():
            for name, due in node.timers.items():
                self._schedule_timer(node.name, name, due)

    def run(self, seconds: float, until: Callable[[], object] = lambda: False) -> bool:
        """Run for *seconds*, or *until* the condition holds; return whether it does."""
        limit = self.time.now + seconds
        cluster = self.cluster
        while not until():
            if cluster.is_lockstep and len(cluster.steps) > self._steps_max:
                explanation = (
                    f"the servers have taken {STEPS_MAX:,} steps, and still do not finish."
                )
                raise Violation(PROGRESS, explanation)
            if not cluster.advance(limit):
                return bool(until())
        return True

    def send(self, packet: Packet) -> None:
        """Put *packet* on the network."""
        if self.network.in_flight > IN_FLIGHT_MAX:
            explanation = f"the servers flood the network with {IN_FLIGHT_MAX:,} messages at once."
            raise Violation(STUCK, explanation)
        if packet.message.src in self.cluster.nodes:
            self.network.send(packet)
        else:
            # A reply from one of Maelstrom's built-in services, or a client's request that a node
            # passes on. Neither may arrive twice, so use carry(), which never duplicates.
            self.network.carry(packet)

    def dropped(self, envelope: Packet, reason: str) -> None:  # noqa: ARG002 - the network's call
        """Record a loss in real time. In lockstep, a lost message is one that no step delivers."""
        if not self.cluster.is_lockstep:
            self.cluster.take_step(replace(envelope.step, action=Action.LOSE))

    def duplicated(self, envelope: Packet) -> None:
        """Do nothing: a duplicate shows when it arrives."""

    def _arrive(self, packet: Packet) -> bool:
        self.pause_gates[packet.receiver].run(partial(self._deliver, packet))
        return True

    def _deliver(self, packet: Packet) -> None:
        # REPEAT permits a duplicate. The cluster records a first arrival as DELIVER.
        self.cluster.take_step(replace(packet.step, action=Action.REPEAT))

    def _schedule_timer(self, node: str, name: str, due: float) -> None:
        def fire() -> None:
            if self.cluster.nodes[node].timers.get(name) == due:
                self.cluster.take_step(ScheduleStep(Action.TIMER, node, name))

        self.time.call_at(due, partial(self.pause_gates[node].run_timer, fire))
