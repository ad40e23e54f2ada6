"""
Checks that a slow Lua script does not block requests on other keys.

Most scripts in a simulation end so soon that a needless wait would go unnoticed. So at the end of
a run without faults, one script runs for a long time, and several clients block on its key. Then
unrelated clients send short requests on other keys. They must get replies while the script runs.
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
"""How many clients wait for the script: more than any concurrency limit that a run has lowered."""
ARRIVAL_INTERVAL_SECONDS = 0.02
"""The time between two clients' requests."""
REPLY_SECONDS_MAX = 1.0
"""How long an unrelated client may have to wait."""

Send = Callable[[Endpoint, str, Sequence[RawCommand]], RecordedConnection]
"""Sends requests to a server or our Redis proxy. The string says how: "alone" is one command."""


class HeadOfLineCheck:
    """Sends the slow script, the writes that it blocks, and the unrelated writes."""

    def __init__(self, cluster: SimulatedCluster, send: Send, rng: Random) -> None:
        self._cluster = cluster
        self._send = send
        self._rng = rng

    def check(self, endpoints: Sequence[Endpoint]) -> None:
        """Block clients at one of the *endpoints*, and send unrelated writes to all of them."""
        busy_endpoint = self._rng.choice(endpoints)
        script_endpoint = self._rng.choice(endpoints)
        slow_script = _write_command(b"slow", BLOCKED_CLIENTS, LONG_RUNNING_SCRIPT)
        self._send(script_endpoint, "alone", [slow_script])
        clients: list[Callable[[], Any]] = [
            partial(self._send_write, busy_endpoint, b"slow", number)
            for number in range(BLOCKED_CLIENTS)
        ]
        for number, endpoint in enumerate([busy_endpoint, *endpoints]):
            clients.append(partial(self._send_unrelated_write, number, endpoint))
        for number, client in enumerate(clients, BLOCKED_CLIENTS):
            is_unrelated = number >= 2 * BLOCKED_CLIENTS
            # The first unrelated client arrives together with the last blocked client.
            intervals = number - 1 if is_unrelated else number
            self._cluster.time.call_later(intervals * ARRIVAL_INTERVAL_SECONDS, client)
        self._cluster.run_for(LONG_RUNNING_SCRIPT_SECONDS)

    def _send_write(self, endpoint: Endpoint, key: bytes, number: int) -> RecordedConnection:
        """Send a write directly or in a script, because separate limits apply to scripts."""
        short_script = SCRIPTS[0]
        script = self._rng.choice((None, short_script, short_script))
        return self._send(endpoint, "alone", [_write_command(key, number, script)])

    def _send_unrelated_write(self, number: int, endpoint: Endpoint) -> None:
        key = f"bystander-{number}"
        connection = self._send_write(endpoint, key.encode(), number)
        check = partial(self._check_answered, connection, len(connection.calls), key)
        self._cluster.time.call_later(REPLY_SECONDS_MAX, check)

    def _check_answered(self, connection: RecordedConnection, call_count: int, key: str) -> None:
        """Check that the write to *key* has a reply, unless the master had to defer it."""
        for call in connection.calls[call_count - 1 :]:
            is_late = call.returned is None and key.encode() in call.requests[0]
            if is_late and connection.is_open and not self._is_deferred_by_master(key):
                message = f"{connection.name} waits for a slow script with {format_call(call)}"
                message += ", on another key"
                raise InvariantViolation(NO_NEEDLESS_WAIT, None, message, calls=[call.name])

    def _is_deferred_by_master(self, key: str) -> bool:
        """
        Return whether the master itself defers a request on *key*.

        Its script runner (``evaluator``) holds a queued request (``Update``) if that request is
        slow too, or if no thread is free for it.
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
    if script:
        return (b"EVAL", script.source, *eval_arguments([write], [key]))
    return write


def _keys_or_arguments(update: Update) -> Sequence[str]:
    command = update.command
    if command[0] == SCRIPT:
        return [*decode_script_request(command).keys()]
    return command
