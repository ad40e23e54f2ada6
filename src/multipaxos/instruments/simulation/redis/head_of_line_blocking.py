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
from multipaxos.front_end.commands.script_protocol import decode_script_request
from multipaxos.instruments.invariants.names import NO_NEEDLESS_WAIT
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.redis.checker.formatting import format_call
from multipaxos.instruments.simulation.redis.connections import Endpoint
from multipaxos.instruments.simulation.redis.record import RecordedConnection
from multipaxos.instruments.simulation.redis.threads import LONG_RUNNING_SCRIPT_SECONDS
from multipaxos.instruments.simulation.workloads.redis.command_generator import (
    NOW_MILLISECONDS,
    RawCommand,
)
from multipaxos.instruments.simulation.workloads.redis.scripts import (
    LONG_RUNNING_SCRIPT,
    SCRIPTS,
    Script,
    eval_arguments,
)
from multipaxos.machines.pipelines import SCRIPT

BLOCKED_CLIENTS = 6
"""How many clients wait for the script. That exceeds each limit that a run has made tight."""
ARRIVAL_INTERVAL_SECONDS = 0.02
"""The time between two clients. The first bystander arrives with the last of the crowd."""
REPLY_SECONDS_MAX = 1.0
"""How long a bystander may wait."""

Send = Callable[[Endpoint, str, Sequence[RawCommand]], RecordedConnection]
"""Begins a visit. It gets a server or a proxy, a kind of visit, and the requests."""


class HeadOfLineCheck:
    """Sends the script, the crowd and the bystanders."""

    def __init__(self, cluster: SimulatedCluster, send: Send, rng: Random) -> None:
        """Prepare to *send* requests to the servers of *cluster*, or to its proxies."""
        self._cluster, self._send, self._rng = cluster, send, rng

    def check(self, endpoints: Sequence[Endpoint]) -> None:
        """Have a crowd wait at one of the *endpoints*, and bystanders come to all of them."""
        rng, busy_endpoint = self._rng, self._rng.choice(endpoints)
        self._send(
            rng.choice(endpoints),
            "alone",
            [_write_command(b"slow", BLOCKED_CLIENTS, LONG_RUNNING_SCRIPT)],
        )
        clients: list[Callable[[], Any]] = [
            *(
                partial(self._send_write, busy_endpoint, b"slow", number)
                for number in range(BLOCKED_CLIENTS)
            ),
            *(
                partial(self._send_unrelated_write, *numbered_endpoint)
                for numbered_endpoint in enumerate([busy_endpoint, *endpoints])
            ),
        ]
        for number, client in enumerate(clients, BLOCKED_CLIENTS):
            is_unrelated = number >= 2 * BLOCKED_CLIENTS
            self._cluster.time.call_later(
                (number - is_unrelated) * ARRIVAL_INTERVAL_SECONDS, client
            )
        self._cluster.run_for(LONG_RUNNING_SCRIPT_SECONDS)

    def _send_write(self, endpoint: Endpoint, key: bytes, number: int) -> RecordedConnection:
        """Send one of two kinds of write. Scripts have limits of their own."""
        script = self._rng.choice((None, SCRIPTS[0], SCRIPTS[0]))
        return self._send(endpoint, "alone", [_write_command(key, number, script)])

    def _send_unrelated_write(self, number: int, endpoint: Endpoint) -> None:
        key = f"bystander-{number}"
        connection = self._send_write(endpoint, key.encode(), number)
        check = partial(self._check_answered, connection, len(connection.calls), key)
        self._cluster.time.call_later(REPLY_SECONDS_MAX, check)

    def _check_answered(self, connection: RecordedConnection, call_count: int, key: str) -> None:
        """Check that the last of the *call_count* on *connection* has a reply, or must wait."""
        for call in connection.calls[call_count - 1 :]:
            is_late = call.returned is None and key.encode() in call.requests[0]
            if is_late and connection.is_open and not self._is_deferred_by_master(key):
                message = f"{connection.name} waits for a slow script with {format_call(call)}"
                message += ", on another key"
                raise InvariantViolation(NO_NEEDLESS_WAIT, None, message, calls=[call.name])

    def _is_deferred_by_master(self, key: str) -> bool:
        """
        Tell whether the master itself holds a request on *key* back.

        It does so if that request is slow too, or if no thread is free for it.
        """
        return any(
            key in _keys_or_arguments(update) and replica.evaluator.is_held(update)
            for replica in (server.replica for server in self._cluster.live())
            if replica.evaluator is not None
            for update in replica.queue.values()
        )


def _write_command(key: bytes, number: int, script: Script | None) -> RawCommand:
    """Return a write with an absolute expiry, by itself or in a *script*."""
    write = b"SET", key, b"%d" % number, b"PXAT", b"%d" % (NOW_MILLISECONDS + 600_000)
    return (b"EVAL", script.source, *eval_arguments([write], [key])) if script else write


def _keys_or_arguments(update: Update) -> Sequence[str]:
    command = update.command
    return [*decode_script_request(command).keys()] if command[0] == SCRIPT else command
