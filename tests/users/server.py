"""A whole server with users, in virtual time and without ports."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache, partial
from pathlib import Path
from queue import SimpleQueue
from typing import Any

import hiredis
import pytest
from tests.runtime.clients import Transport, request
from tests.scripting.servers import local_scripts
from twisted.internet.address import IPv4Address
from twisted.internet.task import Clock
from typing_extensions import override

from multipaxos.configuration.config import load_config
from multipaxos.configuration.password_hash import hash_password
from multipaxos.configuration.users import User, Users, written
from multipaxos.runtime.building import build_server
from multipaxos.runtime.loop.timers import BootTimeClock
from multipaxos.runtime.options import ServerOptions

Word = str | bytes
SERVER = '\n[servers.A]\npeer = "127.0.0.1:7101"\nclient = "127.0.0.1:7001"\n'
RELOAD_SECONDS = 2


@cache
def hashed(password: str) -> str:
    """Return a hash of *password* that is quick to check."""
    return hash_password(password, cost=1)


def user(*passwords: str, **rights: Any) -> User:
    """Return a user with these *passwords*; by default ``pw``."""
    return User(passwords=tuple(map(hashed, passwords or ["pw"])), **rights)


class Reactor(Clock):
    """Virtual time. Calls from threads wait in *from_threads* until the test takes them."""

    def __init__(self) -> None:
        """Begin at zero."""
        super().__init__()
        self.from_threads: SimpleQueue[Callable[[], object]] = SimpleQueue()

    # ruff: disable[N802]
    def callFromThread(self, action: Callable[[], object]) -> None:
        """Keep *action*."""
        self.from_threads.put(action)

    def addReader(self, _: object) -> None:
        """Do nothing: the test calls the reader."""

    removeReader = addReader  # noqa: N815
    # ruff: enable[N802]


class Wire(Transport):
    """The transport of a client at *host*."""

    host = "10.0.0.5"

    @override
    def getPeer(self) -> IPv4Address:
        return IPv4Address("TCP", self.host, 50_000)


class Client:
    """A connection from *host*, and the *replies* that it has read; an error begins with a dash."""

    def __init__(self, site: "Site", host: str = Wire.host) -> None:
        """Connect."""
        self.site, self.transport, self.reader = site, Wire(), hiredis.Reader()
        self.transport.host = host
        self.replies: list[Any] = []
        self.connection: Any = site.server.port.buildProtocol(None)
        self.connection.makeConnection(self.transport)  # type: ignore[no-untyped-call]

    def send(self, *commands: tuple[Word, ...]) -> None:
        """Send *commands* at once."""
        self.connection.dataReceived(b"".join(request(*each) for each in commands))

    def read(self) -> list[Any]:
        """Return all replies since the last question."""
        self.reader.feed(self.transport.take())
        while (reply := self.reader.gets()) is not False:
            self.replies.append(_plain(reply))
        return self.replies

    def ask_all(self, *commands: tuple[Word, ...]) -> list[Any]:
        """Send *commands* at once, and return their replies."""
        self.replies = []
        self.send(*commands)
        self.site.run_until(lambda: len(self.read()) >= len(commands))
        return self.replies

    def ask(self, *command: Word) -> Any:
        """Return the reply to *command*."""
        return self.ask_all(command)[0]


def _plain(reply: Any) -> Any:
    if isinstance(reply, list):
        return list(map(_plain, reply))
    if isinstance(reply, bytes):
        return reply.decode(errors="backslashreplace")
    return f"-{reply}" if isinstance(reply, hiredis.ReplyError) else reply


class Site:
    """One *server* with its files in *directory*, and the warnings that it has *told*."""

    def __init__(self, directory: Path, users: Users | None, settings: str, state: str) -> None:
        """Start it with *users*, and with further top-level *settings*."""
        self.directory, self.told = directory, list[str]()
        self.reactor: Any = Reactor()
        self.save("password", "root")
        if users is not None:
            self.save("users.toml", written(users))
            settings += '\nusers_file = "users.toml"'
        config = load_config(self.save("cluster.toml", f'cluster = "main"\n{settings}{SERVER}'))
        options = ServerOptions(config=config, uid="A", directory=directory, state=state)
        with pytest.MonkeyPatch.context() as patch:
            clock = partial(BootTimeClock, seconds=self.reactor.seconds)
            patch.setattr("multipaxos.runtime.building.BootTimeClock", clock)
            patch.setattr("multipaxos.runtime.server.Scripts", local_scripts)
            self.server = build_server(
                options, reactor=self.reactor, sinks=(), on_halt=pytest.fail, tell=self.told.append
            )
        super(type(self.server), self.server).start()
        self.run_until(lambda: bool(self.server.replica.chain_id))

    def save(self, name: str, text: str) -> Path:
        """Write a private file."""
        path = self.directory / name
        path.write_text(text)
        path.chmod(0o600)
        return path

    def change(self, users: Users) -> None:
        """Replace the users' file, and wait for as long as the manual says."""
        self.save("users.toml", written(users))
        self.run(RELOAD_SECONDS)

    def log_in(self, name: str, password: str = "pw") -> Client:  # noqa: S107 - a test's
        """Return a connection of the user *name*."""
        client = Client(self)
        assert client.ask("AUTH", name, password) == "OK"
        return client

    def finish_hash(self) -> None:
        """Wait for the hash that a thread computes, and let the server have it."""
        self.reactor.from_threads.get()()

    def run(self, seconds: float) -> None:
        """Let *seconds* pass."""
        end = self.reactor.callLater(seconds, lambda: None)
        self.run_until(lambda: not end.active())

    def run_until(self, condition: Callable[[], object]) -> None:
        """Let time pass until *condition* holds; a hash takes no time."""
        end = self.reactor.seconds() + 100
        while not condition():
            if self.server.logins._is_hashing:  # noqa: SLF001 - time must not pass meanwhile
                self.finish_hash()
                continue
            due = min(call.getTime() for call in self.reactor.getDelayedCalls())
            assert due < end, "the condition never held"
            self.reactor.advance(max(0.0, due - self.reactor.seconds()))


@contextmanager
def running(
    directory: Path, users: Users | None, settings: str = "", state: str = "register"
) -> Iterator[Site]:
    """Yield a site whose server runs."""
    site = Site(directory, users, settings, state)
    try:
        yield site
    finally:
        site.server.stop()
