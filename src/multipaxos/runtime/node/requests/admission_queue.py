"""
Limits the total cost of the requests that a server has in flight, and queues the excess.

Cheap requests bypass this queue.
"""

from collections.abc import Callable, Collection
from itertools import chain

from multipaxos.chain.links import RequestID
from multipaxos.chain.request_queue import Request
from multipaxos.loop.reactor import Scheduler
from multipaxos.machines.keyed_machine import POP_LIKE_COMMANDS
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.node.requests.cost_estimates import CostEstimate
from multipaxos.thresholds import CHEAP_COST_MAX, IN_FLIGHT_COST_MAX


class AdmissionQueue:
    """
    Starts costly requests, oldest first, while the cost in flight is below IN_FLIGHT_COST_MAX.

    A request that is blocked by a slow Lua script uses no processor time, so it gives up its slot.
    Later requests on the same keys must still wait here. Otherwise they would be blocked too, and
    would then all be applied at once.
    """

    def __init__(
        self,
        clock: Scheduler,
        start: Callable[[Request, CostEstimate], None],
        flush: Callable[[], None],
        command_keys: Callable[[Command], Collection[str] | None],
    ) -> None:
        """Call *start* for each admitted request, and *flush* after admitting queued requests."""
        self._clock = clock
        self._start = start
        self._flush = flush
        self._command_keys = command_keys
        self.waiting: dict[RequestID, tuple[Request, CostEstimate]] = {}
        """The requests that wait for a slot, oldest first."""
        self.in_flight: dict[RequestID, int] = {}
        """The cost of each request that has started but not ended."""
        self.behind_blocked: dict[RequestID, tuple[Request, CostEstimate]] = {}
        """The requests that share a key with a request that a script blocks, oldest first."""
        self._script_blocked: set[RequestID] = set()
        self._blocked_keys: set[str] = set()
        self._finished_cost = 0
        """
        The cost of the requests that have ended in this iteration of the event loop.

        They count as in flight until the next iteration. Otherwise a single iteration could run all
        queued requests.
        """

    def needs_slot(self, request: Request, estimate: CostEstimate) -> bool:
        """Return whether *request* needs a slot. A retry of a request in flight does not."""
        request_id, command, _ = request
        is_costly = estimate.cost > CHEAP_COST_MAX or self._would_overtake_a_pop(command)
        return (
            is_costly
            and request_id not in self.in_flight
            and request_id not in self._script_blocked
        )

    def is_queued(self, request_id: RequestID) -> bool:
        """Return whether a request waits here."""
        return request_id in self.waiting or request_id in self.behind_blocked

    def must_wait(self) -> bool:
        """Return whether a new request would have to wait for a slot."""
        return bool(self.waiting) or self._is_budget_used()

    def add(self, request: Request, estimate: CostEstimate) -> None:
        """Start *request* now, or queue it until a slot is free."""
        if self.must_wait():
            request_id, _, _ = request
            self.waiting[request_id] = request, estimate
        else:
            self._admit(request, estimate)

    def release(self, request_id: RequestID) -> None:
        """Forget a request that has ended or is withdrawn, so that a waiting one can start."""
        self.waiting.pop(request_id, None)
        self.behind_blocked.pop(request_id, None)
        if request_id in self._script_blocked:
            self._script_blocked.remove(request_id)
            if not self._script_blocked:
                self.waiting = self.behind_blocked | self.waiting
                self.behind_blocked = {}
                self._blocked_keys.clear()
                self._clock.callLater(0, self._admit_waiting)
        elif request_id in self.in_flight:
            if not self._finished_cost:
                self._clock.callLater(0, self._admit_waiting)
            self._finished_cost += self.in_flight.pop(request_id)

    def block_on_script(self, request_id: RequestID, command: Command) -> None:
        """Release the slot, if any, of a request that a slow script blocks."""
        if request_id in self.in_flight:
            self.release(request_id)
            self._script_blocked.add(request_id)
            self._blocked_keys.update(self._command_keys(command) or ())

    def clear(self) -> None:
        """Drop the requests that wait."""
        self.waiting = {}
        self.behind_blocked = {}

    def _would_overtake_a_pop(self, command: Command) -> bool:
        """Return whether *command* is a pop while another is queued: pops must keep their order."""
        if command[0] not in POP_LIKE_COMMANDS:
            return False
        for request, _ in chain(self.waiting.values(), self.behind_blocked.values()):
            queued_command = request[1]
            if queued_command[0] in POP_LIKE_COMMANDS:
                return True
        return False

    def _is_budget_used(self) -> bool:
        return sum(self.in_flight.values(), self._finished_cost) >= IN_FLIGHT_COST_MAX

    def _admit_waiting(self) -> None:
        self._finished_cost = 0
        while self.waiting and not self._is_budget_used():
            oldest_id = next(iter(self.waiting))
            request, estimate = self.waiting.pop(oldest_id)
            self._admit(request, estimate)
        self._flush()

    def _uses_blocked_key(self, command: Command) -> bool:
        return not self._blocked_keys.isdisjoint(self._command_keys(command) or ())

    def _admit(self, request: Request, estimate: CostEstimate) -> None:
        request_id, command, _ = request
        if self._script_blocked and self._uses_blocked_key(command):
            self.behind_blocked[request_id] = request, estimate
        else:
            self.in_flight[request_id] = max(estimate.cost, CHEAP_COST_MAX)
            self._start(request, estimate)
