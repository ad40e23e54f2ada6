"""The way of a client's request into a simulated server: the same as into a real one."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

from multipaxos.chain.links import Outcome, RequestID
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.instruments.simulation.clock import SimulatedClock
from multipaxos.instruments.simulation.servers.calls import ClientCall
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.loop.slices import Slices
from multipaxos.runtime.node.change_log import ChangeLog
from multipaxos.runtime.node.requests import Requests


class SimulatedRequests(Requests):
    """
    A real server's :class:`Requests`, on a simulated *clock*, for the process with that *name*.

    *on_call* and *on_return* hear what a real server would trace. That includes the requests that
    the server makes itself, for long reads and scripts. If it *gathers*, the requests of one
    instant share an event, as those of one turn of the reactor do.
    """

    def __init__(
        self,
        name: str,
        replica: BaseReplicatedValue,
        clock: SimulatedClock,
        *,
        gathers: bool,
        on_call: Callable[[RequestID, Command], None],
        on_return: Callable[[RequestID, Outcome], None],
    ) -> None:
        """Serve *replica*."""
        self.name, self.gathers = name, gathers
        self.reactor: Any = SimpleNamespace(
            seconds=clock.peek,
            callLater=lambda seconds, action: SimpleNamespace(
                active=lambda: True, cancel=clock.call_later(seconds, action)
            ),
        )
        trace: Any = SimpleNamespace(
            seconds=clock.peek,
            called=lambda request_id, command, _at=None: on_call(request_id, command),
            returned=lambda request_id, _command, outcome: on_return(request_id, outcome),
        )
        self.change_log = ChangeLog(replica.instance)
        slices = Slices(self.reactor)
        super().__init__(replica, self.reactor, slices, self.change_log, is_plain=True, trace=trace)
        self.long_reads.submitter.client = f"look-{name}"  # A random name would spoil the seed.

    def enter(self, call: ClientCall) -> None:
        """Take *call* as a client's connection does, or every other time as the I/O worker does."""
        request_id, command = call.request_id, call.command
        is_even = (request_id.sequence + len(call.tried)) % 2 == 0
        is_worker = is_even and not self.long_reads.takes(command)
        if is_worker and self.read_at_once({request_id: command}):
            return
        self.submit(request_id, command, lambda _outcome: None, since=call.since)
        if is_worker or not self.gathers:
            self.hand_over()
