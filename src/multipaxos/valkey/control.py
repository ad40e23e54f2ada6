"""The keeper's calls to its Valkey."""

import asyncio
import re
import secrets
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, NoReturn

import hiredis
from typing_extensions import override

from multipaxos.client.wire import pack
from multipaxos.valkey.errors import ValkeyError
from multipaxos.valkey.replication import Dump, Feed, Link, RdbFile, Stream, connect_to, link_errors
from multipaxos.valkey.results import FIELDS_EXPIRE, REMEDIES, SORT, Rights, allows_script
from multipaxos.valkey.settings import NO_PINGS, PING_PERIOD, USER

SILENCE_SECONDS_MAX = 30
"""A Valkey that neither answers nor computes for this long counts as hung."""
RETRY_SECONDS = 0.02
NOTIFICATIONS = "notify-keyspace-events"
NOT_REPLAYED = ("read", "admin", "connection", "pubsub", "scripting", "transaction")
"""The categories whose time a replay does not take. The writes of a script count by themselves."""
MORE_CLIENTS = (2, 100, 10_000)
"""By how much ``maxclients`` is raised for a moment, until the keeper gets a connection."""


class Control(asyncio.Protocol):
    """A connection for the keeper's own commands."""

    transport: asyncio.Transport

    def __init__(self) -> None:
        self._replies: Any = hiredis.Reader(encoding="utf-8", errors="replace")
        self._waiting: deque[asyncio.Future[Any]] = deque()

    def ask(self, *words: str | bytes | int) -> asyncio.Future[Any]:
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

    def __init__(
        self, socket: Path, *, info_command: str, check: Callable[[RdbFile], Awaitable[None]]
    ) -> None:
        """*check* raises ValkeyError unless another Valkey like this one can load a file."""
        self.socket, self.check = socket, check
        self.silent_seconds = 0
        """For how long it has not answered. Whoever watches its process counts this up."""
        self.rights: Rights = {}
        """The answers of :meth:`read_right`. Clients may change users, so clear this often."""
        self._verdicts: dict[tuple[bytes, bytes], tuple[list[str], bool | None]] = {}
        """The last answer for each user and command, after the rules that the user had then."""
        self._info_command = info_command
        self._not_replayed = {"info"}
        self.password = secrets.token_hex(16)
        self._control: Control | None = None
        self._connecting = asyncio.Lock()
        self._feed = Feed()
        self._link: Link | None = None
        """The connection on which the keeper is the replica."""
        self._own_notifications = ""
        """That setting as the user's file has it."""

    @property
    def is_primary(self) -> bool:
        """Whether it was promoted."""
        return self._link is not None

    async def prepare(self) -> None:
        """Wait until it answers."""
        self._own_notifications = (await self.settings(NOTIFICATIONS))[NOTIFICATIONS]
        for category in NOT_REPLAYED:
            self._not_replayed.update(await self._call("ACL", "CAT", category))

    async def ping(self) -> NoReturn:
        """Keep asking it. Raises ValkeyError if no new client could connect."""
        while True:
            await self._call("ROLE")
            if not self.socket.exists():
                raise ValkeyError(f"Valkey's socket {self.socket} was deleted")
            await asyncio.sleep(0.5)

    async def settings(self, *names: str) -> dict[str, str]:
        """Return the values of these settings."""
        words = await self._call("CONFIG", "GET", *names)
        return dict(zip(words[::2], words[1::2], strict=True))

    async def configure(self, values: dict[str, str]) -> None:
        """Change some settings, all at once."""
        await self._call("CONFIG", "SET", *(word for pair in values.items() for word in pair))

    async def dump(self) -> Dump:
        """Return a new RDB file."""
        await self._call("ROLE")  # During a script, Valkey would refuse.
        return await Dump.request(await self._open_link())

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
        """Raise ValkeyError if it refuses what it is fed."""
        await self._feed.watch()

    async def applied_offset(self) -> int:
        """Return how far it has applied the stream; -1 while it loads the snapshot."""
        return int((await self._call("ROLE"))[4])

    async def apply_up_to(self, offset: int) -> None:
        """Wait until it has applied the stream up to *offset*."""
        pause = RETRY_SECONDS / 100
        while await self.applied_offset() < offset:
            await asyncio.sleep(pause := min(2 * pause, RETRY_SECONDS))

    async def failed_writes(self) -> int:
        """Return how many commands of the stream it could not apply."""
        statistics = await self._call(self._info_command, "stats")
        return int(re.findall(r"unexpected_error_replies:(\d+)", statistics)[0])

    async def promote(self, offset: int, notifications: str | None) -> Stream:
        """Make it a primary, and return its stream after *offset*, up to which it was fed."""
        # No key may expire before we are its replica, or the deletions could overrun the backlog.
        await self._call("CLIENT", "PAUSE", 1000 * SILENCE_SECONDS_MAX, "WRITE")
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

    async def write_seconds(self) -> float:
        """Return the time that it has spent on writes. A client can reset this count."""
        statistics = await self._call(self._info_command, "commandstats")
        times = re.findall(r"cmdstat_(\S+):calls=\d+,usec=(\d+)", statistics)
        return sum(int(time) for name, time in times if name not in self._not_replayed) / 1e6

    async def ping_outside_replicas(self) -> None:
        """Keep a user's replica from timing out. Without one, pings would only lengthen the log."""
        _, _, replicas, *_ = await self._call("ROLE")
        wanted = {PING_PERIOD: "1" if isinstance(replicas, list) and replicas[1:] else NO_PINGS}
        if await self.settings(PING_PERIOD) != wanted:
            await self.configure(wanted)

    async def is_protected(self) -> bool:
        """Tell whether it would refuse clients from other hosts, if it could see their address."""
        _, flags, *_ = await self._call("ACL", "GETUSER", "default")
        mode = await self.settings("protected-mode")
        return "nopass" in flags and mode["protected-mode"] == "yes"

    async def read_right(self, user: bytes, name: bytes) -> None:
        """Note in :attr:`rights` whether *user* may run the script of the command *name*."""
        words = await self._call("ACL", "GETUSER", user) or []
        fields = dict(zip(words[::2], words[1::2], strict=True))
        rules = " ".join(fields.get(kind, "") for kind in ("commands", "keys", "databases")).split()
        rules += [f"({selector})" for selector in fields.get("selectors", ())]
        verdict = self._verdicts.get((user, name))
        if verdict is None or verdict[0] != rules:
            verdict = rules, await self._may_use_script(user, name, rules)
        self._verdicts[user, name], self.rights[user, name] = verdict, verdict[1]

    async def _may_use_script(self, user: bytes, name: bytes, rules: list[str]) -> bool | None:
        # In a database that the user may not use, Valkey would object only to the database.
        databases = (rule[3:].split(",")[0] for rule in rules if rule.startswith("db="))
        ask = partial(self._call, "ACL", "DRYRUN", database=next(databases, "0"))

        async def may_run(*words: str | bytes) -> bool:
            with suppress(ValkeyError):  # It has no such command, or no such user.
                return "to run" not in await ask(*words)
            return False

        is_needed = name == SORT or await may_run(USER, FIELDS_EXPIRE, *"00000")
        if not (is_needed and await may_run(user, name, *"000000")):
            return None
        return allows_script(rules, name) and all(
            [await may_run(user, *sample.split()) for sample in REMEDIES[name].needs]
        )

    async def changed_notifications(self) -> str | None:
        """Return which keyspace events it publishes, if a client has changed that."""
        events = (await self.settings(NOTIFICATIONS))[NOTIFICATIONS]
        return None if events == self._own_notifications else events

    # -- connections -------------------------------------------------------------------------------

    async def _call(self, name: str, *words: str | bytes | int, database: str = "") -> Any:
        """Return the reply to a command that may be repeated. Raises ValkeyError."""
        while True:
            control = self._control
            if control is None or control.transport.is_closing():
                control = await self._connected()
            if database:
                control.ask("SELECT", database)
            if (reply := await control.ask(name, *words)) is None:
                continue
            self.silent_seconds = 0
            if not isinstance(reply, hiredis.ReplyError):
                return reply
            if not str(reply).startswith(("BUSY", "LOADING")):
                raise ValkeyError(f"Valkey has answered {name} with: {reply}")
            await asyncio.sleep(RETRY_SECONDS)

    async def _connected(self) -> Control:
        """Return the connection for commands. A client may have ended it, with CLIENT KILL."""
        async with self._connecting:
            while self._control is None or self._control.transport.is_closing():
                with suppress(OSError):
                    connect = asyncio.get_running_loop().create_unix_connection
                    _, control = await connect(Control, sock=connect_to(self.socket))
                    if await control.ask("AUTH", USER, self.password) == "OK":
                        control.ask("CLIENT", "NO-EVICT", "ON")
                        self._control = control
                        break
                    control.transport.abort()
                await asyncio.sleep(RETRY_SECONDS)
            return self._control

    async def _open_link(self) -> Link:
        """Return a new connection, even if clients use all of ``maxclients``."""
        with suppress(ValkeyError):
            return await self._log_in()
        own = await self.settings("maxclients")
        for more in MORE_CLIENTS:
            raised = {"maxclients": str(int(own["maxclients"]) + more)}
            await self.configure(raised)
            link = None
            with suppress(ValkeyError):
                link = await self._log_in()
            if await self.settings("maxclients") == raised:
                await self.configure(own)
            if link is not None:
                return link
        return await self._log_in()

    async def _log_in(self) -> Link:
        with link_errors():
            link = Link(
                *await asyncio.open_unix_connection(sock=connect_to(self.socket), limit=2**20)
            )
        try:
            await link.ask("AUTH", USER, self.password, expected="+OK")
            # Otherwise INFO would give the socket's path as the replica's address.
            await link.ask("REPLCONF", "ip-address", "127.0.0.1", expected="+OK")
        except BaseException:
            link.close()
            raise
        return link
