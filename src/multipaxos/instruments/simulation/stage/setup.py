"""Builds and starts the simulated cluster of a scenario script: its servers, clients and faults."""

from dataclasses import dataclass, field, replace
from typing import Any

from composable_paxos import PeerID
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.settings import Settings
from multipaxos.composition import strategy_names, with_quorums
from multipaxos.instruments.bugs import compose_with
from multipaxos.instruments.simulation.clock import random_clock_rates
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.nemesis.injector import Nemesis
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.workloads.clients import SimulatedClient
from multipaxos.instruments.simulation.workloads.schedule import split_by_client
from multipaxos.machines import find_machine
from multipaxos.machines.register import Register

NO_FAULTS = RunPlan(seed=0, faults="calm")

OPT_IN_STRATEGIES = ("comparison", "heartbeats", "pipelining")
"""
The strategies that are left out of a scripted cluster unless the script names them in a ``with``
command. Real servers have them by default.

"comparison" compares the servers' states, which is needless when all run the same program. With
"heartbeats" and "pipelining", the messages that servers send depend on measured round-trip times
or on which servers have answered the master. A script needs predictable messages, because it names
each message that it delivers.
"""

SCRIPT_DEFAULTS: dict[str, Any] = {
    # A server with an empty disk normally listens for an existing cluster before it creates one.
    # Here the script itself decides which servers reach each other.
    "founding_grace_seconds": 0.0,
    # The scenarios teach leases, with round numbers. Saved scripts rely on both of these.
    "lease_reads": True,
    "clock_rate_error": 0.01,
}
"""The settings in which a scripted cluster differs from the service's defaults."""


@dataclass(slots=True, kw_only=True)
class Setup:
    """
    The settings of a script, with their defaults.

    The field ``faults`` describes the random faults to inject, and ``clients`` describes the
    clients that send random requests. Both are RunPlan objects. Their own seeds are ignored in
    favour of the field ``seed``.
    """

    servers: tuple[PeerID, ...] = ("A", "B", "C")
    newcomers: tuple[PeerID, ...] = ()
    """Spare servers that run, but are not members yet."""
    seed: int = 0
    master: bool = False
    """Whether the servers elect a master."""
    without: tuple[str, ...] = ()
    """The default strategies to leave out."""
    extra: tuple[str, ...] = ()
    """The strategies to add."""
    bug: str | None = None
    """The name of a deliberate bug to inject."""
    quorums: tuple[int, int] | None = None
    """The sizes of the phase 1 and phase 2 quorums."""
    founded: bool = True
    """Whether the cluster starts out bootstrapped, rather than with empty disks."""
    manual: bool = True
    """Whether messages are held until the script delivers them."""
    state: str | None = None
    """The name of the state machine."""
    settings: dict[str, Any] = field(default_factory=dict)
    faults: RunPlan | None = None
    clients: RunPlan | None = None

    def build(self, *, tolerant: bool) -> SimulatedCluster:
        """Return the cluster, unstarted. If *tolerant*, it continues after invariant violations."""
        metadata = {"bug": self.bug, "settings": dict(self.settings)}
        uids = (*self.servers, *self.newcomers)
        faults = self._plan(self.faults or NO_FAULTS)
        network_model = faults.fault_plan().network
        return SimulatedCluster(
            uids,
            founders=self.servers,
            seed=self.seed,
            replica_class=self._replica_class(),
            settings=self._settings(),
            founded=self.founded,
            machine=find_machine(self.state) if self.state else None,
            manual=self.manual,
            weather=network_model,
            rates=random_clock_rates(self.seed, uids, faults.clock_error),
            # These two describe the run in the trace's header.
            engine="scenario",
            about={name: value for name, value in metadata.items() if value},
            tolerant=tolerant or self.bug is not None,
        )

    def start(self, cluster: SimulatedCluster) -> None:
        """Start the servers of *cluster*, the clients, and the faults."""
        cluster.start()
        if self.clients is not None:
            machine_name = self.state or Register.kind
            plan = replace(self._plan(self.clients), state=machine_name)
            requests_by_client = split_by_client(plan.request_schedule(), plan.clients)
            for number, requests in enumerate(requests_by_client, 1):
                SimulatedClient(cluster, f"random-{number}", requests).start()
        if self.faults is not None:
            plan = self._plan(self.faults)
            nemesis = Nemesis(cluster, plan.fault_schedule(), clock_error=plan.clock_error)
            nemesis.start()
            # When the time for faults is over, restart the servers and heal the partitions.
            cluster.time.call_at(plan.seconds, nemesis.stop)

    def _replica_class(self) -> type[BaseReplicatedValue]:
        strategies = strategy_names(master=self.master, without=self.without, extra=self.extra)
        excluded = {*OPT_IN_STRATEGIES} - {*self.extra}
        composed = compose_with([name for name in strategies if name not in excluded], self.bug)
        if self.quorums is None:
            return composed
        promise_size, accept_size = self.quorums
        return with_quorums(composed, promise_size=promise_size, accept_size=accept_size)

    def _plan(self, template: RunPlan) -> RunPlan:
        return replace(template, seed=self.seed, settings=self._settings())

    def _settings(self) -> Settings:
        return Settings(**{**SCRIPT_DEFAULTS, **self.settings})
