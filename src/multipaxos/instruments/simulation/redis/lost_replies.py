"""Injects faults after simulated servers commit a request, before our Redis proxy has the reply."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from random import Random

from composable_paxos import PeerID
from multipaxos.chain.effects import Answer
from multipaxos.chain.proxy_sessions import PROXY_CLIENT_PREFIX
from multipaxos.instruments.simulation.clock import PauseGate
from multipaxos.instruments.simulation.nemesis.fault_plan import FaultKind
from multipaxos.instruments.simulation.nemesis.injector import Nemesis
from multipaxos.instruments.simulation.nemesis.schedule import random_fault
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.instruments.simulation.redis.proxy import SimulatedProxy
from multipaxos.machines.commands.waits import BLOCKING_COMMANDS
from multipaxos.machines.state_machine import Command, Failure

OUTAGES_SECONDS = (0.06, 0.4, 0.4, 1.5)
"""
The possible durations of a fault, in seconds.

Only the longest of them is long enough to make a proxy switch to another server.
"""
POP_FAULT_PROBABILITY = 0.5
"""
The probability of a fault when the reply gives a blocking command the data that it waited for.
"""
FAULT_KINDS = ("reset", "mute", "cut", "isolate", "proxy", FaultKind.CRASH, FaultKind.PAUSE)
"""
The kinds of fault. A FaultKind affects a server, and a string affects a proxy or its network.

"reset" breaks a connection, "mute" stalls its replies, and "cut" stalls both of its directions.
"isolate" disconnects all proxies, and "proxy" pauses one proxy.
"""
POP_FAULT_KINDS = (*FAULT_KINDS, *["isolate"] * len(FAULT_KINDS))
"""
The kinds of fault that may hit the reply to a blocking pop.

More than half of the entries are "isolate", which cuts the proxies off from all servers. A proxy
gives up on a pop only if it can reach no server at all. It must then put the popped element back,
and "isolate" is meant to test that.
"""


class LostReplyInjector:
    """Observes the answers of servers to proxies, and keeps some of them from arriving."""

    def __init__(self, plan: RunPlan, nemesis: Nemesis, proxies: Sequence[SimulatedProxy]) -> None:
        self._nemesis = nemesis
        self._cluster = nemesis.cluster
        self._proxies = proxies
        self._probability = plan.fault_plan().lost_reply_probability
        self._faults_end = plan.seconds
        self._seed = plan.seed
        self._answer_counts = Counter[Command]()

    def answered(self, answer: Answer) -> None:
        """If *answer* is for a proxy, decide at random whether a fault delays or loses it."""
        # own_calls has the requests that servers and proxies have created.
        call = self._cluster.own_calls.get(answer.request_id)
        is_for_proxy = answer.request_id.client.startswith(PROXY_CLIENT_PREFIX)
        if not (self._probability and call and is_for_proxy) or self._nemesis.stopped:
            return
        # Seed the random choice from this command alone, so that it stays the same when other
        # commands are removed to shrink a failing run.
        self._answer_counts[call.command] += 1
        answer_count = self._answer_counts[call.command]
        rng = Random(f"{self._seed}/lost replies/{call.command!a}/{answer_count}")
        result = getattr(answer.outcome, "result", None)
        is_blocking = call.command[0] in BLOCKING_COMMANDS
        has_popped = is_blocking and result and not isinstance(result, Failure)
        probability = POP_FAULT_PROBABILITY if has_popped else self._probability
        kinds = POP_FAULT_KINDS if has_popped else FAULT_KINDS
        if rng.random() < probability:
            answering_server = self._cluster.acting
            self._inject(answering_server, rng.choice(kinds), rng)

    def _inject(self, uid: PeerID, kind: str | FaultKind, rng: Random) -> None:
        """
        Inject a fault of this *kind* while the server *uid* is about to send a reply.

        Some kinds of fault hit a single proxy. That proxy is picked at random, so it need not be
        the one that the reply is for.
        """
        proxy = rng.choice(self._proxies)
        path = proxy.paths[uid]  # The simulated network path to that server.
        seconds = rng.choice(OUTAGES_SECONDS)
        if not isinstance(kind, FaultKind):
            self._nemesis.log_fault(f"{kind}, between {proxy.name} and {uid}, for {seconds:.3f} s")
        match kind:
            case "reset":
                path.reset()
            case "mute":
                self._pause_for(seconds, path.reply_gate)
            case "cut":
                self._pause_for(seconds, path.reply_gate, path.request_gate)
            case "isolate":
                all_paths = [path for proxy in self._proxies for path in proxy.paths.values()]
                for isolated_path in all_paths:
                    isolated_path.reset()
                    self._pause_for(seconds, isolated_path.reply_gate)
            case "proxy":
                self._pause_for(seconds, proxy.gate)
            case FaultKind():
                self._inject_server_fault(uid, kind, seconds, rng)

    def _inject_server_fault(
        self, uid: PeerID, kind: FaultKind, seconds: float, rng: Random
    ) -> None:
        """
        Crash or pause the server *uid* as soon as it has handled its current event.

        The server may send replies to proxies while it handles that event. If it crashes, those
        replies are lost. If it pauses, they arrive late.
        """
        for proxy in self._proxies:
            if kind is FaultKind.CRASH:
                proxy.paths[uid].reset()
            else:
                self._pause_for(seconds, proxy.paths[uid].reply_gate)
        fault = random_fault(rng, at=0.0, kind=kind, outage_seconds_max=seconds)
        target_index = self._cluster.uids.index(uid)
        fault = replace(fault, selector=target_index, seconds=seconds)
        self._cluster.time.call_later(0.0, lambda: self._nemesis.inject(fault))

    def _pause_for(self, seconds: float, *gates: PauseGate) -> None:
        time = self._cluster.time
        for gate in gates:
            gate.is_paused = True
            time.call_at(min(time.now + seconds, self._faults_end), gate.resume)
