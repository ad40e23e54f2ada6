"""The objects that the server's main thread shares with a thread that executes Lua scripts."""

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
    One execution of a client's request: a script, or a transaction that contains scripts.

    The server's thread may set ``stop_reason`` at any time. It must wait until ``is_done`` is true
    before it relies on the results, such as ``replies``.
    """

    request: ScriptRequest
    sources: Mapping[str, bytes]
    """The Lua sources of the request's scripts, by their SHA-1."""
    workspace: ScriptKeyspace = field(init=False)
    """The private copy of the state. The batch sets it when the execution begins."""
    replies: list[bytes] | None = None
    """
    The encoded replies, one for each script or command of the request.

    None if the request is a transaction that was aborted, as when a watched key has changed.
    """
    audit_entries: list[Command] = field(default_factory=list)
    """The execution's writes, in the form in which the audit log records them."""
    stop_reason: AbortReason | None = None
    """Why the execution was stopped, if it was. Setting this ends the execution."""
    unknown_command_error: str = ""
    """The error for the last unknown command that its scripts have called, if any."""
    is_slow: bool = False
    """Whether the server has stopped waiting for it, so that other writes may overtake it."""
    is_done: bool = False
    """Whether the script thread has finished this execution."""

    def result(self) -> ScriptResult:
        """Return the result for the client: the replies, or why the execution was stopped."""
        if self.stop_reason is None:
            return ScriptResult(self.replies, self.audit_entries)
        return self.stop_reason.to_result()


OnFinished: TypeAlias = Callable[[ScriptExecution], SizedState | None]
"""
A function that is called with each execution that has ended.

It returns the state for the next execution, or None if the batch must end.
"""


class ScriptBatch:
    """A series of executions. Each starts from the state that its predecessor has left."""

    def __init__(
        self,
        executions: Sequence[ScriptExecution],
        machine: KeyedMachine,
        initial_state: SizedState,
        on_finished: OnFinished,
    ) -> None:
        """
        Prepare to run *executions* on the state *machine*, from *initial_state* (with its size).

        *on_finished* is called in the script thread after each execution.
        """
        self.started = list(executions[:1])
        """The executions that have begun. Only the last of them may still be running."""
        self._remaining = iter(executions[1:])
        """The executions that have not begun yet."""
        self._machine = machine
        self._on_finished = on_finished
        self.started[0].workspace = ScriptKeyspace(machine, initial_state)
        self._lock = Lock()

    def execute_all(self, execute: Callable[[ScriptExecution], bool]) -> None:
        """
        Run the executions in order, and pass each to ``on_finished`` when it has ended.

        *execute* performs one execution, and returns whether there is time for another. The loop
        ends early if there is no time, ``on_finished`` returns None, or :meth:`close` was called.
        """
        for execution in self.started:  # The loop's body appends to this list.
            has_time = execute(execution)
            try:
                next_state = self._on_finished(execution)
            except MemoryError:
                execution.stop_reason = AbortReason.SERVER_MEMORY
                next_state = self._on_finished(execution)
            except Exception as error:  # noqa: BLE001 - a bug must fail only this execution
                report_bug(error)
                execution.stop_reason = AbortReason.FAULT  # An internal error.
                next_state = self._on_finished(execution)
            if execution.stop_reason is not None:
                execution.workspace.discard()
            with self._lock:
                execution.is_done = True
                if not has_time or next_state is None:
                    continue
                if next_execution := next(self._remaining, None):
                    next_execution.workspace = ScriptKeyspace(self._machine, next_state)
                    self.started.append(next_execution)

    def close(self) -> None:
        """Stop waiting for the current execution, and start no more."""
        with self._lock:
            self.started[-1].is_slow = not self.started[-1].is_done
            self._remaining = iter(())
