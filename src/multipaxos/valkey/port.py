"""
The address at which clients connect, and their way to the primary's Valkey.

Each client gets a connection of its own. At the primary, that leads to Valkey, and what comes back
passes the gate. At any other keeper, it leads to the primary's port. A connection ends with the
term in which it was made.
"""

import asyncio
import re
import ssl
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import closing, suppress
from functools import partial
from ipaddress import IPv6Address, ip_address
from math import inf
from typing import Any, NoReturn

from typing_extensions import override

from multipaxos.trace import printable
from multipaxos.valkey.control import Valkey
from multipaxos.valkey.errors import HOW_TO_MAKE_ROOM, ValkeyError
from multipaxos.valkey.login import LOGINS
from multipaxos.valkey.primary import QUIET_SECONDS, Gate
from multipaxos.valkey.records import Head, Primary
from multipaxos.valkey.replication import connect_to
from multipaxos.valkey.requests import RequestFilter
from multipaxos.valkey.tasks import until_one_ends

HELD_BYTES_MAX = 2**20
"""No more is read from Valkey for a client that has this much waiting at the gate."""
FLUSH_SECONDS = 2.0
DIAL_SECONDS = 1.0
REDIAL_SECONDS = 0.05
LOGIN_SECONDS = 1.0
"""How long a command waits for the reply to a login. After CLIENT REPLY OFF, there is none."""
BUSY = re.compile(
    rb"(-(BUSY \w+ is busy running a script|UNKILLABLE Sorry the script already)[\w .]*\r\n)+"
)
"""Valkey's errors during a long script. They show no data."""
NO_REPLICAS = re.compile(rb"(-NOREPLICAS Not enough good replicas[^\r]*\r\n)+")
"""Valkey's errors while the keeper makes it refuse all writes."""
READ_ONLY = re.compile(
    rb"(-ERR (Write commands are not allowed|Can not execute a script with write)[^\r]*\r\n)+"
)
"""Valkey's errors while the keeper lets scripts only read."""
NO_ROOM = b"-OOM the cluster has no room %b: " + HOW_TO_MAKE_ROOM.encode() + b"\r\n"
TOO_MANY = b"-ERR max number of clients reached\r\n"
DENIED = (
    b"-DENIED Valkey is in protected mode and its default user has no password, so only clients on "
    b"the primary's host may connect. Set requirepass in the file of --valkey-config.\r\n"
)


class End(asyncio.Protocol):
    """One of two connections that are joined. Each is read only while the other can be written."""

    transport: asyncio.Transport

    def __init__(self) -> None:
        self.other: End | None = None
        self._pauses: set[str] = set()
        """The reasons for which it is not read."""

    def pause(self, reason: str) -> None:
        """Stop reading, until :meth:`resume` is called with this *reason*."""
        if not self._pauses and not self.transport.is_closing():
            self.transport.pause_reading()
        self._pauses.add(reason)

    def resume(self, reason: str) -> None:
        """Read again, unless there is another reason not to."""
        if reason in self._pauses:
            self._pauses.remove(reason)
            if not self._pauses and not self.transport.is_closing():
                self.transport.resume_reading()

    def write(self, output: bytes) -> None:
        """Send *output*, unless the connection has ended."""
        if not self.transport.is_closing():
            self.transport.write(output)

    @override
    def connection_made(self, transport: Any) -> None:
        self.transport = transport

    @override
    def pause_writing(self) -> None:
        if self.other is not None:
            self.other.pause("unread")

    @override
    def resume_writing(self) -> None:
        if self.other is not None:
            self.other.resume("unread")


class Client(End):
    """A client's connection."""

    def __init__(self, port: "Port") -> None:
        super().__init__()
        self.port = port
        self.gate: Gate | None = None
        """None if the client is passed on to another keeper."""
        self.requests = RequestFilter()
        self._early = b""
        """What it has sent before the other end was connected."""
        self._joining: asyncio.Task[None] | None = None
        self._asking: asyncio.Task[None] | None = None
        self.login_is_answered = asyncio.Event()

    @property
    def is_local(self) -> bool:
        """Whether the client is on this host."""
        peer = self.transport.get_extra_info("peername")
        if peer is None:  # It has left already.
            return False
        address = ip_address(peer[0])
        mapped = address.ipv4_mapped if isinstance(address, IPv6Address) else None
        return (mapped or address).is_loopback

    def join(self, upstream: End, gate: Gate | None) -> None:
        """Begin to pass the client's requests to *upstream*."""
        self.other, upstream.other, self.gate = upstream, self, gate
        self.data_received(self._early)
        self._early = b""
        self.resume("connecting")

    def refuse(self, error: bytes) -> None:
        """Send *error*, and close when the client does, or a second later."""
        self.write(error)
        # Closing a socket with unread requests would reset it, and could discard the error.
        self._joining = None
        self.resume("connecting")
        asyncio.get_running_loop().call_later(1, self.transport.close)

    def close(self) -> None:
        """End both connections. What has passed the gate is still sent."""
        self.transport.close()
        if self.other is not None:
            self.other.transport.abort()

    @override
    def connection_made(self, transport: Any) -> None:
        super().connection_made(transport)
        if len(self.port.clients) >= self.port.clients_max:
            transport.write(TOO_MANY)
            transport.close()
            return
        self.requests.host = (transport.get_extra_info("peername") or ["127.0.0.1"])[0]
        self.port.clients.add(self)
        self.port.watch(transport.get_extra_info("socket"))
        self._joining = asyncio.create_task(self.port.connect(self))

    @override
    def data_received(self, data: bytes) -> None:
        if self.other is None:
            if self._joining is not None:  # Otherwise it was refused.
                self._early += data
                self.pause("connecting")
        elif self.gate is None:
            self.other.write(data)
        else:
            room, self.requests.rights = self.gate.room, self.gate.valkey.rights
            self.other.write(
                self.requests.filter(data, is_full=room.is_full, stops_scripts=room.stops_scripts)
            )
            if self.gate.is_congested:
                self.pause("congested")
                self.gate.when_clear(partial(self.resume, "congested"))
            if self.requests.waiting and self._asking is None:
                self.pause("asking")
                self._asking = asyncio.create_task(self._ask(self.gate.valkey))

    async def _ask(self, valkey: Valkey) -> None:
        """Find out what the waiting requests need to know, and pass them on."""
        login = self.requests.login
        while name := self.requests.waiting:
            if login.tried is not None:
                self.login_is_answered.clear()
                try:
                    await asyncio.wait_for(self.login_is_answered.wait(), LOGIN_SECONDS)
                except TimeoutError:
                    login.receive(b"")
            if name not in LOGINS:
                try:
                    await valkey.read_right(login.user, name)
                except ValkeyError:
                    self.close()
                    return
            self.data_received(b"")
        self._asking = None
        self.resume("asking")

    @override
    def eof_received(self) -> bool:
        # A client may close its half and still read the replies. TLS has no such half.
        if self.other is None or not self.transport.can_write_eof():
            return False
        if not self.other.transport.can_write_eof():
            return False
        with suppress(OSError):
            self.other.transport.write_eof()
        return True

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self.port.clients.discard(self)
        for task in filter(None, (self._joining, self._asking)):
            task.cancel()
        if self.other is not None:
            self.other.transport.close()


class ToPrimary(End):
    """A *client*'s connection to the primary's port."""

    def __init__(self, client: Client) -> None:
        super().__init__()
        self._client = client

    @override
    def data_received(self, data: bytes) -> None:
        self._client.write(data)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        if self._client.other in (self, None):
            self._client.transport.close()


class Ping(End):
    """Asks the primary's Valkey for any *answer*, which is empty if the connection ends first."""

    def __init__(self) -> None:
        super().__init__()
        self.answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    @override
    def connection_made(self, transport: Any) -> None:
        super().connection_made(transport)
        self.write(b"PING\r\n")

    @override
    def data_received(self, data: bytes) -> None:
        if not self.answer.done():
            self.answer.set_result(data)

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        self.data_received(b"")


class ToValkey(End):
    """A *client*'s connection to Valkey, whose output waits at the *gate*."""

    def __init__(self, client: Client, gate: Gate) -> None:
        super().__init__()
        self._client, self._gate = client, gate
        self._held_bytes = 0

    @override
    def data_received(self, data: bytes) -> None:
        requests = self._client.requests
        if requests.login.tried is not None:
            requests.login.receive(data)
            self._client.login_is_answered.set()
        # Another client can have its invalidations sent to this connection.
        if requests.has_only_greeted and b"invalidate" in data:
            requests.has_only_greeted = False
        if requests.has_only_greeted or (not self._held_bytes and BUSY.fullmatch(data)):
            # Nothing passes the gate during a script, but a client must learn of it, and kill it.
            self._client.write(data)
            return
        if (requests.is_full or self._gate.room.is_full) and NO_REPLICAS.fullmatch(data):
            data = NO_ROOM % b"even for a deletion" * data.count(b"\r\n")
        elif requests.stops_scripts and READ_ONLY.fullmatch(data):
            data = NO_ROOM % b"for a script's writes" * data.count(b"\r\n")
        self._gate.hold(self._deliver, data)
        self._held_bytes += len(data)
        if self._held_bytes > HELD_BYTES_MAX:
            self.pause("held")

    @override
    def connection_lost(self, exc: Exception | None) -> None:
        if exc is not None:
            # After a failed write, asyncio reads no more. But Valkey may have said why it closed.
            with suppress(OSError), self.transport.get_extra_info("socket").dup() as rest:
                self.data_received(rest.recv(HELD_BYTES_MAX))
        self._gate.hold(lambda _: self._client.transport.close(), b"")

    def _deliver(self, output: bytes) -> None:
        self._client.write(output)
        self._held_bytes -= len(output)
        if self._held_bytes <= HELD_BYTES_MAX:
            self.resume("held")


class Port:
    """Connects each client to the primary, or lets it wait for one."""

    def __init__(
        self,
        own: Primary,
        *,
        trust: Callable[[], ssl.SSLContext],
        watch: Callable[[Any], None],
        timeout_seconds: float,
    ) -> None:
        """
        Begin without a primary. *own* is how this keeper would appear in the head.

        *trust* returns the context with which to reach a primary that uses TLS. *watch* gets the
        socket of each connection with another host, and must end it if that host forgets it.
        """
        self.watch = watch
        self.clients: set[Client] = set()
        self.clients_max: float = inf
        """More clients would leave the keeper no open files for its own work."""
        self.head: Head | None = None
        self.has_primary = False
        """Whether the head names a primary that has shown lately that it lives."""
        self.gate: Gate | None = None
        """The gate, while this keeper is the primary."""
        self.trouble = ""
        """Why the last attempt to reach the primary has failed; empty if it has succeeded."""
        self.counts = Counter[str]()
        self.own, self._trust, self.timeout_seconds = own, trust, timeout_seconds

    @property
    def other_primary(self) -> Primary | None:
        """The primary, if one lives and has another address than ours."""
        primary, own = self.has_primary and self.head and self.head.primary, self.own
        if not primary or (own.host, own.port) == (primary.host, primary.port):
            return None
        return primary

    def why_not_serving(self) -> str | None:
        """Return why new clients must wait; None if they need not."""
        if self.gate is None and not self.has_primary:
            return "there is no primary"
        if self.gate is None and self.other_primary is None:
            return "the primary has advertised the same address as this keeper"
        is_wanted = self.gate is None or any(client.other is None for client in self.clients)
        if self.trouble and is_wanted:
            return f"it cannot reach {'its Valkey' if self.gate else 'the primary'}: {self.trouble}"
        return None

    def follow(self, head: Head | None, *, has_primary: bool) -> None:
        """Take the *head* that was just read. Unless we are the primary, it says who is."""
        before, self.head = self.head, head
        self.has_primary = has_primary and _way_in(head) is not None
        if self.gate is None and _way_in(before) != _way_in(head):
            self.trouble = ""
            self._close_joined()

    def lead(self, gate: Gate | None) -> None:
        """Send new clients through *gate*, or with None to whoever becomes the next primary."""
        self.gate, self.head, self.has_primary, self.trouble = gate, None, False, ""
        self._close_joined()

    def stop_reading(self) -> None:
        """Take no more requests."""
        for client in self.clients:
            client.pause("stopping")

    async def drain(self) -> None:
        """Wait for the replies to the requests that were taken, except to those that block."""
        if self.gate is not None:
            await self.gate.drain()
        elif self.head and self.head.primary:
            await until_one_ends(self._until_none_joined(), self._drain_at(self.head.primary))

    async def close(self) -> None:
        """End all connections, and give their last replies a moment to leave."""
        for client in [*self.clients]:
            client.close()
        with suppress(TimeoutError):
            async with asyncio.timeout(FLUSH_SECONDS):
                while self.clients:
                    await asyncio.sleep(REDIAL_SECONDS)

    async def probe(self) -> NoReturn:
        """Try the way to each new primary before a client does, and again while it fails."""
        reached = None
        while True:
            way, primary = _way_in(self.head), self.other_primary
            if primary and (way != reached or self.trouble):
                if end := await self._try_to_dial(self._dial_keeper(End(), primary)):
                    end.transport.close()
                    reached = way
                else:
                    await asyncio.sleep(DIAL_SECONDS)
            await asyncio.sleep(REDIAL_SECONDS)

    async def connect(self, client: Client) -> None:
        """Join *client* to the primary, or refuse it."""
        try:
            async with asyncio.timeout(self.timeout_seconds):
                while not await self._try_to_connect(client):
                    await asyncio.sleep(REDIAL_SECONDS)
        except TimeoutError:
            self.counts["timeouts"] += 1
            said = f"no primary was reached in {self.timeout_seconds:g} s"
            said += f": {printable(self.trouble)}" if self.trouble else ""
            client.refuse(f"-CLUSTERDOWN not done: {said}\r\n".encode())

    async def _until_none_joined(self) -> None:
        while any(client.other for client in self.clients):
            await asyncio.sleep(REDIAL_SECONDS)

    async def _drain_at(self, primary: Primary) -> None:
        """Ping *primary*. It releases output in order, so the replies come before its answer."""
        answer = None
        while answer is None or BUSY.fullmatch(answer):
            await asyncio.sleep(QUIET_SECONDS)
            ping = Ping()
            if await self._try_to_dial(self._dial_keeper(ping, primary)) is None:
                return  # There is no way for the replies either.
            with closing(ping.transport):
                answer = await ping.answer
        await asyncio.sleep(QUIET_SECONDS)

    async def _try_to_connect(self, client: Client) -> bool:
        """Return whether *client* was joined or refused."""
        gate, way = self.gate, _way_in(self.head)
        primary = gate.term.head.primary if gate else self.other_primary
        if primary is None:
            return False
        # Valkey sees every client as local, and so may the primary if we pass one on.
        if primary.is_protected and not client.is_local:
            self.counts["denied"] += 1
            client.refuse(DENIED)
            return True
        if (upstream := await self._try_to_dial(self._dial(client, primary, gate))) is None:
            return False
        if gate is self.gate and (gate or way == _way_in(self.head)):
            client.join(upstream, gate)
        else:
            upstream.transport.abort()
            client.close()
        return True

    async def _try_to_dial(self, dialing: Awaitable[End]) -> End | None:
        try:
            async with asyncio.timeout(DIAL_SECONDS):
                end = await dialing
        except OSError as error:
            self.trouble = str(error) or "it does not answer"
            return None
        self.trouble = ""
        return end

    async def _dial(self, client: Client, primary: Primary, gate: Gate | None) -> End:
        if gate is None:
            return await self._dial_keeper(ToPrimary(client), primary)
        end, loop = ToValkey(client, gate), asyncio.get_running_loop()
        await loop.create_unix_connection(lambda: end, sock=connect_to(gate.valkey.socket))
        return end

    async def _dial_keeper(self, end: End, primary: Primary) -> End:
        tls, loop = self._trust() if primary.uses_tls else None, asyncio.get_running_loop()
        await loop.create_connection(lambda: end, primary.host, primary.port, ssl=tls)
        # During a cut, the primary may drop the connection. A client that only listens would never
        # find that out, because we answer its own keepalive.
        self.watch(end.transport.get_extra_info("socket"))
        return end

    def _close_joined(self) -> None:
        for client in [*self.clients]:
            if client.other is not None:
                client.close()


def _way_in(head: Head | None) -> str | None:
    """Return the term whose primary serves, if one does."""
    return head.term if head and head.primary else None
