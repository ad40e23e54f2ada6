"""Runs one load: starts the load processes, monitors them and collects their results."""

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace

from multipaxos.instruments.bench.child_process import LoadProcess
from multipaxos.instruments.bench.generator import CONNECT_SECONDS_MAX, DRAIN_SECONDS_MAX
from multipaxos.instruments.bench.machine import Usage, usage_of
from multipaxos.instruments.bench.measurement import Measurement, Observation, measurement_of
from multipaxos.instruments.bench.metrics import Counts, counts_at
from multipaxos.instruments.bench.plan import BenchError, Endpoint, LoadPlan
from multipaxos.instruments.bench.tally import LoadResult

POLL_SECONDS = 0.1
RESULT_SECONDS_MAX = DRAIN_SECONDS_MAX + 60.0
START_SECONDS_MAX = CONNECT_SECONDS_MAX + 20.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Kill:
    """
    A server kill, *after_seconds* into the measurement. *kill* returns the server's name.

    *faults* checks the surviving servers at the end.
    """

    after_seconds: float
    kill: Callable[[], str]
    faults: Callable[[Sequence[LoadResult]], list[str]] = lambda _: []


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """
    The servers under load, with their process ids and metrics endpoints, where known.

    *servers* is how many there are, if that is known.
    """

    servers: int | None = None
    pids: Mapping[str, int] = field(default_factory=dict)
    metrics: Mapping[str, Endpoint] = field(default_factory=dict)
    master: str | None = None

    def counts(self) -> Counts | None:
        """Return the sum of all servers' counters, or None without metrics."""
        if not self.metrics:
            return None
        return sum((counts_at(endpoint) for endpoint in self.metrics.values()), Counts())

    def usage(self) -> dict[str, Usage]:
        """Return the resource usage of each process that is still running."""
        found = {name: usage_of(pid) for name, pid in self.pids.items()}
        return {name: usage for name, usage in found.items() if usage is not None}


def measure(
    target: Target,
    plan: LoadPlan,
    *,
    processes: int = 1,
    kill: Kill | None = None,
    on_progress: Callable[[float, int], None] = lambda _, __: None,
    start: Callable[[LoadPlan], LoadProcess] = LoadProcess,
) -> Measurement:
    """
    Run *plan* against *target* from a number of *processes*, and return the results.

    *on_progress* receives the answers per second and the errors so far. Raises BenchError.
    """
    # A killed server's counters are lost.
    counts = None if kill is not None else target.counts()
    with ExitStack() as stack:
        loads = [stack.enter_context(start(part)) for part in parts_of(plan, processes)]
        for load in loads:
            load.wait_until_ready(START_SECONDS_MAX)
        run = _Run(target, plan, loads, on_progress)
        observed, results = run.play(kill)
    if counts is not None:
        after = target.counts()
        assert after is not None
        observed = replace(observed, counts=after - counts)
    faults = [] if kill is None else kill.faults(results)
    return measurement_of(plan.load, results, observed, faults)


def parts_of(plan: LoadPlan, processes: int) -> list[LoadPlan]:
    """Split *plan* among *processes*, with at least one client in each part."""
    clients = plan.load.clients
    processes = min(processes, clients)
    requests = plan.requests_max
    parts, first = [], 0
    for place in range(processes):
        own = clients // processes + (place < clients % processes)
        parts.append(
            replace(
                plan,
                load=replace(plan.load, clients=own),
                seed=plan.seed + place,
                first_client=first,
                requests_max=None if requests is None else requests * own // clients,
            )
        )
        first += own
    return parts


@dataclass
class _Run:
    """A load in progress."""

    target: Target
    plan: LoadPlan
    loads: list[LoadProcess]
    on_progress: Callable[[float, int], None]
    _told: tuple[float, int] | None = None

    def play(self, kill: Kill | None) -> tuple[Observation, list[LoadResult]]:
        """Run the load; return the server observations and the load processes' results."""
        for load in self.loads:
            load.begin()
        began = time.monotonic() + self.plan.warm_up_seconds
        self._wait_until(began)
        before, first = self.target.usage(), time.monotonic()
        killed = None
        if kill is not None:
            self._wait_until(began + kill.after_seconds)
            killed = kill.kill(), time.monotonic() - began
        self._wait_until(began + self.plan.seconds)
        after, last = self.target.usage(), time.monotonic()
        observed = Observation(
            servers=self.target.servers,
            before=before,
            after=after,
            seconds=last - first,
            master=self.target.master,
            killed=killed,
        )
        return observed, self._results()

    def _wait_until(self, moment: float) -> None:
        """Wait until *moment*, or until the load ends if that is sooner."""
        while (left := moment - time.monotonic()) > 0:
            if all(load.wait(min(left, POLL_SECONDS)) for load in self.loads):
                return
            self._tell()

    def _tell(self) -> None:
        now, answers = time.monotonic(), sum(load.answers for load in self.loads)
        if self._told is not None and answers > self._told[1]:
            speed = (answers - self._told[1]) / (now - self._told[0])
            self.on_progress(speed, sum(load.errors for load in self.loads))
        if self._told is None or answers != self._told[1]:
            self._told = now, answers

    def _results(self) -> list[LoadResult]:
        if not all(load.wait(RESULT_SECONDS_MAX) for load in self.loads):
            raise BenchError("a load process did not finish in time")
        return [load.result for load in self.loads if load.result is not None]
