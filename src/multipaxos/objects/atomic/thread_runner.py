"""
Runs atomic functions for the blocking client.

Each call repeats a round of reading, running and committing, on its caller's thread. A round is a
coroutine shared with the asyncio client, which ``run_blocking`` runs without an event loop.
"""

import threading
from collections import deque
from collections.abc import Callable, Sequence
from itertools import islice
from typing import Any

from typing_extensions import override

from multipaxos.chain.outcomes import Outcome
from multipaxos.client.errors import RefusedError
from multipaxos.client.transport.backend import run_blocking
from multipaxos.machines.state_machine import Command
from multipaxos.objects.atomic.attempt import Attempt
from multipaxos.objects.atomic.call import AtomicCall
from multipaxos.objects.atomic.runner import CALLS_PER_COMMIT_MAX, AtomicRunner
from multipaxos.objects.store_protocol import AsyncStoreProtocol


class _Caller:
    """The thread that has made *call*, while it stands in line for a busy key."""

    def __init__(self, call: AtomicCall) -> None:
        self.call = call
        self.is_leading = False
        self.wakeup = threading.Event()
        self._attempts: deque[tuple[Attempt, threading.Event]] = deque()
        """The attempts that it is asked to run, each with an event to set afterwards."""

    def ask_to_run(self, attempt: Attempt, seconds: float) -> bool:
        """Let the caller's thread run *attempt*; return whether that ended within *seconds*."""
        has_ended = threading.Event()
        self._attempts.append((attempt, has_ended))
        self.wakeup.set()
        # A caller ends its call before it declines, so it cannot miss an attempt that is awaited.
        return not self.call.is_done and has_ended.wait(seconds)

    def run_attempts(self) -> None:
        """Run the attempts that were asked for, or decline them if the call has ended."""
        while self._attempts:
            attempt, has_ended = self._attempts[0]
            if not self.call.is_done:
                self.call.run_attempt(attempt)
            has_ended.set()
            self._attempts.popleft()


class ThreadAtomicRunner(AtomicRunner):
    """
    After a conflict on a key, the threads that use that key stand in line, and share their commits.

    The first in line leads the rounds for all. Each function still runs in its caller's thread,
    because it may use that thread's locks, local variables and SQL connections.
    """

    @override
    def after_fork(self) -> None:
        super().after_fork()
        self._lines: dict[str, dict[AtomicCall, None]] = {}
        """The calls that want each busy key, oldest first."""
        self._callers: dict[AtomicCall, _Caller] = {}
        """The caller of each call that stands in a line."""
        self._shared_key: str | None = None
        """The key of the last shared round. Its line is empty for a moment after each commit."""

    @override
    def _call(self, start_call: Callable[[], AtomicCall]) -> Any:
        call = start_call()
        while not call.is_done:
            busy_keys = self._busy_keys(call)
            if busy_keys and not call.listings:
                self._stand_in_line(min(busy_keys), call)
            else:
                run_blocking(self._run_round([call]))
        return call.result()

    def _busy_keys(self, call: AtomicCall) -> list[str]:
        keys = [key for key in call.read_set if key in self._lines or key == self._shared_key]
        if not keys and call.conflict_count:
            return [*call.contended_keys]
        return keys

    def _stand_in_line(self, key: str, call: AtomicCall) -> None:
        """Return once *call* has ended, or has turned out to list keys, which it must do alone."""
        caller = _Caller(call)
        call.wake = caller.wakeup.set
        try:
            with self._lock:
                self._callers[call] = caller
                self._lines.setdefault(key, {})[call] = None
            self._follow(key, caller)
            while not (call.is_done or call.listings):
                self._lead_round(key, caller)
        except BaseException:
            with self._lock:
                call.give_up()
            raise
        finally:
            self._leave_line(key, caller)

    def _follow(self, key: str, caller: _Caller) -> None:
        """Run attempts for the leader, until the call has ended or is the first in its line."""
        call = caller.call
        while True:
            caller.wakeup.clear()
            caller.run_attempts()
            with self._lock:
                # The reply to a commit may take the rest of the time.
                deadline = call.deadline if call.is_committing else call.commit_deadline
                seconds_left = deadline - self._now()
                if seconds_left <= 0 and call.is_committing:
                    call.give_up()
                elif seconds_left <= 0:
                    reason = f"other threads were using {key!r} until the time was up"
                    call.finish(RefusedError(f"the atomic function wrote nothing: {reason}"))
                if call.is_done or next(iter(self._lines[key])) is call:
                    return
            caller.wakeup.wait(seconds_left)

    def _lead_round(self, key: str, leader: _Caller) -> None:
        leader.is_leading = True
        with self._lock:
            calls = [*islice(self._lines[key], CALLS_PER_COMMIT_MAX)]
        if len(calls) > 1:
            self._shared_key = key
        elif self._shared_key == key:
            self._shared_key = None
        if threading.current_thread() is threading.main_thread():
            calls = [leader.call]  # A signal must not interrupt the commit of other threads' calls.
        run_blocking(self._run_round([call for call in calls if not call.listings]))

    def _leave_line(self, key: str, caller: _Caller) -> None:
        with self._lock:
            self._callers.pop(caller.call, None)
            line = self._lines.get(key, {})
            line.pop(caller.call, None)
            if line:
                next(iter(line)).wake()
            else:
                self._lines.pop(key, None)
        caller.run_attempts()

    @override
    def _run_attempt(self, call: AtomicCall, attempt: Attempt, deadline: float) -> bool:
        caller = self._callers.get(call)
        if caller is None or caller.is_leading:
            return not call.is_done and super()._run_attempt(call, attempt, deadline)
        return caller.ask_to_run(attempt, deadline - self._now())

    @override
    def _round_deadline(self, calls: Sequence[AtomicCall]) -> float:
        return min(call.deadline for call in calls)  # The leader cannot return during a round.

    @override
    async def _sleep(self, seconds: float) -> None:
        threading.Event().wait(seconds)


class LooplessAtomicRunner(ThreadAtomicRunner):
    """Runs the calls of an asyncio store for the threads that have no event loop."""

    store: AsyncStoreProtocol

    @override
    async def _execute(self, command: Command, seconds: float) -> Outcome:
        return self.store._execute_from_thread(command, seconds)  # noqa: SLF001 - part of the store
