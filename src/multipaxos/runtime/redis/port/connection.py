"""One client's connection. Requests are answered in order."""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from twisted.internet.interfaces import IHalfCloseableProtocol
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from typing_extensions import override
from zope.interface import implementer  # type: ignore[import-untyped]

from multipaxos.configuration.address import Address
from multipaxos.machines.walks import MAY_WALK
from multipaxos.runtime.loop.reactor import DelayedCall, TcpTransport, is_drained
from multipaxos.runtime.node.change_log import ChangesMissingError
from multipaxos.runtime.redis.commands import resp
from multipaxos.runtime.redis.commands.actions import (
    Action,
    Become,
    Evaluate,
    Execute,
    Greet,
    Propose,
    Quit,
    ReadStale,
    Session,
    TellBackup,
    Watch,
    WatchKeys,
    Welcome,
)
from multipaxos.runtime.redis.commands.interpreter import Intake
from multipaxos.runtime.redis.commands.subscriptions import SwitchFeed
from multipaxos.runtime.redis.port.backups import (
    BACKUPS_MAX,
    LOOK,
    TOO_MANY_BACKUPS,
    BackupSender,
)
from multipaxos.runtime.redis.port.budget import FREE_BYTES
from multipaxos.runtime.redis.port.evaluation import evaluate
from multipaxos.runtime.redis.port.execution import execute, propose_beside_watch, watch_keys
from multipaxos.runtime.redis.port.output import Output
from multipaxos.runtime.redis.port.proposals import Proposals
from multipaxos.runtime.redis.port.replies import (
    Question,
    reply_at_once,
    welcome,
)
from multipaxos.runtime.redis.port.watch_feed import WatchFeed

if TYPE_CHECKING:
    from multipaxos.runtime.redis.port.port import ClientPort

IDLE_SECONDS_MAX = 300
"""The idle timeout of a connection."""
ANSWER_SECONDS_MAX = 600
"""A connection is closed if its request finds no quorum in this time; the outcome is unknown."""
GIVEN_UP_SECONDS = 0.5
"""
A client that closes its stream after waiting this long has given up; its request is dropped.

Only the timing distinguishes it from a client that half-closes right after sending, and then reads
the replies.
"""

SIMPLE_IN_A_ROW = 16
"""After this many simple requests in a row, a connection is lent to a front ..."""
LOAN_SECONDS = 10.0
"""... for this long. A front keeps no time, so it would not notice an idle client."""


EVICTED = resp.error("REFUSED the server has no memory to spare for this connection, and closes it")


@implementer(IHalfCloseableProtocol)
class ClientConnection(Protocol):
    """
    One client's connection.

    It reads requests, and hands each to the part that serves it.

    State: the *intake*, with the unserved bytes and the session; the *proposals*, with the pending
    request; the *output*; the *backups*; the *feed* of a watcher, or a subscriber's feed of
    *switches*; the function that cancels a stale read of all keys; and whether the input has ended.
    One request or pipeline is served at a time, which keeps the replies in order.
    """

    def __init__(self, port: "ClientPort") -> None:
        """Create a connection for *port*, not yet connected."""
        self.port = port
        self.tcp: TcpTransport
        self.output: Output
        self.intake = Intake(port.rules, Session(is_trusted=port.rules.password is None))
        self.proposals = Proposals(port, self._reply)
        self.backups = BackupSender(port)
        self.feed: WatchFeed | None = None
        self._switches: SwitchFeed | None = None
        self._input_is_stopped = self._input_has_ended = False
        self._is_serving = False
        self._is_closing = False
        self._end_reading: Callable[[], None] | None = None
        self._served_bytes = 0
        self._silence: DelayedCall
        self._silent_since = port.clock.seconds()
        self._simple_in_a_row = 0
        self._loan: DelayedCall | None = None

    # -- Twisted's events --------------------------------------------------------------------------

    @override
    def connectionMade(self) -> None:
        """Set up the connection."""
        self.tcp = cast("TcpTransport", self.transport)
        self.tcp.setTcpNoDelay(True)
        self.tcp.setTcpKeepAlive(True)
        self.output = Output(self.tcp, self.port.slices, self._replied)
        # As a producer, we are paused when the client stops reading its replies.
        self.tcp.registerProducer(self, True)  # noqa: FBT003 - a push producer
        session = replace(
            self.intake.session,
            number=self.port.opened(self),
            peer=_address_text(self.tcp.getPeer()),
            own=_address_text(self.tcp.getHost()),
        )
        self.intake.become(session)
        self._silence = self.port.clock.callLater(IDLE_SECONDS_MAX, self._check_silence)

    @override
    def dataReceived(self, data: bytes) -> None:
        """Buffer *data* and serve the complete requests."""
        self.intake.feed(data)
        self._serve()

    def readConnectionLost(self) -> None:  # noqa: N802 - Twisted's name
        """Handle a half-close: serve the rest and close, or abort if the client has given up."""
        self._input_has_ended = True
        waited_seconds = self.port.clock.seconds() - self._silent_since
        if self.proposals.pending is not None and waited_seconds >= GIVEN_UP_SECONDS:
            self.abort()
        else:
            self._serve()

    def writeConnectionLost(self) -> None:  # noqa: N802 - Twisted's name
        """Do nothing: the server never half-closes a connection."""

    @override
    def connectionLost(self, reason: Failure = connectionDone) -> None:
        """Forget the client. A request that is already proposed continues: it may be chosen."""
        self._is_closing = True
        if self._silence.active():
            self._silence.cancel()
        self.port.closed(self)
        self.backups.drop()
        self._end_watch()
        self._give_up()

    def pauseProducing(self) -> None:  # noqa: N802 - Twisted's name
        """Stop serving while the output buffer is full."""
        self.output.pause()
        if self.feed is not None:
            self.feed.pause()
        self._regulate_input()

    def resumeProducing(self) -> None:  # noqa: N802 - Twisted's name
        """Resume serving: the output buffer has drained."""
        self.output.resume()
        self._begin_silence()
        if self.feed is not None:
            self.feed.resume()
        self._serve()

    def stopProducing(self) -> None:  # noqa: N802 - Twisted's name
        """Close the connection: the client is gone."""
        self.close()

    # -- serving -----------------------------------------------------------------------------------

    def _reply(self, reply: resp.Reply | resp.Pieces) -> None:
        """Send the reply to a request that had to wait."""
        self._end_reading = None
        self.output.send(reply)
        if not self.output.is_writing and self.proposals.pending is None:
            self._replied()

    def _replied(self) -> None:
        self._begin_silence()
        if self._is_serving:
            return
        if self._served_bytes > FREE_BYTES or self.output.is_full:
            self._count_memory()
        if self.intake.ahead or len(self.intake):
            # Defer it: the driver is in the middle of the event that produced this answer.
            self.port.clock.callLater(0, self._serve)
        elif self._input_has_ended:
            self.close()
        elif self._simple_in_a_row >= SIMPLE_IN_A_ROW:
            self._lend()

    def finish(self) -> None:
        """Close as soon as all of the client's requests are answered."""
        # Requests that arrive meanwhile are served too: closing with unread input resets the
        # connection, which discards replies in transit.
        if not (self._is_closing or self._input_has_ended):
            self._input_has_ended = True
            if self._loan is not None and self._loan.active():
                self._loan.reset(0)
            self._serve()

    def close(self) -> None:
        """Close after flushing the output."""
        self._is_closing = True
        self._end_watch()
        self.tcp.unregisterProducer()
        self.tcp.loseConnection()

    def abort(self) -> None:
        """Close now."""
        self._is_closing = True
        self._end_watch()
        self._give_up()
        self.tcp.abortConnection()

    def evict(self) -> None:
        """Close, because all clients together hold too much memory, and this one the most."""
        if self._is_free:
            self.output.send(EVICTED)
        self._is_closing = True
        self.tcp.pauseProducing()
        # Defer it: the driver may be in the middle of an event.
        self.port.clock.callLater(0, self.abort)

    @property
    def _is_free(self) -> bool:
        """Whether the next request may be served."""
        output = self.output
        return (
            self.proposals.pending is None
            and self._end_reading is None
            and not (output.is_full or output.is_writing or self._is_closing)
        )

    def _serve(self) -> None:
        if self._loan is not None:
            return
        self._is_serving, has_served = True, False
        try:
            while self._is_free:
                unserved_bytes = len(self.intake) + self.intake.session.transaction_bytes
                action = self.intake.next_action()
                if action is None:
                    if self._input_has_ended:
                        self.close()
                    break
                has_served = True
                self.port.requests += 1
                if self.port.loans is not None:
                    self._count_simple(action)
                self._perform(action)
                self._served_bytes = unserved_bytes - len(self.intake)
        finally:
            self._is_serving = False
        if has_served:
            self._begin_silence()
        self._regulate_input()

    def _perform(self, action: Action) -> None:  # noqa: C901 - a case for each action
        if self.feed is not None and not isinstance(action, Quit):
            self.output.send(resp.error("ERR this connection is watching: only QUIT is allowed"))
            return
        match action:
            case Propose():
                self._propose(action)
            case Become(session=session, reply=reply):
                self._become(session)
                self.output.send(reply)
            case Welcome(session=session):
                self.intake.become(session)
                self.output.send(welcome(session, self.port.service.role()))
            case WatchKeys(keys=keys):
                watch_keys(self, keys)
            case Execute():
                execute(self, action)
            case Greet():
                self._greet(action)
            case Evaluate():
                evaluate(self, self.intake.gather_scripts(action))
            case Watch():
                self._watch(action)
            case Quit(reply=reply):
                self.output.send(reply)
                self.close()
            case _:
                self._tell(action)

    def _tell(self, action: Question | TellBackup) -> None:
        if not isinstance(action, TellBackup):
            self._reply_to(action)
        elif action.is_next:
            self.output.send(self.backups.next_part(self.intake.session.encoding))
        elif self.port.backups >= BACKUPS_MAX:
            self.output.send(TOO_MANY_BACKUPS)
        else:
            self.proposals.submit(LOOK, self.backups.begin)

    def _reply_to(self, question: Question) -> None:
        steps = None
        if isinstance(question, ReadStale) and question.command[0] in MAY_WALK:
            steps = self.port.service.stale_steps(question.command)
        if steps is None:
            self.output.send(reply_at_once(question, self.port, self.intake.session))
        else:
            self._end_reading = self.port.slices.begin(
                steps, lambda read: self._reply(resp.link_and_pieces(read.link, read.result))
            )

    def _greet(self, greeting: Greet) -> None:
        service = self.port.service
        if greeting.uid is None or greeting == Greet(cluster=service.cluster, uid=service.uid):
            self.output.send(resp.integer(service.instance))
            return
        # Whatever follows the greeting, even in the same packet, was meant for another server.
        self.output.send(resp.error(f"OTHER server {service.uid} of cluster {service.cluster}"))
        self.close()

    def _propose(self, first: Propose) -> None:
        if self.intake.session.watched and first.encoding is not None:
            # The next request depends on this result, so do not read ahead.
            propose_beside_watch(self, first)
        else:
            self.proposals.submit_together(
                self.intake.gather(first) if len(self.intake) else [first]
            )

    def _watch(self, watch: Watch) -> None:
        service = self.port.service
        try:
            feed = WatchFeed(
                service.change_log,
                watch,
                clock=self.port.clock,
                instance=lambda: service.instance,
                encoding=self.intake.session.encoding,
                write=self._write_push,
                on_gap=self._end_watch,
                soon=self.port.tell_soon,
            )
        except ChangesMissingError as error:
            self.output.send(resp.error(f"GAP {error}"))
            return
        self.feed = feed
        self.output.send(resp.OK)
        feed.start()

    def _become(self, session: Session) -> None:
        self.intake.become(session)
        if not session.subscriptions:
            self._end_subscription()
        elif self._switches is None:
            self._switches = SwitchFeed(
                self.port.service,
                lambda: self.intake.session,
                clock=self.port.clock,
                may_write=lambda: not self.output.is_writing,
                write=self._write_push,
            )

    def _end_subscription(self) -> None:
        switches, self._switches = self._switches, None
        if switches is not None:
            switches.stop()

    def _write_push(self, push: resp.Reply) -> None:
        # A watcher sends no requests, so it counts as active as long as it reads.
        self._begin_silence()
        self.output.send(push)

    def _end_watch(self) -> None:
        self._end_subscription()
        feed, self.feed = self.feed, None
        if feed is not None:
            feed.stop()

    def _give_up(self) -> None:
        if self._loan is not None and self.port.loans is not None:
            self._end_loan()
            self.port.loans.drop(self.intake.session.number)
        if self._end_reading is not None:
            self._end_reading()
            self._end_reading = None
        self.output.stop()
        self.proposals.give_up()

    def _count_memory(self) -> None:
        """Tell the port's budget what this client holds, its pending request included."""
        if self.proposals.pending is None:
            self._served_bytes = 0
        held = len(self.intake) + self.intake.session.transaction_bytes + self.output.held_bytes
        self.port.budget.hold(self, 0 if self._is_closing else held + self._served_bytes)

    def _regulate_input(self) -> None:
        self._count_memory()
        if self._is_closing or self._input_has_ended:
            return
        # Keep reading while a request is pending, to notice a disconnect. Apply backpressure once
        # the buffer holds more than the largest allowed request.
        is_full = self.output.is_full or len(self.intake) > self.intake.bytes_max
        if is_full != self._input_is_stopped:
            self._input_is_stopped = is_full
            if is_full:
                self.tcp.pauseProducing()
            else:
                self.tcp.resumeProducing()

    def _begin_silence(self) -> None:
        # To move the timer instead would make Twisted search all timers, for each request.
        self._silent_since = self.port.clock.seconds()

    def _check_silence(self) -> None:
        is_idle = self.proposals.pending is None and self._loan is None
        if is_idle and self._switches is not None:
            self._begin_silence()  # A subscriber has no reason to send anything.
        allowed_seconds = IDLE_SECONDS_MAX if is_idle else ANSWER_SECONDS_MAX
        left_seconds = self._silent_since + allowed_seconds - self.port.clock.seconds()
        if left_seconds <= 0:
            self.abort()
        else:
            seconds = min(left_seconds, IDLE_SECONDS_MAX)
            self._silence = self.port.clock.callLater(seconds, self._check_silence)

    # -- lending the socket to a front -------------------------------------------------------------

    def take_back(self, *, unread: bytes, unsent: bytes) -> None:
        """Serve the client again, where a front left off."""
        self._end_loan()
        self._begin_silence()
        self.tcp.resumeProducing()
        self.tcp.write(unsent)
        self.intake.feed(unread)
        self.port.clock.callLater(0, self._serve)

    def _count_simple(self, action: Action) -> None:
        """Count *action* if a front could have served it: one command, sent by itself."""
        is_simple = (
            isinstance(action, Propose)
            and action.encoding is not None
            and self.intake.came_alone
            and not self.intake.session.watched
            and self._switches is None
        )
        self._simple_in_a_row = self._simple_in_a_row + 1 if is_simple else 0

    def _lend(self) -> None:
        loans, self._simple_in_a_row = self.port.loans, 0
        if loans is not None and not self._is_closing and is_drained(self.tcp) and loans.lend(self):
            self.tcp.pauseProducing()
            recall = partial(loans.recall, self.intake.session.number)
            self._loan = self.port.clock.callLater(LOAN_SECONDS, recall)

    def _end_loan(self) -> None:
        loan, self._loan = self._loan, None
        if loan is not None and loan.active():
            loan.cancel()


def _address_text(address: Any) -> str:
    """Format one end of a connection as ``host:port``."""
    return str(Address(host=getattr(address, "host", ""), port=getattr(address, "port", 0)))
