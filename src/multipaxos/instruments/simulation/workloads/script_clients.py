"""
Clients that run scripts and transactions, and note what they see for the check of I11.

A script is a request with an id, which its client retries at any server. Each server has the real
runner, which calls Python functions in place of Lua.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import cycle
from math import inf
from types import SimpleNamespace
from typing import Any, NamedTuple, TypeAlias

from typing_extensions import override

from multipaxos.chain.ledger import RESULT_CHARACTERS_MAX, TAKEN_BYTES_MAX
from multipaxos.chain.links import Chosen, RequestID
from multipaxos.instruments.simulation.cluster import ClientCall, SimulatedCluster, SimulatedServer
from multipaxos.instruments.simulation.servers.calls import SimulatedRequests
from multipaxos.instruments.simulation.workloads.clients import SimulatedClient
from multipaxos.instruments.simulation.workloads.schedule import Request
from multipaxos.instruments.simulation.workloads.scripts import play
from multipaxos.instruments.simulation.workloads.timed_history import Seen, Unit
from multipaxos.machines import pipelines
from multipaxos.machines.execution import in_database
from multipaxos.machines.keyspace.databases import tagged
from multipaxos.machines.keyspace.entries import SECOND
from multipaxos.machines.state_machine import Command, Result
from multipaxos.machines.texts.sizes import TOO_LARGE
from multipaxos.runtime.redis.commands.script_sources import SourceCache
from multipaxos.runtime.redis.commands.script_tasks import Apply, Report, Task, request_for
from multipaxos.runtime.redis.scripting.runner import ScriptRunner
from multipaxos.runtime.redis.scripting.runs import Batch, Run
from multipaxos.runtime.redis.scripting.threads import THREADS_MAX

WORK_SECONDS = (0.0, 0.0, 0.0, 0.002, 0.0, 0.0, 0.0, 0.08)
"""How long each run takes. One that takes any time is slow."""
REPLY_BYTES = (0, 0, 2 * RESULT_CHARACTERS_MAX, 0, 0, 0, 2 * TAKEN_BYTES_MAX)
"""How long each reply is at least. Sessions keep long results differently, or not at all."""

_Steps: TypeAlias = Iterator[Request | float]
"""What a client waits for: an answer, or a number of seconds."""


class Execution(NamedTuple):
    """What a script has *seen* at that *time* of the chain."""

    seen: Seen
    time: int


class SimulatedThreads:
    """Runs scripts for one process, which has a *cache* of their sources."""

    def __init__(self, requests: SimulatedRequests, perform: Callable[[Run], list[bytes]]) -> None:
        """Give the protocol of *requests* a runner. *perform* returns the replies of a run."""
        self.cache, self._reactor, self._perform = SourceCache(), requests.reactor, perform
        self._seconds = cycle(WORK_SECONDS)
        self._slow: list[Run] = []
        driver, replica = requests.driver, requests.driver.replica
        parts: dict[str, Any] = {"replica": replica, "machine": replica.newest_machine}
        server: Any = SimpleNamespace(
            driver=driver, reactor=requests.reactor, requests=requests, **parts
        )
        itself: Any = self
        replica.evaluator = ScriptRunner(server, self.cache, itself)

    def are_busy(self) -> bool:
        """Tell whether slow runs occupy all threads."""
        return sum(not run.is_done for run in self._slow) >= THREADS_MAX

    def run(self, batch: Batch, *, waits: bool = True) -> None:  # noqa: ARG002
        """Work off *batch* up to a slow run, which is done only later."""
        seconds = 0.0

        def execute(run: Run) -> bool:
            nonlocal seconds
            run.replies, seconds = self._perform(run), next(self._seconds)
            return not seconds

        batch.work(execute)
        if seconds:
            slow = batch.begun[-1]
            slow.is_done = False
            self._slow.append(slow)
            self._reactor.callLater(seconds, lambda: setattr(slow, "is_done", True))


def client_maker(cluster: SimulatedCluster, database: int) -> Callable[..., "ScriptClient"]:
    """Let each process of *cluster* run scripts in *database*; return what makes its clients."""
    executions: list[Execution] = []

    def perform(run: Run) -> list[bytes]:
        """Reply with the script's place among all executions; some replies are padded."""
        step: Any = run.task.steps[0]
        seen = play(step.command, lambda one: run.workspace.apply(tagged(one, database)))
        executions.append(Execution(seen, run.workspace.time))
        place = len(executions) - 1
        return [(b"%d" % place).ljust(REPLY_BYTES[place % len(REPLY_BYTES)])]

    cluster.equip = lambda requests: SimulatedThreads(requests, perform)
    return partial(ScriptClient, executions=executions, database=database)


@dataclass(eq=False)
class ScriptClient(SimulatedClient):
    """
    Makes its *requests*, some of which name a script.

    State: the *steps* that are left; and each call so far with its beginning. An unknown outcome is
    known only when the run is over. All clients share the *executions*.
    """

    executions: list[Execution] = field(kw_only=True)
    database: int = field(kw_only=True)

    @override
    def __post_init__(self) -> None:
        super().__post_init__()
        self._requests.clear()  # Each becomes two steps.
        self._steps = (step for request in self.requests for step in self._make(request))
        self._calls: dict[RequestID, _Beginning] = {}

    def units(self) -> list[Unit]:
        """Return the units that have taken effect, with what their client saw."""
        calls = self.cluster.calls
        found = (began.unit_of(calls[one], self.executions) for one, began in self._calls.items())
        return [unit for unit in found if unit is not None]

    @override
    def _plan_next(self) -> None:
        match None if self.stopped else next(self._steps, None):
            case Request() as request:
                self._requests.append(request)
                self._ask()
            case float(seconds):
                self.cluster.time.call_later(seconds, self._plan_next)

    def _make(self, request: Request) -> _Steps:
        yield max(0.0, request.at - self.cluster.time.now)
        began = _Beginning(self.cluster, f"{self.name}/{request.number}", request.command)
        self._calls[RequestID(self.name, self._asked + 1)] = began
        if request.command[0] == "EVAL":
            request = replace(request, command=request_for(Task([Apply(request.command)], [], 2)))
        yield replace(
            request, command=in_database(self.cluster.machine, request.command, self.database)
        )
        began.look_at_master()


class _Beginning:
    """The moment at which a client called, and how far the chain's clock had certainly come."""

    def __init__(self, cluster: SimulatedCluster, name: str, command: Command) -> None:
        self._command = command
        self._cluster, self._name, self._at = cluster, name, cluster.time.now
        self._model = model = cluster.invariants.applied.model
        self._link, self._clock = model.length, model.prefixes[-1].time / SECOND
        self._masters = [
            (server, server.driver, _time_at(server) / SECOND)
            for server in cluster.live()
            if server.trusts_lease
        ]
        self._clock_of_master = 0.0

    def look_at_master(self) -> None:
        """Count the clock of a master that was in office all the time: it runs between links."""
        since = self._model.prefixes[self._link :]
        self._clock_of_master = 0.0
        for server, driver, clock in self._masters:
            is_alone = all(one.master and one.master.uid == server.uid for one in since)
            if server.driver is driver and server.trusts_lease and is_alone:
                self._clock_of_master = clock

    def unit_of(self, call: ClientCall, executions: list[Execution]) -> Unit | None:
        """Return the unit of *call*; None if it was not applied, or shows nothing."""
        is_told = isinstance(call.outcome, Chosen)
        is_known = is_told and not _has_lost_reply(call)
        done: Any = call.outcome if is_known else self._model.done.get(call.request_id)
        if done is None:
            return None
        if call.command[0] != pipelines.SCRIPT:
            seen, time = _seen_in(self._command, done.result), 0
        elif isinstance(done.result, tuple) and (replies := Report.parse(done.result).replies):
            seen, time = executions[int(replies[0])]
        else:
            return None
        returned_at = call.returned_at if is_told and call.returned_at is not None else inf
        return Unit(
            name=self._name,
            seen=seen,
            link=done.link,
            called_at=self._at,
            returned_at=returned_at,
            clock_from=max(self._clock, self._clock_of_master if returned_at < inf else 0),
            # A slow script's own time is ahead of its link if the proposer has lost some.
            clock_to=max(self._model.prefix(done.link + 1).time, time) / SECOND,
        )


def _has_lost_reply(call: ClientCall) -> bool:
    """Tell whether *call* was answered from a session, which had dropped its script's reply."""
    result = getattr(call.outcome, "result", None)
    parts = result if isinstance(result, tuple) else (result,)
    return call.command[0] == pipelines.SCRIPT and TOO_LARGE in parts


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
