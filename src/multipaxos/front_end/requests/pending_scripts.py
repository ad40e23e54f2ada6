"""
Holds clients' scripts until their outcome is known, and combines several into one request.

A *task* is what is sent to the server: a list of *steps*, which are scripts and commands that run
atomically. A *job* is one client's task together with its callbacks and, later, its replies.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from multipaxos.chain.links import Chosen, Outcome, Unknown
from multipaxos.front_end.commands.script_protocol import ScriptRequest
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts.sizes import RESULT_TOO_LARGE

BATCH_STEPS_MAX = 128
"""The limit on the total number of scripts and commands when several jobs share one request."""
BATCH_BYTES_MAX = 32 * 1024
"""The limit on the total size, in bytes, when several jobs share one request."""


@dataclass(slots=True, eq=False)
class PendingScript:
    """A client's task, from its submission until its outcome."""

    request: ScriptRequest
    size_bytes: int = 0
    """About how many bytes the task has."""
    sources: dict[str, bytes] = field(default_factory=dict)
    """
    Maps the SHA1 digest of each of the job's scripts to its source code. The source is needed if
    the server that runs the job does not have the script.
    """
    on_outcome: Callable[[Outcome], None] | None = None
    """
    The callback for the job's outcome. This field is set to None once nobody waits for the job.

    The outcome does not contain the replies; they are in the field ``replies``. If the cluster has
    applied the request, the outcome's result is either None or a Failure that says why there are no
    replies.
    """
    replies: list[bytes] | None = None
    """The reply to each step, once the job has run. It stays None if a watched key was written."""
    on_writes: Callable[[list[Command], Outcome], None] = lambda *_: None
    """
    The callback that passes the job's writes to the audit log. It is called when the writes were
    applied or may have been applied, even if the client has left.
    """
    must_run_alone: bool = False
    """Whether the job must not share its request with other jobs."""

    @staticmethod
    def may_have_run(outcome: Outcome) -> bool:
        """Tell whether a job may have been applied, although its *outcome* has no replies."""
        is_lost = isinstance(outcome, Chosen) and outcome.result == RESULT_TOO_LARGE
        return is_lost or isinstance(outcome, Unknown)

    def finish(self, outcome: Outcome) -> None:
        """Pass the *outcome* on, if anybody waits for it."""
        on_outcome, self.on_outcome = self.on_outcome, None
        if on_outcome is not None:
            on_outcome(outcome)


def take_batch(waiting: deque[PendingScript]) -> list[PendingScript]:
    """Remove and return the first jobs that can share a request; at least one."""
    batch = [waiting.popleft()]
    first, bytes_left = (
        batch[0].request,
        0 if batch[0].must_run_alone else BATCH_BYTES_MAX - batch[0].size_bytes,
    )
    steps = len(first.steps)
    while waiting:
        pending_script = waiting[0]
        bytes_left, steps = (
            bytes_left - pending_script.size_bytes,
            steps + len(pending_script.request.steps),
        )
        if (
            bytes_left <= 0
            or steps > BATCH_STEPS_MAX
            or pending_script.must_run_alone
            or (pending_script.request.rights, pending_script.request.resp)
            != (first.rights, first.resp)
        ):
            break
        batch.append(waiting.popleft())
    return batch


def merge_requests(batch: Sequence[PendingScript]) -> ScriptRequest:
    """Return the task that does all *batch*, one after the other."""
    if len(batch) == 1:
        return batch[0].request
    first = batch[0].request
    script_request = ScriptRequest(
        [], [], first.resp, first.rights, patterns=first.patterns, is_coalesced=True
    )
    for pending_script in batch:
        script_request.steps += pending_script.request.steps
        script_request.sources |= pending_script.request.sources
        script_request.channels |= pending_script.request.channels
        script_request.shard_channels |= pending_script.request.shard_channels
    return script_request
