"""
Bounds the time that all clients together get in one event loop iteration.

Thousands of clients may send at the same moment. Serving them all at once would delay a master's
timers and the messages from other servers. It would then fail to renew its lease, and stop being
master.
"""

from collections import OrderedDict
from collections.abc import Callable

from multipaxos.loop.reactor import Scheduler
from multipaxos.thresholds import CLIENT_SLICE_SECONDS


class TimeBudget:
    """
    Postpones the serving of connections once the clients have used up their time budget.

    Newly arrived requests share one budget, and postponed requests share another, so that neither
    kind starves.

    The budget for new requests is renewed only after it is used up and a connection has been
    postponed, rather than in every event loop iteration. This way, a server with little to do needs
    no timer to renew it.
    """

    def __init__(self, clock: Scheduler) -> None:
        self.seconds_left = CLIENT_SLICE_SECONDS
        """
        How many more seconds may be spent on clients before their connections are postponed. Each
        connection subtracts the time that it has taken.
        """
        self._clock = clock
        self._postponed: OrderedDict[Callable[[], None], None] = OrderedDict()
        """The calls that serve the postponed connections, oldest first."""
        self._is_scheduled = False
        """Whether a call that serves the postponed connections is already scheduled."""

    def postpone(self, serve: Callable[[], None]) -> None:
        """Queue *serve* for a later event loop iteration, unless it is queued already."""
        self._postponed[serve] = None
        self._schedule()

    def _schedule(self) -> None:
        if self._postponed and not self._is_scheduled:
            self._is_scheduled = True
            self._clock.callLater(0, self._serve_postponed)

    def _serve_postponed(self) -> None:
        self.seconds_left = CLIENT_SLICE_SECONDS
        try:
            while self._postponed and self.seconds_left >= 0:
                serve, _ = self._postponed.popitem(last=False)
                serve()
        finally:
            self.seconds_left = CLIENT_SLICE_SECONDS
            self._is_scheduled = False
            self._schedule()
