"""
Runs Lua in separate threads, so that no script can block the server.

The server waits up to a tenth of a second for each batch of scripts, and nearly all of them end in
that time. A script that takes longer is called *slow*, and continues in the background.
"""

import time
from functools import cache, partial
from queue import SimpleQueue
from threading import Lock, Thread
from typing import TypeAlias

from multipaxos.front_end.commands.script_tasks import Stop
from multipaxos.front_end.containment import contain
from multipaxos.runtime.scripting.runs import Batch, Run
from multipaxos.system.platforms import why_lua_fails
from multipaxos.thresholds import PATIENCE_SECONDS

WAITS_MAX = 3
"""
The maximum number of times that the server waits PATIENCE_SECONDS for one batch.

It waits more than once only if the operating system gave this process little processor time during
the wait. The script may then be quick, and merely not have had its turn.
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

_Inbox: TypeAlias = "SimpleQueue[tuple[Batch, Lock] | None]"


class Threads:
    """A pool of threads that are started as needed. Each has its own Lua interpreter."""

    def __init__(self, value_bytes_max: int) -> None:
        """Start without threads. Scripts may store no value larger than *value_bytes_max*."""
        self._value_bytes_max = value_bytes_max
        self._all: list[_Inbox] = []
        """The queue of each thread, from which it takes its batches."""
        self._idle: list[_Inbox] = []
        """The queues of the threads that have no batch."""

    def are_busy(self) -> bool:
        """Tell whether all threads are in use, and no further one may be started."""
        return not self._idle and len(self._all) >= THREADS_MAX

    def run(self, batch: Batch) -> None:
        """
        Give *batch* to a thread, and wait briefly for it to finish.

        When this returns, no further script of the batch will begin. All that have begun have
        ended, except perhaps the last one.
        """
        inbox, ended = self._idle.pop() if self._idle else self._start(), Lock()
        if isinstance(inbox, Stop):
            batch.work(partial(_refuse, inbox))
            return
        ended.acquire()
        inbox.put((batch, ended))
        starved_until = time.process_time() + PATIENCE_SECONDS / 2
        for _ in range(WAITS_MAX):
            if ended.acquire(timeout=PATIENCE_SECONDS) or time.process_time() > starved_until:
                break
        batch.close()

    def close(self) -> None:
        """Let each thread end once it has finished its batch."""
        for inbox in self._all:
            inbox.put(None)

    def _start(self) -> "_Inbox | Stop":
        """Start a thread and return its queue. If no thread can be started, return the reason."""
        if why_no_lua():
            return Stop.NO_LUA
        if len(self._all) >= THREADS_MAX:
            return Stop.THREADS
        # This is imported only now, because the import fails if Lua is not installed.
        from multipaxos.runtime.scripting.executor import Executor  # noqa: PLC0415

        inbox: _Inbox = SimpleQueue()
        try:
            executor = Executor(self._value_bytes_max)
        except Exception as error:  # noqa: BLE001 - a bug must fail only this batch
            contain(error)
            return Stop.FAULT

        def execute(deadline: float, run: Run) -> bool:
            executor.execute(run)
            return time.thread_time() < deadline

        def serve() -> None:
            for batch, ended in iter(inbox.get, None):
                batch.work(partial(execute, time.thread_time() + BATCH_SECONDS))
                # The batch refers to a whole state, which must not be kept alive while the thread
                # is idle.
                del batch
                self._idle.append(inbox)
                ended.release()

        try:
            Thread(target=serve, name="multipaxos-scripts", daemon=True).start()
        except RuntimeError:
            return Stop.THREADS
        self._all.append(inbox)
        return inbox


@cache
def why_no_lua() -> str | None:
    """Return why this process cannot run scripts; None if it can."""
    advice = "install the package lupa again, from a wheel or with a C compiler"
    return (why := why_lua_fails()) and f"{why}, so scripts are refused: {advice}"


def _refuse(reason: Stop, run: Run) -> bool:
    run.stop = reason
    return True
