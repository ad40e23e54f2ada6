"""Runs one benchmark: starts the load generator processes, and collects their results."""

import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace

from multipaxos.instruments.bench.child_process import LoadProcess
from multipaxos.instruments.bench.generator import CONNECT_SECONDS_MAX, DRAIN_SECONDS_MAX
from multipaxos.instruments.bench.host import ProcessUsage, read_process_usage
from multipaxos.instruments.bench.measurement import (
    Measurement,
    ServerObservation,
    build_measurement,
)
from multipaxos.instruments.bench.metrics import Counts, fetch_counts
from multipaxos.instruments.bench.plan import BenchError, Endpoint, LoadPlan
from multipaxos.instruments.bench.reply_stats import LoadResult

POLL_SECONDS = 0.1
RESULT_SECONDS_MAX = DRAIN_SECONDS_MAX + 60.0
START_SECONDS_MAX = CONNECT_SECONDS_MAX + 20.0


@dataclass(frozen=True, slots=True, kw_only=True)
class PlannedKill:
    """
    A server kill, *after_seconds* into the measurement. *kill* returns the server's name.

    *check_survivors* checks the surviving servers at the end, and describes each problem.
    """

    after_seconds: float
    kill: Callable[[], str]
    check_survivors: Callable[[Sequence[LoadResult]], list[str]] = lambda _: []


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
        return sum((fetch_counts(endpoint) for endpoint in self.metrics.values()), Counts())

    def usage(self) -> dict[str, ProcessUsage]:
        """Return the resource usage of each process that is still running."""
        usages = {name: read_process_usage(pid) for name, pid in self.pids.items()}
        return {name: usage for name, usage in usages.items() if usage is not None}


def measure(
    target: Target,
    plan: LoadPlan,
    *,
    processes: int = 1,
    kill: PlannedKill | None = None,
    on_progress: Callable[[float, int], None] = lambda _, __: None,
    start: Callable[[LoadPlan], LoadProcess] = LoadProcess,
) -> Measurement:
    """
    Run *plan* against *target* from a number of *processes*, and return the results.

    *on_progress* receives the replies per second and the errors so far. Raises BenchError.
    """
    # A killed server's counters are lost.
    counts = None if kill is not None else target.counts()
    with ExitStack() as stack:
        loads = [stack.enter_context(start(part)) for part in split_plan(plan, processes)]
        for load in loads:
            load.wait_until_ready(START_SECONDS_MAX)
        run = _LoadRun(target, plan, loads, on_progress)
        observed, results = run.execute(kill)
    if counts is not None:
        after = target.counts()
        assert after is not None
        observed = replace(observed, counts=after - counts)
    failed_checks = [] if kill is None else kill.check_survivors(results)
    return build_measurement(plan.load, results, observed, failed_checks)


def split_plan(plan: LoadPlan, processes: int) -> list[LoadPlan]:
    """Split *plan* among *processes*, with at least one client in each part."""
    clients = plan.load.clients
    processes = min(processes, clients)
    requests = plan.requests_max
    parts = []
    first_client = 0
    for index in range(processes):
        process_clients = clients // processes
        if index < clients % processes:
            process_clients += 1
        requests_max = None if requests is None else requests * process_clients // clients
        part = replace(
            plan,
            load=replace(plan.load, clients=process_clients),
            seed=plan.seed + index,
            first_client=first_client,
            requests_max=requests_max,
        )
        parts.append(part)
        first_client += process_clients
    return parts


@dataclass
class _LoadRun:
    """A load in progress."""

    target: Target
    plan: LoadPlan
    loads: list[LoadProcess]
    on_progress: Callable[[float, int], None]
    _last_progress: tuple[float, int] | None = None

    def execute(self, kill: PlannedKill | None) -> tuple[ServerObservation, list[LoadResult]]:
        """Run the load; return the server observations and the load processes' results."""
        for load in self.loads:
            load.begin()
        measure_from = time.monotonic() + self.plan.warm_up_seconds
        self._wait_until(measure_from)
        before = self.target.usage()
        started_at = time.monotonic()
        killed = None
        if kill is not None:
            self._wait_until(measure_from + kill.after_seconds)
            killed_name = kill.kill()
            killed = (killed_name, time.monotonic() - measure_from)
        self._wait_until(measure_from + self.plan.seconds)
        after = self.target.usage()
        ended_at = time.monotonic()
        observed = ServerObservation(
            servers=self.target.servers,
            before=before,
            after=after,
            seconds=ended_at - started_at,
            master=self.target.master,
            killed=killed,
        )
        return observed, self._results()

    def _wait_until(self, deadline: float) -> None:
        """Wait until *deadline*, or until the load ends if that is sooner."""
        while (remaining_seconds := deadline - time.monotonic()) > 0:
            if all(load.wait(min(remaining_seconds, POLL_SECONDS)) for load in self.loads):
                return
            self._report_progress()

    def _report_progress(self) -> None:
        now = time.monotonic()
        replies = sum(load.answers for load in self.loads)
        if self._last_progress is not None:
            last_time, last_replies = self._last_progress
            if replies == last_replies:
                return
            if replies > last_replies:
                rate = (replies - last_replies) / (now - last_time)
                self.on_progress(rate, sum(load.errors for load in self.loads))
        self._last_progress = (now, replies)

    def _results(self) -> list[LoadResult]:
        if not all(load.wait(RESULT_SECONDS_MAX) for load in self.loads):
            raise BenchError("a load process did not finish in time")
        return [load.result for load in self.loads if load.result is not None]
