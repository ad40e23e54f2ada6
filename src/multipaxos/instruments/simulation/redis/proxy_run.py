"""Redis clients behind proxies, and the faults that come between a decision and its reply."""

from collections.abc import Callable, Collection
from dataclasses import replace
from random import Random
from typing import Any

from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.chain.effects import Answer
from multipaxos.chain.links import RequestID
from multipaxos.chain.proxy_sessions import OF_PROXY
from multipaxos.instruments.invariants.names import NO_SILENT_WAIT
from multipaxos.instruments.invariants.proxy import ProxyCheck
from multipaxos.instruments.simulation.clock import Gate
from multipaxos.instruments.simulation.cluster import SimulatedServer
from multipaxos.instruments.simulation.nemesis.fault_plan import FaultKind
from multipaxos.instruments.simulation.nemesis.injector import Nemesis
from multipaxos.instruments.simulation.nemesis.schedule import draw_fault
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.redis.connections import Endpoint
from multipaxos.instruments.simulation.redis.proxy import SimulatedProxy
from multipaxos.instruments.simulation.redis.run import SERVED_SECONDS_MAX, RedisRun
from multipaxos.instruments.simulation.workloads.proxy import (
    COUNTERS,
    last_write,
    transaction_after,
)
from multipaxos.instruments.simulation.workloads.script_clients import SimulatedThreads
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.redis.commands import resp
from multipaxos.runtime.redis.scripting.runs import Run

PROXIES = ("proxy-1", "proxy-2")
OUTAGES = (0.06, 0.6, 1.5)
"""For how many seconds a reply is held up. Only the longest makes a proxy leave its server."""


class ProxyRun(RedisRun):
    """All clients use the *proxies*. Their timeout outlasts the faults, so no call may fail."""

    def __init__(
        self,
        plan: RunPlan,
        nemesis: Nemesis,
        *,
        in_server: Callable[[Any], None] | None,
        in_proxy: Callable[[Any], None] | None,
    ) -> None:
        """Start the proxies. *in_server* plants a bug in a node, and *in_proxy* in an account."""
        super().__init__(nemesis.cluster, plan.request_schedule(), in_server)
        self._nemesis, self._faults_end = nemesis, plan.seconds
        self._lost_replies = plan.fault_plan().lost_replies
        self._faults = Random(f"{plan.seed}/lost replies")
        time, timeout_seconds = self._cluster.time, plan.seconds + SERVED_SECONDS_MAX
        self.proxies = [
            SimulatedProxy(name, time, self._ports.values(), self._rng, timeout_seconds)
            for name in PROXIES
        ]
        if in_proxy is not None:
            for proxy in self.proxies:
                in_proxy(proxy.account)
        self.endpoints = [*self.proxies]
        self.check = ProxyCheck(self._cluster.invariants.applied, lambda: time.now)
        self._feast = last_write

    @override
    def process_began(self, server: SimulatedServer) -> None:
        """Also let the process run scripts. It begins without their sources."""
        super().process_began(server)
        node: Any = self._ports[server.uid].node
        assert server.requests is not None
        node.port.scripts = SimulatedThreads(server.requests, _call_arguments)

    @override
    def answered(self, answer: Answer) -> None:
        """Sometimes keep *answer* from its proxy."""
        is_exposed = answer.request_id.client.startswith(OF_PROXY) and not self._nemesis.stopped
        if is_exposed and self._faults.random() < self._lost_replies:
            self._strike(self._cluster.acting)

    @override
    def finish(self, gone: Collection[PeerID]) -> None:
        """Also read the counters, which shows an increment that nobody has asked for."""
        super().finish(gone)
        for counter in COUNTERS:
            self._call(self.proxies[0], ("GET", counter))
        self._await(NO_SILENT_WAIT, self.check.silent_wait)

    def _strike(self, uid: PeerID) -> None:
        rng, cluster = self._faults, self._cluster
        proxy, seconds = rng.choice(self.proxies), rng.choice(OUTAGES)
        route, routes = proxy.routes[uid], [each.routes[uid] for each in self.proxies]
        match rng.choice(("reset", "mute", "cut", "proxy", FaultKind.CRASH, FaultKind.PAUSE)):
            case "reset":
                route.reset()
            case "mute":
                self._hold(seconds, route.replies)
            case "cut":
                self._hold(seconds, route.replies, route.requests)
            case "proxy":
                self._hold(seconds, proxy.gate)
            case FaultKind() as kind:
                for route in routes:
                    if kind is FaultKind.CRASH:
                        route.reset()
                    else:
                        self._hold(seconds, route.replies)
                fault = draw_fault(rng, at=0.0, kind=kind, outage_seconds_max=seconds)
                fault = replace(fault, draw=cluster.uids.index(uid), seconds=seconds)
                cluster.time.call_later(0.0, lambda: self._nemesis.strike(fault))

    def _hold(self, seconds: float, *gates: Gate) -> None:
        time = self._cluster.time
        for gate in gates:
            gate.closed = True
            time.call_at(min(time.now + seconds, self._faults_end), gate.open)

    @override
    def _go_on(self, endpoint: Endpoint, command: Command, reply: object, patience: float) -> None:
        # The client that has just become idle is the next to be used, so it keeps its WATCH.
        if transaction := transaction_after(command, reply):
            self._call(endpoint, transaction)
        else:
            super()._go_on(endpoint, command, reply, patience)

    @override
    def _serving(self, gone: Collection[PeerID]) -> list[Endpoint]:
        return self.endpoints

    @override
    def _may_lose(self, gone: Collection[PeerID], pop: RequestID) -> bool:
        return False


def _call_arguments(run: Run) -> list[bytes]:
    """Do what the clients' one script does."""
    steps: Any = run.task.steps
    commands = [(*map(bytes.decode, step.arguments),) for step in steps]
    return [resp.Encoding(run.task.resp).result(run.workspace.apply(one)) for one in commands]
