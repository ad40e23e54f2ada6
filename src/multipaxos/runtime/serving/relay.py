"""
A server's side of a proxy's connection. ``front_end.commands.relayed`` defines the messages.

A *call* is a message of the proxy that expects an answer. A *task* is what a client has sent: one
script, or a transaction that contains scripts.
"""

import re
from collections import deque
from collections.abc import Callable, Generator
from dataclasses import dataclass
from functools import lru_cache, partial
from hashlib import blake2b
from itertools import chain
from operator import attrgetter

from msgspec import DecodeError, msgpack

from multipaxos.chain.links import (
    LINK_BYTES_MAX,
    Chosen,
    Code,
    Outcome,
    Refused,
    RequestID,
    Unknown,
    busy,
)
from multipaxos.chain.proxy_sessions import OF_PROXY
from multipaxos.front_end.commands import relayed, resp
from multipaxos.front_end.commands.actions import (
    Ask,
    ConnectionState,
    Evaluate,
    Propose,
    RefusedError,
)
from multipaxos.front_end.commands.command_table import FEW_ARGUMENTS_MAX, require
from multipaxos.front_end.commands.interpreter import interpret
from multipaxos.front_end.commands.notes import NOTHING, text_of_note
from multipaxos.front_end.commands.request_reader import Limits
from multipaxos.front_end.commands.script_tasks import (
    Apply,
    Report,
    Task,
    long_request_for,
    request_for,
    task_in,
)
from multipaxos.front_end.containment import contain
from multipaxos.front_end.logins import NO_PROOF
from multipaxos.front_end.port.connection import ClientConnection
from multipaxos.front_end.port.recorder import ADMIN_COMMANDS, MAY_HOLD_ADMIN_COMMANDS
from multipaxos.front_end.port.replies import reply_at_once
from multipaxos.front_end.requests.interface import OnOutcome
from multipaxos.front_end.requests.scripts import TOPIC
from multipaxos.front_end.rights import READING_ALL, Rights
from multipaxos.front_end.role import Role
from multipaxos.loop.long_work import in_thread
from multipaxos.machines.internal_errors import OUR_BUG
from multipaxos.machines.keyspace.steps import Steps
from multipaxos.machines.pipelines import (
    PRESENT,
    READS,
    SCRIPT,
    commands_of,
    knows_effects,
    measured,
    names_in,
)
from multipaxos.machines.state_machine import Command, Failure, Result
from multipaxos.machines.texts import bytes_of, value_of
from multipaxos.runtime.serving.back_end import ServerBackEnd
from multipaxos.runtime.serving.relay_checks import OF_WATCH, checked, checked_task
from multipaxos.runtime.serving.relay_messages import RelayedMessages
from multipaxos.runtime.serving.relay_waits import RelayedWaits
from multipaxos.runtime.serving.subscriber_counts import count_subscribers
from multipaxos.thresholds import LONG_CHARACTERS, is_long

NAME_BYTES = 4096
"""A generous estimate of the bytes needed to remember one client of a proxy that has set a name."""
NO_MESSAGE = "ERR this is no message of a proxy"

_FAILED = Unknown(reason=f"{OUR_BUG}; the request may have taken effect", code=Code.FORGOTTEN)
"""
The outcome that the proxy gets if a bug occurs while its request is being answered.

The error code FORGOTTEN tells the proxy not to retry the request.
"""
_MALFORMED = DecodeError, ValueError, RecursionError
_size_of = attrgetter("size")
_LIMITS = Limits(
    arguments_max=FEW_ARGUMENTS_MAX,
    argument_bytes_max=LINK_BYTES_MAX,
    request_bytes_max=LINK_BYTES_MAX + 2**20,
)
"""
The limits on a proxy's input. They allow very long arguments, because a proxy packs a whole
request, even a transaction, into one argument.
"""
_MESSAGES = msgpack.Decoder(list[relayed.Sent])
_WORDS = msgpack.Decoder(Command)
_HEADER = re.compile(re.escape(relayed.HEAD) + rb"([1-9][0-9]{,8})\r\n")


@dataclass(slots=True, eq=False)
class _Request:
    """A request of the proxy, from its arrival until its answer."""

    call: relayed.Submit
    caller: ConnectionState
    size: int
    received_at: float
    request_id: RequestID | None = None
    """Its id, once it is submitted."""
    task: Task | None = None
    """
    The script, or the transaction with scripts, that the request runs; None for other requests.
    """
    record: OnOutcome | None = None
    """Records the request's outcome in the metrics and the audit log; None if both are off."""


class Relay:
    """Serves the calls of one proxy, many at a time, with the rights of the connection's user."""

    def __init__(self, back_end: ServerBackEnd, connection: ClientConnection) -> None:
        """Serve the proxy at the other end of *connection*."""
        port, intake = back_end.port, connection.intake
        self._back_end, self._node, self._port = back_end, back_end.node, port
        self._intake, self._output = intake, connection.output
        self._on_full = connection.count_memory
        """
        Updates the count of the memory that this connection holds. It is called whenever an answer
        cannot be sent at once.
        """
        self._submitted: dict[_Request, Callable[[], None]] = {}
        """The requests under way, each with a function that stops waiting for it."""
        self._held = 0
        """How many of them wait for a slow script, as far as the proxy has been told."""
        self._caller = intake.caller
        """
        The connection's state (user, protocol version, etc.) when the proxy sent its first message.

        The shortcut :meth:`serve_directly` is taken only while that state is unchanged.
        """
        self._waits = RelayedWaits(back_end, self._answer)
        self._messages = RelayedMessages(back_end, intake, self._answer)
        self._named = port.named_at_proxies[self] = dict[int, ConnectionState]()
        """Those clients of the proxy that have set a name. CLIENT LIST shows them."""
        self._long_bytes = 0
        """About the size of the long answer that is being encoded; 0 if there is none."""
        self._cancel_encoding: Callable[[], None] = lambda: None
        self._unsent = deque[bytes]()
        """The rest of a long answer that is being sent in pieces, and the output behind it."""
        self._has_stopped = False
        intake.limits = _LIMITS

    @property
    def held_bytes(self) -> int:
        """About how much memory this proxy's connection holds."""
        held = self._waits.held_bytes + self._messages.held_bytes + NAME_BYTES * len(self._named)
        if self._long_bytes or self._unsent:
            held += self._long_bytes + sum(map(len, self._unsent))
        return held + sum(map(_size_of, self._submitted))

    def serve_directly(self, received: bytes) -> bool:
        """
        Try to serve the bytes *received* without the general RESP parser; return whether it worked.

        A proxy sends RESP commands that each carry a list of messages. This shortcut works only if
        *received* consists entirely of such commands, and the last one is complete.
        """
        intake, lists, end = self._intake, [], 0
        while header := _HEADER.match(received, end):
            end = header.end() + int(header[1]) + 2
            lists.append(received[header.end() : end - 2])
        if end != len(received) or intake.caller is not self._caller or intake.ahead or len(intake):
            return False
        self.receive(*lists, is_all=True)
        return True

    def receive(self, *lists: bytes, is_all: bool = False) -> None:
        """
        Decode and serve the proxy's messages. Each item of *lists* is an encoded list of messages.

        Pass *is_all* if no more input is waiting. The requests are then proposed for the replicated
        log at once.
        """
        messages: list[relayed.Sent] = []
        try:
            for packed in lists:
                messages += _MESSAGES.decode(packed)
        except _MALFORMED as error:
            self._write(resp.error(f"{NO_MESSAGE}: {error}"))
            return
        for message in messages:
            try:
                if type(message) is relayed.Submit:
                    self._submit(message, will_flush=is_all)
                else:
                    self._serve(message)
            except Exception as error:  # noqa: BLE001 - a bug must fail only this call
                self._answer(getattr(message, "number", 0), self._refusal_for(error))
        if is_all:
            self._node.requests.flush()

    def stop(self) -> None:
        """
        Stop sending answers to the proxy.

        Requests that are under way are not cancelled. The proxy will resend them to get their
        results.
        """
        if not self._has_stopped:
            self._has_stopped = True
            del self._port.named_at_proxies[self]
            self._waits.stop()
            self._messages.stop()
            self._cancel_encoding()
            while self._submitted:
                request, forget = self._submitted.popitem()
                forget()
                if request.record is not None:
                    request.record(Unknown(reason="the connection closed before the answer came"))

    def _serve(self, message: relayed.Sent) -> None:
        match message:
            case relayed.Ping():
                self._send(self._status())
            case relayed.Await(command=command):
                message.command = self._checked(command, self._intake.caller.login.rights)
                self._waits.wait(message)
            case relayed.Leave(ticket):
                self._waits.leave(ticket)
            case relayed.Listen():
                self._messages.listen(message)
            case relayed.Audiences():
                self._messages.count(message)
            case relayed.Question(number):
                self._answer(number, Chosen(link=0, result=value_of(self._reply_to(message))))
            case relayed.Sources(number, digests):
                self._send_sources(number, digests)
            case relayed.Changed(number, watched_at):
                require(self._intake.caller.login.rights.refusal_of_names(watched_at, reads=True))
                self._back_end.check_watched(watched_at, partial(self._answer, number))
            case relayed.Named():
                self._name(message)

    def _refusal_for(self, error: Exception) -> Refused:
        """Return the outcome of a call that has raised *error* before anything was proposed."""
        if self._back_end.is_halted:
            raise error
        return Refused(reason=str(error) if type(error) is RefusedError else contain(error).text)

    def _answer(self, number: int, outcome: Outcome) -> None:
        self._send(relayed.Answer.of(number, outcome))

    def _send(self, message: relayed.Message) -> None:
        self._write(resp.bulk(msgpack.encode(message)))

    def _write(self, reply: resp.Reply) -> None:
        if self._unsent:
            self._unsent.append(reply)
            self._on_full()
        elif not self._has_stopped:
            self._output.send(reply)
            if self._output.is_full:
                self._on_full()

    def _send_long(self, long: relayed.Answer) -> Steps[None]:
        """
        Encode a *long* answer step by step, and only then begin to send it.

        Nothing can pass an answer that is being sent. If the encoding held up pings for seconds,
        the proxy would take this server for dead.
        """
        pieces = list[bytes]()
        try:
            for piece in long.pieces():
                pieces.append(piece)
                yield
        except Exception as error:  # noqa: BLE001 - a bug must fail only this call
            self._answer(long.number, self._refusal_for(error))
            return
        finally:
            self._long_bytes = 0
        self._unsent += (b"$%d\r\n" % sum(map(len, pieces)), *pieces, b"\r\n")
        self._output.send(self._unsent_pieces())
        self._on_full()

    def _unsent_pieces(self) -> resp.Pieces:
        while self._unsent:
            yield self._unsent[0]
            self._unsent.popleft()

    # -- requests ----------------------------------------------------------------------------------

    def _submit(self, call: relayed.Submit, *, will_flush: bool) -> None:
        node = self._node
        size = sum(map(len, call.command)) + sum(map(len, call.rest))
        request = _Request(call, self._intake.caller, size, self._port.clock.seconds())
        if not knows_effects(node.replica.machine):
            raise RefusedError(f"REFUSED {relayed.NOT_UPGRADED}")
        if node.replica.founding is None:
            self._answer(call.number, busy("this server has no memory yet"))
        elif len(self._submitted) >= relayed.SUBMITTED_MAX + self._held:
            self._answer(call.number, busy("too many requests of this proxy wait already"))
        elif call.rest or is_long(words=len(call.command), characters=size):
            steps = in_thread(partial(self._check, request))
            self._submitted[request] = node.slices.begin(steps, partial(self._go_on, request))
        else:
            self._check(request)
            self._perform(request, will_flush=will_flush)

    def _check(self, request: _Request) -> None:
        """
        Decode *request* and check it, or raise RefusedError.

        For a long request, this runs in a thread.
        """
        call, rights = request.call, request.caller.login.rights
        try:
            if call.rest:
                pieces = (_WORDS.decode(piece) for piece in call.rest)
                call.command, call.rest = (*call.command, *chain.from_iterable(pieces)), ()
            is_script = call.command[0] == SCRIPT and len(call.command) > 1
            task = task_in(call.command) if is_script else None
        except _MALFORMED as error:
            raise RefusedError(f"{NO_MESSAGE}: {error}") from error
        if task is not None:
            request.task = checked_task(task, self._port.rules, rights)
        else:
            machine = self._node.replica.machine
            call.command = measured(self._checked(call.command, rights), machine)

    def _go_on(self, request: _Request, end_check: Callable[[], None]) -> None:
        """Perform or refuse a long *request*, now that its thread has checked it."""
        try:
            end_check()
        except Exception as error:  # noqa: BLE001 - a bug must fail only this call
            self._end(request, self._refusal_for(error))
        else:
            self._perform(request, will_flush=False)

    def _perform(self, request: _Request, *, will_flush: bool) -> None:
        port, task = self._port, request.task
        if task is None:
            self._propose(request, request.call.command, will_flush=will_flush)
            return
        task.is_audited = port.recorder.is_auditing
        count_subscribers(self._back_end.census, task)
        if request.size <= LONG_CHARACTERS:
            self._propose(request, request_for(task), will_flush=will_flush)
        else:
            self._submitted[request] = self._node.slices.begin(
                in_thread(partial(long_request_for, task)),
                lambda made: self._propose(request, made(), will_flush=False),
            )

    def _propose(self, request: _Request, command: Command, *, will_flush: bool) -> None:
        port, caller, call = self._port, request.caller, request.call
        call.command, requests = command, self._node.requests
        if command[0] in OF_WATCH:
            requests.write_history.follow(port.rules.machine.keys(command))
        elif command[0] in MAY_HOLD_ADMIN_COMMANDS and not ADMIN_COMMANDS.isdisjoint(
            names_in(command)
        ):
            port.recorder.acts_in(caller, commands_of(command))
        if port.on_served is not None or port.recorder.is_auditing:
            request.record = port.record(caller, command)
        request_id = RequestID(_session_of(caller.login.user, call.client), call.sequence)
        request.request_id, answer = request_id, partial(self._end, request)
        self._submitted[request] = partial(requests.forget, request_id, answer)
        # Leave out the argument is_divisible. With it, this server could refuse a costly pipeline,
        # so that its commands are sent again in smaller parts. But the pipeline may be a retry of
        # one that was already applied, so only the proxy knows whether that would be safe.
        requests.submit(request_id, command, answer, since=call.since, will_flush=will_flush)

    def _end(self, request: _Request, outcome: Outcome) -> None:
        self._submitted.pop(request, None)
        try:
            self._report(request, outcome)
        except Exception as error:  # noqa: BLE001 - a bug must fail only this call
            contain(error)
            self._answer(request.call.number, _FAILED)

    def _report(self, request: _Request, outcome: Outcome) -> None:
        port, call, command = self._port, request.call, request.call.command
        if request.record is not None:
            request.record(outcome)
        seconds = port.clock.seconds() - request.received_at
        if isinstance(outcome, Chosen):
            # Leave PRESENT out of the statistics: it is an internal command that is sent for WATCH.
            if request.task is None and command[0] != PRESENT:
                port.statistics.add_request(request.caller, command, outcome, seconds)
            if request.task is not None:
                self._note_run(request.task, outcome, seconds)
            elif self._node.machine.is_read(command):
                self._answer_read(call, outcome)
                return
            elif counting := self._back_end.with_receivers(command, outcome):
                port.channels.queue.add(self._answer_after(counting, call))
                return
        self._answer_write(call.number, outcome)

    def _answer_write(self, number: int, outcome: Outcome) -> None:
        """Send *outcome*, but not before the audit log has this connection's earlier writes."""
        recorder, caller = self._port.recorder, self._intake.caller
        if caller.number in recorder.behind:
            recorder.in_turn(caller, self._answer_later(number, outcome))
        else:
            self._answer(number, outcome)

    def _answer_later(self, number: int, outcome: Outcome) -> Steps[None]:
        self._answer(number, outcome)
        yield

    def _answer_read(self, call: relayed.Submit, read: Chosen) -> None:
        """
        Send the result of a *read*.

        If that would take too much memory, have the proxy ask again.
        """
        length, output = resp.estimated_length(read.result), self._output
        if call.is_divisible and call.command[0] == READS and length > LONG_CHARACTERS:
            read = Chosen(link=0, result=relayed.DIVIDE)
        elif length > resp.PIECE_CHARACTERS and (
            self._long_bytes or output.is_full or output.is_writing
        ):
            read = Chosen(link=0, result=Failure(f"{relayed.BACKED_UP}{length}"))
        elif length > max(LONG_CHARACTERS, resp.PIECE_CHARACTERS) and not self._has_stopped:
            self._long_bytes, steps = length, self._send_long(relayed.Answer.of(call.number, read))
            self._cancel_encoding = self._node.slices.begin(steps, lambda _: None)
            self._on_full()
            return
        self._answer(call.number, read)

    def _checked(self, command: Command, rights: Rights) -> Command:
        rules, source = self._port.rules, text_of_note(TOPIC, command)
        if command == NOTHING or (source and len(bytes_of(source)) <= rules.value_bytes_max):
            return command
        return checked(command, rules, rights)

    def _answer_after(
        self, counting: Generator[bytes, None, Chosen], call: relayed.Submit
    ) -> Steps[None]:
        """Run the generator *counting*, which counts PUBLISH's receivers; then answer *call*."""
        try:
            while True:
                next(counting)
                yield
        except StopIteration as end:
            self._answer_write(call.number, end.value)

    def _note_run(self, task: Task, outcome: Chosen, seconds: float) -> None:
        """Record a finished *task* in the script cache, the audit log and the statistics."""
        if isinstance(outcome.result, tuple):
            report = Report.parse(outcome.result)
            self._back_end.scripts.cache.remember(task, report.replies)
            self._port.recorder.script_wrote(self._intake.caller, report.logged or (), outcome)
            actions = [
                Propose(None, step.command, None)
                if isinstance(step, Apply)
                else Evaluate(step, None)
                for step in task.steps
            ]
            replies = report.replies or ()
            self._port.statistics.add_scripts(self._intake.caller, actions, replies, seconds)

    # -- what this server answers alone ------------------------------------------------------------

    def _status(self) -> relayed.Status:
        server, login = self._node, self._intake.caller.login
        is_upgraded, is_held = knows_effects(server.replica.machine), server.requests.is_held
        held = [one for one in self._submitted if one.request_id and is_held(one.request_id)]
        self._held = len(held)
        return relayed.Status(
            members=server.members(asks_around=False),
            why_not=server.why_not_ready() or (None if is_upgraded else relayed.NOT_UPGRADED),
            is_master=server.replica.lease is not None,
            has_master=server.role().is_followed,
            machine=server.machine.kind,
            value_bytes_max=server.value_bytes_max,
            rights=login.rights,
            is_open=login.proof == NO_PROOF,
            version=server.replica.machine.version,
            held=tuple(one.call.number for one in held),
        )

    def _reply_to(self, question: relayed.Question) -> resp.Reply:
        port = self._port
        caller = self._intake.caller._replace(encoding=resp.Encoding(question.resp))
        match interpret(question.request, caller=caller, rules=port.rules):
            case Ask("INFO") as asked:
                # Always report the role "master". Clients that saw "replica" would look elsewhere
                # for a master, although the proxy accepts writes whichever server it uses.
                return self._back_end.info_reply(asked, caller, Role(link=self._node.instance - 1))
            case Ask(name) as asked if name.startswith(relayed.FORWARDED):
                reply = reply_at_once(asked, port, caller)
                return reply if isinstance(reply, bytes) else b"".join(reply)
            case bytes() as error:
                return error
            case _:
                raise RefusedError("ERR a proxy cannot ask this")

    def _send_sources(self, number: int, digests: list[str]) -> None:
        """Answer the proxy's call *number* with the sources of the scripts that have *digests*."""

        def answer(outcome: Outcome | None = None) -> None:
            if outcome is None or isinstance(outcome, Chosen):
                outcome = Chosen(link=0, result=self._sources(digests))
            self._answer(number, outcome)

        if None in map(self._back_end.scripts.cache.get, digests):
            # This server may lag behind the SCRIPT LOAD of a script that it lacks, so catch up.
            self._node.requests.after_barrier(answer)
        else:
            answer()

    def _sources(self, digests: list[str]) -> Result:
        # A script may contain a secret. So give sources only to a user who may read all keys, and
        # who could therefore find them in the history of the replicated log anyway.
        if self._intake.caller.login.rights.refusal_of_any(READING_ALL):
            return ()
        found = map(self._back_end.scripts.cache.get, dict.fromkeys(digests))
        return tuple(value_of(source) for source in found if source is not None)

    def _name(self, told: relayed.Named) -> None:
        self._named.pop(told.client, None)
        if told.name:
            self._named[told.client] = self._intake.caller._replace(
                name=told.name, peer=told.address, own=told.proxy
            )


@lru_cache(maxsize=4096)
def _session_of(user: str, client: str) -> str:
    """
    Return the id under which a proxy's client appears in the replicated log.

    It is a hash of the user name and of *client*, the id that the proxy has sent. Two users must
    never share an id, or one could get the other's results by repeating a request.
    """
    return OF_PROXY + blake2b(f"{user} {client}".encode(), digest_size=12).hexdigest()
