"""Simulates an operator who restarts servers while Redis clients work."""

from collections.abc import Mapping, Sequence
from functools import partial

from composable_paxos import PeerID
from multipaxos.composition import strategy_names
from multipaxos.instruments.simulation.nemesis.injector import Nemesis
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.redis.node import SimulatedClientPort

DOWN_SECONDS = 0.02
"""How long a server is down for its restart."""
RESTART_INTERVAL_SECONDS = 0.1
"""The time from the restart of one server to that of the next."""


class RollingRestarts:
    """Stops servers gracefully, as SIGTERM does, and starts them again."""

    def __init__(
        self, plan: RunPlan, nemesis: Nemesis, ports: Mapping[PeerID, SimulatedClientPort]
    ) -> None:
        """Restarts begin only until *nemesis* has stopped."""
        self._plan = plan
        self._nemesis = nemesis
        self._ports = ports
        self._cluster = nemesis.cluster
        self._has_master = plan.master

    def toggle_master_election(self) -> None:
        """
        Switch master election on or off, and restart all servers in turn to apply the change.

        This imitates an operator who toggles the setting ``elect_master``.
        """
        plan = self._plan
        self._has_master = not self._has_master
        # ``equipment`` holds the strategies that servers start with, and their settings, which
        # ``swarm`` varies at random (swarm testing).
        strategies = strategy_names(master=self._has_master, without=plan.without, extra=plan.extra)
        self._cluster.equipment = plan.swarm.replica_specs(
            strategies, plan.sized_settings, bug=None, from_old_release=False
        )
        self.restart(self._cluster.uids)

    def restart(self, uids: Sequence[PeerID]) -> None:
        """Restart *uids*, one after the other."""
        cluster = self._cluster
        if not uids or self._nemesis.stopped:
            return
        cluster.time.call_later(RESTART_INTERVAL_SECONDS, partial(self.restart, uids[1:]))
        port = self._ports[uids[0]]
        node = port.node
        if node is not None and port.is_listening:
            self._nemesis.log_fault(f"restart of {uids[0]}, with elect_master = {self._has_master}")
            port.is_listening = False
            # The gate defers the call while the server is paused.
            node.gate.run(partial(node.drain, partial(self._stop, port)))

    def _stop(self, port: SimulatedClientPort) -> None:
        if port.node is not None:
            port.node.stop()
            self._cluster.stop(port.name)
            self._cluster.time.call_later(DOWN_SECONDS, partial(self._start, port.name))

    def _start(self, uid: PeerID) -> None:
        if uid not in self._nemesis.failed_servers:
            self._cluster.start(uid)
