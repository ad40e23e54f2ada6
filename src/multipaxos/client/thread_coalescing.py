"""Coalesces the calls of threads; see :mod:`multipaxos.client.coalescing`."""

import threading
from collections.abc import Callable, Sequence
from copy import copy
from typing import TypeVar

from typing_extensions import override

from multipaxos.chain.links import Outcome, Unknown
from multipaxos.client.blocking import BlockingShell
from multipaxos.client.coalescing import Answer, Caller, Group, can_share, carry
from multipaxos.client.errors import ClientError
from multipaxos.client.pool import Pool
from multipaxos.client.session import ClientSession
from multipaxos.client.steps import Steps
from multipaxos.machines.state_machine import Command
from multipaxos.system.forking import tell_after_fork

A = TypeVar("A")


def run(pool: Pool[BlockingShell], steps_of: Callable[[ClientSession], Steps[A]]) -> A:
    """Perform steps over a slot of *pool*, and return their result."""
    slot = pool.take()
    try:
        return slot.shell.run(steps_of(slot.session))
    finally:
        # Even after an exception: a name may continue after any outcome (see ClientSession), and a
        # connection that still owes a reply is not used again (see ClientSession.ask).
        pool.put_back(slot)


class ThreadCaller(Caller):
    """
    A thread that waits for its answer, or for its turn to send a shared request.

    State: *answer*, which is valid once *is_told* is true; *companions*, the callers whose request
    it must send, itself included; and a lock that is released when there is news.
    """

    __slots__ = ("_news", "answer", "companions", "is_told")

    def __init__(self, command: Command, deadline: float) -> None:
        """Begin to wait."""
        super().__init__(command, deadline)
        self.answer: Answer = None
        self.is_told = False
        self.companions: Sequence[ThreadCaller] = ()
        self._news = threading.Lock()
        self._news.acquire()

    @override
    def tell(self, answer: Answer) -> None:
        """Wake the thread, if it still waits."""
        if not self.is_told:
            self.answer, self.is_told = answer, True
            self._news.release()

    def let_carry(self, companions: "Sequence[ThreadCaller]") -> None:
        """Wake the thread to send the request of all *companions*."""
        self.companions = companions
        self._news.release()

    def wait(self, seconds: float = -1) -> bool:
        """Wait at most *seconds* for news; tell whether there is any."""
        return self._news.acquire(timeout=seconds)


class ThreadCoalescer:
    """
    Batches the commands of many threads into few requests over *pool*.

    The main thread sends its calls alone, so that a signal that interrupts it affects no other
    caller. State: the *groups* of callers, and their lock.
    """

    def __init__(self, pool: Pool[BlockingShell]) -> None:
        """Begin without callers."""
        self._pool = pool
        self._groups: dict[tuple[str, float], Group[ThreadCaller]] = {}
        self._lock = threading.Lock()
        tell_after_fork(self)

    def after_fork(self) -> None:
        """Forget all callers, which belong to the parent process."""
        self._groups, self._lock = {}, threading.Lock()

    def execute(self, command: Command, timeout_seconds: float) -> Outcome:
        """Return the outcome of *command*."""
        deadline = self._pool.seconds() + timeout_seconds
        if threading.current_thread() is threading.main_thread() or not can_share(command):
            return self._execute_alone(command, deadline)
        key = command[0].upper(), timeout_seconds
        with self._lock:
            group = self._groups.get(key) or self._groups.setdefault(key, Group(timeout_seconds))
            caller = None
            if group.has_room and not group.waiting:
                group.under_way += 1
            else:
                caller = ThreadCaller(command, deadline)
                group.waiting.append(caller)
        if caller is None:
            try:
                return self._execute_alone(command, deadline)
            finally:
                self._answered(group)
        self._wait(group, caller)
        if caller.answer is None:
            return self._execute_alone(command, deadline)
        if isinstance(caller.answer, ClientError):
            # An error remembers where it was raised, so each caller raises one of its own.
            raise copy(caller.answer)
        return caller.answer

    def _execute_alone(self, command: Command, deadline: float) -> Outcome:
        return run(self._pool, lambda session: session.execute(command, deadline=deadline))

    def _wait(self, group: Group[ThreadCaller], caller: ThreadCaller) -> None:
        while not caller.wait(group.patience_seconds):
            with self._lock:
                is_waiting = caller in group.waiting
                if is_waiting:
                    # The requests in flight are slow: send the oldest calls now, despite the limit.
                    self._depart(group)
            if not is_waiting:
                caller.wait()
                break
        if caller.companions:
            self._carry(group, caller.companions)

    def _carry(self, group: Group[ThreadCaller], callers: Sequence[ThreadCaller]) -> None:
        try:
            run(self._pool, lambda session: carry(session, callers))
        finally:
            for caller in callers:
                caller.tell(Unknown(reason="the program ended the request"))
            self._answered(group)

    def _answered(self, group: Group[ThreadCaller]) -> None:
        with self._lock:
            group.under_way -= 1
            if group.waiting and group.has_room:
                self._depart(group)

    def _depart(self, group: Group[ThreadCaller]) -> None:
        """Let the oldest waiting thread send the next request."""
        callers = group.take()
        group.under_way += 1
        callers[0].let_carry(callers)
