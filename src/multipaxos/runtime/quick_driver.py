"""A driver that keeps a server responsive while a slow disk saves, or a link is in flight."""

from collections import deque
from collections.abc import Callable, Mapping
from concurrent.futures import Executor, Future, wait
from dataclasses import replace
from functools import partial
from typing import Any, TypeVar, TypeVarTuple

from typing_extensions import override

from multipaxos.chain.effects import Outbox, Timer
from multipaxos.chain.messages import Envelope
from multipaxos.machines.state_machine import Command, Result
from multipaxos.runtime.driver import Driver
from multipaxos.speed.express import Express

K = TypeVar("K")
Ts = TypeVarTuple("Ts")

SLOW_SECONDS = 0.01
"""After a save that took longer, the next one runs in a thread, which costs processor time ..."""
SLOW_FOR_READERS_SECONDS = 0.0015
"""... and after a shorter one too, if reads were answered since the save before."""
PATIENCE_SECONDS = 1.0
"""
If a save takes longer, the whole server waits for it.

That bounds what piles up meanwhile, and a server whose disk hangs does not look healthy.
"""


class QuickDriver(Driver):
    """
    Saves in the background while the disk is slow, and answers reads between events.

    The protocol still sees one event after the other, each with all its effects: while a save runs,
    new events wait in a backlog. Only the rest of the server goes on. It may look at the decided
    state meanwhile, so a save goes to the background only if no decision depends on it.

    State: the *save* in the background, with its outbox; the *backlog*, and the messages
    that *arrived*.
    """

    def __init__(
        self,
        replica: Express,
        *,
        thread: Executor,
        call_from_thread: Callable[[Callable[[], None]], None],
        on_idle: Callable[[], None],
        **ports: Any,
    ) -> None:
        """Save in *thread*, which reports by *call_from_thread*; then *on_idle* is called."""
        super().__init__(replica, **ports)
        self._express = replica
        self._thread = thread
        self._call_from_thread = call_from_thread
        self._on_idle = on_idle
        self._slow_seconds = SLOW_SECONDS
        self._background: tuple[Future[float], Outbox, Callable[[], None]] | None = None
        self._backlog: deque[Callable[[], None]] = deque()
        self._arrived: list[Envelope] = []

    @override
    def read_at_once(self, commands: Mapping[K, Command]) -> dict[K, Result]:
        lease = self.replica.lease
        if lease is None:
            return {}
        self.replica.now = self.clock.seconds()
        found = self._express.read_at_once(commands)
        if found:
            self._slow_seconds = SLOW_FOR_READERS_SECONDS
        # The values first, the clock afterwards: the process may have been paused in between.
        return found if self.seconds_left(lease) > 0 else {}

    @override
    def run(self, event: Callable[[*Ts], None], *arguments: *Ts) -> None:
        if self._background is None:
            super().run(event, *arguments)
        else:
            self._backlog.append(lambda: self.run(event, *arguments))

    @override
    def receive(self, *envelopes: Envelope) -> None:
        if self._background is None:
            super().receive(*envelopes)
            return
        if not self._arrived:
            self._backlog.append(self._receive_arrived)
        self._arrived += envelopes

    @override
    def wait_for_save(self) -> None:
        while self._background is not None:
            self._finish(self._background[0])

    @override
    def stop(self, reason: str | None = None) -> None:
        super().stop(reason)
        self.wait_for_save()
        self._thread.shutdown()

    @override
    def _fire(self, timer: Timer) -> None:
        if self._background is None:
            super()._fire(timer)
        else:
            self._backlog.append(partial(self._fire_if_unchanged, timer, self._cancel[timer]))

    @override
    def _write(self, outbox: Outbox, save: Callable[[Outbox], float]) -> bool:
        slow_seconds, self._slow_seconds = self._slow_seconds, SLOW_SECONDS
        if self.save_seconds < slow_seconds or self._express.save_decides:
            return super()._write(outbox, save)
        running = self._thread.submit(save, outbox)
        finish = partial(self._finish, running)
        self._background = running, outbox, self.clock.call_later(PATIENCE_SECONDS, finish)
        running.add_done_callback(lambda _: self._call_from_thread(finish))
        # Anything that sees the new state must also have seen the changes that led to it.
        for changes in outbox.changes:
            self.on_changes(changes)
        return False

    def _finish(self, save: Future[float]) -> None:
        """Wait for *save*, release the effects that depend on it, and work off the backlog."""
        if self._background is None or self._background[0] is not save:
            return
        (_, outbox, cancel), self._background = self._background, None
        cancel()
        wait([save])
        try:
            if self.halted or not super()._write(outbox, lambda _: save.result()):
                return
            self._perform(replace(outbox, save=None, charter=None, changes=()), self.event_began)
        except Exception:
            self._stop_for_fault()
            raise
        if self.replica.paxos.asked_to_accept:
            # Requests go first, to be in the link that follows the votes in the backlog.
            self._on_idle()
        while self._backlog and not (self.is_saving or self.halted):
            self._backlog.popleft()()
        self._on_idle()

    def _receive_arrived(self) -> None:
        arrived, self._arrived = self._arrived, []
        self.receive(*arrived)

    def _fire_if_unchanged(self, timer: Timer, cancel: Callable[[], None]) -> None:
        # An event before this one may have restarted the timer, or stopped it.
        if self._cancel.get(timer) is cancel:
            self._fire(timer)
