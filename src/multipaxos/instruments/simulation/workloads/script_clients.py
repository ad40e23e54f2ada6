"""
Clients that run scripts and transactions, and note what they see for the check of I11.

Their scripts go through a real server's lane, whose worker runs Python functions in place of Lua.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import cycle
from math import inf
from types import SimpleNamespace
from typing import Any, NamedTuple, TypeAlias

from typing_extensions import override

from multipaxos.chain.links import Chosen, Outcome, RequestID
from multipaxos.instruments.simulation.cluster import ClientCall, SimulatedCluster, SimulatedServer
from multipaxos.instruments.simulation.servers.calls import SimulatedRequests
from multipaxos.instruments.simulation.workloads.clients import SimulatedClient
from multipaxos.instruments.simulation.workloads.schedule import Request
from multipaxos.instruments.simulation.workloads.scripts import play
from multipaxos.instruments.simulation.workloads.timed_history import Seen, Unit
from multipaxos.machines import pipelines
from multipaxos.machines.execution import inner
from multipaxos.machines.keyspace.entries import SECOND
from multipaxos.machines.state_machine import Command, Result
from multipaxos.machines.workspace import Workspace
from multipaxos.runtime.redis.commands import script_messages as messages
from multipaxos.runtime.redis.commands.script_sources import SourceCache
from multipaxos.runtime.redis.scripting.lane import Attempt, Job, Lane

WINDOW_SECONDS = 0.05
"""A master with several links in flight may lose this much time until the last is decided."""
LOOK_SECONDS, LOOKS_MAX = 0.005, 100
"""How often a client looks for the reply to a script, before it goes on without."""

_Steps: TypeAlias = Iterator[Request | float]
"""What a client waits for: an answer, or a number of seconds."""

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
        noting = SimpleNamespace(driver=driver, submit=self._note_and_submit)
        server: Any = SimpleNamespace(
            replica=driver.replica, driver=driver, reactor=reactor, requests=noting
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


@dataclass(eq=False)
class ScriptClient(SimulatedClient):
    """
    Makes its *requests*, and runs those that name a script at one server.

    State: the *steps* that are left; and for each unit so far, a function that tells what has
    become of it. An unknown outcome is known only when the run is over. All clients share the
    *lanes*, one for each process.
    """

    lanes: dict[str, SimulatedLane] = field(kw_only=True)

    @override
    def __post_init__(self) -> None:
        super().__post_init__()
        self._requests.clear()  # Each becomes one or more steps.
        self._steps = (step for request in self.requests for step in self._make(request))
        self._units: list[Callable[[], Unit | None]] = []

    def units(self) -> list[Unit]:
        """Return the units that have taken effect, with what their client saw."""
        return [unit for find in self._units if (unit := find()) is not None]

    @override
    def _plan_next(self) -> None:
        match None if self.stopped else next(self._steps, None):
            case Request() as request:
                self._requests.append(request)
                self._ask()
            case float(seconds):
                self.cluster.time.call_later(seconds, self._plan_next)

    def _make(self, request: Request) -> _Steps:
        cluster = self.cluster
        yield max(0.0, request.at - cluster.time.now)
        began = _Beginning(cluster, f"{self.name}/{request.number}")
        if request.command[0] == "EVAL":
            server = cluster.servers[cluster.uids[request.server_draw % len(cluster.uids)]]
            yield from self._run_script(request, server, began)
        else:
            request_id = RequestID(self.name, self._asked + 1)
            self._units.append(lambda: began.unit_of_call(cluster.calls[request_id]))
            yield request
            began.look_at_master()

    def _run_script(self, request: Request, server: SimulatedServer, began: "_Beginning") -> _Steps:
        requests = server.requests
        if requests is None:
            return
        if requests.name not in self.lanes:
            self.lanes[requests.name] = SimulatedLane(requests)
        lane = self.lanes[requests.name]
        job = lane.job_for(request.command, began.hear)
        self._units.append(partial(began.unit_of_script, job))
        server.gate.run(partial(lane.add, job))
        for _ in range(LOOKS_MAX):
            if job.on_outcome is None or server.requests is not requests:
                return
            yield LOOK_SECONDS


class _Beginning:
    """
    The moment at which a client called, and how far the chain's clock had certainly come.

    For a script it also keeps the outcome, and when that was heard.
    """

    def __init__(self, cluster: SimulatedCluster, name: str) -> None:
        self._cluster, self._name, self._at = cluster, name, cluster.time.now
        self._model = model = cluster.invariants.applied.model
        self._link, self._clock = model.length, model.prefixes[-1].time / SECOND
        self._masters = [
            (server, server.driver, _time_at(server) / SECOND - WINDOW_SECONDS)
            for server in cluster.live()
            if server.trusts_lease
        ]
        self._clock_of_master = 0.0
        self._outcome: Outcome | None = None
        self._heard_at = inf

    def hear(self, outcome: Outcome) -> None:
        """Take the *outcome* of a script."""
        self._outcome, self._heard_at = outcome, self._cluster.time.now
        self.look_at_master()

    def look_at_master(self) -> None:
        """Count the clock of a master that was in office all the time: it runs between links."""
        since = self._model.prefixes[self._link :]
        self._clock_of_master = 0.0
        for server, driver, clock in self._masters:
            is_alone = all(one.master and one.master.uid == server.uid for one in since)
            if server.driver is driver and server.trusts_lease and is_alone:
                self._clock_of_master = clock

    def _unit(self, seen: Seen, link: int, returned_at: float, script_time: int = 0) -> Unit:
        # A script counts from its own time, which is ahead of its link if the proposer lost some.
        return Unit(
            name=self._name,
            seen=seen,
            link=link,
            called_at=self._at,
            returned_at=returned_at,
            clock_from=max(self._clock, self._clock_of_master if returned_at < inf else 0),
            clock_to=max(self._model.prefix(link + 1).time, script_time) / SECOND,
        )

    def unit_of_call(self, call: ClientCall) -> Unit | None:
        """Return the unit of *call*; None if it was not applied, or shows nothing."""
        is_told = isinstance(call.outcome, Chosen)
        done: Any = call.outcome if is_told else self._model.done.get(call.request_id)
        seen = () if done is None else _seen_in(call.command, done.result)
        returned_at = call.returned_at if is_told and call.returned_at is not None else inf
        return self._unit(seen, done.link, returned_at) if seen else None

    def unit_of_script(self, job: ScriptJob) -> Unit | None:
        """Return the unit of the execution that the client was told of, or that was applied."""
        if isinstance(self._outcome, Chosen):
            seen, time, _ = job.executions[-1]
            return self._unit(seen, self._outcome.link, self._heard_at, time)
        for seen, time, request in job.executions:
            done = request and self._model.done.get(request)
            if done and isinstance(done.result, tuple):
                return self._unit(seen, done.link, inf, time)
        return None


def _time_at(server: SimulatedServer) -> int:
    """Return the chain's time at *server*. A master reads its clock, and disturbs no event."""
    replica = server.replica
    if not server.trusts_lease:
        return replica.time_to_read_at()
    event_began, replica.now = replica.now, server.clock.peek()
    time, replica.now = replica.time_to_read_at(), event_began
    return time


def _seen_in(command: Command, result: Result) -> Seen:
    """Return the commands and conditions of *command*, each with its part of *result*."""
    if command[0] != pipelines.TRANSACTION:
        return ((command, result),)
    conditions = [(one, result is not None) for one in pipelines.parts_of(command)[0]]
    results = result if isinstance(result, tuple) else ()
    return (*conditions, *zip(pipelines.commands_of(command), results, strict=False))
