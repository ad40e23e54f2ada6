"""
Holds clients' Lua scripts until their outcome is known, and batches them.

A script request is a list of steps: scripts and commands that run atomically.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from multipaxos.chain.links import Chosen, Outcome, Unknown
from multipaxos.front_end.commands.script_protocol import ScriptRequest
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts.sizes import RESULT_TOO_LARGE

BATCH_STEPS_MAX = 128
"""The maximum number of scripts and commands in a batch."""
BATCH_BYTES_MAX = 32 * 1024


@dataclass(slots=True, eq=False)
class PendingScript:
    """A client's script request, from its submission until its outcome."""

    request: ScriptRequest
    size_bytes: int = 0
    """The approximate size of the request."""
    sources: dict[str, bytes] = field(default_factory=dict)
    """
    The source code of each script, by its SHA1 digest. The source is needed if the server that runs
    the request does not have the script.
    """
    on_outcome: Callable[[Outcome], None] | None = None
    """
    The callback for the outcome. This field is set to None once no client waits for the request.

    The outcome does not contain the replies; they are in the field ``replies``. If the cluster has
    applied the request, the outcome's result is either None or a Failure that says why there are no
    replies.
    """
    replies: list[bytes] | None = None
    """The reply to each step, once they have run. It stays None if a watched key was written."""
    on_writes: Callable[[list[Command], Outcome], None] = lambda *_: None
    """
    The callback that passes the scripts' writes to the audit log. It is called when the writes were
    applied or may have been applied, even if the client has left.
    """
    must_run_alone: bool = False
    """Whether the request must not be batched."""

    @staticmethod
    def may_have_run(outcome: Outcome) -> bool:
        """Return whether a request may have been applied, although its *outcome* has no replies."""
        # Chosen means committed. Servers discard a result that is too large to keep for retries.
        is_lost = isinstance(outcome, Chosen) and outcome.result == RESULT_TOO_LARGE
        return is_lost or isinstance(outcome, Unknown)

    def finish(self, outcome: Outcome) -> None:
        """Pass the *outcome* on, if anybody waits for it."""
        on_outcome = self.on_outcome
        self.on_outcome = None
        if on_outcome is not None:
            on_outcome(outcome)


def take_batch(waiting: deque[PendingScript]) -> list[PendingScript]:
    """Remove and return the oldest scripts that can share a request; at least one."""
    first = waiting.popleft()
    batch = [first]
    bytes_left = 0 if first.must_run_alone else BATCH_BYTES_MAX - first.size_bytes
    step_count = len(first.request.steps)
    # A batch has one set of access rights, and one RESP version.
    rights_and_protocol = (first.request.rights, first.request.resp)
    while waiting:
        candidate = waiting[0]
        bytes_left -= candidate.size_bytes
        step_count += len(candidate.request.steps)
        if (
            bytes_left <= 0
            or step_count > BATCH_STEPS_MAX
            or candidate.must_run_alone
            or (candidate.request.rights, candidate.request.resp) != rights_and_protocol
        ):
            break
        batch.append(waiting.popleft())
    return batch


def merge_requests(batch: Sequence[PendingScript]) -> ScriptRequest:
    """Return one request that runs all the steps in *batch*, in order."""
    if len(batch) == 1:
        return batch[0].request
    first = batch[0].request
    script_request = ScriptRequest(
        steps=[],
        conditions=[],
        resp=first.resp,
        rights=first.rights,
        patterns=first.patterns,
        is_coalesced=True,
    )
    for pending_script in batch:
        script_request.steps += pending_script.request.steps
        script_request.sources |= pending_script.request.sources
        # These are the subscriber counts that PUBLISH returns within a script.
        script_request.channels |= pending_script.request.channels
        script_request.shard_channels |= pending_script.request.shard_channels
    return script_request
