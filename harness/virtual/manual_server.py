"""A server in virtual time whose client requests stay pending until the test answers them."""

from collections.abc import Callable, Collection
from dataclasses import replace
from typing import Any, TypeAlias

from harness.virtual.clients import FakeTransport
from harness.virtual.cluster import Cluster

from multipaxos.chain.links import Outcome, RequestID
from multipaxos.front_end.port.connection import ClientConnection
from multipaxos.front_end.requests.interface import NO_MAJORITY
from multipaxos.machines.state_machine import Command

OnOutcome: TypeAlias = Callable[[Outcome], None]

CURRENT_LINK = 7
"""The number of the link in progress. A number such as 0 or 1 could be mistaken for a default."""


class ManualServer:
    """
    Intercepts each request between the client port and the consensus protocol.

    A request stays pending until the test calls :meth:`answer` with its outcome.
    """

    def __init__(
        self,
        *,
        password: str | None = None,
        connections_max: int = 1000,
        value_bytes_max: int = 100,
    ) -> None:
        """Start a cluster of one server."""
        self.cluster = Cluster(
            uids="A", has_master=False, client_password=password, value_bytes_max=value_bytes_max
        )
        self.server = self.cluster.server
        self.clock = self.cluster.reactor
        for number in range(1, CURRENT_LINK):
            self.server.requests.submit(RequestID("filler", number), ("SET", "v"), lambda _: None)
            self.clock.advance(0)
        assert self.server.instance == CURRENT_LINK
        self.port = port = self.server.port
        port.command_config = replace(port.command_config, connections_max=connections_max)
        port.on_served = self._record_served
        vars(self.server.requests).update(
            submit=self._submit, remove_callback=self._remove_callback, withdraw=self._withdraw
        )
        port.is_coalescing = False
        self.pending: list[tuple[RequestID, Command]] = []
        """The requests that have no answer yet, oldest first."""
        self.callbacks: dict[RequestID, list[OnOutcome]] = {}
        self.withdrawn: list[RequestID] = []
        """The requests that the port has withdrawn. They may be answered all the same."""
        self.immediate_outcome: Outcome | None = None
        """If set, each request gets this answer without waiting."""
        self.reported_to_metrics: list[tuple[list[Command], type[Outcome], float]] = []
        """What the port has reported to the metrics: commands, type of outcome, and seconds."""

    def connect(self) -> tuple[ClientConnection, FakeTransport]:
        """Open a connection."""
        client = self.cluster.connect(host="127.0.0.1")
        assert isinstance(client.connection, ClientConnection)
        return client.connection, client.transport

    def pending_commands(self) -> list[Command]:
        """Return the commands that wait for an answer."""
        return [command for _, command in self.pending]

    def answer(self, outcome: Outcome) -> None:
        """Answer the oldest request."""
        request_id, _ = self.pending.pop(0)
        self._deliver_outcome(request_id, outcome)
        self.clock.advance(0)

    def lose_majority(self) -> None:
        """Make the server believe that it cannot reach a majority."""
        self.server.connectivity.why_cut_off = NO_MAJORITY
        self.server.on_cut_off(NO_MAJORITY)

    def stop_and_list_timers(self) -> list[Any]:
        """Stop the server, and return the calls that remain on its reactor."""
        self.cluster.stop("A")
        return self.clock.getDelayedCalls()

    def _submit(
        self,
        request_id: RequestID,
        command: Command,
        on_outcome: OnOutcome,
        *,
        since: int | None = None,
        **_: object,
    ) -> None:
        self.since = since
        self.callbacks.setdefault(request_id, []).append(on_outcome)
        self.pending.append((request_id, command))
        if self.immediate_outcome is not None:
            self._deliver_outcome(request_id, self.immediate_outcome)

    def _remove_callback(self, request_id: RequestID, on_outcome: OnOutcome) -> None:
        self.callbacks[request_id].remove(on_outcome)

    def _withdraw(self, request_id: RequestID) -> None:
        self.withdrawn.append(request_id)

    def _deliver_outcome(self, request_id: RequestID, outcome: Outcome) -> None:
        for on_outcome in self.callbacks.pop(request_id, ()):
            on_outcome(outcome)

    def _record_served(
        self, commands: Collection[Command], kind: type[Outcome], seconds: float
    ) -> None:
        self.reported_to_metrics.append(([*commands], kind, seconds))
