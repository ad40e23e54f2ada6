"""
Decides when a request is handed to the Paxos protocol, and whether it is refused instead.

The cost of each request is estimated once, when it arrives. There are three kinds:

- A *cheap* request is handed over at once.
- A *costly* request may have to wait in a queue, because the costly requests under way share a
  budget of *work* (estimated processor time).
- A read of all keys, such as KEYS, bypasses the queue, because it runs in short time slices.

Where a costly read is answered depends on this server's role. The *master* is the cluster's elected
leader, and a *follower* is a server that has another server as its master.

- A follower usually answers the read from its own state.
- Any other server hands the read to the protocol if the read's cost is fully known. Otherwise it
  usually answers from its own state too.

A write is refused if it would make the state too large for the server's memory. The *reserve* is
extra space beyond that limit and beyond the cluster's quota. Some writes may use a fraction of the
reserve, which is called their *share*; see :mod:`.reserve`.

A *dry run* (or dry run) measures a request by applying it and discarding the result.
:mod:`multipaxos.thresholds` has the figures that this module uses, and their reasons.
"""

from collections.abc import Callable, Sequence
from functools import partial

from multipaxos.chain.links import Outcome, Refused, RequestID, busy
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.request_queue import Request
from multipaxos.loop.long_work import in_thread
from multipaxos.loop.reactor import Scheduler
from multipaxos.loop.slices import Slices
from multipaxos.machines.charter import quota_mib_of
from multipaxos.machines.execution import TOO_COSTLY, is_bounded, work_allowed
from multipaxos.machines.keyed import TAKING
from multipaxos.machines.keyspace.quota import MIB
from multipaxos.machines.keyspace.work import BYTES_PER_WORK
from multipaxos.machines.pieces import characters_in
from multipaxos.machines.pipelines import NAMES, knows_transactions
from multipaxos.machines.requests import needs_link
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.node.estimates import FREE, Estimate, dry_run, estimate_of
from multipaxos.runtime.node.long_reads import MAY_BE_LOCAL, LongReads
from multipaxos.runtime.node.reserve import with_reserve
from multipaxos.system.memory import Headroom, memory_bytes
from multipaxos.thresholds import (
    ABANDONED_CHARACTERS_MAX,
    FREE_WORK,
    NEAR_LIMIT_MIB,
    SHORT_CHARACTERS,
    WORK_UNDER_WAY,
)

SHORT_OF_MEMORY = Refused(
    reason="this server's memory has no room for a larger state: delete keys, or give it more"
)
TOO_MANY_ABANDONED = busy("too many long requests wait already")
TOO_COSTLY_TOGETHER = Refused(reason="these commands cost too much to share a request")
"""
The refusal of a pipeline that should be split.

No client sees it, because the front end submits the commands again in smaller groups.
"""
TOO_COSTLY_FOR_OLDER = Refused(reason=TOO_COSTLY.text.removeprefix("REFUSED "))
"""
The refusal of a request that would take too much processor time.

Newer versions of the state machine refuse such a request themselves. So this refusal is used only
while the cluster runs an older version.
"""


class Admission:
    """Admits and schedules the requests of one server's clients."""

    def __init__(
        self,
        replica: BaseReplicatedValue,
        long_reads: LongReads,
        clock: Scheduler,
        stopwatch: Callable[[], float],
        *,
        on_admitted: Callable[[Request], None],
        on_outcome: Callable[[RequestID, Outcome], None],
        flush: Callable[[], None],
    ) -> None:
        """
        Set up the callbacks that receive the admitted requests and the outcomes.

        *on_admitted* is called with each request that is ready for the Paxos protocol.

        *flush* hands the admitted requests to the protocol. This class calls it only for requests
        that had to wait. For all others, the caller of :meth:`admit` must flush.

        *on_outcome* gets the refusals, and the results of the reads that this server answers
        itself.
        """
        self.headroom = Headroom(memory_bytes())
        self._replica, self._long_reads = replica, long_reads
        self._clock, self._slices, self._stopwatch = clock, Slices(clock), stopwatch
        self._on_admitted, self._on_outcome, self._flush = on_admitted, on_outcome, flush
        self._waiting: dict[RequestID, tuple[Request, Estimate]] = {}
        """The costly requests that wait for their turn, oldest first."""
        self._under_way: dict[RequestID, int] = {}
        """The estimated processor time of each costly request that has started but not ended."""
        self._ended_work = 0
        """
        The total estimated cost of the costly requests that ended in this event loop iteration.

        They still count as running until the next iteration. Otherwise a single iteration could run
        all queued requests.
        """
        self._running: dict[RequestID, Callable[[], None]] = {}
        """Maps each local read or dry run in progress to the function that cancels it."""
        self._abandoned: dict[RequestID, int] = {}
        """The length in characters of each long, unfinished request whose client has left."""

    def admit(self, request: Request, *, is_divisible: bool) -> None:
        """
        Accept *request* for immediate processing, queue it, or refuse it.

        *is_divisible* says that the request is a pipeline which the front end can split into
        smaller ones.
        """
        request_id, command, _ = request
        if request_id in self._running:
            return  # Ignore a retry of a request that is still running.
        if self._abandoned and self._is_one_too_many(request_id, command):
            self._on_outcome(request_id, TOO_MANY_ABANDONED)
            return
        if command[0] in MAY_BE_LOCAL and self._long_reads.takes(command):
            self._read_here(request_id, command, is_quick=False)
            return
        is_near_limit = not self._replica.machine.is_read(command) and self._is_near_limit()
        estimate = estimate_of(self._replica, command, self._stopwatch, is_near_limit=is_near_limit)
        if estimate is FREE and not self._waiting:
            self._on_admitted(request)
        else:
            self._schedule(request, estimate, is_divisible=is_divisible)

    def is_cheap(self, read: Command) -> bool:
        """Tell whether *read* takes so little time that it need not wait for other requests."""
        return estimate_of(self._replica, read, self._stopwatch).work <= FREE_WORK

    def end(self, request_id: RequestID) -> None:
        """Forget a request that has ended or is withdrawn, so that a waiting one can start."""
        if not (self._under_way or self._running or self._abandoned or self._waiting):
            return
        self._abandoned.pop(request_id, None)
        self._waiting.pop(request_id, None)
        if cancel := self._running.pop(request_id, None):
            cancel()
        if request_id in self._under_way:
            if not self._ended_work:
                self._clock.callLater(0, self._give_turns)
            self._ended_work += self._under_way.pop(request_id)

    def close(self) -> None:
        """Drop the queued requests, and cancel the local reads and dry runs in progress."""
        self._waiting.clear()
        while self._running:
            self._running.popitem()[1]()
        self._long_reads.close()

    def abandon(self, request_id: RequestID) -> None:
        """
        Note that no client is waiting for the request *request_id* any more.

        If the request has not reached the protocol yet, it is dropped. That does not prevent the
        client from sending it again.
        """
        update = self._replica.queue.get(request_id)
        if request_id in self._waiting or request_id in self._running:
            self.end(request_id)
        elif update is not None and update.characters > SHORT_CHARACTERS:
            self._abandoned[request_id] = update.characters

    # -- when a request goes -----------------------------------------------------------------------

    def _schedule(self, request: Request, estimate: Estimate, *, is_divisible: bool) -> None:
        """
        Start *request* now, or queue it.

        A pipeline that can be split (*is_divisible*) is never queued. If it would have to wait, or
        costs too much time or memory, it is refused, and the front end resubmits it in parts.
        """
        request_id, command, _ = request
        is_costly = estimate.work > FREE_WORK or self._would_overtake_a_pop(command)
        # A retry of a request that is already under way must not be queued or counted again.
        is_costly &= request_id not in self._under_way
        must_wait = is_costly and bool(self._waiting or self._is_budget_used())
        if is_divisible and (
            must_wait or estimate.work >= WORK_UNDER_WAY or not self._fits_memory(estimate)
        ):
            self._on_outcome(request_id, TOO_COSTLY_TOGETHER)
        elif must_wait:
            self._waiting[request_id] = request, estimate
        elif is_costly:
            self._take_turn(request, estimate)
        else:
            self._propose(request, estimate)

    def _would_overtake_a_pop(self, command: Command) -> bool:
        """Tell whether *command* is a pop while another is queued: pops must keep their order."""
        waiting = (request[1] for request, _ in self._waiting.values())
        return command[0] in TAKING and any(one[0] in TAKING for one in waiting)

    def _is_budget_used(self) -> bool:
        return sum(self._under_way.values(), self._ended_work) >= WORK_UNDER_WAY

    def _give_turns(self) -> None:
        """Start queued requests, oldest first, until the total cost under way reaches its limit."""
        self._ended_work = 0
        while self._waiting and not self._is_budget_used():
            self._take_turn(*self._waiting.pop(next(iter(self._waiting))))
        self._flush()

    def _take_turn(self, request: Request, estimate: Estimate) -> None:
        """
        Start a costly *request* in one of three ways.

        A read may be answered from this server's own state. A request that may exceed a limit is
        first measured by a dry run in a thread. Any other request is proposed at once.
        """
        replica, (request_id, command, _) = self._replica, request
        self._under_way[request_id] = max(estimate.work, FREE_WORK)
        # A follower answers costly reads itself. If it forwarded them, the master might have to
        # send the long results of a thousand reads at once.
        is_follower = replica.lease is None and replica.master is not None
        is_local = knows_transactions(replica.machine) and replica.machine.is_read(command)
        if is_local and not needs_link(command) and (is_follower or not estimate.is_complete):
            self._read_here(request_id, command, is_quick=estimate.is_complete)
        elif not self._needs_full_dry_run(command, estimate):
            self._propose(request, estimate)
        else:
            attempt = dry_run(replica, command, work_allowed(command), finds_shares=True)
            mark = self._marker_of(command)
            # After the dry run, mark() writes into the request how far it may exceed the quota.
            # That runs in the thread too, because it recomputes the request's size, which would
            # take too long on the event loop.
            steps = in_thread(lambda: (found := attempt(), mark(found.shares)))
            self._running[request_id] = self._slices.begin(steps, partial(self._dry_ran, request))

    def _read_here(self, request_id: RequestID, read: Command, *, is_quick: bool) -> None:
        on_outcome = partial(self._on_outcome, request_id)
        self._running[request_id] = self._long_reads.begin(read, on_outcome, is_quick=is_quick)

    # -- whether it goes at all --------------------------------------------------------------------

    def _is_one_too_many(self, request_id: RequestID, command: Command) -> bool:
        """
        Tell whether to refuse *command*: it is long, and too many abandoned requests are queued.

        A request is abandoned if its client has left. A retry of such a request is not refused.
        """
        return (
            self._abandoned.pop(request_id, None) is None
            and characters_in(command) > SHORT_CHARACTERS
            and sum(self._abandoned.values()) > ABANDONED_CHARACTERS_MAX
        )

    def _is_near_limit(self) -> bool:
        """Tell whether the state is close to its quota, or to what this server's memory allows."""
        snapshot = self._replica.snapshot
        size, quota_mib = snapshot.tally().bytes, quota_mib_of(snapshot.charter)
        return self.headroom.free_bytes(size) < NEAR_LIMIT_MIB * MIB or (
            quota_mib > 0 and size > (quota_mib - NEAR_LIMIT_MIB) * MIB
        )

    def _needs_full_dry_run(self, command: Command, estimate: Estimate) -> bool:
        """Tell whether *command* may exceed a limit, and so must be measured by a dry run."""
        if estimate.is_complete:
            # Check the state's size again: it may have neared its limit while the request waited.
            is_write = not self._replica.machine.is_read(command)
            return is_write and not estimate.shares and self._is_near_limit()
        replica = self._replica
        free_bytes = self.headroom.free_bytes(replica.snapshot.tally().bytes)
        return (
            free_bytes <= BYTES_PER_WORK * work_allowed(command)
            or self._is_near_limit()
            or (command[0] in NAMES and not is_bounded(replica.machine))
        )

    def _dry_ran(self, request: Request, result: Callable[[], tuple[Estimate, Command]]) -> None:
        """
        Propose or refuse *request*, now that a dry run has measured its cost.

        *result* returns the measured cost and the command to propose.
        """
        request_id, command, _ = request
        del self._running[request_id]
        estimate, marked = result()
        if estimate.is_complete or is_bounded(self._replica.machine) or command[0] not in NAMES:
            self._propose(request, estimate, marked)
            self._flush()
        else:
            self._on_outcome(request_id, TOO_COSTLY_FOR_OLDER)

    def _fits_memory(self, estimate: Estimate) -> bool:
        """
        Tell whether the state still fits in memory after growing by *estimate*.

        Some requests may exceed the normal limit by a fraction (``estimate.shares``) of a reserve.
        """
        if estimate.growth <= 0:
            return True
        size = self._replica.snapshot.tally().bytes
        limit = self.headroom.limit(size)
        return size + estimate.growth <= limit.bytes + min(estimate.shares or [0]) * limit.reserve

    def _marker_of(self, command: Command) -> Callable[[Sequence[float]], Command]:
        """
        Return a thread-safe function that writes into *command* how far it may exceed the quota.

        The function takes the permitted fractions of the reserve, which is the extra space beyond
        the quota. It returns the new command.
        """
        quota_mib = quota_mib_of(self._replica.snapshot.charter)
        return partial(with_reserve, self._replica.machine, command, quota_mib=quota_mib)

    def _propose(self, request: Request, estimate: Estimate, marked: Command = ()) -> None:
        """
        Admit *request*, or refuse it if the state would become too large for this server's memory.

        If *estimate* allows the request to exceed the quota, that allowance is written into its
        command. A caller that has done this already passes the resulting command as *marked*.
        """
        request_id, command, since = request
        if not self._fits_memory(estimate):
            self._on_outcome(request_id, SHORT_OF_MEMORY)
            return
        if estimate.shares:
            command = marked or self._marker_of(command)(estimate.shares)
        self._on_admitted((request_id, command, since))
