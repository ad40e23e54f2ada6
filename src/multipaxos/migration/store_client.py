"""The client of a data migration's source or target: Redis, Valkey or a multipaxos cluster."""

from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from itertools import chain
from typing import Any, TypeAlias, TypeVar

import hiredis

from multipaxos.client.errors import NoReplyError, NotReachableError, ProtocolError
from multipaxos.client.servers import Endpoint, format_endpoint
from multipaxos.client.transport.backend import INCOMPLETE, run_blocking
from multipaxos.client.transport.blocking_backend import BlockingBackend, Connect
from multipaxos.errors import MultipaxosError

T = TypeVar("T")
Command: TypeAlias = tuple[bytes, ...]

CONNECT_SECONDS_MAX = 5.0
REPLY_SECONDS_MAX = 15.0
WINDOW_COMMANDS = 256
"""The most commands that are sent before their replies are read."""
WINDOW_BYTES = 64 * 1024
"""
About the most bytes that are sent before their replies are read.

The window limits how many replies a server must buffer. It also prevents a deadlock in which both
ends of the connection are writing and neither reads.
"""
KEYS_PER_MPTTL = 1000
"""
The most keys in one MPTTL, a multipaxos command that does PTTL for many keys at once. If a request
were much larger, the cluster would give it a lower priority than other clients' requests.
"""
SENT_BYTES_MAX = 2**20
"""The size of the chunks in which a large request is sent. Each chunk has its own timeout."""
TRANSIENT_ERRORS = (
    # From multipaxos. UNKNOWN is an unknown outcome; the switch is to a new state machine version.
    *("CLUSTERDOWN", "UNKNOWN", "REFUSED busy", "REFUSED the chain has just switched"),
    *("LOADING", "BUSY ", "MASTERDOWN", "READONLY", "MISCONF", "NOREPLICAS"),
)
"""Prefixes of the errors that concern the server and not the request, so a retry may succeed."""

pack: Any = hiredis.pack_command


class MigrationError(MultipaxosError):
    """The migration cannot continue."""


class OutageError(MigrationError):
    """A server is temporarily unavailable. The unanswered commands may have taken effect."""


class ConnectionDroppedError(OutageError):
    """
    A server has closed the connection during a request, which may have taken effect.

    The server may have died. But this is also how Redis refuses a request or a reply that exceeds
    one of its buffer limits.
    """


class StoreRefusedError(MigrationError):
    """A server has replied to a command with an error that would be the same next time."""


REFUSAL_ERRORS = (StoreRefusedError, ConnectionDroppedError)
"""The errors after which a request for less data may succeed."""


class StoreClient:
    """
    A pipelining client of the source's or the target's servers.

    It connects at the first request, to one server at a time. After a failure it connects again,
    and selects the same database.
    """

    def __init__(
        self, role: str, endpoints: Iterable[Endpoint], connect: Connect, login: Sequence[bytes]
    ) -> None:
        """
        Prepare a client of the servers at *endpoints*, without connecting.

        *role* is "source" or "target". *login* holds the arguments of AUTH, if it is needed.
        """
        self.role = role
        self.database = 0
        self._endpoints = deque(endpoints)
        self._login = login
        self._open_socket = connect
        # Give the I/O backend a clock that always shows 0, so that its timeout
        # starts afresh each time it waits for data. A large value can then take as long as it
        # needs, provided that data keeps arriving.
        self._io = BlockingBackend(connect, clock=lambda: 0.0)
        self._is_connected = False
        self._unread_replies = 0
        self.connection_count = 0
        """How many times it has connected."""
        self.identities: set[str] = set()
        """
        Every result of :func:`server_identity` so far for these servers, such as Redis' run id.
        More than one means that writes may have been lost, for example in a restart or a failover.
        """

    def clone(self) -> "StoreClient":
        """Return a second client of the same servers, which shares :attr:`identities`."""
        clone = StoreClient(self.role, self._endpoints, self._open_socket, self._login)
        clone.identities = self.identities
        return clone

    def close(self) -> None:
        """Close the connection. The next request goes to the next server."""
        self._io.disconnect()
        if self._is_connected:
            self._endpoints.rotate(-1)
        self._is_connected = False

    def select(self, database: int) -> None:
        """Use *database* from now on; StoreRefusedError if there is no such database."""
        if database != self.database:
            self.execute(b"SELECT", b"%d" % database)
            self.database = database

    def execute(self, *command: bytes) -> Any:
        """Return the reply to *command*; StoreRefusedError if that is an error."""
        (reply,) = self.pipeline([command])
        return self.check_reply(reply, command[0])

    def execute_all(self, commands: Sequence[Command]) -> list[Any]:
        """Return the replies to *commands*; StoreRefusedError if one of them is an error."""
        replies = [*self.pipeline(commands)]
        if hiredis.ReplyError in map(type, replies):
            for command, reply in zip(commands, replies, strict=True):
                self.check_reply(reply, command[0])
        return replies

    def check_reply(self, reply: Any, name: bytes) -> Any:
        """Return *reply* to the command *name*, or raise StoreRefusedError if it is an error."""
        if is_error(reply):
            raise StoreRefusedError(f"the {self.role} refuses {name.decode()}: {reply}")
        return reply

    @cached_property
    def has_bulk_commands(self) -> bool:
        """
        Whether the server has the bulk commands MPTTL and MFILL, which only multipaxos has.

        MPTTL does PTTL for many keys, and MFILL does SET NX PX for many keys. On a multipaxos
        cluster, one bulk command is much faster than a separate command for each key.
        """
        return not is_error(*self.pipeline([(b"MPTTL", b"")]))

    def ttls_of(self, keys: Sequence[bytes]) -> list[int]:
        """Return the result of PTTL for each of *keys*."""
        if not self.has_bulk_commands:
            return self.execute_all([(b"PTTL", key) for key in keys])
        replies = self.execute_all(
            [(b"MPTTL", *key_group) for key_group in groups_of(keys, KEYS_PER_MPTTL)]
        )
        return [*chain.from_iterable(replies)]

    def info(self) -> dict[str, str]:
        """Return the fields of INFO."""
        info = dict(parse_info(self.execute(b"INFO")))
        if identity := server_identity(info):
            self.identities.add(identity)
        return info

    def setting(self, name: str) -> str | None:
        """Return the value of a setting, or None if the server hides it, as hosted ones do."""
        (reply,) = self.pipeline([(b"CONFIG", b"GET", name.encode())])
        if not reply or is_error(reply):
            return None
        value: str = reply[1].decode(errors="replace")
        return value

    def pipeline(self, commands: Iterable[Command]) -> Iterator[Any]:
        """
        Yield the reply to each of *commands*. An error reply is yielded, not raised.

        Replies that the caller has not taken are discarded before the next request.
        """
        window: list[bytes] = []
        size = 0
        for command in commands:
            window.append(pack(command))
            size += len(window[-1])
            if len(window) == WINDOW_COMMANDS or size > WINDOW_BYTES:
                yield from self._exchange(window)
                window = []
                size = 0
        if window:
            yield from self._exchange(window)

    def _exchange(self, requests: Sequence[bytes]) -> Iterator[Any]:
        """Send the encoded *requests* in one pipeline, and yield their replies."""
        try:
            if not self._is_connected:
                self._connect()
            while self._unread_replies:
                self._receive()
            data = b"".join(requests)
            for start in range(0, len(data), SENT_BYTES_MAX):
                run_blocking(self._io.send(data[start : start + SENT_BYTES_MAX], REPLY_SECONDS_MAX))
            self._unread_replies = len(requests)
            for _ in requests:
                yield self._receive()
        except (NotReachableError, NoReplyError) as error:
            is_dropped = type(error) is NoReplyError and type(error.__cause__) is not TimeoutError
            error_class = ConnectionDroppedError if is_dropped else OutageError
            # Build the message first, because close() moves on to the next endpoint.
            outage = error_class(self._outage_message(error))
            if is_dropped:
                self.close()
            raise outage from error
        except ProtocolError as error:
            raise MigrationError(f"{self._name} is not a Redis server: {error}") from error

    def _receive(self) -> Any:
        reply = self._io.buffered_reply()
        if reply is INCOMPLETE:
            reply = run_blocking(self._io.receive(REPLY_SECONDS_MAX))
        self._unread_replies -= 1
        if is_error(reply) and str(reply).startswith(TRANSIENT_ERRORS):
            raise OutageError(self._outage_message(reply))
        if is_error(reply) and str(reply).startswith("ERR Protocol error"):
            # The server closes the connection after this error, so treat it as a lost connection.
            raise NoReplyError(str(reply))
        return reply

    def _connect(self) -> None:
        """
        Connect and select the database.

        ConnectionDroppedError and StoreRefusedError are converted to more general errors here.
        Otherwise callers would conclude that the keys in their request had caused the failure.
        """
        self.connection_count += 1
        try:
            self._open_preferring_master()
            self.info()  # This notes the identity of the server.
            if self.database:
                self.execute(b"SELECT", b"%d" % self.database)
        except ConnectionDroppedError as error:
            raise OutageError(str(error)) from error
        except StoreRefusedError as error:
            raise MigrationError(str(error)) from error

    def _open_preferring_master(self) -> None:
        """
        Connect to the master, which answers fastest.

        If no master is found, use the first server.
        """
        endpoints = [*self._endpoints]
        if len(endpoints) > 1:
            for endpoint in endpoints:
                with suppress(OutageError, NotReachableError):
                    if self._open(endpoint).get("role") == "master":
                        return
        self._open(endpoints[0])

    def _open(self, endpoint: Endpoint) -> dict[str, str]:
        """Connect to *endpoint*, log in, and return the fields of its INFO."""
        self._endpoints.rotate(-self._endpoints.index(endpoint))
        self._is_connected = True
        self._unread_replies = 0
        run_blocking(self._io.open(endpoint, CONNECT_SECONDS_MAX))
        if self._login:
            self.execute(b"AUTH", *self._login)
        info = dict(parse_info(self.execute(b"INFO")))
        if info.get("loading") == "1":  # While loading, Redis' INFO counts only some of the keys.
            raise OutageError(self._outage_message("it is still loading its data"))
        return info

    def _outage_message(self, reason: object) -> str:
        return f"{self._name} does not serve: {reason}"

    @property
    def _name(self) -> str:
        return f"the {self.role} at {format_endpoint(self._endpoints[0])}"


def parse_info(reply: bytes) -> list[tuple[str, str]]:
    """Return the name and the value of each field in a *reply* to INFO."""
    lines = (line.partition(":") for line in reply.decode(errors="replace").splitlines())
    return [(name, value) for name, colon, value in lines if colon]


def is_multipaxos(info: Mapping[str, str]) -> bool:
    """Return whether *info*, the fields of INFO, comes from a multipaxos server or proxy."""
    return "quota_bytes" in info


def server_identity(info: Mapping[str, str]) -> str | None:
    """
    Return a string that changes whenever the server with this *info* may have lost writes.

    Redis may lose them when it restarts or fails over. A multipaxos cluster loses them only when it
    is restored from a backup, or recovered by force after quorum loss. Its log, the "chain", then
    gets a new name.
    """
    if is_multipaxos(info):
        return info.get("chain") or None
    return f"{info['run_id']} {info.get('role')}" if "run_id" in info else None


def halves_of(items: Sequence[T]) -> list[Sequence[T]]:
    """Return the first and the second half of *items*, but no half that is empty."""
    middle = len(items) // 2
    return [half for half in (items[:middle], items[middle:]) if half]


def groups_of(items: Sequence[T], count: int) -> Iterator[Sequence[T]]:
    """Yield *items* in groups of at most *count*."""
    return (items[start : start + count] for start in range(0, len(items), count))


def is_error(reply: object) -> bool:
    """Return whether *reply* is an error."""
    return type(reply) is hiredis.ReplyError
