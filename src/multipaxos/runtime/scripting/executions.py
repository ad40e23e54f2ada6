"""
The objects that the server shares with a thread that executes scripts: Run and Batch.

A *task* is what a client has sent: one script, or a transaction that contains scripts. A *run* is
one execution of a task.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from threading import Lock
from typing import TypeAlias

from multipaxos.front_end.commands.script_protocol import AbortReason, ScriptRequest, ScriptResult
from multipaxos.machines.internal_errors import report_bug
from multipaxos.machines.keyed_machine import KeyedMachine
from multipaxos.machines.keyspace.quota import SizedState
from multipaxos.machines.script_keyspace import ScriptKeyspace
from multipaxos.machines.state_machine import Command


@dataclass(slots=True, eq=False)
class ScriptExecution:
    """
    One execution of a task.

    The server's thread may set ``stop`` at any time. It must wait until ``is_done`` is true before
    it relies on the run's results, such as ``replies``.
    """

    request: ScriptRequest
    sources: Mapping[str, bytes]
    """The Lua sources of the task's scripts, by their SHA-1."""
    workspace: ScriptKeyspace = field(init=False)
    """The private copy of the state for this run. The batch sets it when the run begins."""
    replies: list[bytes] | None = None
    """
    The encoded replies, one for each script or command of the task.

    This is None if the task is a transaction that was aborted, as when a watched key has changed.
    """
    audit_entries: list[Command] = field(default_factory=list)
    """The run's writes, in the form in which the audit log records them."""
    stop_reason: AbortReason | None = None
    """Why the run was stopped, if it was. Setting this ends the run."""
    unknown_command_error: str = ""
    """The error for the last unknown command that its scripts have called, if any."""
    is_slow: bool = False
    """Whether the server has stopped waiting for this run, so that other writes may pass it."""
    is_done: bool = False
    """Whether the script thread has finished this run."""

    def result(self) -> ScriptResult:
        """Return the report for the run's client: the replies, or why the run was stopped."""
        return (
            ScriptResult(self.replies, self.audit_entries)
            if self.stop_reason is None
            else self.stop_reason.to_result()
        )


OnFinished: TypeAlias = Callable[[ScriptExecution], SizedState | None]
"""
A function that is called with each run that has ended.

It returns the state for the next run, or None if no further run may follow in this batch.
"""


class ScriptBatch:
    """A series of runs. Each is executed on the state that the previous one has left."""

    def __init__(
        self,
        executions: Sequence[ScriptExecution],
        machine: KeyedMachine,
        initial_state: SizedState,
        on_finished: OnFinished,
    ) -> None:
        """
        Prepare to execute *executions* on the state machine *machine*.

        *initial_state* is the state that the first run starts from. *on_finished* is called after each run, in
        the thread that executed the run, and returns the state for the next one.
        """
        self.started = list(executions[:1])
        """The runs that have begun. Only the last of them may still be running."""
        self._remaining = iter(executions[1:])
        """The runs that have not begun yet."""
        self._machine, self._on_finished = machine, on_finished
        self.started[0].workspace = ScriptKeyspace(machine, initial_state)
        self._lock = Lock()

    def execute_all(self, execute: Callable[[ScriptExecution], bool]) -> None:
        """
        Execute the runs in order, and pass each finished run to the batch's ``settle`` callback.

        *execute* performs one run, and returns whether there is time for another. The loop ends
        early if there is no time, if ``settle`` returns None, or if :meth:`close` was called.
        """
        for execution in self.started:
            has_time = execute(execution)
            try:
                next_state = self._on_finished(execution)
            except MemoryError:
                execution.stop_reason = AbortReason.SERVER_MEMORY
                next_state = self._on_finished(execution)
            except Exception as error:  # noqa: BLE001 - a bug must fail only this run
                report_bug(error)
                execution.stop_reason = AbortReason.FAULT
                next_state = self._on_finished(execution)
            if execution.stop_reason is not None:
                execution.workspace.discard()
            with self._lock:
                execution.is_done = True
                if (
                    has_time
                    and next_state is not None
                    and (next_execution := next(self._remaining, None))
                ):
                    next_execution.workspace = ScriptKeyspace(self._machine, next_state)
                    self.started.append(next_execution)

    def close(self) -> None:
        """Stop waiting for the last run, and let no further one begin."""
        with self._lock:
            self.started[-1].is_slow = not self.started[-1].is_done
            self._remaining = iter(())
