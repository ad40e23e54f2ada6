"""
Submits clients' Lua scripts to the cluster in batches, and distributes the replies.

The server and our Redis proxy each subclass :class:`ScriptSubmitter`. A script request is a list of
steps, each a script or an ordinary command (``Apply``).
"""

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable
from functools import partial
from itertools import islice

from multipaxos.chain.links import Chosen, Outcome, Refused, RequestID
from multipaxos.front_end.commands.broadcasts import broadcast_request
from multipaxos.front_end.commands.script_protocol import (
    DATA_BYTES_MAX,
    UNKNOWN_DIGEST,
    AbortReason,
    Apply,
    ScriptResult,
    audit_entries,
    encode_large_script_request,
    encode_script_request,
)
from multipaxos.front_end.commands.script_sources import SourceCache
from multipaxos.front_end.requests.ids import RequestIDPool, new_client_id
from multipaxos.front_end.requests.interface import UNAVAILABLE_REASONS, OnOutcome, Requests
from multipaxos.front_end.requests.pending_scripts import PendingScript, merge_requests, take_batch
from multipaxos.loop.reactor import Scheduler
from multipaxos.loop.time_slices import TimeSlicer
from multipaxos.loop.worker_thread import in_thread
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts import text_of
from multipaxos.thresholds import is_large_request

SCRIPT_SOURCE_TOPIC = "multipaxos:script"
"""
The topic of the broadcasts that carry the source of a script to all servers. A broadcast is a
request that is replicated, but changes no data.
"""
IN_FLIGHT_MAX = 128
"""
The maximum number of script requests that may be in flight at once. A limit is needed because each
request occupies a slot in the master's queue. Requests that wait for a slow script do not count.
"""
_MISSING_SOURCE_RESULT = AbortReason.SOURCE.to_result().to_strings()


def source_broadcast(source: bytes) -> Command:
    """Return the request that puts *source* into the caches of all running servers."""
    return broadcast_request(SCRIPT_SOURCE_TOPIC, text_of(source))


class ScriptSubmitter(ABC):
    """Submits scripts. The scripts that arrive in one event loop iteration share a request."""

    def __init__(self, requests: Requests, clock: Scheduler, cache: SourceCache) -> None:
        self.cache = cache
        self._requests = requests
        self._clock = clock
        self._scheduler = TimeSlicer(clock)
        self._waiting: deque[PendingScript] = deque()
        self._in_flight_count = 0
        """How many requests have no outcome yet, including large ones still being serialized."""
        self._submitted: dict[RequestID, list[PendingScript]] = {}
        """Maps the id of each submitted request to its scripts, until the outcome arrives."""
        self._blocked_by_script: set[RequestID] = set()
        """The submitted requests that wait for a slow script."""
        self._is_scheduled = False
        self._ids = RequestIDPool(partial(new_client_id, "script"))
        requests.on_blocked_by_script = self._update_blocked

    def run(self, pending_script: PendingScript, on_outcome: OnOutcome) -> None:
        """Run *pending_script*, and call *on_outcome* with its outcome."""
        request = pending_script.request
        pending_script.sources = self.cache.sources_of(request)
        pending_script.on_outcome = on_outcome
        pending_script.must_run_alone = request.is_audited or bool(request.conditions)
        if pending_script.size_bytes > DATA_BYTES_MAX:
            self.complete(pending_script, Refused(reason=AbortReason.DATA.refusal))
        else:
            self.fetch_sources_and_queue(pending_script)

    def cancel(self, pending_script: PendingScript, *, has_other_clients: bool = False) -> bool:
        """
        Drop *pending_script*, which a client has abandoned, and return whether it was dropped.

        A script that has reached a server cannot be dropped, so its writes may still be applied.
        What happens to its outcome then depends on *has_other_clients*:

        - If true, other clients also wait for *pending_script*, so the outcome is delivered.
        - If false, the outcome is ignored.
        """
        request_id = next(
            (key for key, batch in self._submitted.items() if pending_script in batch), None
        )
        if request_id is not None:
            others = [
                candidate
                for candidate in self._submitted[request_id]
                if candidate is not pending_script and candidate.on_outcome
            ]
            is_shared = has_other_clients or bool(others)
            if not self._requests.cancel_if_unsent(request_id, is_shared=is_shared):
                if not has_other_clients:
                    pending_script.on_outcome = None
                return False
            del self._submitted[request_id]
            self._blocked_by_script.discard(request_id)
            self._in_flight_count -= 1
            for other in others:
                # Resubmit each remaining script in a request of its own. In a shared request, the
                # script would be resubmitted whenever another client left, and its timeout would
                # start over each time.
                other.must_run_alone = True
            self._waiting.extendleft(reversed(others))
            self._schedule_submit()
        pending_script.on_outcome = None
        return True

    @abstractmethod
    def fetch_sources_and_queue(self, pending_script: PendingScript) -> None:
        """Fetch any sources that *pending_script* lacks; then :meth:`queue` it, or fail it."""

    def take_fetched_sources(self, pending_script: PendingScript) -> None:
        """
        Add the script sources that are now in the cache to *pending_script*.

        Any script whose source is still missing is marked, so that it fails with NOSCRIPT.
        """
        cached_sources = self.cache.sources_of(pending_script.request)
        pending_script.sources = cached_sources | pending_script.sources
        for step in pending_script.request.steps:
            if not (isinstance(step, Apply) or step.digest in pending_script.sources):
                step.digest = UNKNOWN_DIGEST

    def queue(self, pending_script: PendingScript) -> None:
        """Queue *pending_script*, to be submitted in the next event loop iteration."""
        self._waiting.append(pending_script)
        self._schedule_submit()

    def _update_blocked(self) -> None:
        self._blocked_by_script = set(filter(self._requests.is_blocked_by_script, self._submitted))
        self._schedule_submit()

    def _schedule_submit(self) -> None:
        if self._waiting and not self._is_scheduled:
            self._is_scheduled = True
            self._clock.callLater(0, self._submit_waiting)

    def _submit_waiting(self) -> None:
        self._is_scheduled = False
        while self._waiting:
            if self._in_flight_count >= IN_FLIGHT_MAX + len(self._blocked_by_script):
                break
            candidates = take_batch(self._waiting)
            batch = [script for script in candidates if script.on_outcome is not None]
            if not batch:
                continue
            self._in_flight_count += 1
            request = merge_requests(batch)
            if is_large_request(arguments=len(request.steps), characters=batch[0].size_bytes):
                encoding_job = in_thread(partial(encode_large_script_request, request))
                self._scheduler.begin(encoding_job, partial(self._submit_large, batch))
            else:
                self._submit(batch, encode_script_request(request))
        self._requests.flush()

    def _submit(self, batch: list[PendingScript], request: Command) -> None:
        request_id = self._ids.take()
        self._submitted[request_id] = batch
        self._requests.submit(
            request_id, request, partial(self._on_outcome, request_id), will_flush=True
        )

    def _submit_large(self, batch: list[PendingScript], request: Callable[[], Command]) -> None:
        if any(pending_script.on_outcome for pending_script in batch):
            self._submit(batch, request())
            self._requests.flush()
        else:
            self._in_flight_count -= 1
            self._schedule_submit()

    def _on_outcome(self, request_id: RequestID, outcome: Outcome) -> None:
        batch = self._submitted.pop(request_id)
        self._blocked_by_script.discard(request_id)
        self._ids.release(request_id)
        self._in_flight_count -= 1
        result = outcome.result if isinstance(outcome, Chosen) else None
        is_unavailable = isinstance(outcome, Refused) and outcome.reason in UNAVAILABLE_REASONS
        if result == _MISSING_SOURCE_RESULT:
            for pending_script in batch:
                # The server has run nothing, because it lacks the source of a script. Submit the
                # scripts again, this time with their sources.
                pending_script.request.sources = pending_script.sources
            self._waiting.extendleft(reversed(batch))
        elif len(batch) == 1 or is_unavailable or PendingScript.may_have_run(outcome):
            for pending_script in batch:
                self.complete(pending_script, outcome)
        elif isinstance(outcome, Chosen) and isinstance(result, tuple) and not result[0]:
            # The batch has run: result[0], the reason for a refusal, is empty.
            replies = iter(ScriptResult.parse(result).replies or ())
            success = Chosen(link=outcome.link, result=None)
            for pending_script in batch:
                pending_script.replies = [*islice(replies, len(pending_script.request.steps))]
                self.cache.add_compiled(pending_script.request, pending_script.replies)
                pending_script.finish(success)
        else:
            # The whole batch was refused, possibly because of one script. Retry them one by one.
            for pending_script in batch:
                pending_script.must_run_alone = True
            self._waiting.extendleft(reversed(batch))
        self._schedule_submit()

    def complete(self, pending_script: PendingScript, outcome: Outcome) -> None:
        """Finish *pending_script*. Any result in *outcome* is an encoded :class:`ScriptResult`."""
        audited_writes: list[Command] | None = None if pending_script.may_have_run(outcome) else []
        if isinstance(outcome, Chosen) and isinstance(outcome.result, tuple):
            pending_script.replies, audited_writes, refusal = ScriptResult.parse(outcome.result)
            self.cache.add_compiled(pending_script.request, pending_script.replies)
            outcome = Refused(reason=refusal) if refusal else Chosen(link=outcome.link, result=None)
        if audited_writes is None:
            # The actual writes are unknown, so the audit log gets the keys passed to the scripts.
            audited_writes = audit_entries("EVAL", pending_script.request.keys(), database=0)
        if audited_writes:
            pending_script.on_writes(audited_writes, outcome)
        pending_script.finish(outcome)
