"""The server's side of its I/O workers: hands off connections, and submits their commands."""

import select
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from itertools import compress

from multipaxos.chain.links import Chosen, Outcome, Refused, Unknown
from multipaxos.machines.state_machine import Command, Result
from multipaxos.runtime.node.coalescing import results_of
from multipaxos.runtime.options import ServerOptions
from multipaxos.runtime.redis.commands import resp
from multipaxos.runtime.redis.commands.actions import NO_MAJORITY
from multipaxos.runtime.redis.io_workers.remote import RemoteIoWorker
from multipaxos.runtime.redis.io_workers.worker import IoWorker
from multipaxos.runtime.redis.port.connection import GIVEN_UP_SECONDS, ClientConnection
from multipaxos.runtime.redis.port.context import PortContext
from multipaxos.runtime.redis.port.replies import not_done


def why_no_io_workers(options: ServerOptions) -> str | None:
    """Return why a server with these *options* cannot have I/O workers; None if it can."""
    if not hasattr(select, "epoll"):
        return "needs Linux"
    if options.config.tls is not None:
        return "cannot serve clients with TLS"
    if not options.owns_process:
        return "cannot serve an embedded server"
    return None


class LocalIoWorker(IoWorker):
    """An I/O worker in the server's own process, which Twisted reads like one socket."""

    # ruff: disable[N802]
    def doRead(self) -> None:
        """Serve the clients."""
        self.serve()

    def logPrefix(self) -> str:
        """Return its name in Twisted's log."""
        return "worker"

    def connectionLost(self, _: object) -> None:
        """Do nothing: the reactor stops, and the server closes all connections."""

    # ruff: enable[N802]


@dataclass(slots=True)
class _HandOff:
    """
    A *connection* that a *worker* serves, with the *encoding* of its replies.

    A *long_result* waits until the connection is back, which sends it as the client reads.
    """

    connection: ClientConnection
    encoding: resp.Encoding
    worker: IoWorker | RemoteIoWorker
    long_result: Result = None


class HandOffs:
    """
    Hands connections to workers, and takes their commands to the protocol.

    State: the workers in other processes, and the local one, which serves while none of them does;
    the hand-offs by connection number; and *waiting*, the time at which each client began to wait.
    """

    def __init__(
        self,
        port: PortContext,
        *,
        on_served: Callable[[Collection[Command], type[Outcome], float], None],
    ) -> None:
        """Start the workers, or raise OSError. *on_served* gets each batch and its duration."""
        self._server = server = port.service
        self._port = port
        self._on_served = on_served
        self._is_read = port.rules.machine.is_read
        self._coalescer = server.requests.add_source(self._answer)
        self._hand_offs: dict[int, _HandOff] = {}
        self.waiting: dict[int, float] = {}
        self._local = LocalIoWorker(self, port.rules)
        server.reactor.addReader(self._local)
        self._remote = [
            RemoteIoWorker(self, server.options, server.reactor, on_end=self._worker_ended)
            for _ in range(server.options.io_workers)
        ]

    @property
    def _workers(self) -> Sequence[IoWorker | RemoteIoWorker]:
        return self._remote or [self._local]

    # -- what the client port asks -----------------------------------------------------------------

    def take_over(self, connection: ClientConnection) -> bool:
        """Let a worker serve *connection*, which has nothing under way; tell whether one does."""
        session = connection.intake.session
        worker = self._workers[session.number % len(self._workers)]
        if not worker.adopt(session.number, connection.tcp.getHandle()):
            return False
        self._hand_offs[session.number] = _HandOff(connection, session.encoding, worker)
        return True

    def recall(self, number: int) -> None:
        """Ask for a connection back."""
        self._hand_offs[number].worker.recall(number)

    def drop(self, number: int) -> None:
        """Forget a connection that is being closed, and withdraw its command if possible."""
        self._hand_offs.pop(number).worker.drop(number)
        if number in self.waiting:
            command = self._withdraw(number)
            self._answer({number: command}, Unknown(reason="the connection closed"))

    def majority_lost(self) -> None:
        """Answer all who wait, as their connections would."""
        for number in tuple(self.waiting):
            command = self._withdraw(number)
            kind = Refused if self._is_read(command) else Unknown
            self._answer({number: command}, kind(reason=NO_MAJORITY))

    def close(self) -> None:
        """End the workers."""
        self._server.reactor.removeReader(self._local)
        self._local.close()
        for worker in self._remote:
            worker.close()

    # -- what workers tell -------------------------------------------------------------------------

    def ask(self, commands: dict[int, Command]) -> None:
        """Answer the reads that need not wait, and hand the rest to the protocol."""
        server = self._server
        if not commands.keys() <= self._hand_offs.keys():
            # Some were dropped while a remote worker read them.
            commands = {number: commands[number] for number in commands.keys() & self._hand_offs}
        self._port.requests += len(commands)
        self.waiting.update(dict.fromkeys(commands, server.clock.seconds()))
        if self._port.has_lost_majority and server.lacks_majority:
            self._answer(commands, Refused(reason=NO_MAJORITY))
            return
        reads = dict(compress(commands.items(), map(self._is_read, commands.values())))
        if reads and (found := server.requests.read_at_once(reads)):
            self._succeed({number: commands.pop(number) for number in found}, [*found.values()])
        if commands:
            self._coalescer.waits.update(commands)
            server.requests.hand_over()

    def hung_up(self, number: int) -> None:
        """Close the connection of a client that has given up waiting."""
        now = self._server.clock.seconds()
        if now - self.waiting.get(number, now) >= GIVEN_UP_SECONDS:
            self._hand_offs[number].connection.abort()

    def take_back(self, number: int, unread: bytes, unsent: bytes) -> None:
        """End a hand-off."""
        hand_off = self._hand_offs.pop(number, None)
        if hand_off is not None:
            hand_off.connection.take_back(
                unread=unread, unsent=unsent, long_result=hand_off.long_result
            )

    def _withdraw(self, number: int) -> Command:
        command = self._coalescer.leave(number, self._server.withdraw)
        assert command is not None, "a client that waits has a command"
        return command

    def _worker_ended(self, worker: RemoteIoWorker) -> None:
        # Nobody knows what it had read or sent, so its connections cannot go on.
        self._remote.remove(worker)
        self._server.tell(
            "an I/O worker process has ended unexpectedly. Its clients were disconnected, and the "
            "server goes on without it."
        )
        for hand_off in tuple(self._hand_offs.values()):
            if hand_off.worker is worker:
                hand_off.connection.abort()

    # -- replying ----------------------------------------------------------------------------------

    def _answer(self, commands: dict[int, Command], outcome: Outcome) -> None:
        if isinstance(outcome, Chosen):
            self._succeed(commands, results_of(outcome, len(commands)))
        else:
            self._reply(commands, [not_done(outcome)] * len(commands), type(outcome))

    def _succeed(self, commands: dict[int, Command], results: Sequence[Result]) -> None:
        replies = [
            resp.OK if result is True or hand_off is None else _reply_of(hand_off, result)
            for hand_off, result in zip(map(self._hand_offs.get, commands), results, strict=True)
        ]
        self._reply(commands, replies, Chosen)

    def _reply(
        self, commands: dict[int, Command], replies: list[resp.Reply], kind: type[Outcome]
    ) -> None:
        if not commands.keys() <= self.waiting.keys():
            are_waiting = [number in self.waiting for number in commands]
            commands = dict(compress(commands.items(), are_waiting))
            replies = list(compress(replies, are_waiting))
        if not commands:
            return
        numbers = list(commands)
        began = min(map(self.waiting.pop, numbers))
        for worker in self._workers:
            worker.reply(numbers, replies)
        self._on_served(commands.values(), kind, self._server.clock.seconds() - began)


def _reply_of(hand_off: _HandOff, result: Result) -> resp.Reply:
    """Return the reply that the worker sends; for a long *result* it is empty, and its last."""
    if len(result) <= resp.PIECE_CHARACTERS if isinstance(result, str) else resp.is_short(result):
        return hand_off.encoding.result(result)
    hand_off.long_result = result
    hand_off.worker.recall(hand_off.connection.intake.session.number)
    return b""
