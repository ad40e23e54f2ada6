"""Simulated clients: each makes one request at a time and retries at other servers."""

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial

from composable_paxos import PeerID
from multipaxos.chain.links import Chosen
from multipaxos.instruments.invariants.linearizability import Operation
from multipaxos.instruments.invariants.linearizability.operation import build_operation
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.servers.calls import ClientCall
from multipaxos.instruments.simulation.workloads.schedule import Request
from multipaxos.machines.charter import MULTIPAXOS
from multipaxos.runtime.driver import Driver


@dataclass(eq=False)
class SimulatedClient:
    """
    A client that makes its *requests* one at a time, in order, and none before it is due.

    If a request gets no answer, the client retries it at another server under the same request id.
    When the request's ``timeout_seconds`` have passed, the client gives up, and the outcome is
    unknown. If a request is refused, the client continues with the next request.

    With each request, the client sends the number of the first log entry that could contain the
    request. This is one more than the highest entry number that the client has seen in an answer.

    *late_retry_delay* returns the delay after which a finished request is sent again as a
    duplicate, or None for no duplicate. *on_committed* is called when an answer confirms that a
    request is in the log.

    *should_stick_to* is called with the name of the server that has received the request. If it
    returns true, the client does not retry for as long as that server's process is running. This
    exposes a server that loses requests, a bug that retries would hide.
    """

    cluster: SimulatedCluster
    name: str
    requests: Iterable[Request]
    late_retry_delay: Callable[[Request], float | None] = lambda _request: None
    on_committed: Callable[[Request], None] = lambda _request: None
    should_stick_to: Callable[[PeerID], bool] = lambda _uid: False

    def __post_init__(self) -> None:
        self.call: ClientCall | None = None
        """The client's latest request and its outcome, or None before the first request."""
        self.stopped = False
        self._requests = deque(self.requests)
        self._receiving_process: Driver | None = None
        """The server process to which the latest call was last sent."""
        self._sequence = 0
        """The sequence number of the latest call."""
        self._highest_link_seen = -1
        """The highest log index that an answer to this client has named."""

    def start(self) -> None:
        """Schedule the first request."""
        self._schedule_next()

    def stop(self) -> None:
        """Send no new requests. If a request is still unanswered, never give up on it."""
        self.stopped = True

    def send_now(self, request: Request) -> None:
        """Send *request* at once, if no other request is scheduled or in flight."""
        if not (self.is_waiting or self._requests):
            self._requests.append(request)
            self._send_next()

    @property
    def is_waiting(self) -> bool:
        """Whether the client is waiting for the answer to a request."""
        return self.call is not None and not self.call.answered

    def _schedule_next(self) -> None:
        if self._requests:
            self.cluster.time.call_at(self._requests[0].at, self._send_next)

    def _send_next(self) -> None:
        if self.stopped:
            return
        request = self._requests.popleft()
        # Increase the sequence number first: if the server stalls during the call, time passes, and
        # the answer may come before this method returns.
        self._sequence += 1
        call = self.call = self.cluster.open_call(
            self.name,
            self._sequence,
            request.command,
            since=self._highest_link_seen + 1,
            on_return=partial(self._on_answer, request),
        )
        self.cluster.time.call_later(request.timeout_seconds, partial(self._give_up, call))
        self._attempt(call, request)

    def _on_answer(self, request: Request) -> None:
        if self.call is not None and isinstance(self.call.outcome, Chosen):
            # With a link of a copy, the original would refuse all further requests of this client.
            if self.call.chain is None or not self.call.chain.is_copy:
                self._highest_link_seen = max(self._highest_link_seen, self.call.outcome.link)
            self.on_committed(request)
        delay_seconds = self.late_retry_delay(request)
        if self.call is not None and delay_seconds is not None:
            retry = partial(self._send_late_retry, self.call, request)
            self.cluster.time.call_later(delay_seconds, retry)
        self._schedule_next()

    def _attempt(self, call: ClientCall, request: Request) -> None:
        if call.answered:
            return
        cluster = self.cluster
        cluster.time.call_later(request.retry_seconds, partial(self._attempt, call, request))
        if not self._should_keep_waiting(call):
            uid = self._next_server(call, request)
            self._receiving_process = cluster.servers[uid].driver
            cluster.retry(call, uid)

    def _should_keep_waiting(self, call: ClientCall) -> bool:
        driver = self._receiving_process
        if not call.tried or driver is None or driver.halted:
            return False
        return self.should_stick_to(driver.replica.uid)

    def _send_late_retry(self, call: ClientCall, request: Request) -> None:
        if not self.stopped:
            self.cluster.retry(call, self._next_server(call, request))

    def _next_server(self, call: ClientCall, request: Request) -> PeerID:
        uids = self.cluster.enabled() or self.cluster.uids
        return uids[(request.server_selector + len(call.tried)) % len(uids)]

    def _give_up(self, call: ClientCall) -> None:
        if not (call.answered or self.stopped):
            self.cluster.give_up(call)


def client_history(cluster: SimulatedCluster) -> list[Operation]:
    """
    Return the requests that the clients of *cluster* made, with the outcomes that they saw.

    MULTIPAXOS commands are left out: they change members and settings, not the state machine.

    An outcome counts as unknown in three cases:

    - The request was not answered.
    - The request's log entry was discarded by a restore, or by a forced recovery after quorum loss.
    - The answer came from a second log, which servers may start by mistake after losing their
      disks.
    """
    executed = cluster.invariants.applied.model.applied_requests
    operations = []
    for call in cluster.calls.values():
        if call.command[0] == MULTIPAXOS:
            continue
        is_valid = _is_outcome_valid(call, cluster)
        outcome = call.outcome if is_valid else None
        returned_at = call.returned_at if is_valid else None
        link = executed[call.request_id].link if call.request_id in executed else None
        operation = build_operation(
            call.request_id,
            call.command,
            outcome,
            called_at=call.called_at,
            returned_at=returned_at,
            tries=len(call.tried),
            link=link,
        )
        operations.append(operation)
    return operations


def _is_outcome_valid(call: ClientCall, cluster: SimulatedCluster) -> bool:
    if not isinstance(call.outcome, Chosen) or call.chain is None or call.returned_at is None:
        return True
    return cluster.chains.is_answer_valid(call.chain, call.outcome.link, call.returned_at)
