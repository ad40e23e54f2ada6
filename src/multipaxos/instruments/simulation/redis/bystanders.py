"""
Checks that a request waits only for what the manual says (invariant I22).

Most scripts of a run end so soon that nobody would notice a needless wait. So at the end of a
run without faults, one script takes long, and a crowd waits for its key. Then come *bystanders*:
clients with short requests on other keys, who must be answered while the script still runs.
"""

from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Any

from multipaxos.chain.links import Update
from multipaxos.front_end.commands.script_tasks import task_in
from multipaxos.instruments.invariants.names import NO_NEEDLESS_WAIT
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.redis.connections import Endpoint
from multipaxos.instruments.simulation.redis.judge.shown import shown_call
from multipaxos.instruments.simulation.redis.record import Connection
from multipaxos.instruments.simulation.redis.threads import LENGTHY_SECONDS
from multipaxos.instruments.simulation.workloads.redis.declared import NOW_MILLISECONDS, Words
from multipaxos.instruments.simulation.workloads.redis.scripts import (
    LENGTHY,
    SCRIPTS,
    Script,
    arguments_for,
)
from multipaxos.machines.pipelines import SCRIPT

CROWD = 6
"""How many clients wait for the script. That exceeds each limit that a run has made tight."""
APART_SECONDS = 0.02
"""The time between two clients. The first bystander arrives with the last of the crowd."""
PROMPT_SECONDS = 1.0
"""How long a bystander may wait."""

Send = Callable[[Endpoint, str, Sequence[Words]], Connection]
"""Begins a visit. It gets a server or a proxy, a kind of visit, and the requests."""


class Bystanders:
    """Sends the script, the crowd and the bystanders."""

    def __init__(self, cluster: SimulatedCluster, send: Send, rng: Random) -> None:
        """Prepare to *send* requests to the servers of *cluster*, or to its proxies."""
        self._cluster, self._send, self._rng = cluster, send, rng

    def check(self, endpoints: Sequence[Endpoint]) -> None:
        """Have a crowd wait at one of the *endpoints*, and bystanders come to all of them."""
        rng, crowded = self._rng, self._rng.choice(endpoints)
        self._send(rng.choice(endpoints), "alone", [_write(b"slow", CROWD, LENGTHY)])
        clients: list[Callable[[], Any]] = [
            *(partial(self._send_write, crowded, b"slow", number) for number in range(CROWD)),
            *(partial(self._send_bystander, *one) for one in enumerate([crowded, *endpoints])),
        ]
        for number, client in enumerate(clients, CROWD):
            is_bystander = number >= 2 * CROWD
            self._cluster.time.call_later((number - is_bystander) * APART_SECONDS, client)
        self._cluster.run_for(LENGTHY_SECONDS)

    def _send_write(self, endpoint: Endpoint, key: bytes, number: int) -> Connection:
        """Send one of two kinds of write. Scripts have limits of their own."""
        script = self._rng.choice((None, SCRIPTS[0], SCRIPTS[0]))
        return self._send(endpoint, "alone", [_write(key, number, script)])

    def _send_bystander(self, number: int, endpoint: Endpoint) -> None:
        key = f"bystander-{number}"
        connection = self._send_write(endpoint, key.encode(), number)
        check = partial(self._check, connection, len(connection.calls), key)
        self._cluster.time.call_later(PROMPT_SECONDS, check)

    def _check(self, connection: Connection, calls: int, key: str) -> None:
        """Check that the last of the *calls* on *connection* has a reply, or must wait."""
        for call in connection.calls[calls - 1 :]:
            is_late = call.returned is None and key.encode() in call.requests[0]
            if is_late and connection.is_open and not self._is_held(key):
                wrong = f"{connection.name} waits for a slow script with {shown_call(call)}"
                wrong += ", on another key"
                raise InvariantViolation(NO_NEEDLESS_WAIT, None, wrong, calls=[call.name])

    def _is_held(self, key: str) -> bool:
        """
        Tell whether the master itself holds a request on *key* back.

        It does so if that request is slow too, or if no thread is free for it.
        """
        return any(
            key in _words_of(update) and replica.evaluator.is_held(update)
            for replica in (server.replica for server in self._cluster.live())
            if replica.evaluator is not None
            for update in replica.queue.values()
        )


def _write(key: bytes, number: int, script: Script | None) -> Words:
    """Return a write with an absolute expiry, by itself or in a *script*."""
    write = b"SET", key, b"%d" % number, b"PXAT", b"%d" % (NOW_MILLISECONDS + 600_000)
    return (b"EVAL", script.source, *arguments_for([write], [key])) if script else write


def _words_of(update: Update) -> Sequence[str]:
    command = update.command
    return [*task_in(command).keys()] if command[0] == SCRIPT else command
