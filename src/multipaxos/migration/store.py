"""One side of a migration: a Redis, a Valkey or a cluster, which is asked in pipelines."""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import cached_property
from itertools import chain
from typing import Any, TypeAlias, TypeVar

import hiredis

from multipaxos.client.blocking import BlockingShell, Connect
from multipaxos.client.errors import NoReplyError, NotReachableError, ProtocolError
from multipaxos.client.servers import Endpoint, shown
from multipaxos.client.shell import INCOMPLETE, finish
from multipaxos.errors import MultipaxosError

T = TypeVar("T")
Command: TypeAlias = tuple[bytes, ...]

CONNECT_SECONDS_MAX = 5.0
REPLY_SECONDS_MAX = 15.0
WINDOW_COMMANDS, WINDOW_BYTES = 256, 64 * 1024
"""
What is sent before its replies are read.

That bounds the replies that a server holds for us, and neither side blocks while the other writes.
"""
TIMES_TOGETHER = 1000
"""A cluster would take a request with several times as many keys for a costly one."""
PASSING = ("CLUSTERDOWN", "UNKNOWN", "REFUSED busy", "LOADING", "BUSY ", "MASTERDOWN", "READONLY")
"""How the errors begin that another attempt, or another server, may not meet."""

pack: Any = hiredis.pack_command


class MigrationError(MultipaxosError):
    """The migration cannot go on."""


class OutageError(MigrationError):
    """A side does not serve at the moment. What was under way may have been done."""


class Store:
    """
    The servers at *endpoints*, of which one is asked at a time.

    State: the connection, if there is one, and the selected *database*.
    """

    def __init__(
        self, role: str, endpoints: Iterable[Endpoint], connect: Connect, login: Sequence[bytes]
    ) -> None:
        """Errors call it by its *role*. *login* is a password, after its user if there is one."""
        self.role = role
        self.database = 0
        self._endpoints = deque(endpoints)
        self._login = login
        self._open_socket = connect
        self._shell = BlockingShell(connect)
        self._is_connected = False

    def twin(self) -> "Store":
        """Return the same servers, with a connection of their own."""
        return Store(self.role, self._endpoints, self._open_socket, self._login)

    def close(self) -> None:
        """Close the connection. The next request goes to the next server."""
        self._shell.disconnect()
        if self._is_connected:
            self._endpoints.rotate(-1)
        self._is_connected = False

    def select(self, database: int) -> None:
        """Use *database* from now on; MigrationError if there is no such database."""
        if database != self.database:
            self.ask(b"SELECT", b"%d" % database)
            self.database = database

    def ask(self, *command: bytes) -> Any:
        """Return the reply to *command*; MigrationError if that is an error."""
        (reply,) = self.replies([command])
        return self.checked(reply, command[0])

    def ask_each(self, commands: Sequence[Command]) -> list[Any]:
        """Return the replies to *commands*; MigrationError if one of them is an error."""
        replies = [*self.replies(commands)]
        if hiredis.ReplyError in map(type, replies):
            for command, reply in zip(commands, replies, strict=True):
                self.checked(reply, command[0])
        return replies

    def checked(self, reply: Any, name: bytes) -> Any:
        """Return *reply*, unless it is an error of the command with this *name*."""
        if is_error(reply):
            raise MigrationError(f"the {self.role} refuses {name.decode()}: {reply}")
        return reply

    @cached_property
    def takes_many(self) -> bool:
        """Whether it has MPTTL and MFILL. For a cluster, each command costs more than a key."""
        return not is_error(*self.replies([(b"MPTTL", b"")]))

    def times_left(self, keys: Sequence[bytes]) -> list[int]:
        """Return what PTTL says of each of *keys*."""
        if not self.takes_many:
            return self.ask_each([(b"PTTL", key) for key in keys])
        replies = self.ask_each([(b"MPTTL", *some) for some in groups_of(keys, TIMES_TOGETHER)])
        return [*chain.from_iterable(replies)]

    def info(self) -> dict[str, str]:
        """Return the fields of INFO."""
        lines = self.ask(b"INFO").decode(errors="replace").splitlines()
        return dict(line.split(":", 1) for line in lines if ":" in line)

    def replies(self, commands: Iterable[Command]) -> Iterator[Any]:
        """Yield the reply to each of *commands*; an error is a value. Take all before the next."""
        window: list[bytes] = []
        size = 0
        for command in commands:
            window.append(pack(command))
            size += len(window[-1])
            if len(window) == WINDOW_COMMANDS or size > WINDOW_BYTES:
                yield from self._exchange(window)
                window, size = [], 0
        if window:
            yield from self._exchange(window)

    def _exchange(self, requests: Sequence[bytes]) -> Iterator[Any]:
        shell = self._shell
        try:
            if not self._is_connected:
                self._connect()
            finish(shell.send(b"".join(requests), shell.seconds() + REPLY_SECONDS_MAX))
            for _ in requests:
                if (reply := shell.received()) is INCOMPLETE:
                    reply = finish(shell.receive(shell.seconds() + REPLY_SECONDS_MAX))
                if is_error(reply) and str(reply).startswith(PASSING):
                    raise NoReplyError(str(reply))  # noqa: TRY301 - an outage like the others
                yield reply
        except (NotReachableError, NoReplyError) as error:
            raise OutageError(f"{self._name} does not serve: {error}") from error
        except ProtocolError as error:
            raise MigrationError(f"{self._name} is no Redis: {error}") from error

    def _connect(self) -> None:
        """Connect to the master, which is the quickest; or else to the first server."""
        self._is_connected = True
        for _ in range(len(self._endpoints) if len(self._endpoints) > 1 else 0):
            with suppress(OutageError, NotReachableError):
                self._open()
                if self.info().get("role") == "master":
                    break
            self._endpoints.rotate(-1)
        else:
            self._open()
        if self.database:
            self.ask(b"SELECT", b"%d" % self.database)

    def _open(self) -> None:
        finish(self._shell.open(self._endpoints[0], self._shell.seconds() + CONNECT_SECONDS_MAX))
        if self._login:
            self.ask(b"AUTH", *self._login)

    @property
    def _name(self) -> str:
        return f"the {self.role} at {shown(self._endpoints[0])}"


def groups_of(items: Sequence[T], count: int) -> Iterator[Sequence[T]]:
    """Yield *items* in groups of at most *count*."""
    return (items[at : at + count] for at in range(0, len(items), count))


def is_error(reply: object) -> bool:
    """Tell whether *reply* is an error."""
    return type(reply) is hiredis.ReplyError
