"""The server's side of its fronts: which connection is lent, and what becomes of its commands."""

import select
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import compress
from typing import TYPE_CHECKING

from multipaxos.chain.links import Chosen, Outcome, Refused, Unknown
from multipaxos.machines.state_machine import Command, Result
from multipaxos.runtime.options import ServerOptions
from multipaxos.runtime.redis.commands import resp
from multipaxos.runtime.redis.commands.actions import NO_MAJORITY
from multipaxos.runtime.redis.io_workers.remote import RemoteFront
from multipaxos.runtime.redis.io_workers.worker import Front
from multipaxos.runtime.redis.port.connection import GIVEN_UP_SECONDS, ClientConnection
from multipaxos.runtime.redis.port.replies import not_done, results_of

if TYPE_CHECKING:
    from multipaxos.runtime.server import Server


def why_no_fronts(options: ServerOptions) -> str | None:
    """Return what keeps a server with these *options* from having fronts; None if nothing does."""
    if not hasattr(select, "epoll"):
        return "needs Linux"
    if options.config.tls is not None:
        return "cannot serve clients with TLS"
    if not options.owns_process:
        return "cannot serve an embedded server"
    return None


class LocalFront(Front):
    """A front in the server's own process, which Twisted reads like one socket."""

    # ruff: disable[N802]
    def doRead(self) -> None:
        """Serve the clients."""
        self.serve()

    def logPrefix(self) -> str:
        """Return its name in Twisted's log."""
        return "front"

    def connectionLost(self, _: object) -> None:
        """Do nothing: the reactor stops, and the server closes all connections."""

    # ruff: enable[N802]


@dataclass(frozen=True, slots=True)
class _Loan:
    """A *connection* that a *front* serves, with the *encoding* of its replies."""

    connection: ClientConnection
    encoding: resp.Encoding
    front: Front | RemoteFront


class HandOffs:
    """
    Lends connections to fronts, and takes their commands to the protocol.

    State: the *remote* fronts that were started, and the local one, which serves while none of them
    does; the loans by connection number; and for each client that is *waiting*, since when.
    """

    def __init__(self, server: "Server") -> None:
        """Start the fronts of *server*; OSError if a process cannot be started."""
        self._server = server
        self._port = server.port
        self._is_read = server.port.rules.machine.is_read
        self._joint = server.requests.add_source(self._answer)
        self._loans: dict[int, _Loan] = {}
        self.waiting: dict[int, float] = {}
        self._local = LocalFront(self, server.port.rules)
        server.reactor.addReader(self._local)
        self._remote = [
            RemoteFront(self, server.options, server.reactor, on_end=self._front_ended)
            for _ in range(server.options.fronts)
        ]

    @property
    def _fronts(self) -> Sequence[Front | RemoteFront]:
        return self._remote or [self._local]

    # -- what the client port asks -----------------------------------------------------------------

    def lend(self, connection: ClientConnection) -> bool:
        """Let a front serve *connection*, which has nothing under way; tell whether one does."""
        session = connection.intake.session
        front = self._fronts[session.number % len(self._fronts)]
        if not front.borrow(session.number, connection.tcp.getHandle()):
            return False
        self._loans[session.number] = _Loan(connection, session.encoding, front)
        return True

    def recall(self, number: int) -> None:
        """Ask for a connection back."""
        self._loans[number].front.recall(number)

    def drop(self, number: int) -> None:
        """Forget a connection that is being closed, and withdraw its command if possible."""
        self._loans.pop(number).front.drop(number)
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
        """End the fronts."""
        self._server.reactor.removeReader(self._local)
        self._local.close()
        for front in self._remote:
            front.close()

    # -- what fronts tell --------------------------------------------------------------------------

    def ask(self, commands: dict[int, Command]) -> None:
        """Answer the reads that need not wait, and hand the rest to the protocol."""
        server = self._server
        if not commands.keys() <= self._loans.keys():
            # Some were dropped while a remote front read them.
            commands = {number: commands[number] for number in commands.keys() & self._loans}
        self._port.requests += len(commands)
        self.waiting.update(dict.fromkeys(commands, server.clock.seconds()))
        if self._port.has_lost_majority and server.lacks_majority:
            self._answer(commands, Refused(reason=NO_MAJORITY))
            return
        reads = dict(compress(commands.items(), map(self._is_read, commands.values())))
        if reads and (found := server.requests.read_at_once(reads)):
            self._succeed({number: commands.pop(number) for number in found}, [*found.values()])
        if commands:
            self._joint.waits.update(commands)
            server.requests.hand_over()

    def hung_up(self, number: int) -> None:
        """Close the connection of a client that has given up waiting."""
        now = self._server.clock.seconds()
        if now - self.waiting.get(number, now) >= GIVEN_UP_SECONDS:
            self._loans[number].connection.abort()

    def take_back(self, number: int, unread: bytes, unsent: bytes) -> None:
        """End a loan."""
        loan = self._loans.pop(number, None)
        if loan is not None:
            loan.connection.take_back(unread=unread, unsent=unsent)

    def _withdraw(self, number: int) -> Command:
        command = self._joint.leave(number, self._server.withdraw)
        assert command is not None, "a client that waits has a command"
        return command

    def _front_ended(self, front: RemoteFront) -> None:
        # Nobody knows what it had read or sent, so its connections cannot go on.
        self._remote.remove(front)
        self._server.tell(
            "a front process has ended unexpectedly. Its clients were disconnected, and the server "
            "goes on without it."
        )
        for loan in tuple(self._loans.values()):
            if loan.front is front:
                loan.connection.abort()

    # -- replying ----------------------------------------------------------------------------------

    def _answer(self, commands: dict[int, Command], outcome: Outcome) -> None:
        if isinstance(outcome, Chosen):
            self._succeed(commands, results_of(outcome, len(commands)))
        else:
            self._reply(commands, [not_done(outcome)] * len(commands), type(outcome))

    def _succeed(self, commands: dict[int, Command], results: Sequence[Result]) -> None:
        replies = [
            resp.OK if result is True or loan is None else loan.encoding.result(result)
            for loan, result in zip(map(self._loans.get, commands), results, strict=True)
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
        for front in self._fronts:
            front.reply(numbers, replies)
        self._server.monitor.served(commands.values(), kind, self._server.clock.seconds() - began)
