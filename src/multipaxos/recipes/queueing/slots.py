"""A pool of threads or tasks, which are started as they are needed."""

import os
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from math import inf

from multipaxos.recipes.execution.calls import RecipeCall, RecipeRunner


class Condition:
    """Lets one thread or task wait for something that others change."""

    def __init__(self, runner: RecipeRunner) -> None:
        self._runner = runner
        self._event = runner.new_event()

    def notify(self) -> None:
        """End the wait that is in progress, or else the next one."""
        self._event.set()

    async def wait(self, seconds: float) -> None:
        """Wait for a notification, but at most *seconds*. Then look at what may have changed."""
        if not self._event.is_set():
            await self._runner.wait_for(self._event, seconds)
        self._event = self._runner.new_event()


@dataclass(eq=False, slots=True)
class Slot:
    """One thread or task."""

    has_news: Condition
    has_work: bool = False


class SlotPool:
    """Lets slots do *work*. Each calls *on_free* when its work has returned."""

    def __init__(
        self,
        runner: RecipeRunner,
        callers: set[object],
        *,
        work: Callable[[Slot], Awaitable[None]],
        on_free: Callable[[], None],
    ) -> None:
        """Start nothing yet. The threads or tasks of the slots will be added to *callers*."""
        self._runner = runner
        self._callers = callers
        self._work = work
        self._on_free = on_free
        self._busy: set[Slot] = set()
        self._idle: list[Slot] = []
        self._is_closed = False
        self._pid = os.getpid()

    @property
    def is_forked(self) -> bool:
        """Whether this is a child that some work has forked. Its slot ends with that work."""
        return os.getpid() != self._pid

    @property
    def busy_count(self) -> int:
        """The number of slots that work, and are not left behind."""
        return len(self._busy)

    def start(self) -> None:
        """Let an idle slot or a new one work. Raises RuntimeError if no thread can start."""
        if self._idle:
            slot = self._idle.pop()
        else:
            slot = Slot(Condition(self._runner))
            self._runner.new_job(partial(self._serve, slot)).start()
        self._busy.add(slot)
        slot.has_work = True
        slot.has_news.notify()

    def leave_behind(self, slot: Slot) -> None:
        """Stop counting *slot* as busy, although its work goes on."""
        self._busy.discard(slot)

    def close(self) -> None:
        """Let each slot end once it is idle."""
        self._is_closed = True
        for slot in [*self._idle]:
            slot.has_news.notify()

    async def _serve(self, slot: Slot, _: RecipeCall) -> None:
        self._callers.add(self._runner.current_caller())
        while not self.is_forked and (slot.has_work or not self._is_closed):
            if not slot.has_work:
                await slot.has_news.wait(inf)
                continue
            try:
                await self._work(slot)
                slot.has_work = False
            finally:
                self._busy.discard(slot)
                if not slot.has_work:  # Otherwise this task is being cancelled.
                    self._idle.append(slot)
                self._on_free()
