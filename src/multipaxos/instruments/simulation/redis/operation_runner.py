"""
Runs the operations of simulated Redis clients, such as a command, a transaction or a subscription.

An operation reuses an idle connection if there is one, as with a connection pool. The exception is
the kind "question", which sends introspection commands such as INFO. It gets a new connection,
whose replies are not checked against the data.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from math import inf
from random import Random

from multipaxos.instruments.simulation.clock import VirtualTime
from multipaxos.instruments.simulation.redis.clients import RedisClient
from multipaxos.instruments.simulation.redis.connections import Endpoint
from multipaxos.instruments.simulation.redis.environment import PASSWORD
from multipaxos.instruments.simulation.redis.record import (
    ClientRecording,
    RecordedConnection,
    Route,
)
from multipaxos.instruments.simulation.workloads.redis.client_operations import ClientOperation
from multipaxos.instruments.simulation.workloads.redis.command_generator import RawCommand

INTROSPECTION_SECONDS = 0.3
"""
How long a client stays connected after it starts sending introspection commands such as INFO.

The client leaves after this fixed time, because some commands never stop sending replies.
"""


class OperationRunner:
    """The Redis clients of a run."""

    def __init__(self, record: ClientRecording, time: VirtualTime, seed: int) -> None:
        self._record = record
        self._time = time
        self._seed = seed
        self._idle: dict[tuple[Route, bool], list[RedisClient]] = {}
        """
        The pools of idle clients.

        The key is the route (where a client connects, and with which settings), and a flag that
        is true for clients whose operations were scheduled before the simulation began.
        """
        self._client_count = 0
        self._operations: list[_ActiveOperation] = []

    def stop(self) -> None:
        """Freeze the started operations: their clients send nothing more, and never disconnect."""
        for operation in self._operations:
            operation.is_stopped = True

    def start(
        self, operation: ClientOperation, endpoint: Endpoint, route: Route
    ) -> RecordedConnection:
        """Begin *operation*, and return its connection."""
        idle = self._idle.setdefault((route, operation.is_scheduled), [])
        idle[:] = [client for client in idle if client.is_connected]
        is_new = operation.kind == "question" or not idle
        if is_new:
            client = self._connect(endpoint, route, operation)
            handshake = _handshake_commands(route)
        else:
            client = idle.pop()
            handshake = []
        active = _ActiveOperation(operation, client, idle, self._record, self._time)
        self._operations.append(active)
        active.begin(handshake)
        return client.connection

    def _connect(self, endpoint: Endpoint, route: Route, operation: ClientOperation) -> RedisClient:
        self._client_count += 1
        name = f"client-{self._client_count} at {endpoint.name}"
        connection = RecordedConnection(name=name, route=route)
        if operation.kind != "question":
            self._record.connections.append(connection)
        # Seed the client's random behaviour from this operation alone, so that it stays the same
        # when other operations are removed to shrink a failing run.
        rng = Random(f"{self._seed}/client/{operation.number}/{route}")
        # Give the lowest latency to an operation that was not scheduled in advance. It may be
        # a read that tests for stale data, and must arrive before a lagging server catches up.
        low_latency = not operation.is_scheduled
        return RedisClient(
            connection, endpoint, self._record, self._time, rng, low_latency=low_latency
        )


@dataclass
class _ActiveOperation:
    """An operation in progress."""

    operation: ClientOperation
    client: RedisClient
    idle_pool: list[RedisClient]
    """The pool to which the client returns afterwards."""
    record: ClientRecording
    time: VirtualTime
    is_done: bool = False
    is_stopped: bool = False

    def begin(self, handshake: Sequence[RawCommand]) -> None:
        """
        Send the setup commands in *handshake* (AUTH, HELLO, SELECT), then the operation's requests.

        If the operation has a time limit, also schedule the client's disconnection.
        """
        if handshake:
            self.client.send(handshake, self._on_handshake_done)
        else:
            self._send(self.operation.pipelines)
        if self.operation.kind == "question":
            seconds = INTROSPECTION_SECONDS
        else:
            seconds = self.operation.timeout_seconds
        if seconds < inf:
            self._call_later(seconds, self._disconnect)

    def _call_later(self, seconds: float, action: Callable[[], None]) -> None:
        def run_unless_stopped() -> None:
            if not self.is_stopped:
                action()

        self.time.call_later(seconds, run_unless_stopped)

    def _on_handshake_done(self) -> None:
        if any(isinstance(call.replies[0], Exception) for call in self.client.connection.calls):
            self.client.disconnect()
        else:
            self._send(self.operation.pipelines)

    def _send(self, pipelines: Sequence[Sequence[RawCommand]]) -> None:
        if pipelines:
            self.client.send(pipelines[0], partial(self._on_replies, pipelines[1:]))
        elif self.operation.kind == "backup":  # The client downloads a backup in chunks.
            self.client.disconnect()  # The server then drops the backup, even if it is unfinished.
        elif self.operation.kind not in ("question", "subscribe", "follow"):
            # Those kinds keep receiving on their connection ("follow" watches key changes).
            self.is_done = True
            self.idle_pool.append(self.client)

    def _on_replies(self, remaining: Sequence[Sequence[RawCommand]]) -> None:
        reply = self.client.connection.calls[-1].replies[-1]
        if self.operation.kind == "backup" and (reply == b"" or isinstance(reply, Exception)):
            remaining = ()
        self._call_later(self.operation.pause_seconds, partial(self._send, remaining))

    def _disconnect(self) -> None:
        """
        Close the connection, unless the operation is done and its client is back in the pool.

        A subscriber unsubscribes first if ``operation.pause_seconds`` is not zero.
        """
        operation = self.operation
        connection = self.client.connection
        has_sent = any(call.requests == operation.pipelines[0] for call in connection.calls)
        if operation.kind == "subscribe" and has_sent and operation.pause_seconds:
            connection.closed_by_client = self.record.now()
            subscribe_command = operation.pipelines[0][0]
            command_name = subscribe_command[0].replace(b"SUB", b"UNSUB")
            self.client.send([(command_name,)], self.client.disconnect)
        elif not self.is_done:
            self.client.disconnect()


def _handshake_commands(route: Route) -> list[RawCommand]:
    """Return what a new connection sends first."""
    requests: list[RawCommand] = []
    if route.user:
        requests.append((b"AUTH", route.user.encode(), PASSWORD.encode()))
    if route.resp == 3:  # noqa: PLR2004 - RESP3
        requests.append((b"HELLO", b"3"))
    if route.database:
        requests.append((b"SELECT", b"%d" % route.database))
    return requests
