"""
A server's side of a connection from our Redis proxy. ``proxy_protocol`` defines the messages.

The proxy forwards its clients' requests, which this module validates and proposes. As in RPC, a
call is a message that expects an answer. Its ``number`` is the id that the answer repeats. The
``link`` of a ``Chosen`` outcome is 0 if no link is involved.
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
    busy_refusal,
)
from multipaxos.chain.proxy_sessions import PROXY_CLIENT_PREFIX
from multipaxos.front_end.commands import proxy_protocol, resp
from multipaxos.front_end.commands.actions import (
    ConnectionState,
    InvalidCommandError,
    LocalCommand,
    Propose,
    RunScript,
)
from multipaxos.front_end.commands.broadcasts import NOOP_REQUEST, broadcast_payload
from multipaxos.front_end.commands.command_table import EVENT_LOOP_ARGUMENTS_MAX, raise_if_refused
from multipaxos.front_end.commands.interpreter import interpret
from multipaxos.front_end.commands.request_reader import RequestLimits
from multipaxos.front_end.commands.script_protocol import (
    Apply,
    ScriptRequest,
    ScriptResult,
    decode_script_request,
    encode_large_script_request,
    encode_script_request,
)
from multipaxos.front_end.logins import NO_AUTH_REQUIRED
from multipaxos.front_end.port.audit_log import ADMIN_COMMANDS, MAY_HOLD_ADMIN_COMMANDS
from multipaxos.front_end.port.connection import ClientConnection
from multipaxos.front_end.port.local_replies import local_reply
from multipaxos.front_end.requests.interface import ClientKind, OnOutcome
from multipaxos.front_end.requests.scripts import SCRIPT_SOURCE_TOPIC
from multipaxos.front_end.rights import READ_ALL_KEYS, Rights
from multipaxos.front_end.role import Role
from multipaxos.front_end.unexpected_errors import report_unexpected_error
from multipaxos.loop.worker_thread import in_thread
from multipaxos.machines.internal_errors import INTERNAL_ERROR_TEXT
from multipaxos.machines.keyspace.incremental_scan import Steps
from multipaxos.machines.pipelines import (
    PRESENT,
    READ_PIPELINE,
    SCRIPT,
    commands_of,
    measure_if_large,
    possible_command_names,
)
from multipaxos.machines.state_machine import Command, Failure, Result
from multipaxos.machines.texts import bytes_of, value_from_bytes
from multipaxos.runtime.node.requests.old_versions import why_version_unserved
from multipaxos.runtime.serving.back_end import ServerBackEnd
from multipaxos.runtime.serving.proxy_blocked_clients import RemoteBlockedClients
from multipaxos.runtime.serving.proxy_pubsub import ProxyPubSub
from multipaxos.runtime.serving.proxy_validation import (
    validate_request,
    validate_script_request,
)
from multipaxos.runtime.serving.subscriber_counts import attach_subscriber_counts
from multipaxos.thresholds import LARGE_CHARACTERS, is_large_request

NAMED_CLIENT_BYTES = 4096
"""A generous estimate of the bytes needed to remember one client of a proxy that has set a name."""
INVALID_MESSAGE = "ERR this is not a valid proxy message"

_INTERNAL_ERROR = Unknown(
    reason=f"{INTERNAL_ERROR_TEXT}; the request may have taken effect", code=Code.FORGOTTEN
)
"""
The outcome that the proxy gets if a bug occurs while its request is being answered.

The error code FORGOTTEN tells the proxy not to retry the request.
"""
_DECODE_ERRORS = DecodeError, ValueError, RecursionError
_request_size = attrgetter("size")
_LIMITS = RequestLimits(
    arguments_max=EVENT_LOOP_ARGUMENTS_MAX,
    argument_bytes_max=LINK_BYTES_MAX,
    request_bytes_max=LINK_BYTES_MAX + 2**20,
)
"""
The limits on a proxy's input. They allow very long arguments, because a proxy packs a whole
request, even a transaction, into one argument.
"""
_MESSAGES_DECODER = msgpack.Decoder(list[proxy_protocol.MessageToServer])
_COMMAND_DECODER = msgpack.Decoder(Command)
_HEADER = re.compile(re.escape(proxy_protocol.PROXY_REQUEST_PREFIX) + rb"([1-9][0-9]{,8})\r\n")


@dataclass(slots=True, eq=False)
class _ForwardedRequest:
    """A request of the proxy, from its arrival until its answer."""

    call: proxy_protocol.Submit
    caller: ConnectionState
    size: int
    received_at: float
    request_id: RequestID | None = None
    """Its id, once it is submitted."""
    script_request: ScriptRequest | None = None
    """
    The script, or the transaction with scripts, that the request runs; None for other requests.
    """
    record_outcome: OnOutcome | None = None
    """Records the request's outcome in the metrics and the audit log; None if both are off."""


class ProxyConnection:
    """Serves the calls of one proxy, many at a time, with the rights of the connection's user."""

    def __init__(self, back_end: ServerBackEnd, connection: ClientConnection) -> None:
        port = back_end.port  # The state that all connections to the Redis port share.
        request_input = connection.request_input
        self._back_end = back_end
        self._node = back_end.node
        self._port = port
        self._input = request_input
        self._output = connection.output
        self._count_memory = connection.memory.update
        """
        Updates the count of the memory that this connection holds. It is called whenever an answer
        cannot be sent at once.
        """
        self._submitted: dict[_ForwardedRequest, Callable[[], None]] = {}
        """The requests in flight, each with a function that stops waiting for it."""
        self._script_blocked_count = 0
        """How many requests in flight wait for a slow script, as last reported to the proxy."""
        self._caller = request_input.client_state
        """
        The connection's state (user, protocol version, etc.) when the proxy sent its first message.

        The shortcut :meth:`serve_directly` is taken only while that state is unchanged.
        """
        self._blocked_clients = RemoteBlockedClients(back_end, self._answer)
        self._pubsub = ProxyPubSub(back_end, request_input, self._answer)
        self._named_clients = port.named_proxy_clients[self] = dict[int, ConnectionState]()
        """Those clients of the proxy that have set a name. CLIENT LIST shows them."""
        self._large_reply_bytes = 0
        """The estimated size of the large answer that is being encoded; 0 if there is none."""
        self._cancel_encoding: Callable[[], None] = lambda: None
        self._unsent = deque[bytes]()
        """The rest of a large answer that is being sent in chunks, and the output behind it."""
        self._has_stopped = False
        request_input.limits = _LIMITS

    @property
    def memory_bytes(self) -> int:
        """The estimated memory use of this proxy's connection."""
        total = (
            self._blocked_clients.memory_bytes
            + self._pubsub.memory_bytes
            + NAMED_CLIENT_BYTES * len(self._named_clients)
        )
        if self._large_reply_bytes or self._unsent:
            total += self._large_reply_bytes + sum(map(len, self._unsent))
        return total + sum(map(_request_size, self._submitted))

    def serve_directly(self, received: bytes) -> bool:
        """
        Try to serve the bytes *received* without the general RESP parser; return whether it worked.

        A proxy sends RESP commands that each carry a list of messages. This shortcut works only if
        *received* consists entirely of such commands, and the last one is complete.
        """
        request_input = self._input
        batches = []
        end = 0
        while header := _HEADER.match(received, end):
            end = header.end() + int(header[1]) + 2  # The payload's length, and a CRLF.
            batches.append(received[header.end() : end - 2])
        if (
            end != len(received)
            or request_input.client_state is not self._caller
            or request_input.read_ahead
            or len(request_input)
        ):
            return False
        self.receive(*batches, is_input_drained=True)
        return True

    def receive(self, *batches: bytes, is_input_drained: bool = False) -> None:
        """
        Decode and serve the proxy's messages. Each of the *batches* is an encoded list of messages.

        Pass *is_input_drained* if no more input is waiting. The requests are then proposed for the
        replicated log at once.
        """
        messages: list[proxy_protocol.MessageToServer] = []
        try:
            for batch in batches:
                messages += _MESSAGES_DECODER.decode(batch)
        except _DECODE_ERRORS as error:
            self._write(resp.error(f"{INVALID_MESSAGE}: {error}"))
            return
        for message in messages:
            try:
                if type(message) is proxy_protocol.Submit:
                    self._submit(message, will_flush=is_input_drained)
                else:
                    self._serve(message)
            except Exception as error:  # noqa: BLE001 - a bug must fail only this call
                self._answer(getattr(message, "number", 0), self._refusal_for(error))
        if is_input_drained:
            self._node.requests.flush()

    def stop(self) -> None:
        """
        Stop sending answers to the proxy.

        Requests that are in flight are not cancelled. The proxy will resend them to get their
        results.
        """
        if not self._has_stopped:
            self._has_stopped = True
            del self._port.named_proxy_clients[self]
            self._blocked_clients.stop()
            self._pubsub.stop()
            self._cancel_encoding()
            while self._submitted:
                request, stop_waiting = self._submitted.popitem()
                stop_waiting()
                if request.record_outcome is not None:
                    request.record_outcome(
                        Unknown(reason="the connection closed before the answer came")
                    )

    def _serve(self, message: proxy_protocol.MessageToServer) -> None:
        match message:
            case proxy_protocol.Ping():
                self._send(self._status())
            case proxy_protocol.Await(command=command):  # A blocking command, such as BLPOP.
                rights = self._input.client_state.login.rights
                message.command = self._validate_command(command, rights)
                self._blocked_clients.wait(message)
            case proxy_protocol.Leave(wait_id):
                self._blocked_clients.leave(wait_id)
            case proxy_protocol.Listen():
                self._pubsub.listen(message)
            case proxy_protocol.Audiences():  # The proxy's subscriber counts.
                self._pubsub.update_counts(message)
            case proxy_protocol.Question(call_id):
                reply = self._introspection_reply(message)
                self._answer(call_id, Chosen(link=0, result=value_from_bytes(reply)))
            case proxy_protocol.Sources(call_id, digests):
                self._send_sources(call_id, digests)
            case proxy_protocol.Changed(call_id, watched_at):  # Was a key written since its WATCH?
                rights = self._input.client_state.login.rights
                raise_if_refused(rights.refusal_of_stored_keys(watched_at, reads=True))
                self._answer(call_id, self._back_end.check_watched(watched_at))
            case proxy_protocol.Named():
                self._set_client_name(message)

    def _refusal_for(self, error: Exception) -> Refused:
        """Return the outcome of a call that has raised *error* before anything was proposed."""
        if self._back_end.is_halted:
            raise error
        if type(error) is InvalidCommandError:
            return Refused(reason=str(error))
        return Refused(reason=report_unexpected_error(error).text)

    def _answer(self, call_id: int, outcome: Outcome) -> None:
        self._send(proxy_protocol.Answer.from_outcome(call_id, outcome))

    def _send(self, message: proxy_protocol.ProxyMessage) -> None:
        self._write(resp.bulk(msgpack.encode(message)))

    def _write(self, reply: resp.Reply) -> None:
        if self._unsent:
            self._unsent.append(reply)
            self._count_memory()
        elif not self._has_stopped:
            self._output.send(reply)
            if self._output.is_full:
                self._count_memory()

    def _send_large(self, answer: proxy_protocol.Answer) -> Steps[None]:
        """
        Encode a large *answer* step by step, and only then begin to send it.

        Nothing can overtake an answer that is being sent. If the encoding delayed pings for
        seconds, the proxy would consider this server dead.
        """
        chunks = list[bytes]()
        try:
            for chunk in answer.encode_chunks():
                chunks.append(chunk)
                yield
        except Exception as error:  # noqa: BLE001 - a bug must fail only this call
            self._answer(answer.number, self._refusal_for(error))
            return
        finally:
            self._large_reply_bytes = 0
        self._unsent += (b"$%d\r\n" % sum(map(len, chunks)), *chunks, b"\r\n")
        self._output.send(self._unsent_chunks())
        self._count_memory()

    def _unsent_chunks(self) -> resp.Chunks:
        while self._unsent:
            yield self._unsent[0]
            self._unsent.popleft()

    # -- requests ----------------------------------------------------------------------------------

    def _submit(self, call: proxy_protocol.Submit, *, will_flush: bool) -> None:
        node = self._node
        # ``rest`` has the arguments of a large request, in chunks that are still encoded.
        size = sum(map(len, call.command)) + sum(map(len, call.rest))
        request = _ForwardedRequest(
            call, self._input.client_state, size, self._port.clock.seconds()
        )
        if not node.machine.is_built_in:
            raise InvalidCommandError(f"REFUSED {proxy_protocol.UNSERVED_MACHINE}")
        in_flight_max = proxy_protocol.SUBMITS_IN_FLIGHT_MAX + self._script_blocked_count
        if node.replica.founding is None:  # This server lacks even the first log entry.
            self._answer(call.number, busy_refusal("this server has no state yet"))
        elif len(self._submitted) >= in_flight_max:
            self._answer(
                call.number, busy_refusal("too many requests of this proxy are already waiting")
            )
        elif call.rest or is_large_request(arguments=len(call.command), characters=size):
            steps = in_thread(partial(self._check, request))
            self._submitted[request] = node.time_slicer.begin(
                steps, partial(self._resume_after_check, request)
            )
        else:
            self._check(request)
            self._perform(request, will_flush=will_flush)

    def _check(self, request: _ForwardedRequest) -> None:
        """
        Decode *request* and check it, or raise InvalidCommandError.

        For a large request, this runs in a thread.
        """
        call = request.call
        rights = request.caller.login.rights
        try:
            if call.rest:
                chunks = (_COMMAND_DECODER.decode(chunk) for chunk in call.rest)
                call.command = (*call.command, *chain.from_iterable(chunks))
                call.rest = ()
            is_script = call.command[0] == SCRIPT and len(call.command) > 1
            script_request = decode_script_request(call.command) if is_script else None
        except _DECODE_ERRORS as error:
            raise InvalidCommandError(f"{INVALID_MESSAGE}: {error}") from error
        if script_request is not None:
            request.script_request = validate_script_request(
                script_request, self._port.command_config, rights
            )
        else:
            machine = self._node.replica.machine
            call.command = measure_if_large(self._validate_command(call.command, rights), machine)

    def _resume_after_check(
        self, request: _ForwardedRequest, check_result: Callable[[], None]
    ) -> None:
        """Perform or refuse a large *request*, now that its thread has checked it."""
        try:
            check_result()
        except Exception as error:  # noqa: BLE001 - a bug must fail only this call
            self._finish(request, self._refusal_for(error))
        else:
            self._perform(request, will_flush=False)

    def _perform(self, request: _ForwardedRequest, *, will_flush: bool) -> None:
        port = self._port
        script_request = request.script_request
        if script_request is None:
            self._propose(request, request.call.command, will_flush=will_flush)
            return
        script_request.is_audited = port.audit_log.is_auditing
        attach_subscriber_counts(self._back_end.cluster_subscribers, script_request)
        if request.size <= LARGE_CHARACTERS:
            self._propose(request, encode_script_request(script_request), will_flush=will_flush)
        else:
            self._submitted[request] = self._node.time_slicer.begin(
                in_thread(partial(encode_large_script_request, script_request)),
                lambda get_command: self._propose(request, get_command(), will_flush=False),
            )

    def _propose(self, request: _ForwardedRequest, command: Command, *, will_flush: bool) -> None:
        port = self._port
        caller = request.caller
        call = request.call
        call.command = command
        requests = self._node.requests
        if command[0] == PRESENT:  # The read that a proxy sends for WATCH.
            requests.write_history.watch(port.command_config.machine.keys(command))
        elif command[0] in MAY_HOLD_ADMIN_COMMANDS and not ADMIN_COMMANDS.isdisjoint(
            possible_command_names(command)
        ):
            port.audit_log.log_admin_commands_in(caller, commands_of(command))
        if port.on_served is not None or port.audit_log.is_auditing:
            request.record_outcome = port.track_request(caller, command)
        request_id = RequestID(_session_id(caller.login.user, call.client), call.sequence)
        request.request_id = request_id
        answer = partial(self._finish, request)
        self._submitted[request] = partial(requests.remove_callback, request_id, answer)
        # Leave out the argument is_divisible. With it, this server could refuse a costly pipeline,
        # so that its commands are sent again in smaller parts. But the pipeline may be a retry of
        # one that was already applied, so only the proxy knows whether that would be safe.
        # ``since`` is the first log index that could hold an earlier attempt.
        requests.submit(
            request_id,
            command,
            answer,
            since=call.since,
            will_flush=will_flush,
            # A slow script would keep its place in the throttle for long.
            client_kind=None if request.script_request else ClientKind.PROXY,
        )

    def _finish(self, request: _ForwardedRequest, outcome: Outcome) -> None:
        self._submitted.pop(request, None)
        try:
            self._report_outcome(request, outcome)
        except Exception as error:  # noqa: BLE001 - a bug must fail only this call
            report_unexpected_error(error)
            self._answer(request.call.number, _INTERNAL_ERROR)

    def _report_outcome(self, request: _ForwardedRequest, outcome: Outcome) -> None:
        port = self._port
        call = request.call
        command = request.call.command
        if request.record_outcome is not None:
            request.record_outcome(outcome)
        seconds = port.clock.seconds() - request.received_at
        if isinstance(outcome, Chosen):
            # Leave PRESENT out of the statistics: it is an internal command that is sent for WATCH.
            if request.script_request is None and command[0] != PRESENT:
                port.statistics.add_request(request.caller, command, outcome, seconds)
            if request.script_request is not None:
                self._record_script(request.script_request, outcome, seconds)
            elif self._node.machine.is_read(command):
                self._answer_read(call, outcome)
                return
            elif counting := self._back_end.count_receivers(command, outcome):
                port.channels.queue.add(self._answer_after_counting(counting, call))
                return
        self._answer_write(call.number, outcome)

    def _answer_write(self, call_id: int, outcome: Outcome) -> None:
        """Send *outcome*, but not before the audit log has this connection's earlier writes."""
        audit_log = self._port.audit_log
        client_state = self._input.client_state
        if client_state.connection_id in audit_log.backlog:
            audit_log.write_in_order(client_state, self._answer_later(call_id, outcome))
        else:
            self._answer(call_id, outcome)

    def _answer_later(self, call_id: int, outcome: Outcome) -> Steps[None]:
        self._answer(call_id, outcome)
        yield

    def _answer_read(self, call: proxy_protocol.Submit, read: Chosen) -> None:
        """
        Send the result of a *read*.

        If that would take too much memory, have the proxy ask again.
        """
        length = resp.estimated_length(read.result)
        output = self._output
        if call.is_divisible and call.command[0] == READ_PIPELINE and length > LARGE_CHARACTERS:
            read = Chosen(link=0, result=proxy_protocol.SPLIT_PIPELINE)
        elif length > resp.CHUNK_CHARACTERS and (
            self._large_reply_bytes or output.is_full or output.is_writing
        ):
            read = Chosen(link=0, result=Failure(f"{proxy_protocol.REPLY_DEFERRED_PREFIX}{length}"))
        elif length > max(LARGE_CHARACTERS, resp.CHUNK_CHARACTERS) and not self._has_stopped:
            steps = self._send_large(proxy_protocol.Answer.from_outcome(call.number, read))
            self._large_reply_bytes = length
            self._cancel_encoding = self._node.time_slicer.begin(steps, lambda _: None)
            self._count_memory()
            return
        self._answer(call.number, read)

    def _validate_command(self, command: Command, rights: Rights) -> Command:
        config = self._port.command_config
        # Any user may send a no-op, or distribute a script's source to all servers.
        source = broadcast_payload(SCRIPT_SOURCE_TOPIC, command)
        if command == NOOP_REQUEST or (source and len(bytes_of(source)) <= config.value_bytes_max):
            return command
        return validate_request(command, config, rights)

    def _answer_after_counting(
        self, counting: Generator[bytes, None, Chosen], call: proxy_protocol.Submit
    ) -> Steps[None]:
        """Run the generator *counting*, which counts PUBLISH's receivers; then answer *call*."""
        try:
            while True:
                next(counting)
                yield
        except StopIteration as end:
            self._answer_write(call.number, end.value)

    def _record_script(
        self, script_request: ScriptRequest, outcome: Chosen, seconds: float
    ) -> None:
        """Record a finished script in the script cache, the audit log and the statistics."""
        if isinstance(outcome.result, tuple):
            result = ScriptResult.parse(outcome.result)
            self._back_end.scripts.cache.add_compiled(script_request, result.replies)
            self._port.audit_log.record_script_writes(
                self._input.client_state, result.audited_writes or (), outcome
            )
            actions: list[Propose | RunScript] = []
            for step in script_request.steps:
                if isinstance(step, Apply):  # An ordinary command in a transaction with scripts.
                    actions.append(Propose(request_id=None, command=step.command, encoding=None))
                else:
                    actions.append(RunScript(step, source=None))
            replies = result.replies or ()
            self._port.statistics.add_scripts(self._input.client_state, actions, replies, seconds)

    # -- local replies -----------------------------------------------------------------------------

    def _status(self) -> proxy_protocol.Status:
        server = self._node
        login = self._input.client_state.login
        is_served = server.machine.is_built_in and not why_version_unserved(server.replica)
        is_blocked = server.requests.is_blocked_by_script
        blocked = [
            request
            for request in self._submitted
            if request.request_id and is_blocked(request.request_id)
        ]
        self._script_blocked_count = len(blocked)
        return proxy_protocol.Status(
            members=server.members(probes_peers=False),
            why_not=server.why_not_ready() if is_served else proxy_protocol.UNSERVED_MACHINE,
            is_master=server.replica.lease is not None,
            has_master=server.role().master_has_lease,
            machine=server.machine.kind,
            value_bytes_max=server.value_bytes_max,
            rights=login.rights,
            is_open=login.auth_method == NO_AUTH_REQUIRED,
            version=server.replica.machine.version,
            held=tuple(request.call.number for request in blocked),
            save_ms=round(1000 * server.requests.throttle.save_seconds),
        )

    def _introspection_reply(self, message: proxy_protocol.Question) -> resp.Reply:
        port = self._port
        caller = self._input.client_state._replace(encoding=resp.Encoding(message.resp))
        match interpret(message.request, client_state=caller, config=port.command_config):
            case LocalCommand("INFO") as query:
                # Always report the role "master". Clients that saw "replica" would look elsewhere
                # for a master, although the proxy accepts writes whichever server it uses.
                last_log_index = self._node.instance - 1
                return self._back_end.info_reply(query, caller, Role(link=last_log_index))
            case LocalCommand(name) as query if name.startswith(proxy_protocol.FORWARDED_COMMANDS):
                reply = local_reply(query, port, caller)
                return reply if isinstance(reply, bytes) else b"".join(reply)
            case bytes() as error:
                return error
            case _:
                raise InvalidCommandError("ERR a proxy cannot ask this")

    def _send_sources(self, call_id: int, digests: list[str]) -> None:
        """Answer the proxy's call *call_id* with the sources of the scripts that have *digests*."""

        def answer(outcome: Outcome | None = None) -> None:
            if outcome is None or isinstance(outcome, Chosen):
                outcome = Chosen(link=0, result=self._sources(digests))
            self._answer(call_id, outcome)

        if None in map(self._back_end.scripts.cache.get, digests):
            # This server may lag behind the SCRIPT LOAD of a script that it lacks, so catch up.
            self._node.requests.after_barrier(answer)
        else:
            answer()

    def _sources(self, digests: list[str]) -> Result:
        # A script may contain a secret. So give sources only to a user who may read all keys, and
        # who could therefore find them in the history of the replicated log anyway.
        if self._input.client_state.login.rights.refusal_of_rights(READ_ALL_KEYS):
            return ()
        sources = map(self._back_end.scripts.cache.get, dict.fromkeys(digests))
        return tuple(value_from_bytes(source) for source in sources if source is not None)

    def _set_client_name(self, message: proxy_protocol.Named) -> None:
        self._named_clients.pop(message.client, None)
        if message.name:
            self._named_clients[message.client] = self._input.client_state._replace(
                name=message.name, peer_address=message.address, local_address=message.proxy
            )


@lru_cache(maxsize=4096)
def _session_id(user: str, client: str) -> str:
    """
    Return the id under which a proxy's client appears in the replicated log.

    It is a hash of the user name and of *client*, the id that the proxy has sent. Two users must
    never share an id, or one could get the other's results by repeating a request.
    """
    return PROXY_CLIENT_PREFIX + blake2b(f"{user} {client}".encode(), digest_size=12).hexdigest()
