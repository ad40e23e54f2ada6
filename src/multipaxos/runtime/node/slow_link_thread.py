"""
Applies links in a thread if they take long.

The protocol's side of this is in :mod:`multipaxos.chain.slow_links`.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import TypeVar

from multipaxos.chain.evaluation import ComputeEffect
from multipaxos.chain.ledger import LinkEffect
from multipaxos.chain.links import Update
from multipaxos.loop.reactor import Scheduler
from multipaxos.loop.time_slices import TimeSlicer
from multipaxos.loop.worker_thread import in_thread
from multipaxos.machines.chunking import count_characters
from multipaxos.machines.keyspace.cost import AbandonedError, abandonable_context
from multipaxos.runtime.driver import Driver
from multipaxos.runtime.node.change_log import ChangeLog, attach_changes
from multipaxos.runtime.node.requests.timestamps import refresh_queued_timestamps
from multipaxos.system.clock import thread_time
from multipaxos.thresholds import INLINE_SECONDS_MAX, is_large_request

T = TypeVar("T")


class SlowLinkThread:
    """
    Applies a slow link in a thread, so that the event loop keeps running.

    It implements :class:`~multipaxos.chain.evaluation.BackgroundApplier`.
    """

    def __init__(
        self, driver: Driver, change_log: ChangeLog, clock: Scheduler, now: Callable[[], float]
    ) -> None:
        """
        Apply links for *driver*, which runs the protocol. *now* returns the time by its clock.

        The links get their own job queue (:class:`TimeSlicer`), so they never wait behind costly
        reads.
        """
        self._driver = driver
        self._time_slicer = TimeSlicer(clock)
        self._now = now
        self._change_log = change_log
        self._time_limited_context = abandonable_context(
            lambda: self._event_seconds() > INLINE_SECONDS_MAX
        )
        """
        The ``contextvars.Context`` in which commands are applied on the event loop.

        In it, a slow command is aborted once the current event has taken over INLINE_SECONDS_MAX.
        """
        self.cancel: Callable[[], None] = lambda: None
        """Aborts the work of the thread, if there is any."""

    def try_inline(self, work: Callable[[], T], updates: Iterable[Update]) -> T | None:
        """
        Call *work* on the event loop and return its result; return None if it is too slow for that.

        *updates* are the requests that *work* applies. If they are very large, it is not called.
        """
        arguments = characters = 0
        for update in updates:
            arguments += len(update.command)
            characters += count_characters(update.command)
        if is_large_request(arguments=arguments, characters=characters):
            return None
        try:
            result = self._time_limited_context.run(work)
        except AbandonedError:
            return None
        # If clients watch keys, the changed keys must be computed next, which takes as long as
        # applying the link did. So give up if more than half of INLINE_SECONDS_MAX has passed.
        if self._change_log.open_watches and self._event_seconds() > INLINE_SECONDS_MAX / 2:
            return None
        return result

    def begin(self, work: ComputeEffect, event: Callable[[ComputeEffect], None]) -> None:
        """
        Run *work* in a thread, and call *event* when it has finished.

        *event* receives a function that returns the result of *work*.
        """

        def apply() -> LinkEffect:
            started_at = thread_time()
            effect = work()
            self._driver.storage.note_slow_link(thread_time() - started_at)
            # Finding out which keys the link has changed means applying its commands again, so do
            # that in this thread too. After a very slow link, do it even if no client watches keys
            # yet. Otherwise a client that starts watching later would stall the event loop.
            if self._change_log.has_watchers or thread_time() - started_at > 2 * INLINE_SECONDS_MAX:
                return effect._replace(changes=tuple(map(attach_changes, effect.changes)))
            return effect

        def end(effect: ComputeEffect) -> None:
            # Requests carry their arrival time. If it were stale, their keys would expire late.
            refresh_queued_timestamps(self._driver.replica, self._driver.replica.queue)
            event(effect)

        self._driver.expect_slow_save()
        on_done = partial(self._driver.finish_slow_link, end)
        self.cancel = self._time_slicer.begin(in_thread(apply), on_done)

    def _event_seconds(self) -> float:
        return self._now() - self._driver.event_started_at
