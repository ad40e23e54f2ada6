"""One Redis client's connection. Its requests are parsed into actions, and answered in order."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Self, cast

from twisted.internet.interfaces import IHalfCloseableProtocol, IHandshakeListener
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from typing_extensions import override
from zope.interface import implementer  # type: ignore[import-untyped]

from multipaxos.configuration.address import Address
from multipaxos.front_end.back_end import BackEndSession
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import (
    Action,
    BlockOnKeys,
    ConnectionState,
    Propose,
    RunScript,
)
from multipaxos.front_end.logins import UNAUTHENTICATED
from multipaxos.front_end.port.channels import BACKLOG_BYTES_MAX, Subscriber
from multipaxos.front_end.port.context import PortContext
from multipaxos.front_end.port.dispatch import Dispatcher
from multipaxos.front_end.port.memory_budget import CLIENT_MEMORY_ALLOWANCE_BYTES
from multipaxos.front_end.port.output import Output
from multipaxos.front_end.port.submitter import RequestSubmitter
from multipaxos.front_end.request_input import RequestInput
from multipaxos.front_end.requests.pops import BLOCKED_KEY_BYTES
from multipaxos.front_end.unexpected_errors import report_unexpected_error
from multipaxos.loop.reactor import (
    DelayedCall,
    TcpTransport,
    Timeout,
    count_unacknowledged_bytes,
    discard_unsent,
    is_drained,
)
from multipaxos.loop.time_slices import SLICE_SECONDS
from multipaxos.machines.internal_errors import INTERNAL_ERROR_TEXT
from multipaxos.machines.state_machine import Result

IDLE_SECONDS_MAX = 300
"""The time that a client has to log in, to complete a request, or to read a reply."""
ANSWER_SECONDS_MAX = 600
"""
The longest wait for the cluster to answer a request. After that, the connection is closed, and the
client does not learn whether the request took effect.
"""
HALF_CLOSE_ABORT_SECONDS = 0.5
"""
How long a client must have waited for a reply before its half-close counts as giving up.

To half-close is to close only the sending side of the connection.

- If the client has waited this long, its request is dropped.
- If the client half-closes sooner, it is served as usual. Some clients half-close right after
  sending a request, and then read the replies.
"""
LINGER_SECONDS = 0.02
"""How often a stopping server checks whether a client has received its last replies."""

READ_AHEAD_BYTES = 2 * 2**20
"""How much input may be buffered while an earlier request is served. Beyond it, reading pauses."""
STALLED_READ_MEMORY_FRACTION = 0.5
"""
Once a request has been pending for HALF_CLOSE_ABORT_SECONDS, reading continues until this fraction
of the clients' memory budget is used. A disconnect is visible only after all earlier input is read.
"""

UNPIPELINED_BEFORE_HAND_OFF = 16
"""After this many unpipelined commands in a row, a connection is handed to the I/O worker."""
HAND_OFF_SECONDS = 10.0
"""
How long the I/O worker may keep a connection before it must give the connection back.

The worker has no timers. Without this limit, a stalled client would never be disconnected.
"""

INTERNAL_ERROR = resp.error(f"UNKNOWN {INTERNAL_ERROR_TEXT}; the request may have taken effect")
EVICTED = resp.error("REFUSED the server has no memory to spare for this connection, and closes it")


@implementer(IHalfCloseableProtocol, IHandshakeListener)
class ClientConnection(Protocol):
    """
    One client's connection.

    This class decides when to read, when to serve the next request, and when to close. It does not
    execute requests itself. It gives each one to ``session``, the object that the back end keeps
    for this client, and ``session`` passes most of them on to ``dispatcher`` for execution. One
    request or pipeline is served at a time, which keeps the replies in order.
    """

    def __init__(self, port: PortContext, open_session: Callable[[Self], BackEndSession]) -> None:
        """*port* is the state that all connections to the listening port share."""
        self.port = port
        self.tcp: TcpTransport
        self.output: Output
        initial_state = ConnectionState(login=UNAUTHENTICATED, initial_login=UNAUTHENTICATED)
        self.request_input = RequestInput(port.command_config, initial_state, port.statistics)
        self.submitter = RequestSubmitter(port, self.request_input, self._reply, self.fail)
        self.subscriber: Subscriber
        self.dispatcher: Dispatcher
        self.session = open_session(self)
        self._input_has_ended = False
        """
        Whether to close the connection once all received requests are served. This is set when the
        client closes its sending side, and by :meth:`close_gracefully`.
        """
        self._is_reading_paused = False
        """Whether reading from the socket is paused, because too much input waits."""
        self._is_closing = False
        self._is_serving = False
        """Whether :meth:`_serve` is running. If so, it goes on to the next request by itself."""
        self._lingers = False
        """Whether the socket stays open until the client has received its last replies."""
        self._current_request_bytes = 0
        """The size of the request that is being served."""
        self._idle_timer = Timeout()
        """The timer that closes the connection if the client stalls."""
        self._stall_timer = Timeout()
        """The timer that resumes reading if the request that is being served takes long."""
        self._opened_at = self._last_activity_at = port.clock.seconds()
        self._idle_allowed_at = self._opened_at
        """
        The last time at which the client was found idle for a valid reason, such as being between
        two requests. Idle time before that moment does not count towards the idle timeout.
        """
        self._request_started_at: float | None = None
        """When the first bytes of an incomplete request arrived."""
        self._unpipelined_streak = 0
        """How many requests in a row the I/O worker could have served."""
        self._hand_back_timer: DelayedCall | None = None
        """While the I/O worker has the socket: the timer that takes it back."""

    # -- Twisted's events --------------------------------------------------------------------------

    @override
    def connectionMade(self) -> None:
        """Set up the connection."""
        self.tcp = cast("TcpTransport", self.transport)
        with suppress(OSError):  # A Unix socket has no such option.
            self.tcp.setTcpNoDelay(True)
        self.output = Output(self.tcp, self.port.reply_scheduler, self._long_reply_ended, self.fail)
        self._create_subscriber_and_dispatcher()
        # As a producer, we are paused when the client stops reading its replies.
        self.tcp.registerProducer(self, True)  # noqa: FBT003 - a push producer
        self.port.connections[self] = None
        self.port.statistics.connections_opened += 1
        client_state = self.request_input.client_state._replace(
            connection_id=self.port.statistics.connections_opened,
            peer_address=_format_address(self.tcp.getPeer()),
        )
        with suppress(OSError):  # The client may be gone already.
            client_state = client_state._replace(local_address=_format_address(self.tcp.getHost()))
        self.request_input.set_client_state(client_state)
        self._idle_timer.set(self.port.clock, IDLE_SECONDS_MAX, self._check_idle_timeout)
        self.session.log_in_without_password(None)  # None: no name from a TLS certificate.

    def set_port_context(self, port: PortContext) -> None:
        """
        Use the shared context *port* from now on. No request may be in flight.

        A proxy has one such context for each login, so it calls this when the client logs in.
        """
        self.port = port
        self.request_input.set_config(port.command_config)
        self.submitter = RequestSubmitter(port, self.request_input, self._reply, self.fail)
        self._create_subscriber_and_dispatcher()

    def _create_subscriber_and_dispatcher(self) -> None:
        """Create the subscriber and the dispatcher. Both must be rebuilt when ``port`` changes."""
        self.subscriber = Subscriber(
            self.port.channels,
            self.request_input,
            self.output,
            on_message=self._push_messages,
            on_error=self.fail,
            close=self.close,
        )
        self.dispatcher = Dispatcher(
            self.submitter, self.output, self.subscriber, self.session, close=self.close
        )

    def handshakeCompleted(self) -> None:  # noqa: N802 - Twisted's name
        """Log the client in as the user that its TLS certificate belongs to, if any."""
        self.session.log_in_without_password(cast("Any", self.tcp).common_name())

    @override
    def dataReceived(self, data: bytes) -> None:
        """Buffer *data* and serve the complete requests."""
        self.submitter.received_at = self.port.clock.seconds()
        try:
            if (
                self._can_serve_next
                and not self._input_has_ended
                and self.session.try_fast_path(data)
            ):
                self._after_serving(has_served=True)
                return
            self.request_input.feed(data)
        except Exception as error:  # noqa: BLE001 - a bug must not stop the process
            self.fail(error)
        self._serve()

    def readConnectionLost(self) -> None:  # noqa: N802 - Twisted's name
        """Handle a half-close: serve the rest and close, or abort if the client has given up."""
        self._input_has_ended = True
        waited_seconds = self.port.clock.seconds() - self._last_activity_at
        is_waiting = self.submitter.pending is not None or self.dispatcher.cancel_wait is not None
        if self.dispatcher.waiter is not None:  # The client is in a blocking command, like BLPOP.
            self.close()
        elif is_waiting and (
            waited_seconds >= HALF_CLOSE_ABORT_SECONDS or self.session.is_without_server
        ):
            self.abort()
        else:
            self._serve()

    def writeConnectionLost(self) -> None:  # noqa: N802 - Twisted's name
        """Do nothing: the server never half-closes a connection."""

    @override
    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Forget the client. A request already sent to other servers may still take effect."""
        self._is_closing = True
        self._idle_timer.cancel()
        self._stall_timer.cancel()
        self.port.connections.pop(self, None)
        self.port.memory_budget.forget(self)
        self._free_buffers()
        self._end_subscriptions_and_session()
        self._abandon_request()

    def pauseProducing(self) -> None:  # noqa: N802 - Twisted's name
        """Stop serving while the output buffer is full."""
        self.output.pause()
        self.session.apply_backpressure(is_output_full=True)
        self._pause_or_resume_reading()

    def resumeProducing(self) -> None:  # noqa: N802 - Twisted's name
        """Resume serving: the output buffer has drained."""
        self.output.resume()
        self.reset_idle_timeout()
        self.session.apply_backpressure(is_output_full=False)
        self.subscriber.flush()
        self._serve()

    def stopProducing(self) -> None:  # noqa: N802 - Twisted's name
        """Close the connection: the client is gone."""
        self.close()

    # -- serving -----------------------------------------------------------------------------------

    def _reply(self, reply: resp.Reply | resp.Chunks, result: Result) -> None:
        """
        Send the *reply* to a request that had to wait.

        *result* is the value from which the reply is encoded. While a long reply is being written,
        the size of *result* counts towards the client's memory use.
        """
        if type(reply) is bytes and reply[:1] == b"-" and self.session.closes_instead_of(reply):
            self._is_closing = True
            # Close later: the replication code may be in the middle of handling an event.
            self.port.clock.callLater(0, self.close)
            return
        audit_log = self.port.audit_log
        if audit_log.backlog and self.request_input.client_state.connection_id in audit_log.backlog:
            reply = audit_log.reply_after_backlog(self.request_input.client_state, reply)
        self.output.send(reply)
        if self.output.is_writing:
            self.reset_idle_timeout()  # Give the client time to read the reply.
            self.port.memory_budget.set_unsent_result(self, result)
        elif self.submitter.pending is None:
            self._after_reply()

    def _long_reply_ended(self) -> None:
        self.port.memory_budget.set_unsent_result(self, None)
        self._after_reply()

    def _after_reply(self) -> None:
        """Continue after a reply: serve the next request, close, or hand over to the I/O worker."""
        self.reset_idle_timeout()
        if self.subscriber.backlog_bytes:
            self.subscriber.flush()
        if self._is_serving:
            return
        if (
            self._current_request_bytes > CLIENT_MEMORY_ALLOWANCE_BYTES
            or self.output.is_full
            or self in self.port.memory_budget
        ):
            self.update_memory_usage()
        if self.request_input.read_ahead or len(self.request_input):
            # Serve the next request later: the replication code is still handling the event that
            # has produced this reply.
            self.port.clock.callLater(0, self._serve)
        elif self._input_has_ended:
            self.close()
        elif self._unpipelined_streak >= UNPIPELINED_BEFORE_HAND_OFF:
            self._hand_off()

    @property
    def awaits_pushes(self) -> bool:
        """Whether the client awaits Pub/Sub messages or a stream of key changes, and stays open."""
        is_subscribed = (
            bool(self.request_input.client_state.subscription_count) or self.session.is_streaming
        )
        return is_subscribed and not self._is_closing

    def client_list_fields(self) -> dict[str, object]:
        """Return the connection's times, buffers and last command, as CLIENT LIST shows them."""
        now = self.port.clock.seconds()
        is_active = self._is_serving or self._hand_back_timer is not None
        unsent_bytes = self.output.memory_bytes + self.subscriber.backlog_bytes
        idle_seconds = 0 if is_active else int(now - self._last_activity_at)
        return {
            "age": int(now - self._opened_at),
            "idle": idle_seconds,
            "cmd": self.request_input.last_command_name.lower() or "NULL",
            "qbuf": len(self.request_input),
            "qbuf-free": 0,
            "argv-mem": self._current_request_bytes,
            "multi-mem": self.request_input.client_state.transaction_bytes,
            "obl": 0,
            "oll": 0,
            "omem": unsent_bytes,
            "tot-mem": len(self.request_input) + self._current_request_bytes + unsent_bytes,
        }

    def abort_if_half_closed(self) -> None:
        """
        Abort the connection if the client has closed its end.

        A proxy calls this when it has lost all servers, so that it does not keep the requests of a
        departed client until a server is back.
        """
        if self._input_has_ended and not (self._lingers or self._is_closing):
            self.abort()

    def close_gracefully(self) -> None:
        """Close as soon as all of the client's requests are answered."""
        # Requests that arrive meanwhile are served too: closing with unread input resets the
        # connection, which discards replies in transit.
        if not (self._is_closing or self._input_has_ended):
            self._input_has_ended = self._lingers = True
            if self._hand_back_timer is not None and self._hand_back_timer.active():
                self._hand_back_timer.reset(0)
            self.dispatcher.prepare_to_close()
            self._serve()

    def close(self) -> None:
        """Close after flushing the output."""
        self._is_closing = True
        self.output.flush()
        self.subscriber.flush()
        self._end_subscriptions_and_session()
        self.dispatcher.stop_waiting()
        self.tcp.unregisterProducer()
        self._close_socket()

    def _close_socket(self) -> None:
        # Keep the socket open until the client has received its replies. If another request arrived
        # at a closed socket, the operating system would reset the connection, and the replies still
        # in transit would be lost.
        if self._lingers and count_unacknowledged_bytes(self.tcp) > 0:
            self.request_input.clear()
            self._idle_timer.set(self.port.clock, LINGER_SECONDS, self._close_socket)
        else:
            self.tcp.loseConnection()

    def abort(self) -> None:
        """Close now."""
        self._is_closing = True
        self._end_subscriptions_and_session()
        self._abandon_request()
        self.tcp.abortConnection()

    def fail(self, error: Exception) -> None:
        """
        Close the connection after an unexpected *error*.

        The connection cannot continue, because it is no longer known which requests still need a
        reply. The client gets a last error reply, unless another reply is only partly written.
        """
        if self.port.back_end.is_halted:
            # The error has stopped the whole server. Pass it on instead of closing one connection.
            raise error
        report_unexpected_error(error)
        self.output.send_final_error(INTERNAL_ERROR)
        self._is_closing = True
        # Close later: the replication code may be in the middle of handling an event.
        self.port.clock.callLater(0, self.close)

    def evict(self) -> None:
        """Close the connection, because its client holds too much memory."""
        if self._can_serve_next:
            self.output.send(EVICTED)
        memory_used = f"{(self.subscriber.memory_bytes + self.output.memory_bytes) / 2**20:.1f} MiB"
        if self.subscriber.backlog_bytes > BACKLOG_BYTES_MAX:
            why = f"it has fallen {memory_used} behind"
        else:
            why = f"the clients are short of memory, and it holds the most: {memory_used}"
        self.port.channels.log_disconnect([self.subscriber], why)
        if not (self.subscriber.is_subscribed or self._is_closing):
            user = self.request_input.client_state.login.user
            address = self.request_input.client_state.peer_address
            text = (
                f"disconnects a client of user {user} at {address}: all clients together may hold "
                f"{self.port.memory_budget.bytes_max / 2**20:.1f} MiB, and it holds the most"
            )
            self.port.log.warning_event("client dropped", text, user=user, address=address)
        self._is_closing = True
        self.subscriber.stop()
        self.tcp.pauseProducing()
        # Close later: the replication code may be in the middle of handling an event.
        self.port.clock.callLater(0, self.abort)
        self._free_buffers()

    def _end_subscriptions_and_session(self) -> None:
        """End the client's subscriptions and its session."""
        self.subscriber.stop()
        self.session.close()

    def _free_buffers(self) -> None:
        """
        Free the buffers now.

        The connection is part of reference cycles, and the garbage collector rarely runs, so the
        buffers would otherwise stay for long.
        """
        self.request_input.clear()
        self.request_input.set_client_state(self.request_input.client_state.without_transaction())
        self.output.stop()
        discard_unsent(self.tcp)

    @property
    def _can_serve_next(self) -> bool:
        """Whether the next request may be served."""
        output = self.output
        return (
            self.submitter.pending is None
            and self.dispatcher.cancel_wait is None
            and not (output.is_full or output.is_writing or self._is_closing)
        )

    def _serve(self) -> None:
        """Serve the received requests, until a request has to wait or the time slice ends."""
        if self._hand_back_timer is not None:
            return
        time_budget = self.port.time_budget
        seconds = self.port.clock.seconds
        if time_budget.seconds_left < 0:
            time_budget.postpone(self._serve)
            self._after_serving(has_served=False)
            return
        self._is_serving = True
        has_served = False
        started_at = seconds()
        try:
            while self._can_serve_next:
                unserved_bytes = (
                    len(self.request_input) + self.request_input.client_state.transaction_bytes
                )
                action = self.request_input.next_action()
                if action is None or (self._input_has_ended and type(action) is BlockOnKeys):
                    if self._input_has_ended:
                        self.close()
                    break
                has_served = True
                if self.port.io_worker is not None:
                    self._update_unpipelined_streak(action)
                if self.subscriber.backlog_bytes:
                    # Send the queued Pub/Sub messages first. This request may be an UNSUBSCRIBE,
                    # and no message may be sent after that.
                    self.subscriber.flush()
                self.session.perform(action)
                left_bytes = len(self.request_input)
                self._current_request_bytes = unserved_bytes - left_bytes
                if left_bytes and seconds() > started_at + SLICE_SECONDS and self._can_serve_next:
                    # Let other clients run, and continue later. Commands such as PING never wait,
                    # so a long pipeline of them would otherwise block the event loop.
                    self.port.clock.callLater(0, self._serve)
                    break
        except Exception as error:  # noqa: BLE001 - a bug must not stop the process
            self.fail(error)
        finally:
            self._is_serving = False
            time_budget.seconds_left -= seconds() - started_at
        self._after_serving(has_served=has_served)

    def _after_serving(self, *, has_served: bool) -> None:
        """
        Send the buffered replies, and decide whether to continue reading.

        Restart the idle timeout if a request was served, or if a new one has begun to arrive.
        """
        if has_served:
            self.reset_idle_timeout()
        elif (
            self._request_started_at != self._last_activity_at
            and len(self.request_input)
            and self._can_serve_next
        ):
            self.reset_idle_timeout()  # The timeout of a request begins with its first bytes.
            self._request_started_at = self._last_activity_at
        if self.output.buffered_replies and self.submitter.pending is None:
            self.output.flush()
        self._pause_or_resume_reading()

    def _push_messages(self) -> None:
        # As in Redis, Pub/Sub messages are held back until the current request has its reply.
        if self.submitter.pending is None:
            self.subscriber.flush()
        self.update_memory_usage()

    def _abandon_request(self) -> None:
        """Stop waiting for the current request, because its client cannot get the reply."""
        if self._hand_back_timer is not None and self.port.io_worker is not None:
            self._end_hand_off()
            self.port.io_worker.drop(self)
        self.dispatcher.abandon_request()

    def update_memory_usage(self) -> None:
        """Report this client's memory to the shared budget, which may disconnect the client."""
        if self.submitter.pending is None and self.dispatcher.cancel_wait is None:
            self._current_request_bytes = self.dispatcher.large_request_bytes = 0
        used_bytes = len(self.request_input) + self.dispatcher.large_request_bytes
        used_bytes += self.output.memory_bytes + self.subscriber.memory_bytes
        # During EXEC, these two sizes count the same commands, so only the larger is added.
        transaction_bytes = self.request_input.client_state.transaction_bytes
        used_bytes += max(self._current_request_bytes, transaction_bytes)
        if self.dispatcher.waiter is not None:
            used_bytes += BLOCKED_KEY_BYTES * len(self.dispatcher.waiter.wait.keys)
        if self._is_closing:
            self.port.memory_budget.set_usage(self, 0)
        else:
            self.port.memory_budget.set_usage(self, used_bytes + self.session.memory_bytes)
        if self.subscriber.backlog_bytes > BACKLOG_BYTES_MAX:
            self.port.memory_budget.evict(self)

    def _pause_or_resume_reading(self) -> None:
        self.update_memory_usage()
        if self._is_closing or self._input_has_ended:
            return
        # Keep reading while a request is pending, in order to notice a disconnect. Stop once more
        # than READ_AHEAD_BYTES are buffered.
        #
        # That limit does not apply if the next request to be served is incomplete, because a large
        # request could otherwise never arrive in full.
        is_full = len(self.request_input) > READ_AHEAD_BYTES and not (
            self._can_serve_next and self.request_input.has_partial_request
        )
        if self.output.is_full or self.dispatcher.waiter is not None:
            # The client is not reading its replies, or waits in a blocking command. Keep reading
            # its input if it has logged in. There are two reasons:
            # - Some clients send a whole pipeline before they read any reply.
            # - We must notice when a blocked client disconnects.
            #
            # The memory limit for all clients keeps the input buffer from growing without bound.
            is_full = not self.request_input.client_state.is_authenticated
        elif is_full and self.submitter.pending is not None:
            is_full = not self._should_read_while_stalled()
        if is_full != self._is_reading_paused:
            self._is_reading_paused = is_full
            if is_full:
                self.tcp.pauseProducing()
            else:
                self.tcp.resumeProducing()

    def _should_read_while_stalled(self) -> bool:
        """Return whether to keep reading while a request is pending. If not, check again soon."""
        budget = self.port.memory_budget
        waited_seconds = self.port.clock.seconds() - self._last_activity_at
        if (
            waited_seconds >= HALF_CLOSE_ABORT_SECONDS
            and budget.used_bytes < STALLED_READ_MEMORY_FRACTION * budget.bytes_max
        ):
            return True
        self._stall_timer.set(
            self.port.clock, HALF_CLOSE_ABORT_SECONDS, self._pause_or_resume_reading
        )
        return False

    def reset_idle_timeout(self) -> None:
        """Restart the timeout after which a silent client is disconnected."""
        # Only store the time, which the timer checks when it fires. Rescheduling the timer would
        # make Twisted search all its timers on every request.
        self._last_activity_at = self.port.clock.seconds()

    def _may_stay_idle(self) -> bool:
        """
        Return whether the client may stay idle without a limit.

        That is allowed while it is subscribed or blocked. As in Redis, it is also allowed between
        requests, because a program that uses node-redis exits if its connection is closed.
        """
        client_state = self.request_input.client_state
        is_between_requests = (
            client_state.is_authenticated and self._can_serve_next and not len(self.request_input)
        )
        return (
            is_between_requests
            or bool(client_state.subscription_count)
            or self.dispatcher.waiter is not None
        )

    def _check_idle_timeout(self) -> None:
        is_idle = self.submitter.pending is None and self._hand_back_timer is None
        if is_idle and self._may_stay_idle():
            self._idle_allowed_at = self.port.clock.seconds()
        since = max(self._last_activity_at, self._idle_allowed_at)
        allowed_seconds = IDLE_SECONDS_MAX if is_idle else ANSWER_SECONDS_MAX
        left_seconds = since + allowed_seconds - self.port.clock.seconds()
        if left_seconds <= 0:
            self.abort()
        else:
            seconds = min(left_seconds, IDLE_SECONDS_MAX)
            self._idle_timer.set(self.port.clock, seconds, self._check_idle_timeout)

    # -- handing the socket to the I/O worker ------------------------------------------------------

    def take_back(
        self, *, unread: bytes, unsent: bytes, long_result: Result, chunks: resp.Chunks | None
    ) -> None:
        """
        Take the connection back from the I/O worker, and resume serving the client.

        *unread* has the bytes that the worker has received but not served, and *unsent* has those
        that it could not send. If a long reply is still to be written, *chunks* yields its encoded
        parts, and *long_result* is the value from which they are encoded.
        """
        self._end_hand_off()
        self.reset_idle_timeout()
        self.tcp.resumeProducing()
        self.output.send(unsent)
        if chunks is not None:
            self._reply(chunks, long_result)
        self.request_input.feed(unread)
        self.port.clock.callLater(0, self._serve)

    def _update_unpipelined_streak(self, action: Action) -> None:
        """
        Count the consecutive requests that the I/O worker could have served.

        Such a request is a single command that was not pipelined. If *action* is anything else,
        the count goes back to zero.
        """
        if isinstance(action, Propose):  # A command for the replicated state machine.
            # Only our own commands, ``MULTIPAXOS ...``, have no reply encoding.
            is_eligible = action.encoding is not None
        else:
            # Only EVALSHA comes without the script's source.
            is_eligible = isinstance(action, RunScript) and action.source is None
        if (
            is_eligible
            and not len(self.request_input)
            and not self.request_input.client_state.subscription_count
        ):
            self._unpipelined_streak += 1
        else:
            self._unpipelined_streak = 0

    def _hand_off(self) -> None:
        worker = self.port.io_worker
        self._unpipelined_streak = 0
        if (
            worker is not None
            and not self._is_closing
            and is_drained(self.tcp)
            and worker.take_over(self)
        ):
            self.tcp.pauseProducing()
            hand_back = partial(worker.request_hand_back, self)
            self._hand_back_timer = self.port.clock.callLater(HAND_OFF_SECONDS, hand_back)

    def _end_hand_off(self) -> None:
        hand_back = self._hand_back_timer
        self._hand_back_timer = None
        if hand_back is not None and hand_back.active():
            hand_back.cancel()


def _format_address(address: Any) -> str:
    """Format one end of a connection as ``host:port``."""
    return str(Address(host=getattr(address, "host", "unix"), port=getattr(address, "port", 0)))
