"""
Repeats an unanswered request long before the protocol would retransmit it.

While a server is down, one lost datagram can stop all writes. The protocol waits a whole
``retransmit_seconds``, because it knows nothing of the network's delay. To the protocol, a repeated
datagram is a duplicate that the network has made, so repeating is always safe.

A longer proposal goes by TCP, but its reply is a datagram. So it is repeated too, unless its
connection still carries the first copy.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass

from composable_paxos import Accept
from multipaxos.chain.effects import Timer
from multipaxos.chain.messages import AskVouch, Envelope, Forward, Vouch
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.runtime.peers.frames import UNFRAGMENTED_BYTES
from multipaxos.runtime.ports import Clock
from multipaxos.speed.heartbeats import RenewLease
from multipaxos.speed.pipelining import AcceptEarly
from multipaxos.strategies.reads import LocalReads

PROPOSAL_TYPES = frozenset({Accept, AcceptEarly})
READ_TYPES = frozenset({AskVouch, Vouch})
REPEATED_TYPES = PROPOSAL_TYPES | READ_TYPES | {Forward, RenewLease}
"""The requests of a working cluster. A lost reply is recovered by repeating its request."""
REPEATS_MAX = 2
WAIT_FACTOR = 3
"""A request is repeated once it has been open for this many times the usual delay."""
WAIT_SECONDS_MIN = 0.02
"""A shorter wait would mistake the pauses of a busy peer for losses."""
SMOOTHING = 1 / 8
"""The weight of a new measurement in the usual delay, as in TCP (RFC 6298)."""


@dataclass(slots=True)
class _SentRequest:
    payload: bytes
    envelope: Envelope
    sent_at: float
    lease: Timer | None
    """The timer of this server's lease when it sent the request."""
    repeats: int = 0


class Repeater:
    """Repeats each request of *replica* that stays open for much longer than usual."""

    def __init__(
        self, replica: BaseReplicatedValue, clock: Clock, send: Callable[[bytes, Envelope], None]
    ) -> None:
        # A read waits for no disk, so its usual delay is much shorter than a write's.
        self._reads = _OpenRequests(replica, clock, send, WAIT_SECONDS_MIN)
        self._others = _OpenRequests(replica, clock, send, replica.settings.retransmit_seconds)

    def add(self, payload: bytes, envelope: Envelope) -> None:
        """Note that *envelope*, encoded as *payload*, is being sent."""
        message = envelope.message
        types = PROPOSAL_TYPES if len(payload) > UNFRAGMENTED_BYTES else REPEATED_TYPES
        is_reply = type(message) is Vouch and not message.reads
        if type(message) in types and not is_reply:
            requests = self._reads if type(message) in READ_TYPES else self._others
            requests.add(payload, envelope)

    def forget_settled(self) -> None:
        """Measure the requests that are no longer open. Call this as soon as that may be so."""
        self._reads.forget_settled()
        self._others.forget_settled()


class _OpenRequests:
    """Requests that usually take equally long. *first_wait_seconds* applies until one is timed."""

    def __init__(
        self,
        replica: BaseReplicatedValue,
        clock: Clock,
        send: Callable[[bytes, Envelope], None],
        first_wait_seconds: float,
    ) -> None:
        self._replica = replica
        self._clock = clock
        self._send = send
        self._first_wait_seconds = first_wait_seconds
        self._requests: deque[_SentRequest] = deque()
        """The requests that may still be repeated, oldest first."""
        self._usual_seconds: float | None = None
        """The smoothed time until a request is settled, which includes saves to disk."""
        self._is_timer_set = False

    def add(self, payload: bytes, envelope: Envelope) -> None:
        request = _SentRequest(payload, envelope, self._clock.seconds(), self._replica.lease)
        self._requests.append(request)
        if not self._is_timer_set:
            self._set_timer(self._due_at(request))

    def forget_settled(self) -> None:
        requests = self._requests
        if not requests or self._is_open(requests[0]):
            return
        settled = requests.popleft()
        while requests and not self._is_open(requests[0]):
            settled = requests.popleft()
        # A lease is renewed without a save, so its delay says nothing about a write's.
        if type(settled.envelope.message) is not RenewLease:
            self._measure(self._clock.seconds() - settled.sent_at)

    def _measure(self, seconds: float) -> None:
        # The limit keeps one outage from spoiling the estimate for long.
        seconds = min(seconds, self._replica.settings.retransmit_seconds / WAIT_FACTOR)
        usual = seconds if self._usual_seconds is None else self._usual_seconds
        self._usual_seconds = usual + SMOOTHING * (seconds - usual)

    def _is_open(self, request: _SentRequest) -> bool:
        replica = self._replica
        message = request.envelope.message
        if isinstance(message, Forward | Vouch):
            updates = message.reads if isinstance(message, Vouch) else message.updates
            return any(update.request_id in replica.queue for update in updates)
        if type(message) is AskVouch:
            return isinstance(replica, LocalReads) and message.round_id in replica.read_rounds
        if type(message) is RenewLease:
            return replica.lease is request.lease
        if type(message) is AcceptEarly:
            return replica.instance <= message.link
        return replica.instance <= request.envelope.instance

    def _due_at(self, request: _SentRequest) -> float:
        """Return when to repeat *request* next. Each wait is twice as long as the one before."""
        if self._usual_seconds is None:
            wait_seconds = self._first_wait_seconds
        else:
            wait_seconds = max(WAIT_SECONDS_MIN, WAIT_FACTOR * self._usual_seconds)
        waits: int = 2 ** (request.repeats + 1) - 1
        return request.sent_at + waits * wait_seconds

    def _set_timer(self, deadline: float) -> None:
        self._is_timer_set = True
        self._clock.call_at(deadline, _OpenRequests._repeat_overdue, self)

    def _repeat_overdue(self) -> None:
        now = self._clock.seconds()
        open_requests = list(filter(self._is_open, self._requests))
        self._requests.clear()
        for request in open_requests:
            if self._due_at(request) <= now:
                if request.repeats == REPEATS_MAX:
                    # The cluster has become slower, or is down. The protocol takes over.
                    self._measure(now - request.sent_at)
                    continue
                request.repeats += 1
                self._send(request.payload, request.envelope)
            self._requests.append(request)
        self._is_timer_set = False
        if self._requests:
            self._set_timer(min(map(self._due_at, self._requests)))
