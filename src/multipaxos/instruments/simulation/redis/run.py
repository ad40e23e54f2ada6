"""The Redis clients of a random run: where they connect, and what must hold once the faults end."""

from collections import Counter
from collections.abc import Callable, Collection, Iterable
from functools import partial
from math import inf
from random import Random
from typing import Any

from composable_paxos import PeerID
from multipaxos.chain.effects import Answer
from multipaxos.chain.links import RequestID, Unknown
from multipaxos.chain.messages import Envelope
from multipaxos.instruments.invariants.groups import GroupCheck
from multipaxos.instruments.invariants.names import NO_SILENT_WAIT, ONE_TAKER, PROGRESS
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.invariants.waiting import WaitingCheck
from multipaxos.instruments.simulation.cluster import SimulatedCluster, SimulatedServer
from multipaxos.instruments.simulation.redis.clients import RedisClient
from multipaxos.instruments.simulation.redis.connections import DISTANCES, Endpoint
from multipaxos.instruments.simulation.redis.port import ServersPort, SimulatedNode
from multipaxos.instruments.simulation.workloads.groups import last_entries, sequel
from multipaxos.instruments.simulation.workloads.schedule import Request
from multipaxos.instruments.simulation.workloads.waiting import LAST_WAITS, feast
from multipaxos.machines.state_machine import Command

SILENCE_SECONDS_MAX = 8.0
"""A server that is cut off sends its clients away after 5 s, once it has noticed."""
RETRY_SECONDS, LOOK_SECONDS = 0.5, 0.05
SERVED_SECONDS_MAX = 60.0


class RedisRun:
    """
    Gives each server of *cluster* a port, and has Redis clients make *requests* at the *endpoints*.

    *plant* puts a bug into each process's node. State: the clients that are idle, by endpoint; how
    the calls have *ended*; and the requests whose outcome a server was told is unknown.
    """

    def __init__(
        self,
        cluster: SimulatedCluster,
        requests: Iterable[Request],
        plant: Callable[[Any], None] | None = None,
        *,
        has_group: bool = False,
    ) -> None:
        """Nothing happens before :meth:`start`. If it *has_group*, its clients use a stream."""
        self._cluster, self._requests, self._plant = cluster, requests, plant
        self._ports = {uid: ServersPort(uid) for uid in cluster.uids}
        self.endpoints: list[Endpoint] = [*self._ports.values()]
        self.check = (GroupCheck if has_group else WaitingCheck)(cluster.invariants.applied)
        self._feast = last_entries if has_group else feast
        self.ended = Counter[str]()
        self._idle: dict[Endpoint, list[RedisClient]] = {}
        self._rng = Random(f"{cluster.seed}/redis")
        self._clients = 0
        self._unknown: set[RequestID] = set()
        cluster.watch(self)

    # -- what the servers do -----------------------------------------------------------------------

    def process_began(self, server: SimulatedServer) -> None:
        """Open the port of a new process."""
        node = self._ports[server.uid].node = SimulatedNode(server, self._cluster.seed)
        if self._plant is not None:
            self._plant(node)

    def process_ended(self, server: SimulatedServer) -> None:
        """Close its port."""
        self._ports[server.uid].close()

    def delivered(self, envelope: Envelope) -> None:
        """Show *envelope* to its receiver's node."""
        if node := self._ports[envelope.receiver].node:
            node.hear(envelope)

    def answered(self, answer: Answer) -> None:
        """Note a result that the chain has forgotten."""
        if isinstance(answer.outcome, Unknown):
            self._unknown.add(answer.request_id)

    # -- what the clients do -----------------------------------------------------------------------

    def start(self) -> None:
        """Plan the calls."""
        for request in self._requests:
            endpoint = self.endpoints[request.server_draw % len(self.endpoints)]
            call: Any = partial(self._call, endpoint, request.command, request.patience_seconds)
            self._cluster.time.call_at(request.at, call)

    def _call(
        self, endpoint: Endpoint, command: Command, patience_seconds: float = inf
    ) -> list[object]:
        """Send *command*, and leave after *patience_seconds*. The reply goes into the result."""
        client, replies = self._client_of(endpoint), list[object]()
        stays = command[0].endswith("SUBSCRIBE")

        def ended(reply: object) -> None:
            replies.append(reply)
            self.ended[_end_of(reply)] += 1
            if not stays:
                self._idle.setdefault(endpoint, []).append(client)
            self._go_on(endpoint, command, reply, patience_seconds)

        def leave() -> None:
            if stays or not replies:
                client.close()

        client.call(command, ended)
        if patience_seconds < inf:
            self._cluster.time.call_later(patience_seconds, leave)
        return replies

    def _go_on(self, endpoint: Endpoint, command: Command, reply: object, patience: float) -> None:  # noqa: ARG002
        """Make the call that follows from *reply*, if there is one."""
        if following := sequel(command, reply, self._rng):
            self._call(self._rng.choice(self.endpoints), following, patience)

    def _client_of(self, endpoint: Endpoint) -> RedisClient:
        idle = self._idle.get(endpoint, [])
        while idle:
            if (client := idle.pop()).is_connected:
                return client
        self._clients += 1
        name, seconds = f"client-{self._clients}", self._rng.choice(DISTANCES)
        return RedisClient(name, endpoint, self._cluster.time, self.check, seconds)

    # -- the end -----------------------------------------------------------------------------------

    def finish(self, gone: Collection[PeerID]) -> None:
        """
        I15, I17: all clients get what is there for them, or are sent away; and nothing is lost.

        The faults have ended, except for the servers that are *gone*. Each endpoint gets new
        clients, before it can have noticed that. A push would wake a waiter that was overlooked, so
        the check is made both before and after the last one.
        """
        for endpoint in self.endpoints:
            for command in LAST_WAITS:
                self._call(endpoint, command)
        self._await(NO_SILENT_WAIT, self.check.silent_wait)
        self._serve_all(self._serving(gone))
        self._await(NO_SILENT_WAIT, self.check.silent_wait)
        may_lose = partial(self._may_lose, gone)
        self._await(ONE_TAKER, partial(self.check.lost_element, may_lose))

    def _serving(self, gone: Collection[PeerID]) -> list[Endpoint]:
        return [port for uid, port in self._ports.items() if uid not in gone]

    def _serve_all(self, ports: list[Endpoint]) -> None:
        """I12: push an element for each waiter, and publish on each channel."""
        cluster, tries = self._cluster, 0
        end = cluster.time.now + SERVED_SECONDS_MAX
        while cluster.time.now < end:
            tries += 1
            command = self._feast(tries, self.check.waiters)
            replies = self._call(ports[tries % len(ports)], command, RETRY_SECONDS * tries)
            cluster.run_until(partial(bool, replies), limit_seconds=SERVED_SECONDS_MAX)
            if isinstance(replies[0], list):
                return
            cluster.run_for(RETRY_SECONDS)
        why = f"not in {SERVED_SECONDS_MAX:g} s of peace"
        raise InvariantViolation(PROGRESS, None, f"a Redis client's write was not done: {why}")

    def _may_lose(self, gone: Collection[PeerID], pop: RequestID) -> bool:
        """Tell whether the manual allows that the element of *pop* is lost."""
        nodes = (port.node for uid, port in self._ports.items() if uid not in gone)
        can_put_back = any(node and pop.client in node.requests.names.values() for node in nodes)
        return pop in self._unknown or not can_put_back

    def _await(self, name: str, find_wrong: Callable[[], str | None]) -> None:
        """Run until *find_wrong* finds nothing; if that takes too long, it breaks the invariant."""
        seconds = SILENCE_SECONDS_MAX
        end = self._cluster.time.now + seconds
        while wrong := find_wrong():
            if self._cluster.time.now >= end:
                raise InvariantViolation(name, None, f"{wrong}, after {seconds:g} s of peace")
            self._cluster.run_for(LOOK_SECONDS)


def _end_of(reply: object) -> str:
    if not isinstance(reply, Exception):
        return "answered"
    return "refused" if str(reply).startswith(("REFUSED", "CLUSTERDOWN")) else "unknown"
