"""The setup of a script: its servers, clients and faults."""

from dataclasses import dataclass, field
from random import Random
from typing import Any, NamedTuple

from composable_paxos import PeerID
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.settings import Settings
from multipaxos.composition import strategy_names, with_quorums
from multipaxos.instruments.bugs import compose_with
from multipaxos.instruments.simulation.clock import draw_rates
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.nemesis.fault_plan import FaultPlan, draw_fault_plan
from multipaxos.instruments.simulation.nemesis.injector import Nemesis
from multipaxos.instruments.simulation.nemesis.schedule import draw_faults
from multipaxos.instruments.simulation.workloads.clients import SimulatedClient
from multipaxos.instruments.simulation.workloads.commands import commands_of
from multipaxos.instruments.simulation.workloads.schedule import draw_requests
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import StateMachine

READS = 0.4
"""The share of reads in what random clients ask for."""

ONLY_IF_NAMED = ("comparison", "heartbeats", "pipelining")
"""
Default strategies that a script gets only by ``with``.

Its servers all run the same program, so their states cannot differ. And it names the messages that
it delivers, so they must not depend on a measured round trip, or on who has answered the master.
"""


class RandomFaults(NamedTuple):
    """Faults at *level*, drawn from the seed, for a duration of *seconds*."""

    level: str
    seconds: float


class RandomClients(NamedTuple):
    """A *number* of clients that together make *rate* requests per second, for *seconds*."""

    number: int
    rate: float
    seconds: float


@dataclass(slots=True, kw_only=True)
class Setup:
    """The settings of a script, with their defaults."""

    servers: tuple[PeerID, ...] = ("A", "B", "C")
    newcomers: tuple[PeerID, ...] = ()
    seed: int = 0
    master: bool = False
    without: tuple[str, ...] = ()
    extra: tuple[str, ...] = ()
    bug: str | None = None
    quorums: tuple[int, int] | None = None
    founded: bool = True
    manual: bool = True
    machine: StateMachine = field(default_factory=Register)
    settings: dict[str, Any] = field(default_factory=dict)
    faults: RandomFaults | None = None
    clients: RandomClients | None = None

    def build(self, *, tolerant: bool) -> SimulatedCluster:
        """Return the cluster; nothing runs yet."""
        about = {"bug": self.bug, "settings": dict(self.settings)}
        return SimulatedCluster(
            (*self.servers, *self.newcomers),
            founders=self.servers,
            seed=self.seed,
            replica_class=self._replica_class(),
            # A script decides itself who hears whom before founding.
            settings=Settings(**{"founding_grace_seconds": 0.0, **self.settings}),
            founded=self.founded,
            machine=self.machine,
            manual=self.manual,
            weather=self._chances().network,
            rates=draw_rates(self.seed, (*self.servers, *self.newcomers), self._clock_error()),
            engine="scenario",
            about={name: value for name, value in about.items() if value},
            tolerant=tolerant or self.bug is not None,
        )

    def start(self, cluster: SimulatedCluster) -> None:
        """Start the servers of *cluster*, the clients, and the faults."""
        cluster.start()
        for client in self._clients(cluster):
            client.start()
        if self.faults is not None:
            schedule = draw_faults(self.seed, self._chances(), self.faults.seconds)
            nemesis = Nemesis(cluster, schedule, clock_error=self._clock_error())
            nemesis.start()
            # Afterwards, servers restart and partitions heal.
            cluster.time.call_at(self.faults.seconds, nemesis.stop)

    def _replica_class(self) -> type[BaseReplicatedValue]:
        strategies = strategy_names(master=self.master, without=self.without, extra=self.extra)
        needless = {*ONLY_IF_NAMED} - {*self.extra}
        composed = compose_with([name for name in strategies if name not in needless], self.bug)
        if self.quorums is None:
            return composed
        promise_size, accept_size = self.quorums
        return with_quorums(composed, promise_size=promise_size, accept_size=accept_size)

    def _chances(self) -> FaultPlan:
        return FaultPlan() if self.faults is None else draw_fault_plan(self.seed, self.faults.level)

    def _clock_error(self) -> float:
        return Settings(**self.settings).clock_rate_error * self._chances().clock_error

    def _clients(self, cluster: SimulatedCluster) -> list[SimulatedClient]:
        asked = self.clients
        if asked is None:
            return []
        commands = commands_of(self.machine, Random(f"{self.seed}/commands"))
        requests = draw_requests(
            self.seed, commands=commands, rate=asked.rate, reads=READS, seconds=asked.seconds
        )
        return [
            SimulatedClient(
                cluster,
                f"random-{number + 1}",
                (request for request in requests if request.draw % asked.number == number),
            )
            for number in range(asked.number)
        ]
