"""
The I/O worker: a fast path that borrows a busy client's socket from its ClientConnection.

A connection that sends many single commands or EVALSHAs in a row, without pipelining, is handed to
the worker. The worker reads all its sockets in one loop, and submits their commands as a batch. It
gives a socket back to the ClientConnection as soon as the client sends anything else, or if a batch
of scripts was refused as a whole. The worker is not a thread. It only saves time: without it,
clients get the same replies.
"""

import select
import socket
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import repeat
from typing import Any, cast

import hiredis

from multipaxos.chain.links import Chosen, Outcome, Refused, Unknown
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import ConnectionState, RunScript
from multipaxos.front_end.commands.interpreter import fast_path_command
from multipaxos.front_end.commands.script_commands import fast_path_evalsha
from multipaxos.front_end.commands.slow_log import SLOW_SECONDS, slow_log_arguments
from multipaxos.front_end.logins import Login
from multipaxos.front_end.port.audit_log import ADMIN_COMMANDS
from multipaxos.front_end.port.connection import ClientConnection
from multipaxos.front_end.port.context import PortContext
from multipaxos.front_end.port.read_throttle import HALF_CLOSE_ABORT_SECONDS
from multipaxos.front_end.port.script_submission import build_pending_script, script_error_reply
from multipaxos.front_end.port.submitter import SCRIPT_METRICS_COMMAND
from multipaxos.front_end.requests.coalescing import CommandCoalescer, split_results
from multipaxos.front_end.requests.errors import failure_reply
from multipaxos.front_end.requests.pending_scripts import PendingScript
from multipaxos.front_end.rights import Rights
from multipaxos.front_end.statistics import statistics_name
from multipaxos.front_end.unexpected_errors import report_unexpected_error
from multipaxos.machines.commands.publishing import PUBLISH_COMMANDS
from multipaxos.machines.keyed_machine import COMMANDS, EXPENSIVE_COMMANDS
from multipaxos.machines.state_machine import Command, Failure, Result

SOCKETS_PER_POLL = 128
"""
The maximum number of sockets that are read in one event loop iteration. The limit keeps timers
and the messages from other servers from being delayed.
"""
READ_BYTES = 16 * 1024
"""The most bytes read from a socket at a time. The worker does not serve a longer request."""
SLOW_PATH_COMMANDS = (
    frozenset(name for name in EXPENSIVE_COMMANDS if COMMANDS[name].is_read)
    | ADMIN_COMMANDS
    | {*PUBLISH_COMMANDS}
)
"""
The commands that the worker does not serve:

- Reads that may have long replies.
- Administrative commands, because they must be logged.
- Commands that publish a message.
"""

_LINES_BEFORE_LAST_ARGUMENT = {b"%d\r" % count: 2 * count for count in range(1, 10)}
"""
Maps the start of a RESP request to the number of lines that precede its last argument.

The start is the two bytes after the leading ``*``: the number of arguments, and a carriage return.
"""
_encode_request: Any = hiredis.pack_command


@dataclass(slots=True, eq=False)
class _Client:
    """A connection that the worker serves."""

    connection: ClientConnection
    socket: socket.socket
    encoding: resp.Encoding
    login: Login
    database: int
    should_hand_back: bool = False
    """Whether to give the socket back to ``connection`` once the client has its reply."""
    pending_script: PendingScript | None = None
    """The batch that contains the client's script; None unless the client waits for a script."""
    request: bytes = b""
    """The raw bytes of the client's EVALSHA, kept in case ``connection`` has to resubmit it."""
    unread: bytes = b""
    """
    The bytes that the client has sent while it waited for a reply. The worker does not serve them,
    but passes them to ``connection`` when it gives the socket back.
    """

    @property
    def client_state(self) -> ConnectionState:
        """The state of the client's connection, such as its login and its database."""
        return self.connection.request_input.client_state


class IoWorker:
    """
    Serves the connections that were handed to it. To Twisted, the worker looks like one socket.

    Invariant: the worker has at most one unanswered command per client, and gives a socket back
    only when that client has no unanswered command. So replies keep the order of their requests,
    whether the worker or the ClientConnection writes them.
    """

    def __init__(self, port: PortContext) -> None:
        self._port = port
        self._back_end = port.back_end
        self._on_served = port.on_served
        """Records metrics, given the commands, the type of their outcome and their duration."""
        self._reactor = cast("Any", port.clock)
        self._statistics = port.statistics
        self.coalescer = CommandCoalescer[_Client](
            port.back_end.requests, port.command_config.machine, port.clock, self._on_outcome
        )
        self._poll = select.epoll()
        self._clients: dict[ClientConnection, _Client] = {}
        self._polled: dict[int, _Client] = {}
        """The clients whose sockets are registered with epoll, by file descriptor."""
        self.waiting_since: dict[_Client, float] = {}
        """The clients that wait for a reply, and since when."""
        self._reactor.addReader(self)

    # -- called by the client port -----------------------------------------------------------------

    def take_over(self, connection: ClientConnection) -> bool:
        """Serve *connection*, which has no request in flight; False if epoll cannot watch it."""
        client_state = connection.request_input.client_state
        client = _Client(
            connection,
            connection.tcp.getHandle(),
            client_state.encoding,
            client_state.login,
            client_state.database,
        )
        try:
            self._poll.register(client.socket, select.EPOLLIN)
        except OSError:
            return False
        self._clients[connection] = self._polled[client.socket.fileno()] = client
        return True

    def request_hand_back(self, connection: ClientConnection) -> None:
        """Give *connection* its socket back: now, or after the reply that its client waits for."""
        client = self._clients[connection]
        client.should_hand_back = True
        if client not in self.waiting_since:
            self._hand_back(client)

    def drop(self, connection: ClientConnection) -> None:
        """Forget a *connection* that is being closed, and withdraw its command if possible."""
        client = self._clients.pop(connection)
        self._stop_reading(client)
        if self.waiting_since.pop(client, None) is not None:
            command = self._withdraw(client)
            if self._on_served is not None:
                self._on_served([command], Unknown, 0.0)
            self._on_outcome({client: command}, Unknown(reason="the connection closed"))

    def fail_all(self, reason: str) -> None:
        """Send all waiting clients an error, because a majority of the servers is unreachable."""
        for client in tuple(self.waiting_since):
            if client not in self.waiting_since:
                # This client's script was in one batch with that of an earlier client. The batch
                # has been cancelled, and this client's socket has already been given back.
                continue
            command = self._withdraw(client)
            # A write may already have reached other servers, and may still be applied.
            is_read = self._port.command_config.machine.is_read(command)
            outcome_type = Refused if is_read else Unknown
            self._on_outcome({client: command}, outcome_type(reason=reason))

    def close(self) -> None:
        """Stop serving, and close the epoll object."""
        self._reactor.removeReader(self)
        self._poll.close()

    # -- called by Twisted -------------------------------------------------------------------------

    def fileno(self) -> int:
        """Return a descriptor that is readable when a client has sent something."""
        return self._poll.fileno()

    # ruff: disable[N802]
    def doRead(self) -> None:
        """Read one command from each client that has sent one, and submit them."""
        commands: dict[_Client, Command] = {}
        calls: dict[_Client, RunScript] = {}
        polled = self._polled
        waiting = self.waiting_since
        config = self._port.command_config
        for descriptor, _ in self._poll.poll(0, SOCKETS_PER_POLL):
            client = polled.get(descriptor)
            if client is None:
                continue
            if client in waiting:
                self._read_while_waiting(client)
                continue
            try:
                received = client.socket.recv(READ_BYTES)
            except OSError:
                received = b""
            request = _parse_single_request(received)
            rights = client.login.rights
            try:
                command = request and fast_path_command(request, config, rights, client.database)
                if command and command[0] not in SLOW_PATH_COMMANDS:
                    commands[client] = command
                    continue
                if request and (call := fast_path_evalsha(request, rights, client.database)):
                    calls[client] = call
                    client.request = received
                    continue
            except Exception as error:  # noqa: BLE001 - a bug must not stop the process
                report_unexpected_error(error)
            self._hand_back(client, unread=received)
        if commands:
            self._submit(commands)
        if calls:
            self._submit_scripts(calls)

    def logPrefix(self) -> str:
        """Return the worker's name in Twisted's log."""
        return "worker"

    def connectionLost(self, _: object) -> None:
        """Do nothing. Twisted calls this at shutdown, when the server closes all connections."""

    # ruff: enable[N802]

    # -- requests and replies ----------------------------------------------------------------------

    def _submit(self, commands: dict[_Client, Command]) -> None:
        """Submit *commands* in as few requests as possible."""
        now = self._reactor.seconds()
        self.waiting_since.update(dict.fromkeys(commands, now))
        if reason := self._back_end.why_unavailable(now):
            self._on_outcome(commands, Refused(reason=reason))
        else:
            self.coalescer.add(commands)
            self.coalescer.flush()

    def _submit_scripts(self, calls: dict[_Client, RunScript]) -> None:
        """
        Submit the EVALSHA requests in *calls*.

        The scripts of clients that have the same rights and RESP version form one batch.
        """
        back_end = self._back_end
        now = self._reactor.seconds()
        can_batch = not (back_end.why_unavailable(now) or self._port.audit_log.is_auditing)
        groups: dict[tuple[Rights, int], list[_Client]] = {}
        for client in calls:
            if can_batch:
                groups.setdefault((client.login.rights, client.encoding.version), []).append(client)
            else:
                self._hand_back(client, unread=client.request)
        for clients in groups.values():
            scripts = [calls[client] for client in clients]
            pending_script = build_pending_script(scripts, clients[0].client_state)
            pending_script.request.is_coalesced = True
            for client in clients:
                client.pending_script = pending_script
            self.waiting_since.update(dict.fromkeys(clients, now))
            on_outcome = partial(self._on_script_outcome, pending_script, clients)
            back_end.scripts.run(pending_script, on_outcome)

    def _on_script_outcome(
        self, pending_script: PendingScript, clients: list[_Client], outcome: Outcome
    ) -> None:
        """
        Reply to the *clients* whose scripts were batched in *pending_script*.

        If the batch has certainly had no effect, send no replies. Give the sockets back instead, so
        that each ClientConnection submits its client's script again.
        """
        replies = pending_script.replies
        if not replies:
            error = script_error_reply(outcome) or b""
            replies = [error] * len(clients)
        client_replies = {
            client: reply
            for client, reply in zip(clients, replies, strict=True)
            if client.pending_script is pending_script
        }
        for client in client_replies:
            client.pending_script = None
        if pending_script.replies or pending_script.may_have_run(outcome):
            commands = dict.fromkeys(client_replies, SCRIPT_METRICS_COMMAND)
            self._reply(commands, client_replies.values(), type(outcome))
            return
        for client in client_replies:
            del self.waiting_since[client]
            self._hand_back(client, unread=client.request)

    def _withdraw(self, client: _Client) -> Command:
        """Stop waiting for the command of *client*, and return that command."""
        pending_script = client.pending_script
        if pending_script is not None:
            client.pending_script = None
            self._cancel_script_batch(pending_script)
            return SCRIPT_METRICS_COMMAND
        command = self.coalescer.remove_caller(client)
        assert command is not None, "a client that waits has a command"
        return command

    def _cancel_script_batch(self, pending_script: PendingScript) -> None:
        """
        Try to cancel a batch of scripts, because one of its clients no longer waits for it.

        That is possible only if the batch has reached no server yet. If it is cancelled, give back
        the sockets of its other clients, so that each ClientConnection resubmits its own script.
        """
        others = [
            client for client in self.waiting_since if client.pending_script is pending_script
        ]
        if self._back_end.scripts.cancel(pending_script, has_other_clients=bool(others)):
            for client in others:
                client.pending_script = None
                del self.waiting_since[client]
                self._hand_back(client, unread=client.request)

    def _on_outcome(self, commands: dict[_Client, Command], outcome: Outcome) -> None:
        if self._port.audit_log.is_auditing:
            client_states = (client.client_state for client in commands)
            self._port.audit_log.record_batch(
                zip(client_states, commands.values(), strict=True), outcome
            )
        if isinstance(outcome, Chosen):
            self._reply(commands, split_results(outcome, len(commands)), Chosen)
        else:
            self._reply(commands, repeat(failure_reply(outcome)), type(outcome))

    def _reply(
        self,
        commands: dict[_Client, Command],
        results: Iterable[Result | resp.Reply],
        outcome_type: type[Outcome],
    ) -> None:
        """
        Reply to each client in *commands* that is still waiting.

        *results* has one item per client: either a result to encode, or an already encoded reply.
        """
        served = []
        started_at = 0.0
        for (client, command), result in zip(commands.items(), results):  # noqa: B905
            if client not in self.waiting_since:
                continue
            submitted_at = self.waiting_since.pop(client)
            started_at = started_at or submitted_at
            served.append(command)
            if result is True:
                self._send(client, resp.OK)
            elif type(result) is int:
                self._send(client, resp.integer(result))
            elif isinstance(result, bytes):
                if result.startswith(b"-"):
                    name = statistics_name(command)
                    self._statistics.add_error_reply(client.client_state, name, result)
                self._send(client, result)
            else:
                self._send_result(client, command, result)
        if served:
            seconds = self._reactor.seconds() - started_at
            self._statistics.add_calls(served, seconds)
            if seconds > SLOW_SECONDS:
                first_client, first_command = next(iter(commands.items()))
                self._add_to_slow_log(first_client, first_command, seconds)
            if self._on_served is not None:
                self._on_served(served, outcome_type, seconds)

    def _send_result(self, client: _Client, command: Command, result: Result) -> None:
        try:
            if type(result) is Failure:
                name = statistics_name(command)
                self._statistics.add_error(client.client_state, name, result.text)
            encoding = self._port.command_config.reply_encoding(command, client.encoding)
            if resp.fits_one_chunk(result):
                self._send(client, encoding.result(result))
            else:
                # Leave a long reply to the connection, which sends it as fast as the client reads.
                self._hand_back(client, long_result=result, chunks=encoding.chunks(result))
        except Exception as error:  # noqa: BLE001 - only this connection fails
            if client.connection in self._clients:
                self._hand_back(client)
            client.connection.fail(error)

    def _add_to_slow_log(self, client: _Client, command: Command, seconds: float) -> None:
        """Put the first command of a slow batch into the slow log."""
        if command is SCRIPT_METRICS_COMMAND:
            arguments = _parse_single_request(client.request)
        else:
            arguments = slow_log_arguments(command)
        self._statistics.slow_log.add(client.client_state, arguments or [], seconds)

    def _send(self, client: _Client, reply: bytes) -> None:
        try:
            sent = client.socket.send(reply)
        except OSError:
            sent = 0  # The ClientConnection will retry the write, and handle the error.
        if client.should_hand_back or sent < len(reply):
            self._hand_back(client, unsent=reply[sent:])

    # -- giving connections back -------------------------------------------------------------------

    def _read_while_waiting(self, client: _Client) -> None:
        """Handle a client that has sent more input, or disconnected, before it got its reply."""
        client.should_hand_back = True
        received = b""
        with suppress(OSError):
            received = client.socket.recv(READ_BYTES)
        client.unread += received
        # Stop reading only at the end of the input, or when too much is buffered. Until then the
        # worker must read on, because that is the only way to notice a disconnect.
        if not received or len(client.unread) > READ_BYTES:
            self._stop_reading(client)
        waited_seconds = self._reactor.seconds() - self.waiting_since[client]
        has_waited = waited_seconds >= HALF_CLOSE_ABORT_SECONDS
        # A client that has only half-closed still gets its reply, unless that takes too long, or
        # this is a proxy that reaches no server.
        if not received and (has_waited or client.connection.session.is_without_server):
            client.connection.abort()

    def _stop_reading(self, client: _Client) -> None:
        if self._polled.pop(client.socket.fileno(), None):
            self._poll.unregister(client.socket)

    def _hand_back(
        self,
        client: _Client,
        *,
        unread: bytes = b"",
        unsent: bytes = b"",
        long_result: Result = None,
        chunks: resp.Chunks | None = None,
    ) -> None:
        self._stop_reading(client)
        del self._clients[client.connection]
        client.connection.take_back(
            unread=unread + client.unread, unsent=unsent, long_result=long_result, chunks=chunks
        )


def _parse_single_request(received: bytes) -> list[bytes] | None:
    """
    Return the arguments if *received* is exactly one complete request, otherwise None.

    The request is split at line endings, except within its last argument, which may be long or
    binary. As a check, the arguments are then encoded again and compared with *received*. That
    check fails if any other argument contains a line ending, so such a request is left to the
    ClientConnection's full parser.
    """
    split_count = _LINES_BEFORE_LAST_ARGUMENT.get(received[1:3], -1)
    # After the array's header, the lines alternate between length and argument.
    arguments = received[:-2].split(b"\r\n", split_count)[2::2]
    if arguments and _encode_request(tuple(arguments)) == received:
        return arguments
    return None
