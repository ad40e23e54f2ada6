"""
Runs Lua in separate threads, so that no script can block the server.

The server waits up to a tenth of a second for each batch of scripts, and nearly all of them end in
that time. A script that takes longer is called *slow*, and continues in the background.
"""

from functools import cache, partial
from queue import SimpleQueue
from threading import Lock, Thread
from typing import TypeAlias

from multipaxos.front_end.commands.script_protocol import AbortReason
from multipaxos.front_end.unexpected_errors import report_unexpected_error
from multipaxos.runtime.scripting.executions import ScriptBatch, ScriptExecution
from multipaxos.system.clock import process_time, thread_time
from multipaxos.system.platforms import why_lua_fails
from multipaxos.thresholds import INLINE_SECONDS_MAX

WAITS_MAX = 3
"""
The maximum number of times that the server waits INLINE_SECONDS_MAX for one batch.

It waits more than once only if the operating system gave this process little processor time during
the wait. The script may then be quick, and merely not have been scheduled.
"""
BATCH_SECONDS = 0.03
"""
The processor time after which a batch starts no further script.

The rest wait for the next batch.
"""
THREADS_MAX = 3
"""
The maximum number of threads: one for quick scripts, one for a slow script, and one for a script
that was stopped but has not noticed yet.
"""

_Inbox: TypeAlias = "SimpleQueue[tuple[ScriptBatch, Lock] | None]"


class ScriptThreads:
    """A pool of threads that are started as needed. Each has its own Lua interpreter."""

    def __init__(self, value_bytes_max: int) -> None:
        """Start without threads. Scripts may store no value larger than *value_bytes_max*."""
        self._value_bytes_max = value_bytes_max
        self._inboxes: list[_Inbox] = []
        """The queue of each thread, from which it takes its batches."""
        self._idle_inboxes: list[_Inbox] = []
        """The queues of the threads that have no batch."""

    def are_busy(self) -> bool:
        """Return whether all threads are in use, and no further one may be started."""
        return not self._idle_inboxes and len(self._inboxes) >= THREADS_MAX

    def run(self, batch: ScriptBatch) -> None:
        """
        Give *batch* to a thread, and wait briefly for it to finish.

        When this returns, no further script of the batch will begin. All that have begun have
        ended, except perhaps the last one.
        """
        inbox = self._idle_inboxes.pop() if self._idle_inboxes else self._start_thread()
        finished = Lock()
        if isinstance(inbox, AbortReason):
            batch.execute_all(partial(_refuse, inbox))
            return
        finished.acquire()
        inbox.put((batch, finished))
        cpu_deadline = process_time() + INLINE_SECONDS_MAX / 2
        for _ in range(WAITS_MAX):
            if finished.acquire(timeout=INLINE_SECONDS_MAX) or process_time() > cpu_deadline:
                break
        batch.close()

    def close(self) -> None:
        """Let each thread end once it has finished its batch."""
        for inbox in self._inboxes:
            inbox.put(None)

    def _start_thread(self) -> "_Inbox | AbortReason":
        """Start a thread and return its queue. If no thread can be started, return the reason."""
        if why_no_lua():
            return AbortReason.NO_LUA
        if len(self._inboxes) >= THREADS_MAX:
            return AbortReason.THREADS
        # This is imported only now, because the import fails if Lua is not installed.
        from multipaxos.runtime.scripting.executor import Executor  # noqa: PLC0415

        inbox: _Inbox = SimpleQueue()
        try:
            executor = Executor(self._value_bytes_max)
        except Exception as error:  # noqa: BLE001 - a bug must fail only this batch
            report_unexpected_error(error)
            return AbortReason.FAULT  # The client gets an internal error.

        def execute(deadline: float, execution: ScriptExecution) -> bool:
            executor.execute(execution)
            return thread_time() < deadline

        def serve() -> None:
            for batch, finished in iter(inbox.get, None):
                batch.execute_all(partial(execute, thread_time() + BATCH_SECONDS))
                # The batch refers to a whole state, which must not be kept alive while the thread
                # is idle.
                del batch
                self._idle_inboxes.append(inbox)
                finished.release()

        try:
            Thread(target=serve, name="multipaxos-scripts", daemon=True).start()
        except RuntimeError:
            return AbortReason.THREADS
        self._inboxes.append(inbox)
        return inbox


@cache
def why_no_lua() -> str | None:
    """Return why this process cannot run scripts; None if it can."""
    advice = "install the package lupa again, from a wheel or with a C compiler"
    reason = why_lua_fails()
    if reason is None:
        return None
    return f"{reason}, so scripts are refused: {advice}"


def _refuse(reason: AbortReason, execution: ScriptExecution) -> bool:
    execution.stop_reason = reason
    return True
