"""
Runs long jobs in short time slices, between which Twisted's reactor handles other events.

A job is a generator that yields wherever it may be interrupted.
"""

from collections import deque
from collections.abc import Callable
from typing import Any, TypeVar

from multipaxos.loop.reactor import Scheduler
from multipaxos.machines.keyspace.incremental_scan import Steps

T = TypeVar("T")

SLICE_SECONDS = 0.003
"""How long a job runs before it is paused so that other work can be done."""
GIVE_WAY_SECONDS = 0.02
"""The pause between the slices of a less urgent job, which so gets about a sixth of the time."""
JOBS_MAX = 4
"""
The maximum number of jobs that take turns. Others wait without starting, so they use no memory.
"""


class TimeSlicer:
    """Runs jobs round-robin, each for a few milliseconds per reactor iteration."""

    def __init__(
        self,
        clock: Scheduler,
        jobs_max: int | None = None,
        iteration_seconds: float = 0,
        gives_way_to: "TimeSlicer | None" = None,
    ) -> None:
        """
        Run at most *jobs_max* jobs (by default JOBS_MAX) concurrently.

        Normally, only one job runs in each reactor iteration. But if that job ends, the next job
        may run in the same iteration, provided that less time than *iteration_seconds* has been
        used.

        While *gives_way_to* has jobs, this slicer pauses between its slices.
        """
        self._gives_way_to = gives_way_to
        self._clock = clock
        self._jobs_max = jobs_max or JOBS_MAX
        self._iteration_seconds = iteration_seconds
        self._jobs: deque[tuple[Steps[Any], Callable[[Any], None]]] = deque()
        """The jobs with their callbacks, in running order. Only the first *jobs_max* take turns."""
        self._is_scheduled = False
        """Whether the call that runs the next time slice is already scheduled."""

    @property
    def has_jobs(self) -> bool:
        """Whether any job runs or waits."""
        return bool(self._jobs)

    def begin(self, steps: Steps[T], on_done: Callable[[T], None]) -> Callable[[], None]:
        """
        Queue the generator *steps* as a job, and call *on_done* with its result when it ends.

        Return a function that cancels the job. The job never starts before this method returns.
        """
        job = steps, on_done
        self._jobs.append(job)
        self._schedule()

        def cancel() -> None:
            if job in self._jobs:
                self._jobs.remove(job)
                steps.close()

        return cancel

    def cancel_all(self) -> None:
        """Cancel all jobs."""
        while self._jobs:
            steps, _ = self._jobs.pop()
            steps.close()

    def _schedule(self) -> None:
        if self._jobs and not self._is_scheduled:
            self._is_scheduled = True
            gives_way = self._gives_way_to is not None and self._gives_way_to.has_jobs
            self._clock.callLater(GIVE_WAY_SECONDS if gives_way else 0, self._run_iteration)

    def _run_iteration(self) -> None:
        self._is_scheduled = False
        deadline = self._clock.seconds() + self._iteration_seconds
        while self._jobs and self._run_slice() and self._clock.seconds() < deadline:
            pass

    def _run_slice(self) -> bool:
        """Run the first job for a slice; return whether it has ended."""
        job = steps, on_done = self._jobs.popleft()
        deadline = self._clock.seconds() + SLICE_SECONDS
        try:
            next(steps)
            while self._clock.seconds() < deadline:
                next(steps)
        except StopIteration as end:
            self._schedule()
            on_done(end.value)
            return True
        self._jobs.insert(self._jobs_max - 1, job)
        self._schedule()
        return False
