"""
Runs slow work of the state machine in a thread, so that the event loop keeps serving.

Commands are pure functions of an immutable state, so they can be abandoned halfway and run again.
"""

from collections.abc import Callable
from threading import Thread
from threading import enumerate as all_threads
from typing import TypeVar

from multipaxos.loop.time_slices import SLICE_SECONDS
from multipaxos.machines.keyspace.cost import abandonable_context
from multipaxos.machines.keyspace.incremental_scan import Steps

T = TypeVar("T")

GIL_SWITCH_SECONDS = 0.0005
"""
The value for ``sys.setswitchinterval`` in a server or in our Redis proxy.

After each system call, the event loop waits up to this long for a working thread to release the
global interpreter lock. Python's default of 5 ms is too long: these waits would add up to 0.15 s in
a single iteration of a busy event loop.
"""

_THREAD_NAME = "multipaxos-work"


def is_worker_running() -> bool:
    """Return whether any work is being done in a thread."""
    return any(thread.name == _THREAD_NAME for thread in all_threads())


def in_thread(work: Callable[[], T]) -> Steps[Callable[[], T]]:
    """
    Start *work* in a thread, and yield until it has ended.

    Between two yields, the generator waits briefly for the thread, so that the thread gets to run.
    Closing the generator aborts the work.

    The generator's result is a function. Calling that function returns the result of *work*, or
    raises the exception that *work* raised. If no thread can be started, the generator's result is
    *work* itself, so the work is done when the caller calls it.
    """
    results = list[T]()
    errors = list[Exception]()
    is_cancelled = False

    def run() -> None:
        try:
            # In this contextvars context, long commands poll the callback, and stop if it is true.
            results.append(abandonable_context(lambda: is_cancelled).run(work))
        except Exception as error:  # noqa: BLE001 - outcome() raises it again
            if not is_cancelled:
                errors.append(error)

    def outcome() -> T:
        if errors:
            # Remove the exception from the list. Otherwise its traceback would form a reference
            # cycle, which would keep alive all the objects that work() was using.
            raise errors.pop()
        return results[0]

    thread = Thread(target=run, name=_THREAD_NAME, daemon=True)
    try:
        thread.start()
    except RuntimeError:  # The system allows no further thread.
        return work
    try:
        thread.join(SLICE_SECONDS)
        while thread.is_alive():
            yield
            thread.join(SLICE_SECONDS)
    finally:
        is_cancelled = True
    return outcome
