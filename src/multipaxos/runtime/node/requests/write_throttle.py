"""
Keeps the backlog of writes of many clients out of the protocol.

The protocol resends what it has queued, and cannot drop a write that another server may have. A
write that waits here is dropped when its client leaves. Each store and each proxy limits its own
requests too, but a crowd of them can still send too much.

Each kind of client has its own queue. In a shared queue, the most patient kind would starve the
others: a store gives up its place after a second, and a proxy sends less when answers are late.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from math import inf

from multipaxos.chain.outcomes import OVERLOADED, Refused, RequestID
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.request_queue import Request
from multipaxos.front_end.requests.interface import ClientKind
from multipaxos.loop.reactor import Scheduler
from multipaxos.machines.chunking import count_characters
from multipaxos.machines.pipelines import is_lease_renewal
from multipaxos.send_window import SendWindow
from multipaxos.thresholds import REDIS_CLIENT_PATIENCE_SECONDS, WRITE_WINDOW_CHARACTERS_MIN

OVERHEAD_CHARACTERS = 100
"""About how much a link needs for a request, apart from its command."""
SAVES_MEASURED = 3
"""A disk is slow only if this many saves in a row were."""
STORE_WAIT_SECONDS = 1.0
"""
How long a store's write waits before it is refused, which makes the store send it again.

A store that got no answer for much longer would take the server for dead, and move to a follower.
"""


class WriteThrottle:
    """Holds back writes while the protocol of *replica* has as many as it can finish soon."""

    def __init__(
        self,
        replica: BaseReplicatedValue,
        clock: Scheduler,
        *,
        refuse: Callable[[RequestID, Refused], None],
    ) -> None:
        """Aim at a delay that neither costs the master its lease, nor causes retransmissions."""
        self._replica = replica
        self._clock = clock
        self._refuse = refuse
        settings = replica.settings
        harmful_seconds = min(settings.renewal_head_start_seconds, settings.retransmit_seconds)
        self._latest_save_seconds = deque([0.0], maxlen=SAVES_MEASURED)
        self._window = SendWindow[RequestID](
            target_seconds=harmful_seconds / 2,
            size_min=WRITE_WINDOW_CHARACTERS_MIN,
            deadlines_are_guesses=True,
        )
        self.waiting: dict[RequestID, Request] = {}
        """The requests that are held back."""
        self._last_answer_at = -inf

    @property
    def save_seconds(self) -> float:
        """The time of the quickest recent save."""
        return min(self._latest_save_seconds)

    def record_save(self, seconds: float) -> None:
        """Note that a save took *seconds*."""
        self._latest_save_seconds.append(seconds)
        self._window.allow_for_saves(self.save_seconds)

    def add(self, request: Request, client_kind: ClientKind) -> bool:
        """Return True if *request* may go to the protocol now. Otherwise hold it back."""
        request_id, command, _ = request
        window = self._window
        if self._is_retry(request_id) or (not window.is_open and is_lease_renewal(command)):
            return True
        now = self._clock.seconds()
        size = OVERHEAD_CHARACTERS + count_characters(command)
        is_store = client_kind is ClientKind.STORE
        deadline = now + (STORE_WAIT_SECONDS if is_store else REDIS_CLIENT_PATIENCE_SECONDS)
        if window.add(request_id, size=size, now=now, deadline=deadline, group=client_kind):
            return True
        self.waiting[request_id] = request
        if is_store:
            refuse = partial(self._refuse_if_waiting, request_id, added_at=now)
            self._clock.callLater(STORE_WAIT_SECONDS, refuse)
        return False

    def remove(self, request_id: RequestID, *, is_answered: bool) -> list[Request]:
        """Forget a request, and return the waiting requests that may go to the protocol now."""
        is_in_flight = request_id in self._window.in_flight
        if not is_in_flight and request_id not in self.waiting:
            return []
        now = self._clock.seconds()
        if is_in_flight and is_answered:
            self._last_answer_at = now
        self._window.remove(request_id, now=now, is_answered=is_answered)
        if not self.waiting:
            return []
        self.waiting.pop(request_id, None)
        return [self.waiting.pop(ready_id) for ready_id in self._window.take_ready(now)]

    def _is_retry(self, request_id: RequestID) -> bool:
        """Return whether the protocol has the request, or its result, so that it needs no link."""
        session = self._replica.snapshot.sessions.get(request_id.client)
        return (
            (session is not None and session.sequence >= request_id.sequence)
            or request_id in self._window.in_flight
            or request_id in self._replica.queue
        )

    def _refuse_if_waiting(self, request_id: RequestID, *, added_at: float) -> None:
        # A server that has finished no write meanwhile may be cut off. Its silence makes the store
        # try another one.
        if request_id in self.waiting and self._last_answer_at > added_at:
            self._refuse(request_id, OVERLOADED)
