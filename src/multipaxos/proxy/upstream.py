"""
Chooses the server that our Redis proxy uses, and retries each call until it completes or times out.

A *call* is a message to a server that needs an answer. The calls that submit a command to the
cluster are called *requests*. A *notification* is a message that gets no answer.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from itertools import chain, count
from math import inf

from multipaxos.chain.links import Chosen, Code, Outcome, Refused, Unknown
from multipaxos.client.servers import Endpoint, format_endpoint
from multipaxos.client.sessions.request_state import FINAL_UNKNOWN_CODES, RETRYABLE_CODES
from multipaxos.front_end.commands.proxy_protocol import (
    SUBMITS_IN_FLIGHT_MAX,
    UNSERVED_MACHINE,
    Answer,
    ProxyMessage,
    Status,
)
from multipaxos.front_end.requests.interface import NO_MAJORITY, UNAVAILABLE_REASONS
from multipaxos.loop.reactor import Timeout
from multipaxos.proxy.server_connection import (
    PING_SECONDS,
    Credentials,
    ProxyEnvironment,
    ServerConnection,
    ServerSocket,
)
from multipaxos.send_window import SendWindow
from multipaxos.thresholds import (
    REDIS_CLIENT_PATIENCE_SECONDS,
    SMALL_REQUEST_CHARACTERS,
    WRITE_WINDOW_CHARACTERS_MIN,
)

TICK_SECONDS = 0.1
IDLE_PING_SECONDS = 2.0
"""
The time between pings to the master while no client depends on it.

These pings keep the proxy's readiness and its users' rights up to date.
"""
STANDBY_PING_SECONDS = 10.0
"""The time between pings to the other servers, while the master answers and has no requests."""
AVOID_SERVER_SECONDS = 1.0
"""How long the proxy avoids a server that was unable to serve a call, if another can be used."""
NOT_PREFERRED_SECONDS = 10.0
"""
How long a master that has stopped answering loses the preference that the proxy gives to masters.

An answer to a ping is not enough to restore the preference. Pings are small, and may get through
while the network still loses all large packets to that server.
"""
OUTAGE_RESET_SECONDS = 1.0
"""
The number of seconds after which an outage counts as over.

A call is *stuck* if it is refused or has no server. If a call gets stuck again after this many
seconds without being stuck, its timeout starts afresh. This is meant for long-lived calls, such as
a blocked client's BLPOP, which may last through several outages.

The rule does not apply to requests (calls that submit a command).
"""
IN_FLIGHT_BYTES_MAX = 4 * 2**20
"""The limit on the total size of the requests in flight. Further requests wait in a queue."""
WRITE_SECONDS_TARGET = 0.5
"""If writes are delayed longer, fewer are sent. Only the proxy sees their clients leave."""
SCRIPT_BLOCKED_BYTES_MAX = 64 * 2**20
"""Up to this total size, the requests that wait for a slow Lua script do not count as in flight."""
SCRIPT_BLOCKED_POLL_SECONDS = 0.02
"""The delay of the next ping after a server reports requests blocked by a script, to find more."""
BLOCKING_CALLS_PER_PING = 128
"""
The maximum number of calls for blocked clients (as in BLPOP) that are sent to a server between two
pings. Thousands at once would stall the server.
"""
RESTORED = Unknown(reason="the cluster was restored or recovered meanwhile")
"""The outcome of calls in flight during a restore, or a forced recovery after quorum loss."""


@dataclass(slots=True, eq=False)
class ServerCall:
    """A message to a server that needs an answer. It may be sent several times, to any server."""

    build_message: Callable[[int], ProxyMessage]
    """Builds the message for each attempt, given the call's number."""
    on_outcome: Callable[[Outcome], None]
    is_write: bool = False
    size: int = 0
    """
    The number of characters in the command if the call is a request; otherwise 0. It counts against
    IN_FLIGHT_BYTES_MAX.
    """
    is_throttled: bool = False
    """Whether this request must wait for the send window."""
    is_blocking: bool = False
    """Whether this call asks the server to wait on behalf of a blocked client, as for BLPOP."""
    on_overdue: Callable[[Unknown], None] | None = None
    """
    An optional callback for a write that passes its deadline after a server may have received it.
    With this callback, the write keeps waiting for its outcome. Without it, the write ends with
    an unknown outcome.
    """
    is_overdue: bool = False
    number: int = 0
    unresolved_attempts: int = 0
    """The number of attempts that may still take effect: those that were sent and not refused."""
    deadline: float = inf
    """The time at which to give up; infinite while a server is working on the call."""
    stuck_at: float = -inf
    """The last time at which the call was stuck, because it was refused or had no server."""


class Upstream:
    """Has a connection to every server, and sends all calls to one: the master, if possible."""

    def __init__(
        self,
        credentials: Credentials,
        environment: ProxyEnvironment,
        *,
        on_change: Callable[[], None],
        on_switch: Callable[[], None],
        take_notifications: Callable[[], Iterable[ProxyMessage]],
    ) -> None:
        """
        Start connecting to the servers in the next event loop iteration.

        *on_change* is called whenever the state of a server may have changed. *take_notifications*
        returns the notifications to send before the next calls. *on_switch* is called when the
        proxy switches servers. After a switch, *take_notifications* must repeat all state that was
        sent to the previous server.
        """
        self._credentials = credentials
        self._environment = environment
        self._clock = environment.clock
        self._on_change = on_change
        self._on_switch = on_switch
        self._take_notifications = take_notifications
        self.connections: dict[Endpoint, ServerConnection] = {}
        self.current: ServerConnection | None = None
        """The connection that gets the calls."""
        self.why_unavailable: str | None = NO_MAJORITY
        """Why no server can be used; None if one can."""
        self.last_usable_at = self._clock.seconds()
        """When a server was last known to be usable."""
        self.calls: dict[int, ServerCall] = {}
        """
        The calls that have no outcome yet, by number, except for those that wait in ``_window`` or
        ``_queued``.
        """
        self.has_named_clients = False
        """Whether the server in use must list clients of this proxy in CLIENT LIST."""
        self.retries = 0
        self.timeouts = 0
        self._socket: ServerSocket | None = None
        """The socket on which the calls were sent. On a new socket they must all be sent again."""
        self._chain = ""
        """The name of the chain that the calls were sent to."""
        self._call_numbers = count(1)
        self._unsent: dict[ServerCall, None] = {}
        """The calls to be sent with the next flush."""
        self._unsent_blocking: OrderedDict[ServerCall, None] = OrderedDict()
        """The unsent calls for blocked clients. See BLOCKING_CALLS_PER_PING."""
        self._to_retry: dict[ServerCall, Refused | Unknown] = {}
        """
        The calls to be sent again at the next tick, each with the refusal or unknown outcome that
        it last got.
        """
        self._in_flight_sizes: dict[ServerCall, int] = {}
        """The size of each request that is in flight."""
        self.blocked_by_script: dict[ServerCall, int] = {}
        """The size of each request that waits for a slow script, as the server has reported."""
        self.on_blocked_by_script: Callable[[], None] = lambda: None
        self._queued: OrderedDict[ServerCall, None] = OrderedDict()
        """The requests that wait because the number or size of requests in flight is at a limit."""
        self._window = SendWindow[ServerCall](
            target_seconds=WRITE_SECONDS_TARGET,
            size_min=WRITE_WINDOW_CHARACTERS_MIN,
            deadlines_are_guesses=True,
        )
        """Holds writes back before they get that far, if the cluster is slow."""
        self._is_flush_scheduled = False
        self._timer = Timeout()
        self._timer.set(self._clock, 0, self._tick)

    @property
    def pending_request_count(self) -> int:
        """How many requests have no outcome yet."""
        unsent_count = len(self._queued) + len(self._window.waiting)
        return len(self._in_flight_sizes) + len(self.blocked_by_script) + unsent_count

    def usable_connections(self) -> list[ServerConnection]:
        """Return the connections whose servers can be used now."""
        return [
            connection
            for connection in self.connections.values()
            if connection.why_unusable is None
        ]

    def describe_failures(self) -> str:
        """List each server with the reason why it cannot be used."""
        return "; ".join(
            f"{format_endpoint(endpoint)}: {connection.why_unusable}"
            for endpoint, connection in self.connections.items()
        )

    def add(self, call: ServerCall) -> ServerCall:
        """
        Queue *call* for sending, and return it.

        A request is sent by the next :meth:`send` or :meth:`flush`. Any other call is sent in the
        next event loop iteration.
        """
        call.number = next(self._call_numbers)
        if not call.size:
            self.calls[call.number] = call
            self._send_later([call])
            self.flush_soon()
        elif not call.is_throttled or self._enter_window(call):
            self._admit_or_queue(call)
        return call

    def _enter_window(self, call: ServerCall) -> bool:
        now = self._clock.seconds()
        deadline = now + REDIS_CLIENT_PATIENCE_SECONDS
        return self._window.add(call, size=call.size, now=now, deadline=deadline)

    def _leave_window(self, call: ServerCall, *, is_answered: bool) -> None:
        if call.is_throttled:
            now = self._clock.seconds()
            self._window.remove(call, now=now, is_answered=is_answered)
            for ready in self._window.take_ready(now):
                self._admit_or_queue(ready)
                self.flush_soon()

    def _admit_or_queue(self, call: ServerCall) -> None:
        if self._queued or not self._admit(call):
            self._queued[call] = None

    def _pending_calls(self) -> Iterable[ServerCall]:
        return chain(self.calls.values(), self._queued, self._window.waiting)

    def cancel(self, call: ServerCall, *, is_answered: bool = False) -> bool:
        """Forget *call*, which a server may still have. Return whether it was still unanswered."""
        is_unsent = call in self._queued or call in self._window.waiting
        if not (self.calls.pop(call.number, None) or is_unsent):
            return False
        if self._in_flight_sizes.pop(call, None) is None:
            self.blocked_by_script.pop(call, None)
        if self._unsent or self._unsent_blocking or self._to_retry or self._queued:
            for table in (self._unsent, self._unsent_blocking, self._to_retry, self._queued):
                table.pop(call, None)
        self._leave_window(call, is_answered=is_answered)
        # Drop the callback, to break a reference cycle that could keep a large command in memory.
        call.on_outcome = lambda _: None
        return True

    def flush_soon(self) -> None:
        """Call :meth:`flush` in the next event loop iteration."""
        if not self._is_flush_scheduled:
            self._is_flush_scheduled = True
            self._clock.callLater(0, self.flush)

    def flush(self) -> None:
        """Send the notifications and the calls, if a server can be used."""
        self._is_flush_scheduled = False
        if self.current is None or self.why_unavailable:
            return
        while self._queued and self._admit(next(iter(self._queued))):
            self._queued.popitem(last=False)
        while (
            self._unsent_blocking
            and self.current.blocking_calls_since_ping < BLOCKING_CALLS_PER_PING
        ):
            call, _ = self._unsent_blocking.popitem(last=False)
            self._unsent[call] = None
            self.current.blocking_calls_since_ping += 1
        self._send_unsent(self.current, [*self._take_notifications()])
        if self._unsent_blocking:
            self.current.ping()

    def send(self) -> None:
        """Send the requests now. Include notifications only if a :meth:`flush` is due anyway."""
        if self._is_flush_scheduled or self._queued or self.why_unavailable or self.current is None:
            self.flush()
        else:
            self._send_unsent(self.current, [])

    def avoid_current_server(self) -> None:
        """Avoid the current server for a while, and switch to another if one can be used."""
        if self.current is not None:
            self.current.avoided_until = self._clock.seconds() + AVOID_SERVER_SECONDS
            self._choose_server()

    def close(self) -> None:
        """Close all connections permanently."""
        self._timer.cancel()
        self.current = None
        while self.connections:
            _, connection = self.connections.popitem()
            connection.close("")

    def _admit(self, call: ServerCall) -> bool:
        """Add *call* to the requests in flight and return True, or return False if at a limit."""
        sizes = self._in_flight_sizes
        fits = len(sizes) < SUBMITS_IN_FLIGHT_MAX and sum(sizes.values()) < IN_FLIGHT_BYTES_MAX
        if fits:
            self.calls[call.number] = call
            self._unsent[call] = None
            sizes[call] = call.size
        return fits

    def _send_unsent(self, connection: ServerConnection, messages: list[ProxyMessage]) -> None:
        calls = self._unsent
        self._unsent = {}
        for call in calls:
            call.unresolved_attempts += 1
            messages.append(call.build_message(call.number))
            if call.size > SMALL_REQUEST_CHARACTERS or len(messages) >= SUBMITS_IN_FLIGHT_MAX:
                connection.send(messages)
                messages = []
        if messages:
            connection.send(messages)

    def _send_later(self, calls: Iterable[ServerCall]) -> None:
        for call in calls:
            if call.is_blocking:
                self._unsent_blocking[call] = None
            else:
                self._unsent[call] = None

    # -- which server ------------------------------------------------------------------------------

    def _tick(self) -> None:
        self._timer.set(self._clock, TICK_SECONDS, self._tick)
        members = self._environment.servers.endpoints
        removed = [server for server in self.connections if server not in members]
        for server in removed:
            self.connections.pop(server).close("it is no longer a member")
        current_seconds, standby_seconds = self._ping_intervals()
        for server in members:
            if server not in self.connections:
                self.connections[server] = ServerConnection(
                    server,
                    self._credentials,
                    self._environment,
                    on_answer=self._on_answer,
                    on_change=self._choose_server,
                )
            connection = self.connections[server]
            connection.tick(current_seconds if connection is self.current else standby_seconds)
        self._choose_server()
        self._retry_or_give_up()

    def _ping_intervals(self) -> tuple[float, float]:
        """
        Return the seconds between pings to the server in use, and between pings to the others.

        The intervals count from the last ping. So after a rest, the first tick that finds a request
        or an unanswered ping asks all servers, and their answers reveal a new master.
        """
        has_master = self.current is not None and self.current.is_prompt_master
        if not has_master or self.why_unavailable or self.pending_request_count or self._to_retry:
            return PING_SECONDS, PING_SECONDS
        if self.calls or self.has_named_clients:
            return PING_SECONDS, STANDBY_PING_SECONDS
        return IDLE_PING_SECONDS, STANDBY_PING_SECONDS

    def _choose_server(self) -> None:
        """Switch to the best server that can be used, or note why there is none."""
        best = max(self.usable_connections(), key=self._rank, default=None)
        was_down = self.why_unavailable
        is_unserved = any(
            connection.why_unusable == UNSERVED_MACHINE for connection in self.connections.values()
        )
        if best:
            self.why_unavailable = None
        else:
            self.why_unavailable = UNSERVED_MACHINE if is_unserved else NO_MAJORITY
        if best is not None and (best.socket is not self._socket or best.chain != self._chain):
            self._switch(best)
        if not was_down:
            self.last_usable_at = self._clock.seconds()
        elif best is not None:
            for call in self._pending_calls():
                call.deadline = inf
        if was_down or self._unsent_blocking:
            self.flush_soon()
        if best is not None and best.status is not None:
            self._adapt_to(best.status)
        self._on_change()

    def _adapt_to(self, status: Status) -> None:
        """Allow for the slow disk and the slow scripts that the server in use reports."""
        self._window.allow_for_saves(status.save_ms / 1000)
        # ``held`` lists the numbers of the calls that a slow script blocks at the server.
        if status.held:
            self._mark_blocked_by_script(status.held)

    def _mark_blocked_by_script(self, numbers: Iterable[int]) -> None:
        """Let other requests overtake the calls with these *numbers*, which wait for a script."""
        count = len(self.blocked_by_script)
        free_bytes = SCRIPT_BLOCKED_BYTES_MAX - sum(self.blocked_by_script.values())
        for call in filter(None, map(self.calls.get, numbers)):
            if call in self._in_flight_sizes and call.size <= free_bytes:
                self.blocked_by_script[call] = self._in_flight_sizes.pop(call)
                free_bytes -= call.size
                self._leave_window(call, is_answered=False)
        if len(self.blocked_by_script) > count:
            self.on_blocked_by_script()
            self.flush_soon()
            self._clock.callLater(SCRIPT_BLOCKED_POLL_SECONDS, self._ping)

    def _ping(self) -> None:
        if self.current is not None and self.current.status is not None:
            self.current.ping()

    def _rank(self, connection: ServerConnection) -> tuple[int, ...]:
        """
        Return a sort key for *connection* that is largest for the best server.

        If servers are otherwise equal, the one in use is best.
        """
        status = connection.status
        now = self._clock.seconds()
        assert status is not None, "the connection is usable"
        is_preferred = status.is_master and now >= connection.not_preferred_until
        # A frozen server may still seem to be the master. So if two servers claim that role, prefer
        # the one that has reported the newer link.
        master_link = connection.link if is_preferred else -1
        return (
            now >= connection.avoided_until,
            master_link,
            status.has_master,
            connection.socket is self._socket,
        )

    def _switch(self, connection: ServerConnection) -> None:
        """Use *connection* from now on, and send it all calls that have no outcome yet."""
        if self.current is not None and self.current is not connection and self.current.status:
            if self.current.is_unresponsive:
                self.current.not_preferred_until = self._clock.seconds() + NOT_PREFERRED_SECONDS
            self.current.close("the proxy has just switched away from it")
        self.current = connection
        self._socket = connection.socket
        sent = [call for call in self.calls.values() if call.unresolved_attempts]
        self.retries += sum(call.size > 0 for call in sent)
        self._unsent = {}
        self._unsent_blocking = OrderedDict()
        self._to_retry = {}
        self._send_later(self.calls.values())
        previous_chain = self._chain
        self._chain = connection.chain
        if previous_chain not in ("", connection.chain):
            # The cluster was restored, so end every call and report its outcome as unknown. A retry
            # is unsafe: the restored data may include a request's effect but no record of its id.
            for call in tuple(self.calls.values()):
                self._complete(call, RESTORED)
        self._on_switch()
        self.flush_soon()

    # -- outcomes ----------------------------------------------------------------------------------

    def _on_answer(self, answer: Answer) -> None:
        call = self.calls.get(answer.number)
        outcome = answer.outcome()
        if call is None or self.current is None:
            return
        if isinstance(outcome, Chosen):  # The call has succeeded, as of ``outcome.link``.
            self._environment.servers.progress.observe(outcome.link + 1, self.current.server)
            # If this call was refused before, its success shows that the server takes requests
            # again. So retry the next refused call now, without waiting for the timer.
            if self._to_retry and call.deadline < inf:
                self._retry_oldest()
            self._complete(call, outcome)
            return
        if isinstance(outcome, Refused) or outcome.code is Code.NOT_PROPOSED:
            call.unresolved_attempts -= 1
        if outcome.code is Code.NOT_PROPOSED:
            self._ping()  # The next attempt must name a newer link than an idle proxy knows.
        is_temporary = outcome.code in RETRYABLE_CODES or outcome.reason in UNAVAILABLE_REASONS
        # Even if this attempt at a write was refused, an earlier attempt with the same id may still
        # take effect. In that case the outcome is in doubt, so the write is retried.
        is_in_doubt = isinstance(outcome, Unknown) or (call.is_write and call.unresolved_attempts)
        if outcome.code in FINAL_UNKNOWN_CODES or not (is_temporary or is_in_doubt):
            self._complete(call, outcome)
            return
        self._to_retry[call] = outcome

    def _retry_oldest(self) -> None:
        oldest = next(iter(self._to_retry))
        del self._to_retry[oldest]
        self._unsent[oldest] = None
        self.flush_soon()

    def _retry_or_give_up(self) -> None:
        """Send the refused calls again, and end those that have waited too long for a server."""
        now = self._clock.seconds()
        stuck = {retried_call: why.reason for retried_call, why in self._to_retry.items()}
        self._send_later(self._to_retry)
        self._to_retry.clear()
        if self.why_unavailable:
            stuck = dict.fromkeys(self._pending_calls(), self.why_unavailable)
        for call, reason in stuck.items():
            if not call.size and now - call.stuck_at > OUTAGE_RESET_SECONDS:
                call.deadline = inf
            call.stuck_at = now
            call.deadline = min(call.deadline, now + self._environment.timeout_seconds)
            is_late = now >= call.deadline or (reason == UNSERVED_MACHINE and not self._chain)
            if is_late and not call.is_overdue:
                self._time_out(call, reason)
        self.flush()

    def _time_out(self, call: ServerCall, reason: str) -> None:
        self.timeouts += 1
        unknown = Unknown(reason=f"it may or may not take effect: {reason}")
        if not (call.is_write and call.unresolved_attempts):
            self._complete(call, Refused(reason=reason))
        elif call.on_overdue is None:
            self._complete(call, unknown)
        else:
            call.is_overdue = True
            call.on_overdue(unknown)

    def _complete(self, call: ServerCall, outcome: Outcome) -> None:
        on_outcome = call.on_outcome
        self.cancel(call, is_answered=True)
        on_outcome(outcome)
        if self._queued or self._unsent:
            self.flush_soon()
