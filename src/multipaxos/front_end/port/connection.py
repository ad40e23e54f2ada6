"""One Redis client's connection. Its requests are parsed into actions, and answered in order."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any, Self, cast

from twisted.internet.interfaces import IHalfCloseableProtocol, IHandshakeListener
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from typing_extensions import override
from zope.interface import implementer  # type: ignore[import-untyped]

from multipaxos.configuration.address import Address
from multipaxos.front_end.back_end import BackEndSession
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import BlockOnKeys, ConnectionState
from multipaxos.front_end.logins import UNAUTHENTICATED
from multipaxos.front_end.port.channels import Subscriber
from multipaxos.front_end.port.client_memory import ClientMemory
from multipaxos.front_end.port.context import PortContext
from multipaxos.front_end.port.dispatch import Dispatcher
from multipaxos.front_end.port.hand_off import HandOff
from multipaxos.front_end.port.idle_timeout import IdleTimeout
from multipaxos.front_end.port.memory_budget import CLIENT_MEMORY_ALLOWANCE_BYTES
from multipaxos.front_end.port.output import Output
from multipaxos.front_end.port.read_throttle import HALF_CLOSE_ABORT_SECONDS, ReadThrottle
from multipaxos.front_end.port.submitter import RequestSubmitter
from multipaxos.front_end.request_input import RequestInput
from multipaxos.front_end.unexpected_errors import report_unexpected_error
from multipaxos.loop.reactor import (
    TcpTransport,
    Timeout,
    count_unacknowledged_bytes,
    discard_unsent,
)
from multipaxos.loop.time_slices import SLICE_SECONDS
from multipaxos.machines.internal_errors import INTERNAL_ERROR_TEXT
from multipaxos.machines.state_machine import Result

LINGER_SECONDS = 0.02
"""How often a stopping server checks whether a client has received its last replies."""

INTERNAL_ERROR = resp.error(f"UNKNOWN {INTERNAL_ERROR_TEXT}; the request may have taken effect")
EVICTED = resp.error("REFUSED the server has no memory to spare for this connection, and closes it")


@implementer(IHalfCloseableProtocol, IHandshakeListener)
class ClientConnection(Protocol):
    """
    One client's connection.

    This class decides when to serve the next request, and when to close. It does not execute
    requests itself. It gives each one to ``session``, the object that the back end keeps for this
    client, and ``session`` passes most of them on to ``dispatcher`` for execution. One request or
    pipeline is served at a time, which keeps the replies in order.

    Four parts do the rest: :class:`IdleTimeout`, :class:`ReadThrottle`, :class:`ClientMemory` and
    :class:`HandOff`.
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
        self.memory = ClientMemory(self)
        self.hand_off = HandOff(self)
        self.idle_timeout = IdleTimeout(self, self.hand_off)
        self._read_throttle = ReadThrottle(self, self.idle_timeout, self._pause_or_resume_reading)
        self.session = open_session(self)
        self._input_has_ended = False
        """
        Whether to close the connection once all received requests are served. This is set when the
        client closes its sending side, and by :meth:`close_gracefully`.
        """
        self.is_closing = False
        """Whether the connection is ending, so that no further request is served."""
        self._is_serving = False
        """Whether :meth:`_serve` is running. If so, it goes on to the next request by itself."""
        self._lingers = False
        """Whether the socket stays open until the client has received its last replies."""
        self._linger_timer = Timeout()
        self._opened_at = port.clock.seconds()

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
        self.idle_timeout.start()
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
                self.can_serve_next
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
        waited_seconds = self.idle_timeout.idle_seconds()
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
        self.is_closing = True
        self.idle_timeout.stop()
        self._read_throttle.stop()
        self._linger_timer.cancel()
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
        self.idle_timeout.reset()
        self.session.apply_backpressure(is_output_full=False)
        self.subscriber.flush()
        self._serve()

    def stopProducing(self) -> None:  # noqa: N802 - Twisted's name
        """Close the connection: the client is gone."""
        self.close()

    # -- serving -----------------------------------------------------------------------------------

    @property
    def can_serve_next(self) -> bool:
        """Whether the next request may be served."""
        output = self.output
        return (
            self.submitter.pending is None
            and self.dispatcher.cancel_wait is None
            and not (output.is_full or output.is_writing or self.is_closing)
        )

    def _serve(self) -> None:
        """Serve the received requests, until a request has to wait or the time slice ends."""
        if self.hand_off.timer is not None:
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
            while self.can_serve_next:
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
                    self.hand_off.count(action)
                if self.subscriber.backlog_bytes:
                    # Send the queued Pub/Sub messages first. This request may be an UNSUBSCRIBE,
                    # and no message may be sent after that.
                    self.subscriber.flush()
                self.session.perform(action)
                left_bytes = len(self.request_input)
                self.memory.request_bytes = unserved_bytes - left_bytes
                if left_bytes and seconds() > started_at + SLICE_SECONDS and self.can_serve_next:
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
            self.idle_timeout.reset()
        else:
            self.idle_timeout.reset_if_request_began()
        if self.output.buffered_replies and self.submitter.pending is None:
            self.output.flush()
        self._pause_or_resume_reading()

    def _pause_or_resume_reading(self) -> None:
        self.memory.update()
        if not (self.is_closing or self._input_has_ended):
            self._read_throttle.update()

    def take_back(
        self, *, unread: bytes, unsent: bytes, long_result: Result, chunks: resp.Chunks | None
    ) -> None:
        """
        Take the connection back from the I/O worker, and resume serving the client.

        *unread* has the bytes that the worker has received but not served, and *unsent* has those
        that it could not send. If a long reply is still to be written, *chunks* yields its encoded
        parts, and *long_result* is the value from which they are encoded.
        """
        self.hand_off.end()
        self.idle_timeout.reset()
        self.tcp.resumeProducing()
        self.output.send(unsent)
        if chunks is not None:
            self._reply(chunks, long_result)
        self.request_input.feed(unread)
        self.port.clock.callLater(0, self._serve)

    # -- replying ----------------------------------------------------------------------------------

    def _reply(self, reply: resp.Reply | resp.Chunks, result: Result) -> None:
        """
        Send the *reply* to a request that had to wait.

        *result* is the value from which the reply is encoded. While a long reply is being written,
        the size of *result* counts towards the client's memory use.
        """
        if type(reply) is bytes and reply[:1] == b"-" and self.session.closes_instead_of(reply):
            self.is_closing = True
            # Close later: the replication code may be in the middle of handling an event.
            self.port.clock.callLater(0, self.close)
            return
        audit_log = self.port.audit_log
        if audit_log.backlog and self.request_input.client_state.connection_id in audit_log.backlog:
            reply = audit_log.reply_after_backlog(self.request_input.client_state, reply)
        self.output.send(reply)
        if self.output.is_writing:
            self.idle_timeout.reset()  # Give the client time to read the reply.
            self.port.memory_budget.set_unsent_result(self, result)
        elif self.submitter.pending is None:
            self._after_reply()

    def _long_reply_ended(self) -> None:
        self.port.memory_budget.set_unsent_result(self, None)
        self._after_reply()

    def _after_reply(self) -> None:
        """Continue after a reply: serve the next request, close, or hand over to the I/O worker."""
        self.idle_timeout.reset()
        if self.subscriber.backlog_bytes:
            self.subscriber.flush()
        if self._is_serving:
            return
        if (
            self.memory.request_bytes > CLIENT_MEMORY_ALLOWANCE_BYTES
            or self.output.is_full
            or self in self.port.memory_budget
        ):
            self.memory.update()
        if self.request_input.read_ahead or len(self.request_input):
            # Serve the next request later: the replication code is still handling the event that
            # has produced this reply.
            self.port.clock.callLater(0, self._serve)
        elif self._input_has_ended:
            self.close()
        else:
            self.hand_off.begin_if_due()

    def _push_messages(self) -> None:
        # As in Redis, Pub/Sub messages are held back until the current request has its reply.
        if self.submitter.pending is None:
            self.subscriber.flush()
        self.memory.update()

    # -- what the port asks ------------------------------------------------------------------------

    @property
    def awaits_pushes(self) -> bool:
        """Whether the client awaits Pub/Sub messages or a stream of key changes, and stays open."""
        is_subscribed = (
            bool(self.request_input.client_state.subscription_count) or self.session.is_streaming
        )
        return is_subscribed and not self.is_closing

    def client_list_fields(self) -> dict[str, object]:
        """Return the connection's times, buffers and last command, as CLIENT LIST shows them."""
        is_active = self._is_serving or self.hand_off.timer is not None
        return {
            "age": int(self.port.clock.seconds() - self._opened_at),
            "idle": 0 if is_active else int(self.idle_timeout.idle_seconds()),
            "cmd": self.request_input.last_command_name.lower() or "NULL",
            **self.memory.client_list_fields(),
        }

    # -- closing -----------------------------------------------------------------------------------

    def abort_if_half_closed(self) -> None:
        """
        Abort the connection if the client has closed its end.

        A proxy calls this when it has lost all servers, so that it does not keep the requests of a
        departed client until a server is back.
        """
        if self._input_has_ended and not (self._lingers or self.is_closing):
            self.abort()

    def close_gracefully(self) -> None:
        """Close as soon as all of the client's requests are answered."""
        # Requests that arrive meanwhile are served too: closing with unread input resets the
        # connection, which discards replies in transit.
        if not (self.is_closing or self._input_has_ended):
            self._input_has_ended = self._lingers = True
            self.hand_off.recall()
            self.dispatcher.prepare_to_close()
            self._serve()

    def close(self) -> None:
        """Close after flushing the output."""
        self.is_closing = True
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
            self.idle_timeout.stop()
            self._linger_timer.set(self.port.clock, LINGER_SECONDS, self._close_socket)
        else:
            self.tcp.loseConnection()

    def abort(self) -> None:
        """Close now."""
        self.is_closing = True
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
        self.is_closing = True
        # Close later: the replication code may be in the middle of handling an event.
        self.port.clock.callLater(0, self.close)

    def evict(self) -> None:
        """Close the connection, because its client holds too much memory."""
        if self.can_serve_next:
            self.output.send(EVICTED)
        self.memory.log_eviction()
        self.is_closing = True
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

    def _abandon_request(self) -> None:
        """Stop waiting for the current request, because its client cannot get the reply."""
        self.hand_off.abandon()
        self.dispatcher.abandon_request()


def _format_address(address: Any) -> str:
    """Format one end of a connection as ``host:port``."""
    return str(Address(host=getattr(address, "host", "unix"), port=getattr(address, "port", 0)))
