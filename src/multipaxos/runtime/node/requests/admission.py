"""
Decides when a request is handed to the Paxos protocol, and whether it is refused instead.

The cost of each request is estimated once, when it arrives. There are three kinds:

- A *cheap* request is handed over at once.
- A *costly* request may have to wait for an admission slot (:mod:`.admission_queue`). Reads and
  writes have a queue each, so that neither waits for the other.
- A listing of keys, such as KEYS, bypasses the queue, because it runs in short time slices.

Where a costly read is answered depends on this server's role.

- A follower usually answers the read from its own state.
- Any other server hands the read to the protocol if the read's cost is fully known. Otherwise it
  usually answers from its own state too.

A read that turns out to be slow, wherever it ran, gives up its slot and starts again at this
server (:mod:`.costly_reads`).

A write is refused if it would make the state too large for the server's memory. The *reserve* is
extra space beyond that limit and beyond the cluster's quota. Some writes may use a fraction of the
reserve; see :mod:`.quota_reserve`.

A *dry run* measures a request by applying it and discarding the result.
:mod:`multipaxos.thresholds` has the figures that this module uses, and their reasons.
"""

from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import TYPE_CHECKING

from multipaxos.chain.links import Chosen, Code, Outcome, Refused, RequestID, busy_refusal
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.request_queue import Request
from multipaxos.loop.reactor import Scheduler
from multipaxos.loop.time_slices import TimeSlicer
from multipaxos.loop.worker_thread import in_thread
from multipaxos.machines.charter import quota_mib_of
from multipaxos.machines.chunking import count_characters
from multipaxos.machines.execution.pipelined import request_cost_limit
from multipaxos.machines.keyed_machine import LOCAL_COMMANDS
from multipaxos.machines.keyspace.cost import (
    COMMAND_MEMORY_BYTES_MAX,
    READ_TOO_SLOW,
)
from multipaxos.machines.keyspace.quota import MIB
from multipaxos.machines.pipelines import (
    PIPELINE_NAMES,
    possible_command_names,
    read_for_condition,
    split_request,
)
from multipaxos.machines.requests import needs_link
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.node.requests.admission_queue import AdmissionQueue
from multipaxos.runtime.node.requests.cost_estimates import (
    NO_COST,
    CostEstimate,
    estimate_cost,
    prepare_dry_run,
)
from multipaxos.runtime.node.requests.costly_reads import MAY_BE_LOCAL, CostlyReads
from multipaxos.runtime.node.requests.quota_reserve import PROTECTED_FRACTION, annotate_with_reserve
from multipaxos.runtime.node.requests.timestamps import refresh_timestamp
from multipaxos.system.memory import Headroom, memory_limit_bytes
from multipaxos.thresholds import (
    ABANDONED_CHARACTERS_MAX,
    CHEAP_COST_MAX,
    IN_FLIGHT_COST_MAX,
    NEAR_LIMIT_MIB,
    SMALL_REQUEST_CHARACTERS,
)

if TYPE_CHECKING:
    # That module needs msgspec, which is unavailable when this code runs in a browser.
    from multipaxos.runtime.node.requests.peer_commands import PeerCommands

CHEAP_ARGUMENTS_MAX = 100
"""The most arguments of a stale read that is answered without a thread."""

STATE_EXCEEDS_MEMORY = Refused(
    reason="this server's memory has no room for a larger state: delete keys, or give it more",
    code=Code.NO_MEMORY,
)
WRITE_EXCEEDS_MEMORY = Refused(
    reason="this write needs more memory than this server has: do it in parts"
)
TOO_MANY_ABANDONED = busy_refusal("too many large requests are already waiting")
NOT_IN_A_LINK = Refused(
    reason=f"{' and '.join(sorted(LOCAL_COMMANDS))} cannot be part of a transaction: use KEYS"
)
PIPELINE_MUST_BE_SPLIT = Refused(reason="these commands cost too much to share a request")
"""
The refusal of a pipeline that should be split.

No client sees it, because the front end submits the commands again in smaller groups.
"""


class Admission:
    """Admits and schedules the requests of one server's clients."""

    def __init__(
        self,
        replica: BaseReplicatedValue,
        costly_reads: CostlyReads,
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
        self.headroom = Headroom(memory_limit_bytes())
        self.protects_database_0 = False
        """Whether part of the space is set aside for Redis database 0."""
        self.peer_commands: PeerCommands | None = None
        """Tracks which commands the peers support. Set only for a user-defined state machine."""
        self._dry_run_bytes_max = min(COMMAND_MEMORY_BYTES_MAX, memory_limit_bytes() // 2)
        """The most memory that a command may hold in a dry run at this server."""
        self._replica = replica
        self._costly_reads = costly_reads
        self._time_slicer = TimeSlicer(clock)
        self._stopwatch = stopwatch
        self._on_admitted = on_admitted
        self._on_outcome = on_outcome
        self._flush = flush
        self._read_queue = AdmissionQueue(clock, self._start_costly, flush, self._command_keys)
        self._write_queue = AdmissionQueue(clock, self._start_costly, flush, self._command_keys)
        self._costly_requests: set[RequestID] = set()
        """The requests that wait in one of these two queues, or hold an admission slot."""
        self._running: dict[RequestID, Callable[[], None]] = {}
        """Maps each local read, dry run or wait for the peers to the function that cancels it."""
        self._abandoned_sizes: dict[RequestID, int] = {}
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
        if self._abandoned_sizes and self._exceeds_abandoned_limit(request_id, command):
            self._on_outcome(request_id, TOO_MANY_ABANDONED)
            return
        if command[0] in MAY_BE_LOCAL and self._costly_reads.must_run_locally(command):
            self._read_locally(request_id, command, is_quick=False)
            return
        if command[0] in PIPELINE_NAMES and self._has_local_command(command):
            self._on_outcome(request_id, PIPELINE_MUST_BE_SPLIT if is_divisible else NOT_IN_A_LINK)
            return
        is_read = self._replica.machine.is_read(command)
        if self.peer_commands and not self._check_peers_support(request, is_divisible=is_divisible):
            return
        if not is_read and self._is_near_limit():
            estimate = estimate_cost(
                self._replica,
                command,
                self._stopwatch,
                is_near_limit=True,
                protected_bytes=self.protected_bytes(),
            )
        else:
            estimate = estimate_cost(self._replica, command, self._stopwatch)
        if estimate is NO_COST and not self._costly_requests:
            self._on_admitted(request)
        else:
            queue = self._read_queue if is_read else self._write_queue
            self._schedule(queue, request, estimate, is_divisible=is_divisible)

    def limit_bytes(self) -> int:
        """Return the lower of the quota and the size of state that this server has memory for."""
        quota_bytes = MIB * quota_mib_of(self._replica.snapshot.charter)
        if not quota_bytes:
            return self.headroom.state_bytes_max
        return min(quota_bytes, self.headroom.state_bytes_max)

    def protected_bytes(self) -> int:
        """Return the size to which database 0 may grow, however large the other databases are."""
        if not self.protects_database_0:
            return 0
        return int(PROTECTED_FRACTION * self.limit_bytes())

    def finish_read(self, request_id: RequestID, read: Command, outcome: Outcome) -> None:
        """Report the *outcome* of *read*, or restart the read if it was aborted as too slow."""
        if isinstance(outcome, Chosen) and outcome.result == READ_TOO_SLOW:
            self.release(request_id)
            on_outcome = partial(self._on_outcome, request_id)
            self._running[request_id] = self._costly_reads.begin_unlimited(read, on_outcome)
        else:
            self._on_outcome(request_id, outcome)

    def is_cheap(self, read: Command) -> bool:
        """Return whether *read* takes so little time that it need not wait for other requests."""
        estimate = estimate_cost(self._replica, read, self._stopwatch)
        # Even in a cheap command, each argument may load a large element of a collection.
        return estimate.cost <= CHEAP_COST_MAX and len(read) <= CHEAP_ARGUMENTS_MAX

    def release(self, request_id: RequestID) -> None:
        """Forget a request that has ended or is withdrawn, so that a waiting one can start."""
        if not (self._costly_requests or self._running or self._abandoned_sizes):
            return
        self._abandoned_sizes.pop(request_id, None)
        if cancel := self._running.pop(request_id, None):
            cancel()
        if request_id in self._costly_requests:
            self._costly_requests.remove(request_id)
            self._read_queue.release(request_id)
            self._write_queue.release(request_id)

    def block_on_script(self, request_id: RequestID, command: Command) -> None:
        """Give the slot of a request that waits for a slow Lua script to requests on other keys."""
        self._read_queue.block_on_script(request_id, command)
        self._write_queue.block_on_script(request_id, command)

    def is_blocked_by_script(self, request_id: RequestID) -> bool:
        """Return whether a write is queued behind a request that waits for a slow script."""
        return request_id in self._write_queue.behind_blocked

    def close(self) -> None:
        """Drop the queued requests, and cancel the local reads and dry runs in progress."""
        self._read_queue.clear()
        self._write_queue.clear()
        while self._running:
            _, cancel = self._running.popitem()
            cancel()
        self._costly_reads.close()

    def abandon(self, request_id: RequestID) -> None:
        """
        Note that no client is waiting for the request *request_id* any more.

        If the request has not reached the protocol yet, it is dropped. That does not prevent the
        client from sending it again.
        """
        update = self._replica.queue.get(request_id)
        queues = (self._read_queue, self._write_queue)
        is_waiting = any(queue.is_queued(request_id) for queue in queues)
        if is_waiting or request_id in self._running:
            self.release(request_id)
        elif update is not None and update.characters > SMALL_REQUEST_CHARACTERS:
            self._abandoned_sizes[request_id] = update.characters

    # -- scheduling --------------------------------------------------------------------------------

    def _schedule(
        self, queue: AdmissionQueue, request: Request, estimate: CostEstimate, *, is_divisible: bool
    ) -> None:
        """
        Start *request* now, or queue it in *queue*.

        A pipeline that can be split (*is_divisible*) is never queued. If it would have to wait, or
        costs too much time or memory, it is refused, and the front end resubmits it in parts.
        """
        request_id, _, _ = request
        is_costly = queue.needs_slot(request, estimate)
        if is_divisible and (
            (is_costly and queue.must_wait())
            or estimate.cost >= IN_FLIGHT_COST_MAX
            or not self._fits_memory(estimate)
        ):
            self._on_outcome(request_id, PIPELINE_MUST_BE_SPLIT)
        elif is_costly:
            self._costly_requests.add(request_id)
            queue.add(request, estimate)
        else:
            self._propose(request, estimate)

    def _start_costly(self, request: Request, estimate: CostEstimate) -> None:
        """
        Start a costly *request* in one of three ways.

        A read may be answered from this server's own state. A request that may exceed a limit is
        first measured by a dry run in a thread. Any other request is proposed at once.
        """
        replica = self._replica
        request_id, command, earliest_link = request
        # A command may carry the wall-clock time, which has aged while the request was queued.
        command = refresh_timestamp(replica.machine, command)
        request = request_id, command, earliest_link
        # A follower answers costly reads itself. If it forwarded them, the master might have to
        # send the long results of a thousand reads at once.
        is_follower = replica.lease is None and replica.master is not None
        is_read = replica.machine.is_read(command)
        # A few reads need a link of their own, to record the time at which they ran.
        if is_read and not needs_link(command) and (is_follower or not estimate.is_complete):
            self._read_locally(request_id, command, is_quick=estimate.is_complete)
        elif not self._needs_full_dry_run(command, estimate):
            self._propose(request, estimate)
        else:
            cost_max = request_cost_limit(replica.machine, command)
            measure = prepare_dry_run(
                replica,
                command,
                cost_max,
                self._dry_run_bytes_max,
                computes_reserve=True,
                protected_bytes=self.protected_bytes(),
            )
            annotate = self._make_reserve_annotator(command)

            def measure_and_annotate() -> tuple[CostEstimate, Command]:
                measured = measure()
                # Write into the request how far it may exceed the quota. This runs in the thread
                # too, because it recomputes the request's size, which would block the event loop.
                return measured, annotate(measured.reserve_fractions)

            steps = in_thread(measure_and_annotate)
            on_finished = partial(self._finish_dry_run, request)
            self._running[request_id] = self._time_slicer.begin(steps, on_finished)

    def _command_keys(self, command: Command) -> Collection[str] | None:
        return self._replica.machine.keys_of_all([command])

    def _read_locally(self, request_id: RequestID, read: Command, *, is_quick: bool) -> None:
        on_outcome = partial(self.finish_read, request_id, read)
        self._running[request_id] = self._costly_reads.begin(read, on_outcome, is_quick=is_quick)

    # -- refusing requests -------------------------------------------------------------------------

    def _has_local_command(self, pipeline: Command) -> bool:
        """Return whether *pipeline* has a command that must not enter a link."""
        if LOCAL_COMMANDS.isdisjoint(possible_command_names(pipeline)):
            return False
        conditions, commands = split_request(pipeline)
        reads = filter(None, map(read_for_condition, conditions))
        names = {command[0] for command in (*reads, *commands)}
        return self._replica.machine.is_built_in and not LOCAL_COMMANDS.isdisjoint(names)

    def _check_peers_support(self, request: Request, *, is_divisible: bool) -> bool:
        """Return whether the peers are known to support *request*. If not, refuse or defer it."""
        peers = self.peer_commands
        request_id, command, _ = request
        assert peers is not None, "the machine is a user's own"

        def resume() -> None:
            del self._running[request_id]
            self.admit(request, is_divisible=is_divisible)
            self._flush()

        if refusal := peers.refusal(command):
            outcome = PIPELINE_MUST_BE_SPLIT if is_divisible else refusal
            self._on_outcome(request_id, outcome)
        elif peers.are_known():
            return True
        else:
            self._running[request_id] = peers.when_known(resume)
        return False

    def _exceeds_abandoned_limit(self, request_id: RequestID, command: Command) -> bool:
        """
        Return whether to refuse *command*: it is long, and too many abandoned requests are queued.

        A request is abandoned if its client has left. A retry of such a request is not refused.
        """
        return (
            self._abandoned_sizes.pop(request_id, None) is None
            and count_characters(command) > SMALL_REQUEST_CHARACTERS
            and sum(self._abandoned_sizes.values()) > ABANDONED_CHARACTERS_MAX
        )

    def _is_near_limit(self) -> bool:
        """Return whether the state is close to its quota, or to this server's memory limit."""
        snapshot = self._replica.snapshot
        size = snapshot.tally().bytes
        quota_mib = quota_mib_of(snapshot.charter)
        if self.headroom.free_bytes(size) < NEAR_LIMIT_MIB * MIB:
            return True
        return quota_mib > 0 and size > (quota_mib - NEAR_LIMIT_MIB) * MIB

    def _needs_full_dry_run(self, command: Command, estimate: CostEstimate) -> bool:
        """Return whether *command* may exceed a limit, and so must be measured by a dry run."""
        if estimate.is_complete:
            # Check the state's size again: it may have neared its limit while the request waited.
            is_write = not self._replica.machine.is_read(command)
            return is_write and not estimate.reserve_fractions and self._is_near_limit()
        size = self._replica.snapshot.tally().bytes
        # A write adds at most its arguments, its memory limit, and a copy of all other keys.
        growth_max = count_characters(command) + COMMAND_MEMORY_BYTES_MAX + size
        return self.headroom.free_bytes(size) <= growth_max or self._is_near_limit()

    def _finish_dry_run(
        self, request: Request, result: Callable[[], tuple[CostEstimate, Command]]
    ) -> None:
        """
        Propose or refuse *request*, now that a dry run has measured its cost.

        *result* returns the measured cost and the command to propose.
        """
        request_id, _, _ = request
        del self._running[request_id]
        estimate, annotated = result()
        if (
            estimate.memory_bytes > self._dry_run_bytes_max
            and self._dry_run_bytes_max < COMMAND_MEMORY_BYTES_MAX
        ):
            self._on_outcome(request_id, WRITE_EXCEEDS_MEMORY)
        else:
            self._propose(request, estimate, annotated)
            self._flush()

    def _fits_memory(self, estimate: CostEstimate) -> bool:
        """
        Return whether the state still fits in memory after growing by *estimate*.

        Some requests may exceed the normal limit by a fraction of the reserve.
        """
        if estimate.growth_bytes <= 0:
            return True
        size = self._replica.snapshot.tally().bytes
        limit = self.headroom.limit(size)
        reserve_fraction = min(estimate.reserve_fractions or [0])
        return size + estimate.growth_bytes <= limit.bytes + reserve_fraction * limit.reserve

    def _make_reserve_annotator(self, command: Command) -> Callable[[Sequence[float]], Command]:
        """
        Return a thread-safe function that writes into *command* how far it may exceed the quota.

        The function takes the permitted fractions of the reserve, which is the extra space beyond
        the quota. It returns the new command.
        """
        quota_mib = quota_mib_of(self._replica.snapshot.charter)
        return partial(annotate_with_reserve, self._replica.machine, command, quota_mib=quota_mib)

    def _propose(self, request: Request, estimate: CostEstimate, annotated: Command = ()) -> None:
        """
        Admit *request*, or refuse it if the state would become too large for this server's memory.

        If *estimate* allows the request to exceed the quota, that allowance is written into its
        command. A caller that has done this already passes the resulting command as *annotated*.
        """
        request_id, command, earliest_link = request
        if not self._fits_memory(estimate):
            self._on_outcome(request_id, STATE_EXCEEDS_MEMORY)
            return
        if estimate.reserve_fractions:
            command = annotated or self._make_reserve_annotator(command)(estimate.reserve_fractions)
        self._on_admitted((request_id, command, earliest_link))
