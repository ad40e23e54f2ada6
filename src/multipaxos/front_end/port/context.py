"""The state that all connections on the TCP port for Redis clients share."""

from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable
from typing import Any, TypeAlias

from multipaxos.chain.links import Outcome
from multipaxos.front_end.back_end import BackEnd
from multipaxos.front_end.commands.actions import CommandConfig, ConnectionState
from multipaxos.front_end.port.audit_log import AuditLog
from multipaxos.front_end.port.channels import Channels
from multipaxos.front_end.port.memory_budget import MemoryBudget
from multipaxos.front_end.port.time_budget import TimeBudget
from multipaxos.front_end.requests.coalescing import CommandCoalescer, split_outcome
from multipaxos.front_end.requests.interface import OnOutcome
from multipaxos.front_end.statistics import Statistics
from multipaxos.loop.reactor import Scheduler
from multipaxos.loop.time_slices import SLICE_SECONDS, TimeSlicer
from multipaxos.machines.keyspace.incremental_scan import Steps
from multipaxos.machines.pipelines import commands_of
from multipaxos.machines.state_machine import Command

CONNECTIONS_MAX = 10_000
CLOSE_GRACE_SECONDS = 1.0
"""
The grace period for a connection that the server ends, as for CLIENT KILL. The client has this long
to get its outstanding replies.
"""

OnServed: TypeAlias = Callable[[Collection[Command], type[Outcome], float], None]
"""
A function that is called with commands that were answered together, the type of their outcome, and
the seconds that they took.
"""


class PortContext:
    """The state that the connections of a port share. :class:`ClientPort` opens and ends them."""

    def __init__(
        self,
        back_end: BackEnd,
        *,
        config: CommandConfig,
        clock: Scheduler,
        audit_log: AuditLog,
        budget: MemoryBudget[Any],
        statistics: Statistics,
        on_served: OnServed | None = None,
        is_coalescing: bool = True,
    ) -> None:
        self.back_end = back_end
        self.command_config = config
        self.clock = clock
        self.audit_log = audit_log
        self.log = audit_log.log
        self.memory_budget = budget
        self.statistics = statistics
        self.on_served = on_served
        self.is_coalescing = is_coalescing
        """
        Whether the commands of different connections may be submitted together, as one request.
        """
        self.coalescer = CommandCoalescer[OnOutcome](
            back_end.requests, config.machine, clock, _distribute_outcome
        )
        back_end.requests.on_ready = self._submit_waiting
        self.thread_scheduler = TimeSlicer(clock)
        """
        The scheduler for work that is done in a thread: interpreting a large request, or packing a
        large transaction into one request.
        """
        self.reply_scheduler = TimeSlicer(clock, iteration_seconds=SLICE_SECONDS)
        """
        The scheduler of the jobs that encode long replies. It is separate, so that these jobs never
        wait for other long work.
        """
        self._push_scheduler = TimeSlicer(clock)
        self._pending_pushes: OrderedDict[Callable[[], None], None] = OrderedDict()
        """
        The pending callbacks, oldest first. Each writes to a Pub/Sub subscriber, or to a client
        that watches keys for changes.
        """
        self.time_budget = TimeBudget(clock)
        self.connections: dict[Any, None] = {}
        """The open connections, oldest first."""
        self.named_proxy_clients: dict[object, dict[int, ConnectionState]] = {}
        """The named clients that each proxy has reported to this server, for CLIENT LIST."""
        self.channels = Channels(clock, self.log, self.schedule_push)
        self.io_worker: Any = None
        """
        The IoWorker (a fast path for busy connections), if there is one. Its type cannot be named
        here, because its module imports this one.
        """

    def client_states(self) -> Iterable[ConnectionState]:
        """Return the state of each connection."""
        return (connection.request_input.client_state for connection in self.connections)

    def subscriber_count(self) -> int:
        """Return how many clients have a subscription."""
        return sum(bool(client_state.subscription_count) for client_state in self.client_states())

    def disconnect_gracefully(self, connections: Collection[Any]) -> None:
        """
        Close each connection in *connections* once its requests are answered.

        Abort the connections that are still open after CLOSE_GRACE_SECONDS.
        """

        def abort_the_rest() -> None:
            for connection in connections:
                if connection in self.connections:
                    connection.abort()

        for connection in connections:
            connection.close_gracefully()
        if connections:
            self.clock.callLater(CLOSE_GRACE_SECONDS, abort_the_rest)

    def track_request(
        self, client_state: ConnectionState, command: Command, *, is_script: bool = False
    ) -> Callable[[Outcome], None]:
        """
        Start timing a request. Return a function that must be called with its outcome.

        That function updates the metrics and the audit log. *is_script* says that the request runs
        scripts.
        """
        started_at = self.clock.seconds()

        def on_outcome(outcome: Outcome) -> None:
            if on_served := self.on_served:
                on_served(commands_of(command), type(outcome), self.clock.seconds() - started_at)
            # Scripts are audited by AuditLog.record_script_writes, from the list of writes in their
            # result. That happens even if the client has disconnected.
            if self.audit_log.is_auditing and not is_script:
                self.audit_log.record_request(client_state, command, outcome)

        return on_outcome

    def schedule_push(self, push: Callable[[], None]) -> None:
        """
        Call *push* soon. If it is passed again before that, it is still called only once.

        Thousands of clients may watch one busy key, so these calls are spread over several event
        loop iterations.
        """
        if not self._pending_pushes:
            self._push_scheduler.begin(self._run_pending_pushes(), lambda _: None)
        self._pending_pushes[push] = None

    def _run_pending_pushes(self) -> Steps[None]:
        while self._pending_pushes:
            push, _ = self._pending_pushes.popitem(last=False)
            push()
            yield

    def _submit_waiting(self) -> None:
        self.coalescer.flush()
        if self.io_worker is not None:
            self.io_worker.coalescer.flush()


def _distribute_outcome(commands: dict[OnOutcome, Command], outcome: Outcome) -> None:
    """Split the *outcome* of a batch, and give each callback (a key of *commands*) its part."""
    outcomes = split_outcome(outcome, len(commands))
    for on_outcome, command_outcome in zip(commands, outcomes, strict=True):
        on_outcome(command_outcome)
