"""Bells: keys that one waiter at a time watches. A bell keeps its watch from turn to turn."""

import threading
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from multipaxos.client.watching import Change
from multipaxos.errors import MultipaxosError
from multipaxos.recipes.runners import Runner
from multipaxos.recipes.steps import CloseWatch, Deadline, NextChange, OpenWatch, Sleep, Steps
from multipaxos.system.forking import tell_after_fork

IDLE_SECONDS = 1.0
"""A bell's watch is closed once nobody has used it for this long, or at most twice as long."""


@dataclass(eq=False, slots=True)
class Bell:
    """A bell's *id*, its *watch* once it has one, and the time at which it was last *used*."""

    id: str
    watch: Any = None
    used_at: float = 0.0

    def hear(self, key: str, heir: str, *, from_link: int, end: Deadline) -> Steps[Change | None]:
        """Return the change that gives the bell's *key* the name of *heir*, if one comes."""
        if self.watch is None:
            self.watch = yield OpenWatch(key, from_link)
        while (seconds := end.seconds_left) > 0:
            try:
                change: Change | None = yield NextChange(seconds, self.watch)
            except MultipaxosError:
                self.watch = None  # It was closed with its store.
                raise
            if change is None or change.missed:
                break
            if change.value == heir:
                return change
        watch, self.watch = self.watch, None
        yield CloseWatch(watch)
        return None


class Bells:
    """
    Lends bells to threads or tasks.

    State: the *idle* bells; how many are *lent*; whether a job looks after them.
    """

    def __init__(self, runner: Runner) -> None:
        """Begin without bells."""
        self._runner = runner
        self.after_fork()
        tell_after_fork(self)

    def after_fork(self) -> None:
        """Forget all bells: they belong to the parent."""
        self._idle: list[Bell] = []
        self._lent = 0
        self._is_tended = False
        self._lock = threading.Lock()

    def borrow(self) -> Bell:
        """Return a bell that nobody else uses."""
        with self._lock:
            self._lent += 1
            return self._idle.pop() if self._idle else Bell(self._runner.new_id())

    def put_back(self, bell: Bell) -> None:
        """Keep the watch of *bell* open for a while."""
        bell.used_at = self._runner.now()
        with self._lock:
            self._lent -= 1
            if bell.watch is None:
                return
            self._idle.append(bell)
            was_tended, self._is_tended = self._is_tended, True
        if not was_tended:
            with suppress(RuntimeError):  # The program or its event loop is ending.
                self._runner.job(self._close_unused()).start()

    def _close_unused(self) -> Steps[None]:
        is_needed = True
        while is_needed:
            since = self._runner.now()
            yield Sleep(IDLE_SECONDS)
            with self._lock:
                unused = [bell for bell in self._idle if bell.used_at <= since]
                self._idle = [bell for bell in self._idle if bell not in unused]
                is_needed = self._is_tended = bool(self._idle or self._lent)
            for bell in unused:
                with suppress(MultipaxosError):
                    yield CloseWatch(bell.watch)
