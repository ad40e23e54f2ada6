"""
The I/O worker: a fast path that borrows a busy client's socket from its ClientConnection.

A connection that sends many single commands or EVALSHAs in a row, without pipelining, is handed to
the worker. The worker reads all its sockets in one loop, and submits their commands as a batch. It
gives a socket back to the ClientConnection as soon as the client sends anything else, or if a batch
of scripts was refused as a whole. The worker is not a thread. It only saves time: without it,
clients get the same replies.

The *back end* is the server or proxy that takes requests to the cluster. A *job* is a batch of
scripts that is submitted as one request.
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
from multipaxos.front_end.commands.actions import ConnectionState, Evaluate
from multipaxos.front_end.commands.interpreter import plain_command
from multipaxos.front_end.commands.script_commands import plain_call
from multipaxos.front_end.commands.slow_log import SLOW_SECONDS, words_of
from multipaxos.front_end.containment import contain
from multipaxos.front_end.logins import Login
from multipaxos.front_end.port.connection import GIVEN_UP_SECONDS, ClientConnection
from multipaxos.front_end.port.context import PortContext
from multipaxos.front_end.port.evaluation import error_of, job_of
from multipaxos.front_end.port.proposals import SCRIPTS
from multipaxos.front_end.port.recorder import ADMIN_COMMANDS
from multipaxos.front_end.requests.coalescing import Coalescer, results_of
from multipaxos.front_end.requests.errors import not_done
from multipaxos.front_end.requests.script_jobs import ScriptJob
from multipaxos.front_end.rights import Rights
from multipaxos.front_end.statistics import name_in
from multipaxos.machines.commands.publishing import PUBLISHING
from multipaxos.machines.keyed import COMMANDS, HEAVY
from multipaxos.machines.pipelines import knows_effects
from multipaxos.machines.state_machine import Command, Failure, Result

SOCKETS_TOGETHER = 128
"""
The maximum number of sockets that are read in one turn of the event loop. The limit keeps timers
and the messages from other servers from being delayed.
"""
READ_BYTES = 16 * 1024
"""The most bytes read from a socket at a time. The worker does not serve a longer request."""
LEFT_TO_CONNECTION = (
    frozenset(name for name in HEAVY if COMMANDS[name].reads) | ADMIN_COMMANDS | {*PUBLISHING}
)
"""
The commands that the worker does not serve:

- Reads that may have long replies.
- Administrative commands, because they must be logged.
- Commands that publish a message.
"""

_SPLITS = {b"%d\r" % count: 2 * count for count in range(1, 10)}
"""
Maps the start of a RESP request to the number of lines that precede its last argument.

The start is the two bytes after the leading ``*``: the number of arguments, and a carriage return.
"""
_pack: Any = hiredis.pack_command


@dataclass(slots=True, eq=False)
class _Client:
    """A connection that the worker serves."""

    connection: ClientConnection
    socket: socket.socket
    encoding: resp.Encoding
    login: Login
    database: int
    is_leaving: bool = False
    """Whether to give the socket back to ``connection`` once the client has its reply."""
    job: ScriptJob | None = None
    """The job that contains the client's script; None unless the client waits for a script."""
    request: bytes = b""
    """The raw bytes of the client's EVALSHA, kept in case ``connection`` has to resubmit it."""
    unread: bytes = b""
    """
    The bytes that the client has sent while it waited for a reply. The worker does not serve them,
    but passes them to ``connection`` when it gives the socket back.
    """

    @property
    def caller(self) -> ConnectionState:
        """The state of the client's connection, such as its login and its database."""
        return self.connection.intake.caller


class IoWorker:
    """
    Serves the connections that were handed to it. To Twisted, the worker looks like one socket.

    Invariant: the worker has at most one unanswered command per client, and gives a socket back
    only when that client has no unanswered command. So replies keep the order of their requests,
    whether the worker or the ClientConnection writes them.
    """

    def __init__(self, port: PortContext) -> None:
        """Begin without connections."""
        self._port, self._back_end, self._on_served = port, port.back_end, port.on_served
        self._reactor, self._statistics = cast("Any", port.clock), port.statistics
        self.coalescer = Coalescer[_Client](
            port.back_end.requests, port.rules.machine, port.clock, self._answer
        )
        self._poll = select.epoll()
        self._clients: dict[ClientConnection, _Client] = {}
        self._polled: dict[int, _Client] = {}
        """The clients whose sockets are registered with epoll, by file descriptor."""
        self.waiting: dict[_Client, float] = {}
        """The clients that wait for a reply, and since when."""
        self._reactor.addReader(self)

    # -- what the client port asks -----------------------------------------------------------------

    def take_over(self, connection: ClientConnection) -> bool:
        """Serve *connection*, which has no request under way; False if epoll cannot watch it."""
        caller = connection.intake.caller
        client = _Client(
            connection, connection.tcp.getHandle(), caller.encoding, caller.login, caller.database
        )
        try:
            self._poll.register(client.socket, select.EPOLLIN)
        except OSError:
            return False
        self._clients[connection] = self._polled[client.socket.fileno()] = client
        return True

    def recall(self, connection: ClientConnection) -> None:
        """Give *connection* its socket back: now, or after the reply that its client waits for."""
        client = self._clients[connection]
        client.is_leaving = True
        if client not in self.waiting:
            self._give_back(client)

    def drop(self, connection: ClientConnection) -> None:
        """Forget a *connection* that is being closed, and withdraw its command if possible."""
        client = self._clients.pop(connection)
        self._stop_reading(client)
        if self.waiting.pop(client, None) is not None:
            command = self._withdraw(client)
            if self._on_served is not None:
                self._on_served([command], Unknown, 0.0)
            self._answer({client: command}, Unknown(reason="the connection closed"))

    def fail_all(self, reason: str) -> None:
        """Send all waiting clients an error, because a majority of the servers is unreachable."""
        for client in tuple(self.waiting):
            if client not in self.waiting:
                # This client's script was in one batch with that of an earlier client. The batch
                # has been cancelled, and this client's socket has already been given back.
                continue
            command = self._withdraw(client)
            kind = Refused if self._port.rules.machine.is_read(command) else Unknown
            self._answer({client: command}, kind(reason=reason))

    def close(self) -> None:
        """Stop serving, and close the epoll object."""
        self._reactor.removeReader(self)
        self._poll.close()

    # -- what Twisted asks -------------------------------------------------------------------------

    def fileno(self) -> int:
        """Return a descriptor that is readable when a client has sent something."""
        return self._poll.fileno()

    # ruff: disable[N802]
    def doRead(self) -> None:
        """Read one command from each client that has sent one, and submit them."""
        commands: dict[_Client, Command] = {}
        calls: dict[_Client, Evaluate] = {}
        polled, waiting, rules = self._polled, self.waiting, self._port.rules
        for descriptor, _ in self._poll.poll(0, SOCKETS_TOGETHER):
            client = polled.get(descriptor)
            if client is None:
                continue
            if client in waiting:
                self._interrupted(client)
                continue
            try:
                received = client.socket.recv(READ_BYTES)
            except OSError:
                received = b""
            request, rights = _read_alone(received), client.login.rights
            try:
                command = request and plain_command(request, rules, rights, client.database)
                if command and command[0] not in LEFT_TO_CONNECTION:
                    commands[client] = command
                    continue
                if request and (call := plain_call(request, rights, client.database)):
                    calls[client], client.request = call, received
                    continue
            except Exception as error:  # noqa: BLE001 - it is contained
                contain(error)
            self._give_back(client, unread=received)
        if commands:
            self._submit(commands)
        if calls:
            self._run(calls)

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
        self.waiting.update(dict.fromkeys(commands, now))
        if reason := self._back_end.why_unavailable(now):
            self._answer(commands, Refused(reason=reason))
        else:
            self.coalescer.add(commands)
            self.coalescer.flush()

    def _run(self, calls: dict[_Client, Evaluate]) -> None:
        """
        Submit the EVALSHA requests in *calls*.

        The scripts of clients that have the same rights and RESP version are submitted as one job.
        """
        back_end, now = self._back_end, self._reactor.seconds()
        is_usual = knows_effects(back_end.machine) and not (
            back_end.why_unavailable(now) or self._port.recorder.is_auditing
        )
        groups: dict[tuple[Rights, int], list[_Client]] = {}
        for client in calls:
            if is_usual:
                groups.setdefault((client.login.rights, client.encoding.version), []).append(client)
            else:
                self._give_back(client, unread=client.request)
        for clients in groups.values():
            job = job_of([calls[client] for client in clients], clients[0].caller)
            job.task.is_coalesced = True
            for client in clients:
                client.job = job
            self.waiting.update(dict.fromkeys(clients, now))
            back_end.scripts.run(job, partial(self._ran, job, clients))

    def _ran(self, job: ScriptJob, clients: list[_Client], outcome: Outcome) -> None:
        """
        Reply to the *clients* whose scripts were batched in *job*, which has ended with *outcome*.

        If the job has certainly had no effect, send no replies. Give the sockets back instead, so
        that each ClientConnection submits its client's script again.
        """
        replies = job.replies or [error_of(outcome) or b""] * len(clients)
        found = {one: reply for one, reply in zip(clients, replies, strict=True) if one.job is job}
        for client in found:
            client.job = None
        if job.replies or job.may_have_run(outcome):
            self._reply(dict.fromkeys(found, SCRIPTS), found.values(), type(outcome))
            return
        for client in found:
            del self.waiting[client]
            self._give_back(client, unread=client.request)

    def _withdraw(self, client: _Client) -> Command:
        """Stop waiting for the command of *client*, and return that command."""
        if (job := client.job) is not None:
            client.job = None
            self._leave_job(job)
            return SCRIPTS
        command = self.coalescer.leave(client)
        assert command is not None, "a client that waits has a command"
        return command

    def _leave_job(self, job: ScriptJob) -> None:
        """
        Try to cancel *job*, a batch of scripts, because one of its clients no longer waits for it.

        That is possible only if the job has reached no server yet. If it is cancelled, give back
        the sockets of its other clients, so that each ClientConnection resubmits its own script.
        """
        others = [client for client in self.waiting if client.job is job]
        if self._back_end.scripts.leave(job, has_other_clients=bool(others)):
            for client in others:
                client.job = None
                del self.waiting[client]
                self._give_back(client, unread=client.request)

    def _answer(self, commands: dict[_Client, Command], outcome: Outcome) -> None:
        if self._port.recorder.is_auditing:
            callers = (client.caller for client in commands)
            self._port.recorder.ended_together(
                zip(callers, commands.values(), strict=True), outcome
            )
        if isinstance(outcome, Chosen):
            self._reply(commands, results_of(outcome, len(commands)), Chosen)
        else:
            self._reply(commands, repeat(not_done(outcome)), type(outcome))

    def _reply(
        self,
        commands: dict[_Client, Command],
        results: Iterable[Result | resp.Reply],
        kind: type[Outcome],
    ) -> None:
        """
        Reply to each client in *commands* that is still waiting.

        *results* has one item per client: either a result to encode, or an already encoded reply.
        """
        served, began = [], 0.0
        for (client, command), result in zip(commands.items(), results):  # noqa: B905
            if client not in self.waiting:
                continue
            since = self.waiting.pop(client)
            began = began or since
            served.append(command)
            if result is True:
                self._send(client, resp.OK)
            elif type(result) is int:
                self._send(client, resp.integer(result))
            elif isinstance(result, bytes):
                if result.startswith(b"-"):
                    self._statistics.add_error_reply(client.caller, name_in(command), result)
                self._send(client, result)
            else:
                self._send_result(client, command, result)
        if served:
            seconds = self._reactor.seconds() - began
            self._statistics.add_calls(served, seconds)
            if seconds > SLOW_SECONDS:
                self._note_slow(*next(iter(commands.items())), seconds)
            if self._on_served is not None:
                self._on_served(served, kind, seconds)

    def _send_result(self, client: _Client, command: Command, result: Result) -> None:
        try:
            if type(result) is Failure:
                self._statistics.add_error(client.caller, name_in(command), result.text)
            encoding = self._port.rules.encoding_of(command, client.encoding)
            if resp.is_short(result):
                self._send(client, encoding.result(result))
            else:
                # Leave a long reply to the connection, which sends it as fast as the client reads.
                self._give_back(client, long_result=result, pieces=encoding.pieces(result))
        except Exception as error:  # noqa: BLE001 - the connection contains it
            if client.connection in self._clients:
                self._give_back(client)
            client.connection.fail(error)

    def _note_slow(self, client: _Client, command: Command, seconds: float) -> None:
        """Put the first command of a slow batch into the slow log."""
        words = _read_alone(client.request) if command is SCRIPTS else words_of(command)
        self._statistics.slow_log.add(client.caller, words or [], seconds)

    def _send(self, client: _Client, reply: bytes) -> None:
        try:
            sent = client.socket.send(reply)
        except OSError:
            sent = 0  # The ClientConnection will retry the write, and handle the error.
        if client.is_leaving or sent < len(reply):
            self._give_back(client, unsent=reply[sent:])

    # -- giving connections back -------------------------------------------------------------------

    def _interrupted(self, client: _Client) -> None:
        """Handle a client that has sent more, or has left, before it had its reply."""
        client.is_leaving, received = True, b""
        with suppress(OSError):
            received = client.socket.recv(READ_BYTES)
        client.unread += received
        # Stop reading only at the end of the input, or when too much is buffered. Until then the
        # worker must read on, because that is the only way to notice a disconnect.
        if not received or len(client.unread) > READ_BYTES:
            self._stop_reading(client)
        has_waited = self._reactor.seconds() - self.waiting[client] >= GIVEN_UP_SECONDS
        if not received and (has_waited or client.connection.session.is_without_server):
            client.connection.abort()

    def _stop_reading(self, client: _Client) -> None:
        if self._polled.pop(client.socket.fileno(), None):
            self._poll.unregister(client.socket)

    def _give_back(
        self,
        client: _Client,
        *,
        unread: bytes = b"",
        unsent: bytes = b"",
        long_result: Result = None,
        pieces: resp.Pieces | None = None,
    ) -> None:
        self._stop_reading(client)
        del self._clients[client.connection]
        client.connection.take_back(
            unread=unread + client.unread, unsent=unsent, long_result=long_result, pieces=pieces
        )


def _read_alone(received: bytes) -> list[bytes] | None:
    """
    Return the arguments if *received* is exactly one complete request, otherwise None.

    The request is split at line endings, except within its last argument, which may be long or
    binary. As a check, the arguments are then encoded again and compared with *received*. That
    check fails if any other argument contains a line ending, so such a request is left to the
    ClientConnection's full parser.
    """
    arguments = received[:-2].split(b"\r\n", _SPLITS.get(received[1:3], -1))[2::2]
    return arguments if arguments and _pack(tuple(arguments)) == received else None
