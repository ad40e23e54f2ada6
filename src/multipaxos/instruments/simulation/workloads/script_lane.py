"""A real server's lane for scripts, with a worker that runs Python functions in place of Lua."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import cycle
from types import SimpleNamespace
from typing import Any, NamedTuple

from typing_extensions import override

from multipaxos.chain.links import Outcome, RequestID
from multipaxos.instruments.simulation.servers.requests import SimulatedRequests
from multipaxos.instruments.simulation.workloads.scripts import play
from multipaxos.instruments.simulation.workloads.timed_history import Seen
from multipaxos.machines.state_machine import Command
from multipaxos.machines.units import inner
from multipaxos.machines.workspace import Workspace
from multipaxos.runtime.redis.commands import script_messages as messages
from multipaxos.runtime.redis.commands.script_sources import SourceCache
from multipaxos.runtime.redis.scripting.lane import Attempt, Job, Lane

WORK_SECONDS = (0.0, 0.002, 0.05)
"""How long a batch takes."""


class Execution(NamedTuple):
    """What a script has *seen* at that *time* of the chain, and the *request* made for it."""

    seen: Seen
    time: int
    request: RequestID | None


@dataclass(slots=True, eq=False)
class ScriptJob(Job):
    """A job with its *executions* so far: a conflict or a stale state repeats it."""

    executions: list[Execution] = field(default_factory=list)


class SimulatedLane(Lane):
    """The lane of one process. State: the *request* that it has made for the present batch."""

    def __init__(self, requests: SimulatedRequests) -> None:
        """Submit through *requests*."""
        self._requests = requests
        self._request: RequestID | None = None
        driver, reactor = requests.driver, requests.reactor
        server: Any = SimpleNamespace(
            replica=driver.replica, driver=driver, reactor=reactor, submit=self._note_and_submit
        )
        start_worker: Any = partial(PythonWorker, requests)
        super().__init__(server, SourceCache(), start_worker)
        self._submitter.client = f"script-{requests.name}"

    def job_for(self, command: Command, on_outcome: Callable[[Outcome], None]) -> ScriptJob:
        """Return a job for an ``EVAL``. It names only the first key, so the other is fetched."""
        task = messages.Task([messages.Apply(command)], [], 2)
        return ScriptJob(task, keys=[command[2]], on_outcome=on_outcome)

    def _note_and_submit(self, request_id: RequestID, *arguments: Any) -> None:
        self._request = request_id
        self._requests.submit(request_id, *arguments)

    @override
    def _begin(self, jobs: list[Job]) -> None:
        self._request = None
        super()._begin(jobs)

    @override
    def _has_run(self, attempt: Attempt) -> None:
        jobs: Any = attempt.jobs
        for job in jobs:
            job.executions.append(Execution(job.replies, attempt.time, self._request))


class PythonWorker:
    """Runs the batches of a lane. Its reply to a script is all that the script has seen."""

    def __init__(self, requests: SimulatedRequests, report: Callable[[object], None]) -> None:
        """Work for the server of *requests*, and *report* to its lane."""
        self._requests, self._report = requests, report
        self._seconds = cycle(WORK_SECONDS)
        self._answer: Any = None

    def send(self, message: object) -> None:
        """Take a batch, or the answer to a question."""
        self._answer = message
        if isinstance(message, messages.Batch):
            self._requests.reactor.callLater(next(self._seconds), partial(self._run, message))

    def _run(self, batch: Any) -> None:
        newest = self._requests.driver.replica.newest_machine
        machine: Any = inner(newest.of_version(batch.version)).at(batch.time)
        workspace = Workspace(machine, self, batch.entries, batch.key_count)
        replies: Any = [play(task.steps[0].command, workspace.apply) for task in batch.tasks]
        self._report(messages.Done(replies, workspace.effects()))

    def fetch(self, keys: Sequence[str]) -> Any:
        """Ask the lane for entries."""
        self._report(messages.Fetch(list(keys)))
        return self._answer

    def list_keys(self, *, are_held: bool) -> Any:
        """Ask the lane for keys."""
        self._report(messages.ListKeys(are_held))
        return self._answer

    def count(self, size: int) -> None:
        """Allow any size."""
