"""Runs a test server's Lua scripts without threads, so that they take virtual time."""

from functools import cache
from typing import Any

from typing_extensions import override

from multipaxos.runtime.scripting.executions import ScriptBatch, ScriptExecution
from multipaxos.runtime.scripting.executor import Executor
from multipaxos.runtime.scripting.threads import THREADS_MAX, ScriptThreads

SLOW_SCRIPT_MARKER = b"-- slow"
"""A script with this Lua comment takes ``slow_seconds`` of virtual time."""

_executor = cache(Executor)


class InlineScriptThreads(ScriptThreads):
    """Runs each script at once, but reports a slow script as done only after a delay."""

    slow_seconds = 0.6
    """How long a slow script takes."""

    def __init__(self, server: Any) -> None:
        super().__init__(server.value_bytes_max)
        self.execution_count = 0
        """How many script executions have started."""
        self._slow_executions: list[ScriptExecution] = []
        self._reactor = server.reactor

    @override
    def are_busy(self) -> bool:
        return sum(not execution.is_done for execution in self._slow_executions) >= THREADS_MAX

    @override
    def run(self, batch: ScriptBatch) -> None:
        assert not self.are_busy(), "the script would be refused"

        def execute(execution: ScriptExecution) -> bool:
            self.execution_count += 1
            _executor(self._value_bytes_max).execute(execution)
            execution.is_slow = _is_slow(execution)
            return not execution.is_slow

        batch.execute_all(execute)
        if _is_slow(last := batch.started[-1]):
            last.is_done = False
            self._slow_executions.append(last)
            self._reactor.callLater(self.slow_seconds, setattr, last, "is_done", True)


def _is_slow(execution: ScriptExecution) -> bool:
    return any(SLOW_SCRIPT_MARKER in source for source in execution.sources.values())
