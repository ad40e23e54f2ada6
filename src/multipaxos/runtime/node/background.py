"""
Applies links in a thread if they take long.

The protocol's side of this is in :mod:`multipaxos.chain.long_links`.
"""

from collections.abc import Callable, Iterable
from functools import partial
from time import thread_time
from typing import TypeVar

from multipaxos.chain.evaluation import Work
from multipaxos.chain.ledger import Effect
from multipaxos.chain.links import Update
from multipaxos.loop.long_work import in_thread
from multipaxos.loop.reactor import Scheduler
from multipaxos.loop.slices import Slices
from multipaxos.machines.keyspace.work import AbandonedError, abandoning
from multipaxos.machines.pieces import characters_in
from multipaxos.runtime.driver import Driver
from multipaxos.runtime.node.change_log import ChangeLog, with_changes
from multipaxos.runtime.node.dates import date_queued_anew
from multipaxos.thresholds import PATIENCE_SECONDS, is_long

T = TypeVar("T")


class LinkThread:
    """
    Applies a slow link in a thread, so that the event loop keeps running.

    It implements :class:`~multipaxos.chain.evaluation.Background`.
    """

    def __init__(
        self, driver: Driver, change_log: ChangeLog, clock: Scheduler, seconds: Callable[[], float]
    ) -> None:
        """
        Apply links for *driver*. *seconds* returns the time by the driver's clock.

        The links get their own job queue (:class:`Slices`), so they never wait behind long reads.
        """
        self._driver, self._slices, self._seconds = driver, Slices(clock), seconds
        self._change_log = change_log
        self._hurried = abandoning(lambda: self._event_seconds() > PATIENCE_SECONDS)
        """
        The ``contextvars.Context`` in which commands are applied on the event loop.

        In it, a slow command is aborted once the current event has taken over PATIENCE_SECONDS.
        """
        self.cancel: Callable[[], None] = lambda: None
        """Aborts the work of the thread, if there is any."""

    def attempt(self, work: Callable[[], T], updates: Iterable[Update]) -> T | None:
        """
        Call *work* on the event loop and return its result; return None if it is too slow for that.

        *updates* are the requests that *work* applies. If they are very large, it is not called.
        """
        words = characters = 0
        for update in updates:
            words += len(update.command)
            characters += characters_in(update.command)
        if is_long(words=words, characters=characters):
            return None
        try:
            result = self._hurried.run(work)
        except AbandonedError:
            return None
        # If clients watch keys, the changed keys must be computed next, which takes as long as
        # applying the link did. So give up if more than half of PATIENCE_SECONDS has passed.
        if self._change_log.feeds and self._event_seconds() > PATIENCE_SECONDS / 2:
            return None
        return result

    def begin(self, work: Work, event: Callable[[Work], None]) -> None:
        """
        Run *work* in a thread, and call *event* when it has finished.

        *event* receives a function that returns the result of *work*.
        """

        def apply() -> Effect:
            began, effect = thread_time(), work()
            self._driver.storage.note_slow_link(thread_time() - began)
            # Finding out which keys the link has changed means applying its commands again, so do
            # that in this thread too. After a very slow link, do it even if no client watches keys
            # yet. Otherwise a client that starts watching later would stall the event loop.
            if self._change_log.has_watchers or thread_time() - began > 2 * PATIENCE_SECONDS:
                return effect._replace(changes=tuple(map(with_changes, effect.changes)))
            return effect

        def end(effect: Work) -> None:
            date_queued_anew(self._driver.replica, self._driver.replica.queue)
            event(effect)

        self._driver.expect_long_save()
        self.cancel = self._slices.begin(in_thread(apply), partial(self._driver.end_long_link, end))

    def _event_seconds(self) -> float:
        return self._seconds() - self._driver.event_began
