"""What all connections of the client port share."""

from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable
from typing import Any, TypeAlias

from multipaxos.chain.links import Outcome
from multipaxos.front_end.back_end import BackEnd
from multipaxos.front_end.commands.actions import CommandRules, ConnectionState
from multipaxos.front_end.port.budget import Budget
from multipaxos.front_end.port.channels import Channels
from multipaxos.front_end.port.recorder import Recorder
from multipaxos.front_end.port.turns import Turns
from multipaxos.front_end.requests.coalescing import Coalescer, outcomes_of
from multipaxos.front_end.requests.interface import OnOutcome
from multipaxos.front_end.statistics import Statistics
from multipaxos.loop.reactor import Scheduler
from multipaxos.loop.slices import SLICE_SECONDS, Slices
from multipaxos.machines.keyspace.steps import Steps
from multipaxos.machines.pipelines import commands_of
from multipaxos.machines.state_machine import Command

CONNECTIONS_MAX = 10_000
DISMISSAL_SECONDS = 1.0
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
        rules: CommandRules,
        clock: Scheduler,
        recorder: Recorder,
        budget: Budget[Any],
        statistics: Statistics,
        on_served: OnServed | None = None,
        is_coalescing: bool = True,
    ) -> None:
        """
        Create the shared state, without any connections yet.

        *rules* has the state machine and the limits on requests. *budget* limits how much memory
        all clients together may use.
        """
        self.back_end, self.rules, self.clock = back_end, rules, clock
        self.recorder, self.log, self.budget = recorder, recorder.log, budget
        self.statistics, self.on_served = statistics, on_served
        self.is_coalescing = is_coalescing
        """
        Whether the commands of different connections may be submitted together, as one request.
        """
        self.coalescer = Coalescer[OnOutcome](
            back_end.requests, rules.machine, clock, _tell_callers
        )
        back_end.requests.on_ready = self._submit_waiting
        self.packing = Slices(clock)
        """
        The scheduler for work that is done in a thread: interpreting a long request, or packing a
        long transaction into one request.
        """
        self.replying = Slices(clock, turn_seconds=SLICE_SECONDS)
        """
        The scheduler of the jobs that encode long replies. It is separate, so that these jobs never
        wait for other long work.
        """
        self._telling = Slices(clock)
        self._to_be_told: OrderedDict[Callable[[], None], None] = OrderedDict()
        """
        The pending callbacks, oldest first. Each writes to a subscriber or to a MULTIPAXOS WATCH
        client.
        """
        self.turns = Turns(clock)
        self.connections: dict[Any, None] = {}
        """The open connections, oldest first."""
        self.named_at_proxies: dict[object, dict[int, ConnectionState]] = {}
        """The named clients that each proxy has reported to this server, for CLIENT LIST."""
        self.channels = Channels(clock, self.log, self.tell_soon)
        self.io_worker: Any = None
        """
        The IoWorker (a fast path for busy connections), if there is one. Its type cannot be named
        here, because its module imports this one.
        """

    def callers(self) -> Iterable[ConnectionState]:
        """Return the state of each connection."""
        return (connection.intake.caller for connection in self.connections)

    def subscribers(self) -> int:
        """Return how many clients have a subscription."""
        return sum(bool(caller.subscriptions) for caller in self.callers())

    def dismiss(self, leaving: Collection[Any]) -> None:
        """
        Close each connection in *leaving* once its requests are answered.

        Abort those that are still open after DISMISSAL_SECONDS.
        """

        def abort_the_rest() -> None:
            for connection in leaving:
                if connection in self.connections:
                    connection.abort()

        for connection in leaving:
            connection.finish()
        if leaving:
            self.clock.callLater(DISMISSAL_SECONDS, abort_the_rest)

    def record(
        self, caller: ConnectionState, command: Command, *, is_job: bool = False
    ) -> Callable[[Outcome], None]:
        """
        Start timing a request. Return a function that must be called with its outcome.

        That function updates the metrics and the audit log. *is_job* says that the request runs
        scripts.
        """
        began = self.clock.seconds()

        def ended(outcome: Outcome) -> None:
            if count := self.on_served:
                count(commands_of(command), type(outcome), self.clock.seconds() - began)
            # A request that runs scripts is not written to the audit log here. A script's result
            # lists the writes that it made, and other code logs those writes. That code does so
            # even if the client has disconnected.
            if self.recorder.is_auditing and not is_job:
                self.recorder.ended(caller, command, outcome)

        return ended

    def tell_soon(self, tell: Callable[[], None]) -> None:
        """
        Call *tell* soon. If it is passed again before that, it is still called only once.

        Thousands of clients may watch one busy key, so these calls are spread over several turns of
        the event loop.
        """
        if not self._to_be_told:
            self._telling.begin(self._tell_each(), lambda _: None)
        self._to_be_told[tell] = None

    def _tell_each(self) -> Steps[None]:
        while self._to_be_told:
            tell, _ = self._to_be_told.popitem(last=False)
            tell()
            yield

    def _submit_waiting(self) -> None:
        self.coalescer.flush()
        if self.io_worker is not None:
            self.io_worker.coalescer.flush()


def _tell_callers(commands: dict[OnOutcome, Command], outcome: Outcome) -> None:
    """Split the *outcome* of a batch, and give each callback (a key of *commands*) its part."""
    for on_outcome, own in zip(commands, outcomes_of(outcome, len(commands)), strict=True):
        on_outcome(own)
