"""
A simulated fault that makes some links slow to apply to the state machine.

The slow links are chosen at random, independently for each server.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import TypeVar

from multipaxos.chain.links import Update
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.servers.server import SimulatedServer

T = TypeVar("T")

SLOW_APPLY_PROBABILITY = 0.15
"""The probability that a server is slow to apply a given link."""


@dataclass(eq=False)
class SimulatedApplyThread:
    """
    Simulates the background thread in which a server applies slow log entries.

    It implements :class:`~multipaxos.chain.evaluation.BackgroundApplier`. *apply_seconds_for* is a
    function that is given one entry's updates, and returns how long they take.
    """

    server: SimulatedServer
    apply_seconds_for: Callable[[Iterable[Update]], float]
    _last_seconds: float = 0.0

    def try_inline(self, work: Callable[[], T], updates: Iterable[Update]) -> T | None:
        """
        Determine how long *updates* take to apply. *work* is the function that applies them.

        If they take no time, call *work* and return its result. Otherwise return None.
        """
        self._last_seconds = self.apply_seconds_for(updates)
        return None if self._last_seconds else work()

    def begin(self, work: Callable[[], T], event: Callable[[Callable[[], T]], None]) -> None:
        """Call ``event(work)`` after the delay that :meth:`try_inline` last determined."""
        assert self.server.driver is not None
        # The driver performs the server's I/O. This lets its next save run in the background.
        self.server.driver.expect_slow_save()
        finish = partial(self.server.driver.finish_slow_link, event, work)
        self.server.clock.call_later(self._last_seconds, finish)


class SlowApplyInjector:
    """Makes some links take up to *seconds_max* to apply, before the time *until*."""

    def __init__(self, cluster: SimulatedCluster, *, seconds_max: float, until: float) -> None:
        self._time = cluster.time
        self._seconds_max = seconds_max
        self._until = until
        self._rng = Random(f"{cluster.seed}/long links")

    def process_began(self, server: SimulatedServer) -> None:
        """Give the new process its simulated background thread."""
        server.replica.background = SimulatedApplyThread(server, self._random_apply_seconds)

    def _random_apply_seconds(self, _updates: Iterable[Update]) -> float:
        is_slow = self._time.now < self._until and self._rng.random() < SLOW_APPLY_PROBABILITY
        if not is_slow:
            return 0.0
        return self._seconds_max * self._rng.random() ** 3
