"""Where a real server applies long links; see :mod:`multipaxos.chain.long_links`."""

from collections.abc import Callable, Iterable
from functools import partial
from math import inf
from time import thread_time
from typing import TypeVar

from multipaxos.chain.evaluation import Work
from multipaxos.chain.ledger import Effect
from multipaxos.chain.links import Update
from multipaxos.machines.keyspace.work import AbandonedError, abandoning
from multipaxos.machines.pipelines import characters_in
from multipaxos.runtime.codec.text import LONG_BYTES
from multipaxos.runtime.driver import Driver
from multipaxos.runtime.loop.long_work import WORDS_MAX, in_thread
from multipaxos.runtime.loop.reactor import Scheduler
from multipaxos.runtime.loop.slices import Slices
from multipaxos.runtime.node.change_log import ChangeLog, with_changes
from multipaxos.runtime.node.trials import TRIAL_WORDS

T = TypeVar("T")

PATIENCE_SECONDS = 0.1
"""Once an event has taken this long, a costly link begins again in a thread."""
WARY_SECONDS, WARY_PATIENCE_SECONDS = 5.0, 0.015
"""For a while after that, events get less time, so that little is applied twice ..."""
WARY_WORDS = 1024
"""... and a link with more words, as in a bulk load, begins in the thread."""
SHORT_CHARACTERS = 128 * 1024
"""A link with more characters is long while each save also writes its share of a checkpoint."""
_WORD_CHARACTERS = SHORT_CHARACTERS // TRIAL_WORDS


class LinkThread:
    """
    A :class:`~multipaxos.chain.evaluation.Background` for the protocol of *driver*.

    State: the last event that ran out of patience; and *cancel*, which drops the thread's work.
    """

    def __init__(
        self, driver: Driver, change_log: ChangeLog, clock: Scheduler, seconds: Callable[[], float]
    ) -> None:
        """Read the driver's clock by *seconds*. With slices of its own, a link never waits."""
        self._driver, self._slices, self._seconds = driver, Slices(clock), seconds
        self._change_log = change_log
        self._hurried = abandoning(self._is_late)
        self._late_event = -inf
        self.cancel: Callable[[], None] = lambda: None

    def attempt(self, work: Callable[[], T], updates: Iterable[Update]) -> T | None:
        """Return the result of *work* on *updates*, unless it takes long."""
        size = 0
        for update in updates:
            size += characters_in(update.command) + _WORD_CHARACTERS * len(update.command)
        if size > _WORD_CHARACTERS * WARY_WORDS and self._are_long(updates, size):
            return None
        try:
            result = self._hurried.run(work)
        except AbandonedError:
            return None
        # Watchers need the changes, and to find those takes as long again.
        if self._change_log.feeds and self._event_seconds() > PATIENCE_SECONDS / 2:
            return None
        return result

    def begin(self, work: Work, event: Callable[[Work], None]) -> None:
        """Do *work* in a thread, and then give its outcome to *event*."""

        def apply() -> Effect:
            began, effect = thread_time(), work()
            # To find the changes, commands are applied again. A watcher may also come later.
            if self._change_log.has_watchers or thread_time() - began > 2 * PATIENCE_SECONDS:
                return effect._replace(changes=tuple(map(with_changes, effect.changes)))
            return effect

        self._driver.expect_long_save()
        self.cancel = self._slices.begin(
            in_thread(apply), partial(self._driver.end_long_link, event)
        )

    def _are_long(self, updates: Iterable[Update], size: int) -> bool:
        words = [len(update.command) for update in updates]
        room = SHORT_CHARACTERS if self._driver.expects_long_save else LONG_BYTES
        characters = size - _WORD_CHARACTERS * sum(words)
        words_max = WARY_WORDS if self._is_wary() else WORDS_MAX
        return characters > room or sum(words) > words_max or max(words) > TRIAL_WORDS

    def _event_seconds(self) -> float:
        return self._seconds() - self._driver.event_began

    def _is_late(self) -> bool:
        seconds = self._event_seconds()
        if seconds > PATIENCE_SECONDS:
            self._late_event = self._driver.event_began
        return seconds > WARY_PATIENCE_SECONDS and self._is_wary()

    def _is_wary(self) -> bool:
        return self._driver.event_began < self._late_event + WARY_SECONDS
