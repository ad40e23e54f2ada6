"""Faults that strike after the servers have committed a request, but before a proxy has a reply."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from random import Random

from composable_paxos import PeerID
from multipaxos.chain.effects import Answer
from multipaxos.chain.proxy_sessions import OF_PROXY
from multipaxos.instruments.simulation.clock import Gate
from multipaxos.instruments.simulation.nemesis.fault_plan import FaultKind
from multipaxos.instruments.simulation.nemesis.injector import Nemesis
from multipaxos.instruments.simulation.nemesis.schedule import draw_fault
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.redis.proxy import SimulatedProxy
from multipaxos.machines.commands.waits import BLOCKING
from multipaxos.machines.state_machine import Command, Failure

OUTAGES = (0.06, 0.4, 0.4, 1.5)
"""
The possible durations of a fault, in seconds.

Only the longest of them is long enough to make a proxy switch to another server.
"""
POPS_STRUCK = 0.5
"""
The probability of a fault when the reply gives a blocking command the data that it waited for.
"""
KINDS = ("reset", "mute", "cut", "isolate", "proxy", FaultKind.CRASH, FaultKind.PAUSE)
"""The kinds of fault. Those given as strings hit a proxy or its network; the rest hit a server."""
KINDS_FOR_POPS = (*KINDS, *["isolate"] * len(KINDS))
"""
The kinds of fault that may hit the reply to a blocking pop.

More than half of the entries are "isolate", which cuts the proxies off from all servers. A proxy
gives up on a pop only if it can reach no server at all. It must then put the popped element back,
and "isolate" is meant to test that.
"""


class LostReplies:
    """Observes the answers of servers to proxies, and keeps some of them from arriving."""

    def __init__(self, plan: RunPlan, nemesis: Nemesis, proxies: Sequence[SimulatedProxy]) -> None:
        """Inject faults through the fault injector *nemesis*, during the fault phase of *plan*."""
        self._nemesis, self._cluster, self._proxies = nemesis, nemesis.cluster, proxies
        self._share, self._faults_end = plan.fault_plan().lost_replies, plan.seconds
        self._seed, self._answers = plan.seed, Counter[Command]()

    def answered(self, answer: Answer) -> None:
        """If *answer* is for a proxy, decide at random whether a fault delays or loses it."""
        call = self._cluster.own_calls.get(answer.request_id)
        is_for_proxy = answer.request_id.client.startswith(OF_PROXY)
        if not (self._share and call and is_for_proxy) or self._nemesis.stopped:
            return
        # Seed the random choice from this command alone, so that it stays the same when other
        # commands are removed to shrink a failing run.
        self._answers[call.command] += 1
        rng = Random(f"{self._seed}/lost replies/{call.command!a}/{self._answers[call.command]}")
        result = getattr(answer.outcome, "result", None)
        has_popped = call.command[0] in BLOCKING and result and not isinstance(result, Failure)
        share, kinds = (POPS_STRUCK, KINDS_FOR_POPS) if has_popped else (self._share, KINDS)
        if rng.random() < share:
            self._strike(self._cluster.acting, rng.choice(kinds), rng)

    def _strike(self, uid: PeerID, kind: str | FaultKind, rng: Random) -> None:
        """
        Inject a fault of this *kind* while the server *uid* is about to send a reply.

        Some kinds of fault hit a single proxy. That proxy is picked at random, so it need not be
        the one that the reply is for.
        """
        proxy = rng.choice(self._proxies)
        path, seconds = proxy.paths[uid], rng.choice(OUTAGES)
        if not isinstance(kind, FaultKind):
            self._nemesis.note(f"{kind}, between {proxy.name} and {uid}, for {seconds:.3f} s")
        match kind:
            case "reset":
                path.reset()
            case "mute":
                self._hold(seconds, path.replies)
            case "cut":
                self._hold(seconds, path.replies, path.requests)
            case "isolate":
                for each in [path for one in self._proxies for path in one.paths.values()]:
                    each.reset()
                    self._hold(seconds, each.replies)
            case "proxy":
                self._hold(seconds, proxy.gate)
            case FaultKind():
                self._strike_server(uid, kind, seconds, rng)

    def _strike_server(self, uid: PeerID, kind: FaultKind, seconds: float, rng: Random) -> None:
        """
        Crash or pause the server *uid* as soon as it has handled its current event.

        The server may send replies to proxies while it handles that event. If it crashes, those
        replies are lost. If it pauses, they arrive late.
        """
        for proxy in self._proxies:
            if kind is FaultKind.CRASH:
                proxy.paths[uid].reset()
            else:
                self._hold(seconds, proxy.paths[uid].replies)
        fault = draw_fault(rng, at=0.0, kind=kind, outage_seconds_max=seconds)
        fault = replace(fault, draw=self._cluster.uids.index(uid), seconds=seconds)
        self._cluster.time.call_later(0.0, lambda: self._nemesis.strike(fault))

    def _hold(self, seconds: float, *gates: Gate) -> None:
        time = self._cluster.time
        for gate in gates:
            gate.closed = True
            time.call_at(min(time.now + seconds, self._faults_end), gate.open)
