"""
The requests (calls) of simulated clients, and the real server code that receives them.

These requests skip the code that coalesces several requests into one.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

from composable_paxos import PeerID
from multipaxos.chain.links import Chosen, Outcome, RequestID
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.instruments.simulation.clock import SimulatedClock
from multipaxos.instruments.simulation.servers.chains import CheckedChain
from multipaxos.loop.time_slices import TimeSlicer
from multipaxos.machines.state_machine import Command, Result
from multipaxos.runtime.node.change_log import ChangeLog
from multipaxos.runtime.node.requests.submission import ServerRequests


@dataclass(kw_only=True, eq=False)
class ClientCall:
    """One client's request and its answer. Times are in seconds of virtual time."""

    request_id: RequestID
    command: Command
    called_at: float
    on_return: Callable[[], None]
    """Called when the answer arrives."""
    since: int = 0
    """The lowest number of a link that could contain this request, as far as the client knows."""
    tried: list[PeerID] = field(default_factory=list)
    """The servers that the request was sent to, in order."""
    outcome: Outcome | None = None
    """The answer that the client got; None until it arrives."""
    returned_at: float | None = None
    answered_by: PeerID | None = None
    chain: CheckedChain | None = None
    """The chain of the server that answered."""

    @property
    def answered(self) -> bool:
        """Whether the client has received an answer."""
        return self.outcome is not None

    @property
    def result(self) -> Result:
        """The state machine's result; None if there is none or it is unknown."""
        return self.outcome.result if isinstance(self.outcome, Chosen) else None


class SimulatedRequests(ServerRequests):
    """
    The real server's code for submitting requests, running on a simulated *clock*.

    *name* identifies the server process. *on_call* is called with each request, and *on_return*
    with each outcome. They also see the requests that the server creates itself, which it needs to
    serve long-running reads (read barriers).

    If *batches_requests* is true, requests that arrive at the same instant are handled in one
    batch, as they are in one iteration of a real server's event loop.
    """

    def __init__(
        self,
        name: str,
        replica: BaseReplicatedValue,
        clock: SimulatedClock,
        *,
        batches_requests: bool,
        on_call: Callable[[RequestID, Command], None],
        on_return: Callable[[RequestID, Outcome], None],
    ) -> None:
        self.name = name
        self.batches_requests = batches_requests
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
        slices = TimeSlicer(self.reactor)
        super().__init__(replica, self.reactor, slices, self.change_log, trace=trace)
        # Use a fixed client id for the server's read barriers ("look" is their prefix). The usual
        # id is random, and would make runs with the same seed differ.
        self.barrier_client.client_id = f"look-{name}"

    def submit_call(self, call: ClientCall) -> None:
        """
        Submit *call* to the server.

        Normally the call is passed on at once, as a real server's fast path for simple commands
        would do. But if :attr:`batches_requests` is true, half of the calls wait, so that calls
        from the same instant form one batch.
        """
        takes_fast_path = (call.request_id.sequence + len(call.tried)) % 2 == 0
        self.submit(call.request_id, call.command, lambda _outcome: None, since=call.since)
        if takes_fast_path or not self.batches_requests:
            self.flush()
