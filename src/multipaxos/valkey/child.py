"""One Valkey process, from its empty start until it is thrown away, and the calls to it."""

import asyncio
import ctypes
import re
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from os import killpg
from pathlib import Path
from typing import Any, NoReturn

import hiredis
from typing_extensions import override

from multipaxos.client.wire import pack
from multipaxos.configuration.address import ConfigError
from multipaxos.front_end.log import Log
from multipaxos.valkey.errors import ValkeyError
from multipaxos.valkey.replication import Dump, Feed, Link, Stream, connect_to, link_errors
from multipaxos.valkey.settings import USER, Settings
from multipaxos.valkey.tasks import until_one_ends

PROGRAMS = ("valkey-server", "redis-server")
MAJOR_VERSION_MIN = 7
HOW_TO_INSTALL = (
    "Install Valkey, or Redis 7.0 or newer, as with 'apt install valkey-server', 'dnf install "
    "valkey' or 'brew install valkey'"
)
SILENCE_SECONDS_MAX = 30.0
"""A Valkey that answers nothing for this long counts as hung. A long script answers BUSY."""
RETRY_SECONDS = 0.02
NO_GROWTH = {"maxmemory-policy": "noeviction", "maxmemory": "1"}
"""With these settings, Valkey refuses just the commands that may need more memory."""
NOTIFICATIONS = "notify-keyspace-events"
OWN_DOINGS = (
    "Reading config from stdin",
    "WARNING: the new maxmemory value set via CONFIG SET (1) ",
)
"""Valkey's lines about what the keeper has done itself. They would only puzzle the operator."""
PR_SET_PDEATHSIG = 1


@dataclass(frozen=True, kw_only=True)
class Program:
    """A server program at *path*, and the *version* that it reports."""

    path: str
    version: str


def find_program() -> Program:
    """Return the server on the PATH, or raise ConfigError."""
    path = next(filter(None, map(shutil.which, PROGRAMS)), None)
    if path is None:
        raise ConfigError(f"neither {' nor '.join(PROGRAMS)} is on the PATH. {HOW_TO_INSTALL}")
    try:
        said = subprocess.run([path, "--version"], capture_output=True, check=False).stdout  # noqa: S603
    except OSError as error:
        raise ConfigError(f"{path} cannot be run: {error.strerror}") from error
    version = re.search(rb" v=((\d+)[\d.]*)", said)
    if version is None or int(version[2]) < MAJOR_VERSION_MIN:
        found = f"has version {version[1].decode()}" if version else "does not tell its version"
        raise ConfigError(f"{path} {found}. {HOW_TO_INSTALL}")
    return Program(path=str(Path(path).absolute()), version=version[1].decode())


class Control(asyncio.Protocol):
    """A connection for the keeper's own commands."""

    transport: asyncio.Transport

    def __init__(self) -> None:
        self._replies: Any = hiredis.Reader(encoding="utf-8", errors="replace")
        self._waiting: deque[asyncio.Future[Any]] = deque()

    def ask(self, *words: str | int) -> asyncio.Future[Any]:
        """Send a command. The result is its reply, or None if the connection ends first."""
        self._waiting.append(asyncio.get_running_loop().create_future())
        self.transport.write(pack(*words))
        return self._waiting[-1]

    @override
    def connection_made(self, transport: Any) -> None:
        self.transport = transport

    @override
    def data_received(self, data: bytes) -> None:
        self._replies.feed(data)
        while self._waiting and (reply := self._replies.gets()) is not False:
            self._answer(reply)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        while self._waiting:
            self._answer(None)

    def _answer(self, reply: Any) -> None:
        if not (future := self._waiting.popleft()).done():
            future.set_result(reply)


class Valkey:
    """A running Valkey. It is first a replica of the keeper, and may then become its primary."""

    def __init__(self, socket: Path) -> None:
        self.socket = socket
        self.password = secrets.token_hex(16)
        self._control: Control | None = None
        self._connecting = asyncio.Lock()
        self._feed = Feed()
        self._link: Link | None = None
        """The connection on which the keeper is the replica."""
        self._own_notifications = ""
        """That setting as the user's file has it."""
        self._own_limits: dict[str, str] = {}
        """The user's values of the settings that NO_GROWTH has replaced."""

    async def prepare(self) -> None:
        """Wait until it answers."""
        self._own_notifications = (await self._settings(NOTIFICATIONS))[NOTIFICATIONS]

    def close(self) -> None:
        """End the keeper's connections."""
        self._feed.close()
        if self._link is not None:
            self._link.close()
        if self._control is not None:
            self._control.transport.abort()

    # -- as a standby ------------------------------------------------------------------------------

    async def load(self, parts: AsyncIterator[bytes], *, size: int, offset: int) -> None:
        """Send it the *parts* of an RDB file of *size* bytes, which ends at *offset*."""
        feed = self._feed
        server = await asyncio.start_server(feed.greet, "127.0.0.1", 0)
        try:
            await self._call("CONFIG", "SET", "masterauth", feed.password)
            await self._call("REPLICAOF", *server.sockets[0].getsockname())
            await feed.connected()
        finally:
            server.close()
        await feed.send(f"+FULLRESYNC {feed.id} {offset}\r\n${size}\r\n".encode())
        async for part in parts:
            await feed.send(part)

    async def feed(self, stream: bytes) -> None:
        """Send it the next bytes of the replication stream."""
        await self._feed.send(stream)

    async def watch_feed(self) -> NoReturn:
        """Raise ValkeyError if it refuses what it is fed, or hangs."""
        await until_one_ends(self._feed.watch(), self._ping())
        raise AssertionError

    async def applied_offset(self) -> int:
        """Return how far it has applied the stream; -1 while it loads the snapshot."""
        return int((await self._call("ROLE"))[4])

    async def promote(self, offset: int, notifications: str | None) -> Stream:
        """Make it a primary, and return its stream after *offset*, up to which it was fed."""
        # No key may expire before we are its replica, or the deletions could overrun the backlog.
        await self._call("CLIENT", "PAUSE", int(1000 * SILENCE_SECONDS_MAX), "WRITE")
        await self._call("REPLICAOF", "NO", "ONE")
        self._link = await self._open_link()
        await self._link.ask("PSYNC", self._feed.id, offset + 1, expected="+CONTINUE")
        if notifications is not None:
            await self._call("CONFIG", "SET", NOTIFICATIONS, notifications)
        await self._call("CLIENT", "UNPAUSE")
        return Stream(self._link, offset)

    # -- as the primary ----------------------------------------------------------------------------

    async def offset(self) -> int:
        """Return its replication offset. If a script is running, wait for its end."""
        role, offset, *_ = await self._call("ROLE")
        if role not in ("master", "primary"):
            raise ValkeyError("Valkey is no longer a primary")
        return int(offset)

    async def dump(self) -> Dump:
        """Return a new RDB file."""
        await self.offset()  # During a script, Valkey would refuse.
        return await Dump.request(await self._open_link())

    async def refuse_growth(self, *, is_full: bool) -> None:
        """Make it refuse the writes that need more memory, or take them again."""
        # A client may have changed a limit meanwhile, and that value is then the one to keep.
        now = await self._settings(*NO_GROWTH)
        for name, value in now.items():
            if value != NO_GROWTH[name] or name not in self._own_limits:
                self._own_limits[name] = value
        wanted = NO_GROWTH if is_full else self._own_limits
        if now != wanted:
            await self._call("CONFIG", "SET", *(word for pair in wanted.items() for word in pair))
        if not is_full:
            self._own_limits = {}

    async def is_protected(self) -> bool:
        """Tell whether it would refuse clients from other hosts, if it could see their address."""
        _, flags, *_ = await self._call("ACL", "GETUSER", "default")
        mode = await self._settings("protected-mode")
        return "nopass" in flags and mode["protected-mode"] == "yes"

    async def changed_notifications(self) -> str | None:
        """Return which keyspace events it publishes, if a client has changed that."""
        events = (await self._settings(NOTIFICATIONS))[NOTIFICATIONS]
        return None if events == self._own_notifications else events

    # -- connections -------------------------------------------------------------------------------

    async def _ping(self) -> NoReturn:
        while True:
            await asyncio.sleep(1)
            await self._call("ROLE")

    async def _settings(self, *names: str) -> dict[str, str]:
        words = await self._call("CONFIG", "GET", *names)
        return dict(zip(words[::2], words[1::2], strict=True))

    async def _call(self, *words: str | int) -> Any:
        """Return the reply to a command that may be repeated. Raises ValkeyError."""
        while True:
            try:
                async with asyncio.timeout(SILENCE_SECONDS_MAX):
                    while (reply := await (await self._connected()).ask(*words)) is None:
                        await asyncio.sleep(RETRY_SECONDS)
            except TimeoutError:
                raise ValkeyError(
                    f"Valkey has not answered for {SILENCE_SECONDS_MAX:g} s"
                ) from None
            if not isinstance(reply, hiredis.ReplyError):
                return reply
            if not str(reply).startswith(("BUSY", "LOADING")):
                raise ValkeyError(f"Valkey has answered {words[0]} with: {reply}")
            await asyncio.sleep(RETRY_SECONDS)

    async def _connected(self) -> Control:
        """Return the connection for commands. A client may have ended it, with CLIENT KILL."""
        async with self._connecting:
            while self._control is None or self._control.transport.is_closing():
                with suppress(OSError):
                    connect = asyncio.get_running_loop().create_unix_connection
                    _, self._control = await connect(Control, sock=connect_to(self.socket))
                    if await self._control.ask("AUTH", USER, self.password) == "OK":
                        break
                    self._control.transport.abort()
                await asyncio.sleep(RETRY_SECONDS)
            return self._control

    async def _open_link(self) -> Link:
        with link_errors():
            link = Link(
                *await asyncio.open_unix_connection(sock=connect_to(self.socket), limit=2**20)
            )
        await link.ask("AUTH", USER, self.password, expected="+OK")
        return link


@asynccontextmanager
async def running(
    program: Program, settings: Settings, log: Log
) -> AsyncIterator[tuple[Valkey, asyncio.subprocess.Process]]:
    """Start an empty Valkey in a directory of its own. At the end, kill it and remove that."""
    with tempfile.TemporaryDirectory(prefix="multipaxos-", ignore_cleanup_errors=True) as directory:
        valkey = Valkey(Path(directory, "valkey.sock"))
        try:
            process = await asyncio.create_subprocess_exec(
                *(program.path, "-"),
                cwd=directory,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                start_new_session=True,  # Ctrl+C is for the keeper, which hands over first.
                preexec_fn=_die_with_parent if sys.platform == "linux" else None,
            )
        except OSError as error:
            raise ValkeyError(f"{program.path} cannot be run: {error.strerror}") from error
        assert process.stdin is not None
        relay = asyncio.create_task(_relay(process, log))
        try:
            text = settings.text(socket=valkey.socket, password=valkey.password)
            process.stdin.write(text.encode(errors="surrogateescape"))
            process.stdin.close()
            yield valkey, process
        finally:
            with suppress(ProcessLookupError, PermissionError):
                killpg(process.pid, signal.SIGKILL)
            valkey.close()
            await process.wait()
            await relay


async def watch_process(process: asyncio.subprocess.Process) -> NoReturn:
    """Raise ValkeyError when *process* ends."""
    code = await process.wait()
    raise ValkeyError(f"Valkey has ended, with {f'signal {-code}' if code < 0 else f'code {code}'}")


async def _relay(process: asyncio.subprocess.Process, log: Log) -> None:
    """Copy what Valkey prints to the log, without its own timestamps."""
    assert process.stdout is not None
    while not process.stdout.at_eof():
        with suppress(ValueError):  # The line is too long.
            line = (await process.stdout.readline()).decode(errors="replace").strip()
            text = re.sub(r"^\d+:\w \d+ \w+ \d+ [\d:.]+ . ", "", line)
            if text and not text.startswith(OWN_DOINGS):
                log.note("valkey", f"Valkey says: {text}")


def _die_with_parent() -> None:
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
