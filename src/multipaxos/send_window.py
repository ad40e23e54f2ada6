"""
Backpressure: keeps a backlog of requests where they can still be dropped.

A request that has been sent costs the cluster its work, even if its caller has given up. So a
cluster that is sent more than it can serve soon works only for callers that have left. Clients and
servers prevent that by sending only as much as is answered in good time.

Writes wait in their store, proxy or server, where newer ones overtake those that could no longer
succeed. Users may meet these cases:

- A server that has held a store's write for a second refuses it with the code ``BUSY``. The store
  sends it again, or raises RefusedError if its time is up.
- Slow disks are no overload, but each sync carries only about 48 kB of short writes. Once callers
  wait for more than half of their timeout, some writes time out.
- Lua scripts, and the writes of an embedded server, are not held back.
- Between the servers, a lost datagram is repeated after a few round trips, or after a second if it
  acknowledged more than 64 kB.
- Only on Linux does a server see what TCP has yet to deliver. Elsewhere, under gVisor, or behind a
  TCP proxy, it may send a slow follower the same writes twice.
"""

from collections import OrderedDict, defaultdict
from collections.abc import Hashable
from dataclasses import dataclass, field
from math import inf
from operator import attrgetter
from typing import Generic, TypeVar

R = TypeVar("R", bound=Hashable)

INITIAL_SIZE = 256 * 1024
"""The limit of a new window. It lets a burst to a healthy cluster leave at once."""
CHARGED_SIZE_MAX = 64 * 1024
"""The most that a request takes of its group's share. A huge one would stall the whole group."""
SLOW_SAVE_SECONDS = 0.05
"""A disk is slow if each save takes this long. A few such saves exceed a server's target."""
SLOW_DISK_SIZE_MIN = 144 * 1024
"""The least limit on a slow disk: three full links. One is saved, one waits, one is answered."""
SLOW_DISK_MARGIN_SECONDS = 0.5
"""On a slow disk, answers are late but steady. One may take this much longer than the last."""
PERIOD_SECONDS = 10.0
"""The quickest answer is measured over the current period of this length, and the one before."""


@dataclass(slots=True, eq=False)
class _Queue(Generic[R]):
    """The waiting requests of one group."""

    sent_size: int = 0
    """The total size that this queue has sent. The queue with the smallest total goes next."""
    requests: OrderedDict[R, tuple[int, float]] = field(default_factory=OrderedDict)
    """The size and the deadline of each request, oldest first."""


class SendWindow(Generic[R]):
    """
    Limits the total size of the requests in flight, and queues the rest.

    An answer's *delay* is how much longer it took than the quickest recent answer. That leaves out
    the distance and the disk, as in LEDBAT (RFC 6817). The limit adapts so that the delay stays
    below *target_seconds*. While requests wait, each answer with less delay raises the limit.
    An answer with more delay cuts it to half of what was in flight, or further if it is very late.
    A request without an answer is not replaced by another one. The limit is at least *size_min*.

    Each *group* of requests has its own queue, and the queues get equal shares of what is sent
    (fair queuing). Within a queue, the oldest request goes next, unless it has too little time left
    for an answer. That shows an overload, in which some requests must fail. The newest then goes
    next, so that those that are sent succeed.

    With *deadlines_are_guesses*, a request that still waits after its deadline has a more patient
    caller than was assumed, and goes next.

    The window reads no clock and has no lock.
    """

    def __init__(
        self, *, target_seconds: float, size_min: int, deadlines_are_guesses: bool = False
    ) -> None:
        self.waiting: dict[R, _Queue[R]] = {}
        """The queue of each waiting request."""
        self.in_flight: dict[R, tuple[int, float]] = {}
        """The size of each request in flight, and when it was sent."""
        self._queues: defaultdict[Hashable, _Queue[R]] = defaultdict(_Queue)
        self._last_sent_size = 0
        """The *sent_size* of the queue that went last, before it went."""
        self._target_seconds = target_seconds
        self._size_min = self._usual_size_min = size_min
        self._is_disk_slow = False
        self._deadlines_are_guesses = deadlines_are_guesses
        self._size_in_flight = 0
        self._limit: float = INITIAL_SIZE
        self._late_since = -inf
        """When the first of the requests that were in flight together turned out to be late."""
        self._late_size = 0
        """The size of those requests."""
        self._last_answer_seconds = 0.0
        self._quickest_seconds = inf
        """The time of the quickest answer in this period and the one before."""
        self._quickest_in_period_seconds = inf
        self._period_ends_at = -inf

    @property
    def is_open(self) -> bool:
        """Whether a new request would be sent at once."""
        return self._size_in_flight < self._limit and not self.waiting

    def allow_for_saves(self, seconds: float) -> None:
        """
        Adapt to a server whose saves take *seconds*.

        A link takes one save, whether it is full or not. So on a slow disk, a limit that is too low
        to fill the links only lowers the rate, and makes no answer quicker.
        """
        self._is_disk_slow = seconds >= SLOW_SAVE_SECONDS
        self._size_min = SLOW_DISK_SIZE_MIN if self._is_disk_slow else self._usual_size_min
        self._limit = max(self._limit, self._size_min)

    def add(
        self, request: R, *, size: int, now: float, deadline: float, group: Hashable = None
    ) -> bool:
        """Return True if *request* may be sent now. Otherwise it waits for :meth:`take_ready`."""
        if self.is_open:
            self._start(request, size, now)
            return True
        queue = self.waiting.setdefault(request, self._queues[group])
        # A group cannot save up the share that it did not use.
        queue.sent_size = max(queue.sent_size, self._last_sent_size)
        queue.requests[request] = size, deadline
        return False

    def remove(self, request: R, *, now: float, is_answered: bool) -> None:
        """Forget *request*, whether it waits, is in flight, or is unknown."""
        if request not in self.in_flight:
            if queue := self.waiting.pop(request, None):
                del queue.requests[request]
            return
        size, sent_at = self.in_flight.pop(request)
        self._size_in_flight -= size
        if not is_answered:
            self._lower_limit(self._size_in_flight)
            return
        delay_seconds = self._measure_delay(now - sent_at, now)
        if delay_seconds <= self._target_seconds:
            if self.waiting:
                # Squared, so that the limit slows down well before answers become late.
                self._limit += size * (1 - delay_seconds / self._target_seconds) ** 2
            return
        # One stall makes all requests in flight late. They must not each cut the limit again.
        if sent_at >= self._late_since:
            self._late_since = now
            self._late_size = self._size_in_flight + size
        self._lower_limit(self._late_size * min(1 / 2, self._target_seconds / delay_seconds))

    def take_ready(self, now: float) -> list[R]:
        """Return the waiting requests that may be sent now. They count as in flight."""
        ready = []
        while self.waiting and self._size_in_flight < self._limit:
            queues = (queue for queue in self._queues.values() if queue.requests)
            queue = min(queues, key=attrgetter("sent_size"))
            request, (size, _) = queue.requests.popitem(last=self._is_oldest_hopeless(queue, now))
            del self.waiting[request]
            self._last_sent_size = queue.sent_size
            queue.sent_size += min(size, CHARGED_SIZE_MAX)
            self._start(request, size, now)
            ready.append(request)
        return ready

    def _lower_limit(self, limit: float) -> None:
        self._limit = max(self._size_min, min(self._limit, limit))

    def _measure_delay(self, answer_seconds: float, now: float) -> float:
        """Note an answer that took *answer_seconds*, and return its delay."""
        self._last_answer_seconds = answer_seconds
        if now > self._period_ends_at:
            self._period_ends_at = now + PERIOD_SECONDS
            self._quickest_seconds = self._quickest_in_period_seconds
            self._quickest_in_period_seconds = inf
        if answer_seconds < self._quickest_in_period_seconds:
            self._quickest_in_period_seconds = answer_seconds
            self._quickest_seconds = min(self._quickest_seconds, answer_seconds)
        return answer_seconds - self._quickest_seconds

    def _is_oldest_hopeless(self, queue: _Queue[R], now: float) -> bool:
        _, deadline = next(iter(queue.requests.values()))
        if self._deadlines_are_guesses and now > deadline:
            return False
        if self._is_disk_slow:
            return deadline - now < self._last_answer_seconds + SLOW_DISK_MARGIN_SECONDS
        return deadline - now < 2 * self._last_answer_seconds

    def _start(self, request: R, size: int, now: float) -> None:
        # However large a request is, it leaves room for another one.
        size = min(size, self._size_min // 2)
        self.in_flight[request] = size, now
        self._size_in_flight += size
