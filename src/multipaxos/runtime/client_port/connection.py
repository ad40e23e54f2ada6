"""One client's connection. Requests are answered in order."""

import secrets
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any, TypeGuard, cast

from twisted.internet.interfaces import IHalfCloseableProtocol
from twisted.internet.protocol import Protocol, connectionDone
from twisted.python.failure import Failure
from typing_extensions import override
from zope.interface import implementer  # type: ignore[import-untyped]

from multipaxos.chain.links import Chosen, Outcome, Refused, RequestID, Unknown
from multipaxos.machines import pipelines
from multipaxos.machines.state_machine import Command, Result
from multipaxos.machines.walks import MAY_WALK, Steps
from multipaxos.runtime.address import Address
from multipaxos.runtime.change_log import ChangesMissingError
from multipaxos.runtime.client_port import resp, transactions
from multipaxos.runtime.client_port.actions import (
    NO_MAJORITY,
    Action,
    Become,
    Execute,
    Follow,
    Greet,
    Propose,
    Quit,
    ReadStale,
    Say,
    Session,
    TellBackup,
    Watch,
    WatchKeys,
    Welcome,
)
from multipaxos.runtime.client_port.backups import (
    BACKUP_SECONDS_MAX,
    BACKUPS_MAX,
    LOOK,
    OutgoingBackup,
)
from multipaxos.runtime.client_port.commands import Intake
from multipaxos.runtime.client_port.own_commands import within_bounds
from multipaxos.runtime.client_port.replies import (
    Question,
    not_done,
    reply_at_once,
    results_of,
    welcome,
)
from multipaxos.runtime.client_port.sentinel import SwitchFeed, own_address
from multipaxos.runtime.client_port.watch_feed import WatchFeed
from multipaxos.runtime.reactor import DelayedCall, TcpTransport, is_drained, send

if TYPE_CHECKING:
    from multipaxos.runtime.client_port.port import ClientPort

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


@dataclass(frozen=True, slots=True)
class Asked:
    """
    A request to the protocol: one *command* with one id, covering one or more *proposes*.

    *reply*, if given, builds a custom reply from the outcome.
    """

    request_id: RequestID
    command: Command
    proposes: Sequence[Propose]
    reply: Callable[[Outcome], resp.Reply] | None = None


@implementer(IHalfCloseableProtocol)
class ClientConnection(Protocol):
    """
    One client's connection.

    State: the *intake*, with the unserved bytes and the session; the request *in_protocol*; the
    function that cancels a reply being built in slices; the *feed* or *backup*, if any; whether the
    output buffer is full; and whether the input has ended. Only one request or pipeline is in the
    protocol at a time, which keeps the replies in order.
    """

    def __init__(self, port: "ClientPort") -> None:
        """Create a connection for *port*, not yet connected."""
        self.port = port
        self.tcp: TcpTransport
        self.intake = Intake(port.rules, Session(is_trusted=port.rules.password is None))
        self.in_protocol: Asked | None = None
        self.feed: WatchFeed | SwitchFeed | None = None
        self.backup: OutgoingBackup | None = None
        self._letting_go: DelayedCall | None = None
        # Requests without an id are sequential, so the connection can act as their client.
        self._client = f"tcp-{secrets.token_hex(8)}"
        self._sequence = 0
        self._output_is_full = self._input_is_stopped = self._input_has_ended = False
        self._is_serving = False
        self._is_closing = False
        self._end_composing: Callable[[], None] | None = None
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
        if self.in_protocol is not None and waited_seconds >= GIVEN_UP_SECONDS:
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
        self._hold(None)
        self._end_watch()
        self._give_up()

    def pauseProducing(self) -> None:  # noqa: N802 - Twisted's name
        """Stop serving while the output buffer is full."""
        self._output_is_full = True
        if self.feed is not None:
            self.feed.pause()
        self._regulate_input()

    def resumeProducing(self) -> None:  # noqa: N802 - Twisted's name
        """Resume serving: the output buffer has drained."""
        self._output_is_full = False
        if self.feed is not None:
            self.feed.resume()
        self._serve()

    def stopProducing(self) -> None:  # noqa: N802 - Twisted's name
        """Close the connection: the client is gone."""
        self.close()

    # -- serving -----------------------------------------------------------------------------------

    def answer(self, outcome: Outcome) -> None:
        """Reply with the *outcome* of the pending request, and serve the next one."""
        asked, self.in_protocol = self.in_protocol, None
        assert asked is not None, "every answer has a request"
        if self.port.observer is not None:
            self.port.observer.returned(asked.request_id, asked.command, outcome)
        if asked.reply is not None:
            self._reply(asked.reply(outcome))
        elif isinstance(outcome, Chosen) and _is_long(outcome.result):
            # No pipeline has this many results, so this is a single command.
            ((_, _, encoding, _),) = asked.proposes
            self._compose(resp.list_in_steps(outcome.link, outcome.result, encoding))
        else:
            self._reply(_replies_to(asked.proposes, outcome))

    def _compose(self, steps: Steps[resp.Reply]) -> None:
        """Reply with the result of *steps*; serve nothing else until then."""

        def reply(composed: resp.Reply) -> None:
            self._end_composing = None
            self._reply(composed)

        self._end_composing = self.port.slices.begin(steps, reply)

    def _reply(self, reply: resp.Reply) -> None:
        send(self.tcp, reply)
        self._begin_silence()
        if self._is_serving:
            return
        if self.intake.ahead is not None or len(self.intake):
            # Defer it: the driver is in the middle of the event that produced this answer.
            self.port.clock.callLater(0, self._serve)
        elif self._input_has_ended:
            self.close()
        elif self._simple_in_a_row >= SIMPLE_IN_A_ROW:
            self._lend()

    def majority_lost(self) -> None:
        """
        Fail a pending request without a client-supplied id, which could otherwise wait forever.

        A write's outcome is unknown: it may already be proposed, and be chosen when the peers
        return. A read can safely be refused.
        """
        asked = self.in_protocol
        if asked is not None and asked.proposes[0].request_id is None:
            self._withdraw(asked)
            is_read = all(self.port.rules.machine.is_read(each.command) for each in asked.proposes)
            self.answer(Refused(reason=NO_MAJORITY) if is_read else Unknown(reason=NO_MAJORITY))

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

    def _serve(self) -> None:
        if self._loan is not None:
            return
        self._is_serving, has_served = True, False
        try:
            while self.in_protocol is None and not (
                self._output_is_full or self._is_closing or self._end_composing is not None
            ):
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
        finally:
            self._is_serving = False
        if has_served:
            self._begin_silence()
        self._regulate_input()

    def _perform(self, action: Action) -> None:
        if self.feed is not None and not isinstance(action, Quit):
            self._reply_beside(self.feed, action)
            return
        match action:
            case Propose():
                self._propose(action)
            case Become(session=session, reply=reply):
                self.intake.become(session)
                send(self.tcp, reply)
            case Welcome(session=session):
                self.intake.become(session)
                send(self.tcp, welcome(session, self.port.service.role()))
            case WatchKeys(keys=keys):
                self._watch_keys(keys)
            case Execute():
                self._execute(action)
            case Greet():
                self._greet(action)
            case Watch() | Follow():
                self._watch(action)
            case Quit(reply=reply):
                send(self.tcp, reply)
                self.close()
            case _:
                self._tell(action)

    def _tell(self, action: Question | TellBackup) -> None:
        if not isinstance(action, TellBackup):
            self._reply_to(action)
        elif action.is_next:
            send(self.tcp, self._next_part())
        else:
            self._begin_backup()

    def _reply_to(self, question: Question) -> None:
        steps = None
        if isinstance(question, ReadStale) and question.command[0] in MAY_WALK:
            steps = self.port.service.stale_steps(question.command)
        if steps is None:
            send(self.tcp, reply_at_once(question, self.port, self.intake.session))
        else:
            self._compose(_stale_reply(steps))

    def _reply_beside(self, feed: WatchFeed | SwitchFeed, action: Action) -> None:
        if isinstance(feed, SwitchFeed) and isinstance(action, Say):
            send(self.tcp, feed.pong(action.reply))
            return
        send(self.tcp, resp.error("ERR this connection is watching: only QUIT is allowed"))

    def _greet(self, greeting: Greet) -> None:
        service = self.port.service
        if greeting.uid is None or greeting == Greet(cluster=service.cluster, uid=service.uid):
            send(self.tcp, resp.integer(service.instance))
            return
        # Whatever follows the greeting, even in the same packet, was meant for another server.
        send(self.tcp, resp.error(f"OTHER server {service.uid} of cluster {service.cluster}"))
        self.close()

    def _propose(self, first: Propose) -> None:
        if self.intake.session.watched and first.encoding is not None:
            # The next request depends on this result, so do not read ahead.
            self._propose_beside_watch(first)
            return
        proposes = self.intake.gather(first) if len(self.intake) else [first]
        command = first.command
        if len(proposes) > 1:
            command = self._pack([each.command for each in proposes])
        self.port.requests += len(pipelines.commands_of(command)) - 1
        self._submit(command, proposes)

    def _pack(self, commands: Sequence[Command]) -> Command:
        is_read = self.port.rules.machine.is_read
        return pipelines.pack(commands, reads=all(map(is_read, commands)))

    def _submit(
        self,
        command: Command,
        proposes: Sequence[Propose],
        reply: Callable[[Outcome], resp.Reply] | None = None,
    ) -> None:
        request_id, _, _, since = proposes[0]
        is_named = request_id is not None
        if request_id is None:
            self._sequence += 1
            request_id = RequestID(self._client, self._sequence)
        self.in_protocol = Asked(request_id, command, proposes, reply)
        if self.port.observer is not None:
            self.port.observer.called(request_id, command)
        service = self.port.service
        if not is_named and self.port.has_lost_majority and service.lacks_majority:
            self.answer(Refused(reason=NO_MAJORITY))
        else:
            may_join = not is_named and reply is None and len(proposes) == 1
            service.submit(request_id, command, self.answer, since=since, may_join=may_join)

    # -- backups -----------------------------------------------------------------------------------

    def _begin_backup(self) -> None:
        if self.port.backups >= BACKUPS_MAX:
            send(self.tcp, resp.error(f"REFUSED busy: {BACKUPS_MAX} backups are being taken"))
            return
        propose = Propose(None, LOOK, self.intake.session.encoding)

        def reply(outcome: Outcome) -> resp.Reply:
            if not isinstance(outcome, Chosen):
                return _replies_to([propose], outcome)
            self._hold(OutgoingBackup(self.port.service.replica, outcome.link))
            return resp.integer(outcome.link)

        self._submit(LOOK, [propose], reply)

    def _next_part(self) -> resp.Reply:
        if self.backup is None:
            return resp.error("ERR no backup was begun on this connection")
        part = self.backup.next_part()
        self._hold(None if part == b"" else self.backup)
        return self.intake.session.encoding.null if part is None else resp.bulk(part)

    def _hold(self, backup: OutgoingBackup | None) -> None:
        """Keep *backup* until the client asks for the next part or times out."""
        self.backup = backup
        if self._letting_go is not None and self._letting_go.active():
            self._letting_go.cancel()
        if backup is not None:
            self._letting_go = self.port.clock.callLater(
                BACKUP_SECONDS_MAX, lambda: self._hold(None)
            )

    # -- transactions ------------------------------------------------------------------------------

    def _watch_keys(self, keys: Sequence[str]) -> None:
        session = self.intake.session
        look = transactions.watching(session, keys, self.port.service.replica.machine)
        propose = Propose(None, look, session.encoding)

        def reply(outcome: Outcome) -> resp.Reply:
            if not isinstance(outcome, Chosen) or not isinstance(outcome.result, tuple):
                return _replies_to([propose], outcome)
            self.intake.become(transactions.noted(session, look, outcome))
            return resp.OK

        self._submit(propose.command, [propose], reply)

    def _propose_beside_watch(self, propose: Propose) -> None:
        """Propose one request, and check in the same step whether a watched key has changed."""
        session = self.intake.session
        look = transactions.watching(session, (), self.port.service.replica.machine)

        def reply(outcome: Outcome) -> resp.Reply:
            held = outcome
            if isinstance(outcome, Chosen) and isinstance(outcome.result, tuple):
                result, texts = outcome.result
                outcome = Chosen(link=outcome.link, result=result)
                held = Chosen(link=outcome.link, result=texts)
            self.intake.become(transactions.noted(session, look, held))
            return _replies_to([propose], outcome)

        self._submit(self._pack([propose.command, look]), [propose], reply)

    def _execute(self, execute: Execute) -> None:
        session = self.intake.session
        self.intake.become(session.without_transaction())
        self.port.requests += len(execute.actions)
        command = transactions.command_of(execute, session, self.port.rules)

        def reply_at_once_to(action: Action) -> resp.Reply:
            return reply_at_once(cast("Question", action), self.port, session)

        def reply_to(result: Result) -> resp.Reply:
            return transactions.reply_to(execute, result, session, reply_at_once_to)

        if session.watched is None or command is None:
            send(self.tcp, reply_to(None if session.watched is None else ()))
            return
        propose = Propose(None, command, session.encoding)
        self._submit(
            command,
            [propose],
            lambda outcome: (
                reply_to(outcome.result)
                if isinstance(outcome, Chosen)
                else _replies_to([propose], outcome)
            ),
        )

    def _watch(self, watch: Watch | Follow) -> None:
        if isinstance(watch, Follow):
            self._follow(watch.channels)
            return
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
            send(self.tcp, resp.error(f"GAP {error}"))
            return
        self.feed = feed
        send(self.tcp, resp.OK)
        feed.start()

    def _follow(self, channels: Sequence[str]) -> None:
        self.feed = SwitchFeed(
            self.port.service,
            own_address(self.intake.session),
            channels,
            clock=self.port.clock,
            write=self._write_push,
            on_look=self._begin_silence,
            version=self.intake.session.encoding.version,
        )
        self.feed.start()

    def _write_push(self, push: resp.Reply) -> None:
        # A watcher sends no requests, so it counts as active as long as it reads.
        self._begin_silence()
        send(self.tcp, push)

    def _end_watch(self) -> None:
        feed, self.feed = self.feed, None
        if feed is not None:
            feed.stop()

    def _give_up(self) -> None:
        if self._loan is not None and self.port.loans is not None:
            self._end_loan()
            self.port.loans.drop(self.intake.session.number)
        if self._end_composing is not None:
            self._end_composing()
            self._end_composing = None
        asked, self.in_protocol = self.in_protocol, None
        if asked is None:
            return
        self._withdraw(asked)
        unknown = Unknown(reason="the connection closed before the answer came")
        if self.port.observer is not None:
            self.port.observer.returned(asked.request_id, asked.command, unknown)

    def _withdraw(self, asked: Asked) -> None:
        self.port.service.forget(asked.request_id, self.answer)
        if asked.proposes[0].request_id is None:
            # Only a request with a client-supplied id can be retried.
            self.port.service.withdraw(asked.request_id)

    def _regulate_input(self) -> None:
        if self._is_closing or self._input_has_ended:
            return
        # Keep reading while a request is pending, to notice a disconnect. Apply backpressure once
        # the buffer holds more than the largest allowed request.
        is_full = self._output_is_full or len(self.intake) > self.intake.bytes_max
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
        is_idle = self.in_protocol is None and self._loan is None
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


def _replies_to(proposes: Sequence[Propose], outcome: Outcome) -> resp.Reply:
    """Return the replies to requests that went through the chain together with *outcome*."""
    if not isinstance(outcome, Chosen):
        return not_done(outcome) * len(proposes)
    results = results_of(outcome, len(proposes)) if len(proposes) > 1 else (outcome.result,)
    replies = b""
    for (_, command, encoding, _), result in zip(proposes, results, strict=True):
        if encoding is None:
            replies += resp.link_and_result(outcome.link, within_bounds(command, result))
        else:
            replies += encoding.result(result)
    return replies


def _is_long(result: Result) -> TypeGuard[tuple[Result, ...]]:
    return type(result) is tuple and len(result) > resp.ITEMS_TOGETHER


def _stale_reply(reading: Steps[Chosen]) -> Steps[resp.Reply]:
    read = yield from reading
    if _is_long(read.result):
        return (yield from resp.list_in_steps(read.link, read.result, None))
    return resp.link_and_result(read.link, read.result)


def _address_text(address: Any) -> str:
    """Format one end of a connection as ``host:port``."""
    return str(Address(host=getattr(address, "host", ""), port=getattr(address, "port", 0)))
