"""
Holds clients' scripts until their outcome is known, and combines several into one request.

A *task* is what is sent to the server: a list of *steps*, which are scripts and commands that run
atomically. A *job* is one client's task together with its callbacks and, later, its replies.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from multipaxos.chain.links import Chosen, Outcome, Unknown
from multipaxos.front_end.commands.script_tasks import Task
from multipaxos.machines.state_machine import Command
from multipaxos.machines.texts.sizes import TOO_LARGE

STEPS_TOGETHER = 128
"""The limit on the total number of scripts and commands when several jobs share one request."""
BYTES_TOGETHER = 32 * 1024
"""The limit on the total size, in bytes, when several jobs share one request."""


@dataclass(slots=True, eq=False)
class ScriptJob:
    """A client's task, from its submission until its outcome."""

    task: Task
    size: int = 0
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
    is_alone: bool = False
    """Whether the job must not share its request with other jobs."""

    @staticmethod
    def may_have_run(outcome: Outcome) -> bool:
        """Tell whether a job may have been applied, although its *outcome* has no replies."""
        is_lost = isinstance(outcome, Chosen) and outcome.result == TOO_LARGE
        return is_lost or isinstance(outcome, Unknown)

    def finish(self, outcome: Outcome) -> None:
        """Pass the *outcome* on, if anybody waits for it."""
        on_outcome, self.on_outcome = self.on_outcome, None
        if on_outcome is not None:
            on_outcome(outcome)


def take_together(waiting: deque[ScriptJob]) -> list[ScriptJob]:
    """Remove and return the first jobs that can share a request; at least one."""
    jobs = [waiting.popleft()]
    first, bytes_left = jobs[0].task, 0 if jobs[0].is_alone else BYTES_TOGETHER - jobs[0].size
    steps = len(first.steps)
    while waiting:
        job = waiting[0]
        bytes_left, steps = bytes_left - job.size, steps + len(job.task.steps)
        if (
            bytes_left <= 0
            or steps > STEPS_TOGETHER
            or job.is_alone
            or (job.task.rights, job.task.resp) != (first.rights, first.resp)
        ):
            break
        jobs.append(waiting.popleft())
    return jobs


def task_of(jobs: Sequence[ScriptJob]) -> Task:
    """Return the task that does all *jobs*, one after the other."""
    if len(jobs) == 1:
        return jobs[0].task
    first = jobs[0].task
    task = Task([], [], first.resp, first.rights, patterns=first.patterns, is_coalesced=True)
    for job in jobs:
        task.steps += job.task.steps
        task.sources |= job.task.sources
        task.channels |= job.task.channels
        task.shard_channels |= job.task.shard_channels
    return task
