"""Coalesces the calls of asyncio tasks; see :mod:`multipaxos.client.coalescing`."""

import asyncio
from collections.abc import Callable, Sequence
from copy import copy
from functools import partial
from typing import TypeVar

from typing_extensions import override

from multipaxos.chain.links import Outcome, Unknown
from multipaxos.client.asynchronous import AsyncShell
from multipaxos.client.coalescing import Answer, Caller, Group, can_share, carry
from multipaxos.client.errors import ClientError
from multipaxos.client.pool import Pool
from multipaxos.client.session import ClientSession
from multipaxos.client.steps import Steps
from multipaxos.machines.state_machine import Command
from multipaxos.system.forking import tell_after_fork

A = TypeVar("A")


async def run(pool: Pool[AsyncShell], steps_of: Callable[[ClientSession], Steps[A]]) -> A:
    """Perform steps over a slot of *pool*, and return their result."""
    slot = pool.take()
    try:
        return await slot.shell.run(steps_of(slot.session))
    finally:
        # Even after a cancellation: see the blocking value.
        pool.put_back(slot)


class AsyncCaller(Caller):
    """A task that waits for the *answer*."""

    __slots__ = ("answer",)

    def __init__(self, command: Command, deadline: float) -> None:
        """Begin to wait."""
        super().__init__(command, deadline)
        self.answer: asyncio.Future[Answer] = asyncio.get_running_loop().create_future()

    @override
    def tell(self, answer: Answer) -> None:
        """Wake the task, if it still waits."""
        if not self.answer.done():
            self.answer.set_result(answer)


class AsyncCoalescer:
    """
    Batches the commands of many tasks into few requests over *pool*.

    State: the *groups* of callers, and the tasks that send their shared requests.
    """

    def __init__(self, pool: Pool[AsyncShell]) -> None:
        """Begin without callers."""
        self._pool = pool
        self._groups: dict[tuple[str, float], Group[AsyncCaller]] = {}
        self._carriers: set[asyncio.Task[None]] = set()
        tell_after_fork(self)

    def after_fork(self) -> None:
        """Forget all callers, which belong to the parent process."""
        self._groups, self._carriers = {}, set()

    async def execute(self, command: Command, timeout_seconds: float) -> Outcome:
        """Return the outcome of *command*."""
        deadline = self._pool.seconds() + timeout_seconds
        if not can_share(command):
            return await self._execute_alone(command, deadline)
        key = command[0].upper(), timeout_seconds
        group = self._groups.get(key) or self._groups.setdefault(key, Group(timeout_seconds))
        if group.has_room and not (group.is_gathering or group.waiting):
            group.under_way += 1
            try:
                return await self._execute_alone(command, deadline)
            finally:
                group.under_way -= 1
                self._depart(group)
        answer = await self._wait(group, command, deadline)
        if answer is None:
            return await self._execute_alone(command, deadline)
        if isinstance(answer, ClientError):
            # An error remembers where it was raised, so each caller raises one of its own.
            raise copy(answer)
        return answer

    async def _execute_alone(self, command: Command, deadline: float) -> Outcome:
        return await run(self._pool, lambda session: session.execute(command, deadline=deadline))

    async def _wait(self, group: Group[AsyncCaller], command: Command, deadline: float) -> Answer:
        caller = AsyncCaller(command, deadline)
        group.waiting.append(caller)
        if len(group.waiting) == 1:
            self._hurry_later(group)
        try:
            return await caller.answer
        finally:
            caller.has_left = True

    def _depart(self, group: Group[AsyncCaller]) -> None:
        """Send the waiting calls, as far as the limit on requests allows."""
        group.is_gathering = False
        while group.has_room and (callers := group.take()):
            self._carry(group, callers)
        if group.waiting:
            self._hurry_later(group)

    def _hurry_later(self, group: Group[AsyncCaller]) -> None:
        loop = asyncio.get_running_loop()
        loop.call_later(group.patience_seconds, self._hurry, group, group.waiting[0])

    def _hurry(self, group: Group[AsyncCaller], oldest: AsyncCaller) -> None:
        """Send all waiting calls if *oldest* still waits: the requests in flight are slow."""
        if group.waiting and group.waiting[0] is oldest:
            while callers := group.take():
                self._carry(group, callers)

    def _carry(self, group: Group[AsyncCaller], callers: Sequence[AsyncCaller]) -> None:
        group.under_way += 1
        carrier = asyncio.get_running_loop().create_task(self._carrying(group, callers))
        self._carriers.add(carrier)
        # Not inside the task, which may be cancelled before it starts.
        carrier.add_done_callback(partial(self._carried, group, callers))

    async def _carrying(self, group: Group[AsyncCaller], callers: Sequence[AsyncCaller]) -> None:
        await run(self._pool, lambda session: carry(session, callers))
        # Answered callers may call again before this task is done, and so share the next request.
        group.is_gathering = True

    def _carried(
        self, group: Group[AsyncCaller], callers: Sequence[AsyncCaller], carrier: asyncio.Task[None]
    ) -> None:
        self._carriers.discard(carrier)
        for caller in callers:
            caller.tell(Unknown(reason="the program ended the request"))
        group.under_way -= 1
        self._depart(group)
