"""A queue in which costly requests wait until those under way leave them some of a budget."""

from collections.abc import Callable, Collection
from itertools import chain

from multipaxos.chain.links import RequestID
from multipaxos.chain.request_queue import Request
from multipaxos.loop.reactor import Scheduler
from multipaxos.machines.keyed_machine import POP_LIKE_COMMANDS
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.node.cost_estimates import CostEstimate
from multipaxos.thresholds import CHEAP_COST_MAX, IN_FLIGHT_COST_MAX


class AdmissionQueue:
    """
    Starts costly requests, oldest first, while the work under way is below WORK_UNDER_WAY.

    A request that is *held* by a slow script does no work, so it keeps only later requests on its
    own keys waiting. These would be held too, and would then all be applied at once.
    """

    def __init__(
        self,
        clock: Scheduler,
        start: Callable[[Request, CostEstimate], None],
        flush: Callable[[], None],
        command_keys: Callable[[Command], Collection[str] | None],
    ) -> None:
        """Call *start* with each request whose turn it is, and *flush* after those that waited."""
        self._clock, self._start, self._flush, self._command_keys = (
            clock,
            start,
            flush,
            command_keys,
        )
        self.waiting: dict[RequestID, tuple[Request, CostEstimate]] = {}
        """The requests that wait for their turn, oldest first."""
        self.in_flight: dict[RequestID, int] = {}
        """The estimated work of each request that has started but not ended."""
        self.behind_blocked: dict[RequestID, tuple[Request, CostEstimate]] = {}
        """The requests that wait for a held one, oldest first."""
        self._script_blocked: set[RequestID] = set()
        self._blocked_keys: set[str] = set()
        self._finished_cost = 0
        """
        The work of the requests that have ended in this turn of the event loop.

        They count as under way until the next turn. Otherwise a single turn could run all queued
        requests.
        """

    def needs_slot(self, request: Request, estimate: CostEstimate) -> bool:
        """Tell whether *request* must take a turn. A retry of one that is under way needs none."""
        request_id, command, _ = request
        is_costly = estimate.cost > CHEAP_COST_MAX or self._would_overtake_a_pop(command)
        return (
            is_costly
            and request_id not in self.in_flight
            and request_id not in self._script_blocked
        )

    def is_queued(self, request_id: RequestID) -> bool:
        """Tell whether a request waits here."""
        return request_id in self.waiting or request_id in self.behind_blocked

    def must_wait(self) -> bool:
        """Tell whether a new request would have to wait for its turn."""
        return bool(self.waiting) or self._is_budget_used()

    def add(self, request: Request, estimate: CostEstimate) -> None:
        """Start *request* now, or when its turn has come."""
        if self.must_wait():
            self.waiting[request[0]] = request, estimate
        else:
            self._admit(request, estimate)

    def release(self, request_id: RequestID) -> None:
        """Forget a request that has ended or is withdrawn, so that a waiting one can start."""
        self.waiting.pop(request_id, None)
        self.behind_blocked.pop(request_id, None)
        if request_id in self._script_blocked:
            self._script_blocked.remove(request_id)
            if not self._script_blocked:
                self.waiting, self.behind_blocked = self.behind_blocked | self.waiting, {}
                self._blocked_keys.clear()
                self._clock.callLater(0, self._admit_waiting)
        elif request_id in self.in_flight:
            if not self._finished_cost:
                self._clock.callLater(0, self._admit_waiting)
            self._finished_cost += self.in_flight.pop(request_id)

    def block_on_script(self, request_id: RequestID, command: Command) -> None:
        """Take back the turn of a request that is held, if it has one."""
        if request_id in self.in_flight:
            self.release(request_id)
            self._script_blocked.add(request_id)
            self._blocked_keys.update(self._command_keys(command) or ())

    def clear(self) -> None:
        """Drop the requests that wait."""
        self.waiting, self.behind_blocked = {}, {}

    def _would_overtake_a_pop(self, command: Command) -> bool:
        """Tell whether *command* is a pop while another is queued: pops must keep their order."""
        waiting = (
            request[1] for request, _ in chain(self.waiting.values(), self.behind_blocked.values())
        )
        return command[0] in POP_LIKE_COMMANDS and any(
            queued[0] in POP_LIKE_COMMANDS for queued in waiting
        )

    def _is_budget_used(self) -> bool:
        return sum(self.in_flight.values(), self._finished_cost) >= IN_FLIGHT_COST_MAX

    def _admit_waiting(self) -> None:
        self._finished_cost = 0
        while self.waiting and not self._is_budget_used():
            self._admit(*self.waiting.pop(next(iter(self.waiting))))
        self._flush()

    def _admit(self, request: Request, estimate: CostEstimate) -> None:
        request_id, command, _ = request
        if self._script_blocked and not self._blocked_keys.isdisjoint(
            self._command_keys(command) or ()
        ):
            self.behind_blocked[request_id] = request, estimate
        else:
            self.in_flight[request_id] = max(estimate.cost, CHEAP_COST_MAX)
            self._start(request, estimate)
