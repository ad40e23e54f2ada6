"""Passes client requests to a server's consensus protocol, and their outcomes back."""

from collections.abc import Callable, Iterable
from functools import partial
from itertools import count

from multipaxos.chain.effects import Answer
from multipaxos.chain.links import Chosen, Outcome, RequestID, Unknown, busy_refusal
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.request_queue import Request
from multipaxos.chain.watches import WriteHistory
from multipaxos.front_end.commands.broadcasts import NOOP_REQUEST
from multipaxos.front_end.requests.ids import new_client_id
from multipaxos.front_end.requests.interface import ClientKind, OnOutcome
from multipaxos.loop.reactor import Scheduler, Timeout
from multipaxos.loop.time_slices import TimeSlicer
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.driver import Driver
from multipaxos.runtime.node.change_log import ChangeLog
from multipaxos.runtime.node.requests.admission import Admission
from multipaxos.runtime.node.requests.costly_reads import READ_BARRIER, CostlyReads
from multipaxos.runtime.node.requests.key_orders import KeyOrders
from multipaxos.runtime.node.requests.old_versions import why_version_unserved, works_at_any_version
from multipaxos.runtime.node.requests.timestamps import refresh_timestamp
from multipaxos.runtime.node.requests.write_throttle import WriteThrottle
from multipaxos.thresholds import SUBMIT_BATCH_MAX
from multipaxos.trace.events import TraceObserver

FULL_QUEUE_POLL_SECONDS = 0.002
"""The seconds to wait before checking whether the protocol's full request queue has room again."""
BARRIER_POLL_SECONDS = 0.005
"""The seconds between checks of whether this server has applied a link that it waits for."""

ABANDONED = Unknown(reason="the client stopped waiting before the answer came")


class ServerRequests:
    """
    Takes the requests of a server's clients, and calls back with the outcome of each.

    Each request must first pass admission control. The requests that are admitted in one iteration
    of the event loop go to the protocol as one batch. An outcome is ``Chosen`` (it has a result),
    ``Refused`` or ``Unknown``. This class implements the Redis front end's interface
    :class:`~multipaxos.front_end.requests.interface.Requests`.
    """

    driver: Driver
    """
    Runs the protocol and performs its I/O. Must be set before the first request arrives.

    The driver cannot be passed to the constructor: it is created after this object, because it
    needs this object's :meth:`answer` method.
    """

    def __init__(
        self,
        replica: BaseReplicatedValue,
        clock: Scheduler,
        time_slicer: TimeSlicer,
        change_log: ChangeLog,
        *,
        trace: TraceObserver | None = None,
        stopwatch: Callable[[], float] = lambda: 0.0,
    ) -> None:
        """
        Prepare to pass requests to *replica*.

        *stopwatch* returns the current time. It is used to limit the time spent on estimating the
        cost of a request.

        *trace* records the requests as the protocol sees them. If several commands were combined
        into one request, they appear in the trace as one call.
        """
        self.on_ready: Callable[[], None] = lambda: None
        self.on_blocked_by_script: Callable[[], None] = lambda: None
        newest_link = replica.instance - 1
        self.write_history = replica.write_history = WriteHistory(forgotten_until=newest_link)
        """Records recent writes to keys, for WATCH."""
        self.barrier_client = InternalClient("look", self, clock)
        """
        The internal client that submits read barriers. "look" is only the prefix of its client id.

        A barrier is an empty read. It completes once this server has applied every write that was
        acknowledged before the barrier was submitted.
        """
        index_slicer = TimeSlicer(clock, gives_way_to=time_slicer)
        self.key_orders = KeyOrders(replica, index_slicer, change_log)
        self.costly_reads = CostlyReads(
            replica, self.after_barrier, time_slicer, clock, change_log, self.key_orders
        )
        self.admission = Admission(
            replica,
            self.costly_reads,
            clock,
            stopwatch,
            on_admitted=self._add_to_batch,
            on_outcome=self._finish,
            flush=self.flush,
        )
        self._replica = replica
        self._clock = clock
        self._callbacks: dict[RequestID, list[OnOutcome]] = {}
        """The callbacks that wait for each request. A retry of a request adds a second callback."""
        self._batch: list[Request] = []
        """The admitted requests that go to the protocol with the next flush."""
        self._new_reads: list[Request] = []
        """The admitted reads that the next flush tries to begin without an event."""
        self.throttle = WriteThrottle(replica, clock, refuse=self._finish)
        self._client_kinds: dict[RequestID, ClientKind] = {}
        """The requests that must pass the throttle once they are admitted."""
        self._reads: dict[RequestID, Command] = {}
        """The reads that were admitted, and that the protocol has yet to answer."""
        self._was_alone = True
        """Whether no other request was open when the previous request was submitted."""
        self._is_flush_scheduled = False
        """Whether a flush is scheduled for the next iteration of the event loop."""
        self._poll_timer = Timeout()
        self._trace = trace
        self._traced: dict[RequestID, Command] = {}
        """The requests whose start is recorded in the trace, but whose end is not yet."""

    def submit(
        self,
        request_id: RequestID,
        command: Command,
        on_outcome: OnOutcome,
        *,
        since: int | None = None,
        is_divisible: bool = False,
        will_flush: bool = False,
        client_kind: ClientKind | None = None,
        on_overdue: OnOutcome | None = None,  # noqa: ARG002 - a server never gives up
    ) -> None:
        """
        Submit *command*, so that it is applied exactly once, and pass its outcome to *on_outcome*.

        The callback may be called before this method returns. *since* is the first link that could
        hold an earlier attempt. *is_divisible* marks a pipeline that the caller could split.
        *client_kind* lets the throttle hold a write back.
        """
        is_alone = not self._callbacks
        # A lone request is no overload, and is spared the throttle's work.
        if not is_alone and client_kind is not None:
            self._client_kinds[request_id] = client_kind
        self._callbacks.setdefault(request_id, []).append(on_outcome)
        if self._trace is not None:
            self._traced[request_id] = command
            self._trace.called(request_id, command)
        if (reason := why_version_unserved(self._replica)) and not works_at_any_version(command):
            self._finish(request_id, busy_refusal(reason))
            return
        if self._replica.founding_refusal:
            self._finish(request_id, busy_refusal(self._replica.founding_refusal))
            return
        self.admission.admit((request_id, command, since), is_divisible=is_divisible)
        # A store batches its own calls, so its lone request need not wait for others to join it.
        # But if the previous request had company, several stores are busy, and should share a link.
        is_lone_store = is_alone and self._was_alone and client_kind is ClientKind.STORE
        self._was_alone = is_alone
        if is_lone_store or len(self._batch) + len(self._new_reads) >= SUBMIT_BATCH_MAX:
            self.flush()
        elif not will_flush:
            self._flush_soon()

    def flush(self) -> None:
        """
        Hand the batched requests to the protocol, unless the state is being saved to disk.

        In that case, :meth:`resume` hands the requests over when the save has finished. Most reads
        do not wait for that.
        """
        if self._new_reads:
            reads = self._new_reads
            self._new_reads = []
            others = self.driver.submit_reads(reads)
            self._batch[:0] = others
        if self.driver.is_saving or not self._batch:
            return
        requests = self._batch
        self._batch = []
        self.driver.run(self._replica.propose_updates, requests)

    def resume(self) -> None:
        """
        Submit the requests that piled up while the protocol could not accept any.

        Some of them wait in this object, and some in the front end, which serves the clients.
        """
        self.on_ready()
        self.flush()

    def is_ready(self, *, for_reads: bool) -> bool:
        """
        Return whether the protocol can accept more requests now.

        If it cannot, this object calls its ``on_ready`` callback when it is time to try again.
        """
        replica = self._replica
        if for_reads and replica.lease is not None:
            # The master can always accept a read, which is neither queued nor saved to disk.
            return True
        batch_size = len(self._batch) + len(self._new_reads) + len(self.throttle.waiting)
        may_be_full = len(replica.queue) + batch_size >= replica.queue_max
        if may_be_full and not replica.has_room(batch_size):
            self._poll_timer.set(self._clock, FULL_QUEUE_POLL_SECONDS, self.resume)
            return False
        return for_reads or not self.driver.is_saving

    def is_blocked_by_script(self, request_id: RequestID) -> bool:
        """Return whether a request is held back by a slow Lua script."""
        return request_id in self._replica.held or self.admission.is_blocked_by_script(request_id)

    def mark_blocked_by_script(self, request_ids: Iterable[RequestID]) -> None:
        """Mark requests as blocked by a slow script, so that other requests can be admitted."""
        if not self.driver.halted:
            for update in filter(None, map(self._replica.queue.get, request_ids)):
                self.admission.block_on_script(update.request_id, update.command)
                self._leave_throttle(update.request_id, is_answered=False)
            self.on_blocked_by_script()

    def after_barrier(self, on_outcome: OnOutcome) -> Callable[[], None]:
        """
        Call *on_outcome* once this server has applied every write that was acknowledged so far.

        Return a function that cancels the wait.
        """
        return self.barrier_client.submit(READ_BARRIER, on_outcome)

    def answer(self, answer: Answer) -> None:
        """Pass an *answer* of the protocol to the callbacks that wait for it."""
        outcome = answer.outcome
        if self._reads and (read := self._reads.pop(answer.request_id, None)):
            self.admission.finish_read(answer.request_id, read, outcome)
        else:
            self._finish(answer.request_id, outcome)

    def answer_delayed(self, request_id: RequestID) -> None:
        """Let other writes take the place of a request whose answer waits for local copies."""
        self._release(request_id, is_answered=True)

    def remove_callback(self, request_id: RequestID, on_outcome: OnOutcome) -> None:
        """
        Cancel *on_outcome*, a callback that waits for the request with *request_id*.

        If that request has already been handed to the protocol, it will still be applied.
        """
        callbacks = self._callbacks.get(request_id, [])
        if on_outcome in callbacks:
            callbacks.remove(on_outcome)
        if not callbacks:
            self._callbacks.pop(request_id, None)
            self._reads.pop(request_id, None)
            self._client_kinds.pop(request_id, None)
            if request_id in self.throttle.waiting:
                self._release(request_id, is_answered=False)
            else:
                self.admission.abandon(request_id)
            self._trace_return(request_id, ABANDONED)

    def withdraw(self, request_id: RequestID) -> None:
        """Drop a request, unless the protocol has proposed it already. Nobody gets its outcome."""
        self._batch = [request for request in self._batch if request[0] != request_id]
        self._new_reads = [request for request in self._new_reads if request[0] != request_id]
        self._callbacks.pop(request_id, None)
        self._reads.pop(request_id, None)
        self._release(request_id, is_answered=False)
        self._trace_return(request_id, ABANDONED)
        self.driver.run(self._replica.withdraw_update, request_id)

    def drop_unserved(self) -> None:
        """Fail the requests that were queued before this server knew its chain's old version."""
        reason = why_version_unserved(self._replica)
        if reason is None:
            return
        for request_id, update in tuple(self._replica.queue.items()):
            if request_id in self._callbacks and not works_at_any_version(update.command):
                self._finish(request_id, Unknown(reason=reason))
                self.withdraw(request_id)

    def cancel_if_unsent(self, request_id: RequestID, *, is_shared: bool) -> bool:  # noqa: ARG002 - for a proxy
        """
        Return False, because a server cannot take a request back.

        Only our Redis proxy can do that, and only with a request that has not reached a server yet.
        """
        return False

    def revoke(self, request_id: RequestID, since: int) -> None:
        """
        Try to cancel a write by submitting a no-op under the same request id.

        Withdrawing the write is not enough, because other servers may hold copies of it. The
        servers apply whichever of the two reaches the chain first, and the outcome tells which that
        was.
        """
        self.submit(request_id, NOOP_REQUEST, lambda _: None, since=since)

    def _add_to_batch(self, request: Request) -> None:
        """Keep *request* for the next flush, unless it can be answered or refused at once."""
        replica = self._replica
        request_id, command, _ = request
        if not replica.machine.is_read(command):
            client_kind = self._client_kinds.get(request_id)
            if client_kind is None or self.throttle.add(request, client_kind):
                self._batch.append(request)
        elif results := self.driver.read_under_lease({request_id: command}):
            self._finish(request_id, Chosen(link=replica.instance - 1, result=results[request_id]))
        else:
            self._reads[request_id] = command
            self._new_reads.append(request)

    def _release(self, request_id: RequestID, *, is_answered: bool) -> None:
        """Give the places of a request that has ended to the requests that wait."""
        self.admission.release(request_id)
        self._client_kinds.pop(request_id, None)
        self._leave_throttle(request_id, is_answered=is_answered)

    def _leave_throttle(self, request_id: RequestID, *, is_answered: bool) -> None:
        for ready_id, command, since in self.throttle.remove(request_id, is_answered=is_answered):
            self._batch.append((ready_id, refresh_timestamp(self._replica.machine, command), since))
            self._flush_soon()

    def _flush_soon(self) -> None:
        if (self._batch or self._new_reads) and not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            # Flush without delay, so that a lone request does not wait for others to join it.
            self._clock.callLater(0, self._run_scheduled_flush)

    def _run_scheduled_flush(self) -> None:
        self._is_flush_scheduled = False
        self.flush()

    def _finish(self, request_id: RequestID, outcome: Outcome) -> None:
        self._release(request_id, is_answered=True)
        if self._traced:
            self._trace_return(request_id, outcome)
        # There may be no callback left to call, if the client has gone away.
        for on_outcome in self._callbacks.pop(request_id, ()):
            on_outcome(outcome)

    def _trace_return(self, request_id: RequestID, outcome: Outcome) -> None:
        if self._trace is not None and request_id in self._traced:
            self._trace.returned(request_id, self._traced.pop(request_id), outcome)


class InternalClient:
    """
    Submits the server's own requests, as if the server were a client.

    The outcome of a successful request includes the number of a link. Such an outcome is reported
    only after this server has applied that link.
    """

    def __init__(self, name: str, requests: ServerRequests, clock: Scheduler) -> None:
        """Generate a random client id that begins with *name*."""
        self.client_id = new_client_id(name)
        self._requests = requests
        self._clock = clock
        self._sequence_numbers = count(1)
        self._unanswered: set[RequestID] = set()

    def submit(self, command: Command, on_outcome: Callable[[Outcome], None]) -> Callable[[], None]:
        """
        Submit *command*, and pass its outcome to *on_outcome* later.

        Return a function that cancels the request.
        """
        request_id = RequestID(self.client_id, next(self._sequence_numbers))
        timer = Timeout()
        self._unanswered.add(request_id)

        def on_answer(outcome: Outcome) -> None:
            self._unanswered.discard(request_id)
            # Report later, because the driver is still handling the event that has produced the
            # answer.
            timer.set(self._clock, 0, partial(report_when_applied, outcome))

        def report_when_applied(outcome: Outcome) -> None:
            driver = self._requests.driver
            if driver.halted:
                return
            if isinstance(outcome, Chosen) and driver.replica.instance <= outcome.link:
                # The outcome came from a peer, and refers to a link that this server has not
                # applied yet. Check again shortly.
                timer.set(self._clock, BARRIER_POLL_SECONDS, partial(report_when_applied, outcome))
            else:
                on_outcome(outcome)

        def cancel() -> None:
            timer.cancel()
            if request_id in self._unanswered:
                self._unanswered.remove(request_id)
                self._requests.remove_callback(request_id, on_answer)
                self._requests.withdraw(request_id)

        self._requests.submit(request_id, command, on_answer)
        return cancel
