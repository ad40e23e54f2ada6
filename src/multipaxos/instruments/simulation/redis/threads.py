"""
Stand-ins for a real server's threads. The simulation's seed decides how long their work takes.

A ``ScriptBatch`` is a series of Lua script executions that one thread runs in order. A script is
slow if the server's event loop stops waiting for it, and continues with other work.
"""

from collections.abc import Callable
from functools import cache, partial
from random import Random
from typing import TypeVar

from typing_extensions import override

from multipaxos.instruments.simulation.workloads.redis.scripts import LONG_RUNNING_SCRIPT
from multipaxos.loop.reactor import Scheduler
from multipaxos.machines.keyspace.incremental_scan import Steps
from multipaxos.runtime.scripting import threads
from multipaxos.runtime.scripting.executions import ScriptBatch, ScriptExecution
from multipaxos.runtime.scripting.executor import Executor

T = TypeVar("T")

YIELD_COUNTS = (0, 0, 1, 3, 30)
"""How many times :func:`in_thread` yields before it returns. One value is picked at random."""
SLOW_SECONDS = (0.01, 0.05, 0.3)
"""The choices for how long a slow script runs after the server has stopped waiting for it."""
LONG_RUNNING_SCRIPT_SECONDS = 1.6
"""How long LONG_RUNNING_SCRIPT takes."""
LATE_COMMANDS_FRACTION = 0.6
"""
The fraction of slow scripts that are *late*: they call their Redis commands just before they end.

The other slow scripts call their commands at the start. Late scripts test the case in which
another client writes to a script's key while the script is running.
"""
BATCH_TIMEOUT_PROBABILITY = 0.1
"""The probability, after each script, that the batch stops as if it had used up its time."""

_executor = cache(Executor)
"""
A function that returns a cached Lua executor, which all simulations in this process share.

A Lua interpreter is slow to start. Sharing an executor is safe, because it keeps nothing but
compiled code between scripts.
"""


def in_thread(rng: Random, work: Callable[[], T]) -> Steps[Callable[[], T]]:
    """
    Pretend to run the function *work* in a thread, by yielding as if waiting for that thread.

    The function is not called here. It is returned, and the caller calls it to get the result.
    """
    for _ in range(rng.choice(YIELD_COUNTS)):
        yield
    return work


class SimulatedScriptThreads(threads.ScriptThreads):
    """Runs scripts in real Lua, but without threads."""

    def __init__(
        self, value_bytes_max: int, clock: Scheduler, rng: Random, slow_fraction: float
    ) -> None:
        """Make *slow_fraction* of all scripts slow, and end them with timers on *clock*."""
        super().__init__(value_bytes_max)
        self._clock = clock
        self._rng = rng
        self._slow_fraction = slow_fraction
        self.on_executed: Callable[[ScriptExecution], None] = lambda _: None
        """Called after each script execution."""
        self._running_count = 0
        """How many slow scripts have not ended yet."""

    @override
    def are_busy(self) -> bool:
        return self._running_count >= threads.THREADS_MAX

    @override
    def run(self, batch: ScriptBatch) -> None:
        assert not self.are_busy(), "the script would be refused"
        first = batch.started[0]
        if self._is_slow(first) and _stable_random(first, "late") < LATE_COMMANDS_FRACTION:
            batch.close()
            self._end_later(first, partial(batch.execute_all, self._execute))
            return
        batch.execute_all(self._execute)
        last = batch.started[-1]
        if self._is_slow(last):
            last.is_done = False
            self._end_later(last, partial(_mark_done, last))

    def _execute(self, execution: ScriptExecution) -> bool:
        """Run *execution*, and return whether its batch has time for another script."""
        _executor(self._value_bytes_max).execute(execution)
        execution.is_slow = self._is_slow(execution)
        self.on_executed(execution)
        return not execution.is_slow and self._rng.random() >= BATCH_TIMEOUT_PROBABILITY

    def _is_slow(self, execution: ScriptExecution) -> bool:
        if _is_long_running(execution):
            return True
        return self._slow_fraction > 0 and _stable_random(execution, "slow") < self._slow_fraction

    def _end_later(self, execution: ScriptExecution, finish: Callable[[], None]) -> None:
        """Count one thread as busy for a time picked from SLOW_SECONDS, and then call *finish*."""

        def end() -> None:
            self._running_count -= 1
            finish()

        self._running_count += 1
        seconds = SLOW_SECONDS[int(_stable_random(execution, "seconds") * len(SLOW_SECONDS))]
        if _is_long_running(execution):
            seconds = LONG_RUNNING_SCRIPT_SECONDS
        self._clock.callLater(seconds, end)


def _is_long_running(execution: ScriptExecution) -> bool:
    return LONG_RUNNING_SCRIPT.source in execution.sources.values()


def _stable_random(execution: ScriptExecution, label: str) -> float:
    """
    Return a pseudo-random number from 0 to 1 that depends only on *label* and the scripts to run.

    These numbers decide, for example, whether a script is slow. They are repeatable so that a slow
    script stays slow when the server retries it, or when a failing simulation is repeated with
    fewer requests.
    """
    script_calls = execution.request.steps
    return Random(f"{label}/{script_calls!a}").random()


def _mark_done(execution: ScriptExecution) -> None:
    execution.is_done = True
