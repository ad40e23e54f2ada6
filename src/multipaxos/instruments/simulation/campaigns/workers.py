"""Worker processes that do one task at a time and can be killed at any point."""

import multiprocessing
import signal
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from multiprocessing import resource_tracker
from multiprocessing.connection import Connection, wait
from multiprocessing.process import BaseProcess
from typing import Generic, TypeVar

Task = TypeVar("Task")
Report = TypeVar("Report")


class WorkerLostError(Exception):
    """A worker exited during a task; the message names the cause and the task."""


class WorkerPool(Generic[Task, Report]):
    """
    A pool of *jobs* new processes, each of which calls *work* on one task at a time.

    They ignore Ctrl+C, so the code that created the pool must call :meth:`close`.
    """

    def __init__(self, work: Callable[[Task], Report], jobs: int) -> None:
        """Start *jobs* processes. Each of them imports the function *work* by its name."""
        self._processes: dict[Connection, BaseProcess] = {}
        self._running_tasks: dict[Connection, Task] = {}
        """The task that each busy worker is doing, by its connection."""
        # Each worker gets a fresh interpreter, so that it inherits no threads or state from this
        # process.
        context = multiprocessing.get_context("spawn")
        with _interrupts_blocked():
            for _ in range(jobs):
                parent_end, child_end = context.Pipe()
                process = context.Process(target=_worker_loop, args=(work, child_end), daemon=True)
                self._processes[parent_end] = process
                process.start()
                child_end.close()

    def map_unordered(self, tasks: Iterable[Task]) -> Iterator[Report]:
        """
        Yield the results of *tasks* as they finish.

        Raises WorkerLostError if a worker exits before it has finished its task.
        """
        pending_tasks = iter(tasks)
        for connection in self._processes:
            self._assign_next_task(connection, pending_tasks)
        while self._running_tasks:
            ready = wait(list(self._running_tasks))
            for connection in [busy for busy in self._running_tasks if busy in ready]:
                report = self._receive_report(connection)
                self._assign_next_task(connection, pending_tasks)
                yield report

    def run_one_per_worker(self, tasks: Iterable[Task]) -> list[Report]:
        """
        Give one of *tasks* to each worker, and return the results in that order.

        Raises WorkerLostError if a worker exits before it has finished its task.
        """
        pending_tasks = iter(tasks)
        for connection in self._processes:
            self._assign_next_task(connection, pending_tasks)
        return [self._receive_report(connection) for connection in self._processes]

    def close(self) -> None:
        """Stop all workers, even busy ones."""
        for connection, process in self._processes.items():
            connection.close()
            if process.pid is not None:
                process.terminate()
                process.join()
        self._processes.clear()
        self._running_tasks.clear()

    def _assign_next_task(self, connection: Connection, pending_tasks: Iterator[Task]) -> None:
        self._running_tasks.pop(connection, None)
        for task in pending_tasks:
            self._running_tasks[connection] = task
            # Ignore a failure to send: if the worker is dead, reading its answer will detect that.
            with suppress(BrokenPipeError, ConnectionResetError):
                connection.send(task)
            return

    def _receive_report(self, connection: Connection) -> Report:
        try:
            report: Report = connection.recv()
        except (EOFError, ConnectionResetError):
            process = self._processes[connection]
            process.join()
            exit_description = describe_exit(process.exitcode)
            task = self._running_tasks[connection]
            raise WorkerLostError(f"a process {exit_description} while playing {task}") from None
        return report


@contextmanager
def _interrupts_blocked() -> Iterator[None]:
    """Block SIGINT. New workers inherit the signal mask, so Ctrl+C cannot disturb their startup."""
    if not hasattr(signal, "pthread_sigmask"):  # Windows
        yield
        return
    # Starting the resource tracker unblocks the signal, so start it first.
    resource_tracker.ensure_running()
    old_mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, old_mask)


def _worker_loop(work: Callable[[Task], Report], connection: Connection) -> None:
    # Ignore Ctrl+C. This matters on systems where the parent could not block the signal.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    # A closed connection means that the parent is gone, so exit quietly.
    with suppress(EOFError, BrokenPipeError, ConnectionResetError):
        while True:
            connection.send(work(connection.recv()))


def describe_exit(exit_code: int | None) -> str:
    """Describe how a process has exited; a negative *exit_code* is a signal."""
    if exit_code is not None and exit_code < 0:
        return f"was killed by {signal.Signals(-exit_code).name}"
    return f"ended with exit code {exit_code}"
