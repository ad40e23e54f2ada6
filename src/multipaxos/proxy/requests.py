"""
The part of our Redis proxy that assigns ids to clients' requests, and sends them to a server.

A request id consists of a client id and a sequence number. The servers remember the last result for
each client id, so that a retry is not applied twice. A client id is also called a *session*. A
*call* is one request under one id, and may be sent to several servers in turn.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from itertools import count

from msgspec import Raw, msgpack
from msgspec.structs import replace

from multipaxos.chain.links import Chosen, Code, Outcome, Refused, RequestID, Unknown
from multipaxos.chain.proxy_sessions import NO_SPACE_FOR_RESULT, large_result_bytes
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.broadcasts import NOOP_REQUEST
from multipaxos.front_end.commands.proxy_protocol import Submit
from multipaxos.front_end.requests.ids import RequestIDPool
from multipaxos.front_end.requests.interface import ClientKind, OnOutcome
from multipaxos.machines.chunking import chunks_of, count_characters
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.pipelines import READ_PIPELINE, LargeRequest, is_lease_renewal
from multipaxos.machines.state_machine import Command, Failure
from multipaxos.proxy.deferred_reads import DeferredReads, deferred_reply_length
from multipaxos.proxy.server_connection import ProxyEnvironment
from multipaxos.proxy.upstream import TICK_SECONDS, ServerCall, Upstream

FREE_RESULT_DELAY_SECONDS = 0.1
"""
The delay before the proxy frees a large result at the servers.

The servers keep a result until its client id is used again. If no other request has used the id
within this delay, the proxy sends an empty request under it.
"""
BATCH_DELAY_SECONDS = 0.001
"""
The longest time that new commands are held back while a pipeline of reads is in flight. Holding
them back lets more of them be submitted together.
"""

_MACHINE = PipelinedMachine(Dictionary())
"""The key-value state machine, used here only to tell reads from writes."""
_ERRORS = ("ERR ", "NOPERM ", "REFUSED ")


@dataclass(slots=True, eq=False)
class Submission:
    """A request, from its submission until its outcome. It may get several ids in turn."""

    command: Command
    on_outcome: OnOutcome
    began_at: float
    on_overdue: OnOutcome | None = None
    """
    An optional callback for when the request times out. If it is set, a write that a server may
    have received does not fail at the timeout, but keeps waiting for its real outcome.
    """
    is_divisible: bool = False
    """Whether the command is a batch that may be split."""
    call: ServerCall | None = None
    """
    The call that sends the request under its current id; None while the request pauses before it
    gets a new id.
    """
    is_withdrawn: bool = False
    """Whether its client has left, so that the command must not be sent to any further server."""


class ProxySessionPool:
    """Sends requests under ids from a pool. Each client id has one request in flight at most."""

    def __init__(self, name: str, upstream: Upstream, environment: ProxyEnvironment) -> None:
        """All client ids will begin with *name*."""
        numbers = count(1)
        self._upstream = upstream
        self._environment = environment
        self._ids = RequestIDPool(lambda: f"{name}.{next(numbers)}")
        self._ids_with_large_results: list[RequestID] = []
        """
        The last request id of each idle session whose last result is large and is still stored at
        the servers. New writes reuse these sessions first, because that frees the stored results.
        """
        self._is_release_scheduled = False
        """Whether a timer is set to free the large results that the servers still keep."""
        self.backing_off_count = 0
        """How many requests are waiting a moment before they are sent again under a new id."""
        self._deferred_reads = DeferredReads(self._submit_internal, upstream)

    @property
    def is_idle(self) -> bool:
        """Whether all requests have ended, and no large result is left to free at the servers."""
        return not (
            self._upstream.pending_request_count
            or self._is_release_scheduled
            or self.backing_off_count
        )

    def submit(self, submission: Submission) -> None:
        """Queue the command of *submission* under a new id. The next flush will send it."""
        command = submission.command
        # Holds the message once it is built, so that each retry has the same request id.
        sent: list[Submit] = []

        # It must not refer to the call: that reference cycle would keep the command in memory.
        def build_message(number: int) -> Submit:
            if not sent:
                sent.append(self._new_submit_message(number, command))
                sent[0].is_divisible = submission.is_divisible
            if submission.is_withdrawn and is_write:
                # The write is no longer wanted, so send an empty request under its id. That request
                # changes nothing, and its answer shows whether an earlier attempt was applied.
                return replace(sent[0], command=NOOP_REQUEST, rest=())
            return sent[0]

        def on_outcome(outcome: Outcome) -> None:
            submission.call = None
            for message in sent:
                self._release(RequestID(message.client, message.sequence), call, outcome)
            if type(outcome) is Chosen and type(outcome.result) is not Failure:
                submission.on_outcome(outcome)
            else:
                self._retry_or_report(submission, call, outcome)

        is_write = not _MACHINE.is_read(command)
        size = count_characters(command)
        call = ServerCall(
            build_message, on_outcome, is_write, size, on_overdue=submission.on_overdue
        )
        call.is_throttled = is_write and not is_lease_renewal(command)
        submission.call = self._upstream.add(call)

    def _submit_internal(self, command: Command, on_outcome: OnOutcome) -> None:
        self.submit(Submission(command, on_outcome, self._environment.clock.seconds()))

    def _retry_or_report(self, submission: Submission, call: ServerCall, outcome: Outcome) -> None:
        """Retry a *submission* that did not succeed, or report the outcome to its callback."""
        clock = self._environment.clock
        has_time = clock.seconds() - submission.began_at < self._environment.timeout_seconds
        if _needs_new_id(call, outcome) and has_time and not submission.is_withdrawn:
            self.backing_off_count += 1
            clock.callLater(TICK_SECONDS, partial(self._submit_again, submission))
        elif length := deferred_reply_length(outcome):
            # The server is busy with other long replies, and has held this one back.
            self._deferred_reads.add(submission.command, length, submission.on_outcome)
        elif isinstance(outcome, Refused) and outcome.reason.startswith(_ERRORS):
            # Pass the error on like a command's own error. No link holds it, so 0 is a placeholder.
            submission.on_outcome(Chosen(link=0, result=Failure(outcome.reason)))
        else:
            submission.on_outcome(outcome)

    def _submit_again(self, submission: Submission) -> None:
        self.backing_off_count -= 1
        if not submission.is_withdrawn:
            self.submit(submission)
            self._upstream.flush()

    def _new_submit_message(self, number: int, command: Command) -> Submit:
        """Give *command* a new request id, and return the message that submits it."""
        if self._ids_with_large_results and not _MACHINE.is_read(command):
            self._ids.release(self._ids_with_large_results.pop())
        # `since` is the number of the first entry of the replicated log that could hold this
        # request. The request has not been sent yet, so use the entry that is now being decided.
        since = self._environment.servers.progress.link
        message = Submit(number, *self._ids.take(), since, command, is_divisible=False)
        if type(command) is LargeRequest:
            # The arguments travel separately, in encoded chunks.
            message.command = command[:1]
            message.rest = tuple(Raw(msgpack.encode(chunk)) for chunk in chunks_of(command[1:]))
        return message

    def _release(self, request_id: RequestID, call: ServerCall, outcome: Outcome) -> None:
        # The servers keep only the results of writes. 0 stands for any small result.
        result = outcome.result if call.is_write and isinstance(outcome, Chosen) else 0
        if resp.fits_one_chunk(result) and not large_result_bytes(result):
            self._ids.release(request_id)
            return
        self._ids_with_large_results.append(request_id)
        if not self._is_release_scheduled:
            self._is_release_scheduled = True
            self._environment.clock.callLater(FREE_RESULT_DELAY_SECONDS, self._release_results)

    def _release_results(self) -> None:
        self._is_release_scheduled = False
        for _ in self._ids_with_large_results:
            self._submit_internal(NOOP_REQUEST, lambda _: None)
        self._upstream.flush()


def _needs_new_id(call: ServerCall, outcome: Outcome) -> bool:
    """Return whether *call* can never take effect under its id, but might under a new one."""
    if isinstance(outcome, Chosen):
        return outcome.result == NO_SPACE_FOR_RESULT
    return outcome.code is Code.NOT_PROPOSED and not call.unresolved_attempts


class ProxyRequests:
    """
    Submits the requests of a proxy's clients to a server, and reports their outcomes.

    It implements :class:`~multipaxos.front_end.requests.interface.Requests`. The request ids that
    callers pass to its methods are used only within the proxy. The servers see different ids, which
    :class:`ProxySessionPool` assigns.
    """

    def __init__(
        self,
        name: str,
        upstream: Upstream,
        environment: ProxyEnvironment,
        on_in_doubt_write: Callable[[Command, str], None],
    ) -> None:
        """
        Send requests through *upstream*, under client ids that begin with *name*.

        *on_in_doubt_write* is called with each write that may take effect although its client will
        never learn the result, and with the reason for that.
        """
        self._on_in_doubt_write = on_in_doubt_write
        self.on_ready: Callable[[], None] = lambda: None
        self.on_blocked_by_script: Callable[[], None] = lambda: None
        upstream.on_blocked_by_script = lambda: self.on_blocked_by_script()  # noqa: PLW0108 - the callback is set later
        self.sessions = ProxySessionPool(name, upstream, environment)
        self._upstream = upstream
        self._clock = environment.clock
        self._callbacks: dict[RequestID, OnOutcome] = {}
        self._submissions: dict[RequestID, Submission] = {}
        self._is_flush_scheduled = False
        self._is_batching = False
        self._read_batch_id: RequestID | None = None
        """
        The id of a pipeline of reads that is in flight, if any. Further commands wait for it, so
        that they can then be submitted together.

        The wait is worthwhile, because each request has an overhead equal to the cost of ten reads.
        """

    def submit(
        self,
        request_id: RequestID,
        command: Command,
        on_outcome: OnOutcome,
        *,
        since: int | None = None,  # noqa: ARG002 - ProxySessionPool computes it
        is_divisible: bool = False,
        will_flush: bool = False,
        client_kind: ClientKind | None = None,  # noqa: ARG002 - it serves only Redis clients
        on_overdue: OnOutcome | None = None,
    ) -> None:
        """Submit *command* to the cluster. It is applied at most once, even if it is resent."""
        self._callbacks[request_id] = on_outcome
        deliver = partial(self._deliver_outcome, request_id)
        now = self._clock.seconds()
        submission = Submission(command, deliver, now, on_overdue, is_divisible)
        self._submissions[request_id] = submission
        self.sessions.submit(submission)
        if will_flush and is_divisible and command[0] == READ_PIPELINE:
            self._read_batch_id = request_id
        elif not (will_flush or self._is_flush_scheduled):
            self._is_flush_scheduled = True
            self._clock.callLater(0, self.flush)

    def flush(self) -> None:
        """Send all that was submitted."""
        self._is_flush_scheduled = False
        self._upstream.send()

    def is_ready(self, *, for_reads: bool) -> bool:  # noqa: ARG002 - only a server needs it
        """Return whether more may be submitted now. If not, ``on_ready`` will be called soon."""
        if self._read_batch_id is not None and not self._is_batching:
            self._is_batching = True
            self._clock.callLater(BATCH_DELAY_SECONDS, self._end_batching)
        return self._read_batch_id is None

    def is_blocked_by_script(self, request_id: RequestID) -> bool:
        """Return whether a request waits for a slow Lua script."""
        submission = self._submissions.get(request_id)
        return submission is not None and submission.call in self._upstream.blocked_by_script

    def remove_callback(self, request_id: RequestID, on_outcome: OnOutcome) -> None:  # noqa: ARG002
        """Drop the request's only callback. The request itself continues."""
        self._callbacks.pop(request_id, None)

    def withdraw(self, request_id: RequestID) -> None:
        """Cancel a request. If it was already sent, it may still take effect."""
        self.cancel_if_unsent(request_id, is_shared=False)

    def cancel_if_unsent(self, request_id: RequestID, *, is_shared: bool) -> bool:
        """
        Drop a request if it has reached no server yet, and return whether it was dropped.

        *is_shared* means that other clients still wait for the request, so it may be resent.

        A write that cannot be dropped may still take effect, so it is reported to the
        ``on_in_doubt_write`` callback.
        """
        submission = self._submissions.get(request_id)
        if submission is None:
            return False
        if self._drop_if_unsent(request_id, submission):
            return True
        submission.is_withdrawn = not is_shared
        self._on_in_doubt_write(submission.command, "its client has disconnected")
        return False

    def revoke(self, request_id: RequestID, since: int) -> None:  # noqa: ARG002 - as in submit
        """
        Try to cancel a request that pops an element for a blocked client, as for BLPOP.

        The command is not sent to any further server. If it turns out to have been applied, the
        caller must put the popped element back.
        """
        if submission := self._submissions.get(request_id):
            submission.is_withdrawn = True
            self._drop_if_unsent(request_id, submission)

    def _drop_if_unsent(self, request_id: RequestID, submission: Submission) -> bool:
        call = submission.call
        if call is not None and call.unresolved_attempts:
            return False
        if call is not None:
            self._upstream.cancel(call)
        submission.call = None
        submission.is_withdrawn = True
        del self._submissions[request_id]
        self._callbacks.pop(request_id, None)
        return True

    def _end_batching(self) -> None:
        self._is_batching = False
        self._read_batch_id = None
        self.on_ready()

    def _deliver_outcome(self, request_id: RequestID, outcome: Outcome) -> None:
        submission = self._submissions.pop(request_id, None)
        if type(outcome) is Unknown and submission and not submission.is_withdrawn:
            self._on_in_doubt_write(submission.command, "its client was told UNKNOWN")
        if request_id == self._read_batch_id:
            self._read_batch_id = None
            self.on_ready()
        if on_outcome := self._callbacks.pop(request_id, None):
            on_outcome(outcome)
