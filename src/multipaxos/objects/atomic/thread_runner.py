"""
Runs atomic functions for the blocking client.

Each call repeats a round of reading, running and committing, on its caller's thread. A round is a
coroutine shared with the asyncio client, which ``run_blocking`` runs without an event loop.

After a conflict on a key, the calls that use that key stand in a line. A worker thread then runs
shared rounds for them, as the asyncio client's worker task does. So a caller that is interrupted,
or runs out of time, disturbs nobody else.
"""

import queue
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from math import inf
from typing import Any, TypeAlias

from typing_extensions import override

from multipaxos.chain.outcomes import Outcome
from multipaxos.client.errors import RefusedError
from multipaxos.client.transport.backend import run_blocking
from multipaxos.machines.state_machine import Command
from multipaxos.objects.atomic.attempt import Attempt
from multipaxos.objects.atomic.call import AtomicCall
from multipaxos.objects.atomic.runner import CALLS_PER_COMMIT_MAX, AtomicRunner
from multipaxos.objects.store_protocol import AsyncStoreProtocol
from multipaxos.system.threads import start_daemon

RUNNING_SECONDS_MAX = 0.05
"""Once a round's functions have taken this long, the other calls wait for the next round."""
REJOIN_SECONDS_MAX = 0.2
"""
After a shared round, an empty line stays open for two such rounds, but at most this long. Its
callers often call again, and may have to read other keys before they reach the busy one.
"""
POLL_SECONDS = 0.002


class _Mailbox:
    """What the worker and a caller tell each other. Unlike an Event, it survives a Ctrl+C."""

    def __init__(self) -> None:
        self.to_caller: queue.SimpleQueue[Attempt | None] = queue.SimpleQueue()
        """The attempts that the caller should run. None only wakes it."""
        self.to_worker: queue.SimpleQueue[None] = queue.SimpleQueue()
        """Has an item when an attempt has ended, and when the caller has left."""


_Line: TypeAlias = dict[AtomicCall, None]
"""The calls that want one busy key, oldest first. A line has one worker, and ends with it."""


class ThreadAtomicRunner(AtomicRunner):
    """
    Lets the threads that contend for a key share their commits.

    Each function still runs in its caller's thread, because it may use that thread's locks, local
    variables and SQL connections.
    """

    @override
    def after_fork(self) -> None:
        super().after_fork()
        self._lines: dict[str, _Line] = {}
        """The line of each busy key."""
        self._mailboxes: dict[AtomicCall, _Mailbox] = {}
        """The mailbox of each call that stands in a line."""

    @override
    def _call(self, start_call: Callable[[], AtomicCall]) -> Any:
        call = start_call()
        while not call.is_done:
            busy_keys = self._busy_keys(call)
            if call.listings or not (busy_keys and self._stand_in_line(min(busy_keys), call)):
                run_blocking(self._run_round([call]))
        return call.result()

    def _busy_keys(self, call: AtomicCall) -> list[str]:
        keys = [key for key in call.read_set if key in self._lines]
        if not keys and call.conflict_count:
            return [*call.contended_keys]
        return keys

    # -- in the caller's thread --------------------------------------------------------------------

    def _stand_in_line(self, key: str, call: AtomicCall) -> bool:
        """Wait until *call* has ended, or is handed back. Return False if no worker can start."""
        mailbox = _Mailbox()
        call.wake = lambda: mailbox.to_caller.put(None)
        call.read_failure = ""  # If its time runs out now, that is because of the other calls.
        try:
            if not self._join_line(key, call, mailbox):
                return False
            while call in self._mailboxes and not call.is_done:
                attempt = self._next_attempt(call, mailbox)
                if attempt is not None:
                    call.run_attempt(attempt)
                    mailbox.to_worker.put(None)
        except queue.Empty:
            self._time_out(call, key)
        except BaseException:
            with self._lock:
                call.give_up()
            raise
        finally:
            mailbox.to_worker.put(None)
        return True

    def _next_attempt(self, call: AtomicCall, mailbox: _Mailbox) -> Attempt | None:
        """Wait for the worker. Raises queue.Empty at the deadline, which the worker may extend."""
        while True:
            deadline = call.deadline
            try:
                return mailbox.to_caller.get(timeout=max(0, deadline - self._now()))
            except queue.Empty:
                if call.deadline == deadline:
                    raise

    def _time_out(self, call: AtomicCall, key: str) -> None:
        with self._lock:
            if call.is_committing or call.read_failure:
                call.give_up()
            else:
                reason = f"other threads were using {key!r} until the time was up"
                call.finish(RefusedError(f"the atomic function wrote nothing: {reason}"))

    def _join_line(self, key: str, call: AtomicCall, mailbox: _Mailbox) -> bool:
        with self._lock:
            line = self._lines.get(key)
            if line is None:
                line = {}
                try:
                    start_daemon(partial(self._serve, key, line))
                except RuntimeError:  # The program is ending, or may have no more threads.
                    return False
                self._lines[key] = line
            self._mailboxes[call] = mailbox
            line[call] = None
        return True

    # -- in the worker's thread --------------------------------------------------------------------

    def _serve(self, key: str, line: _Line) -> None:
        open_until = -inf
        try:
            while calls := self._next_calls(key, line):
                run_blocking(self._run_round(calls))
                if len(calls) > 1:
                    open_until = self._now() + min(2 * calls[0].round_seconds, REJOIN_SECONDS_MAX)
                while self._now() < open_until and all(call.is_done for call in line.copy()):
                    run_blocking(self._sleep(POLL_SECONDS))
        finally:
            # gevent can kill a worker, and its line must not block the key then.
            with self._lock:
                self._hand_back([*line], key, line)

    def _next_calls(self, key: str, line: _Line) -> list[AtomicCall]:
        """Hand back the calls that have ended or list keys, and return the next round's calls."""
        with self._lock:
            self._hand_back([call for call in line if call.is_done or call.listings], key, line)
            return [*islice(line, CALLS_PER_COMMIT_MAX)]

    def _hand_back(self, calls: Iterable[AtomicCall], key: str, line: _Line) -> None:
        """Leave *calls* to their callers, and close the *line* if it is empty then."""
        for call in calls:
            del line[call], self._mailboxes[call]
            call.wake()
        if not line and self._lines.get(key) is line:
            del self._lines[key]

    @override
    def _calls_left_to_workers(self) -> Iterable[AtomicCall]:
        return self._mailboxes.copy()

    @override
    def _calls_behind(self, call: AtomicCall) -> Iterable[AtomicCall]:
        with self._lock:
            return next(([*line] for line in self._lines.values() if call in line), ())

    @override
    def _in_running_order(self, calls: Sequence[AtomicCall]) -> Iterator[AtomicCall]:
        ends_at = self._now() + RUNNING_SECONDS_MAX
        for call in calls:
            yield call
            if self._now() > ends_at:
                return

    @override
    def _run_attempt(self, call: AtomicCall, attempt: Attempt) -> None:
        mailbox = self._mailboxes.get(call)
        if mailbox is None:
            call.run_attempt(attempt)
            return
        mailbox.to_caller.put(attempt)
        try:
            mailbox.to_worker.get(timeout=max(0, call.deadline - self._now()))
        except queue.Empty:
            call.give_up()

    @override
    async def _sleep(self, seconds: float) -> None:
        threading.Event().wait(seconds)


class LooplessAtomicRunner(ThreadAtomicRunner):
    """Runs the calls of an asyncio store for the threads that have no event loop."""

    store: AsyncStoreProtocol

    @override
    async def _execute(self, command: Command, seconds: float) -> Outcome:
        return self.store._execute_from_thread(command, seconds)  # noqa: SLF001 - part of the store
