"""
The fuzzer's target: three complete servers and a proxy, in virtual time.

It runs sessions (the commands of two clients), and checks for crashes, hangs, diverged replicas and
permission violations. A snapshot's charter holds the members and the replicated settings ("rules"),
and its ``tally`` is the recorded size of its data. A replica's ``instance`` is its next link.
"""

import logging
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from operator import attrgetter
from pathlib import Path
from tempfile import TemporaryDirectory
from traceback import extract_tb, format_exception
from typing import Any, NamedTuple

import pytest
from harness.virtual.clients import Client
from harness.virtual.cluster import Cluster
from harness.virtual.proxy import ProxyHarness
from harness.virtual.users import make_user
from tools.fuzz.command_generator import PASSWORD, USER
from tools.fuzz.over_tls import Certificates, EncryptedClient
from tools.fuzz.sessions import Session, Transmission
from typing_extensions import override

from multipaxos.chain.messages import Envelope
from multipaxos.front_end.commands.actions import CommandConfig, SubscriptionKind
from multipaxos.front_end.commands.request_reader import (
    RequestError,
    RequestReader,
    TooLargeError,
)
from multipaxos.front_end.commands.resp import Encoding
from multipaxos.instruments.simulation.redis.replies import ReplyReader
from multipaxos.instruments.simulation.workloads.redis.command_generator import (
    NOW_MILLISECONDS,
    RawCommand,
)
from multipaxos.machines.dictionary import Dictionary
from multipaxos.machines.internal_errors import observers
from multipaxos.machines.keyspace.databases import append_database, database_numbers
from multipaxos.machines.keyspace.lock_revocation import SESSION_KEY_PREFIX
from multipaxos.machines.keyspace.quota import measure_state
from multipaxos.machines.keyspace.recipe_formats import HELD_PREFIX
from multipaxos.machines.texts import text_of
from multipaxos.machines.texts.sizes import VALUE_LIMIT_DEFAULT
from multipaxos.runtime.codec import decode_envelope, encode_envelope
from multipaxos.runtime.serving.cluster_subscribers import REPORT_INTERVAL_SECONDS
from multipaxos.strategies.expiry import Expiring

IDLE_SECONDS = 0.02
"""The servers are idle once they have sent nothing for this long, and no reply is pending."""
HANG_SECONDS = 20
PAUSE_SECONDS = 2.5
UNANSWERED = "a request is never answered"
PREFIXES = ("a", "q")
DATABASES = (0, 1)
"""The restricted user may read and write only these key prefixes and databases."""
PRIVATE = b"private", b"for the default user alone"
"""A key that the restricted user may neither read nor change, and its value."""
CLOSE_METHODS = "", "evict", "abort", "close", "close_gracefully"
"""The methods with which a server ends a connection."""
IN_MEMORY = Path("/dev/shm")  # noqa: S108 - the directory in it is private

_COMMAND_CONFIG = CommandConfig(machine=Dictionary(), value_bytes_max=VALUE_LIMIT_DEFAULT)


class FindingError(Exception):
    """A session has revealed a bug. Findings of one *kind* probably have the same cause."""

    def __init__(self, kind: str, details: str = "") -> None:
        super().__init__(f"{kind}\n{details}".rstrip())
        self.kind = kind


class ClientObservation(NamedTuple):
    """A client's replies since the previous observation, and the state of its connection."""

    replies: list[Any]
    is_blocked: bool
    is_closed: bool
    has_waited: bool = False
    """Whether the client was blocked at any time since the previous observation."""
    requests: Sequence[RawCommand] = ()
    """The requests that the client has sent since the previous observation."""


class _ObservedClient:
    """Records what *client* sends and receives."""

    def __init__(self, client: Client | EncryptedClient) -> None:
        self.client = client
        self.connection = client.connection
        self.transport = client.transport
        self.has_waited = False
        self._request_reader = RequestReader()
        self._reply_reader = ReplyReader()
        self._requests: list[RawCommand] = []
        self._pending_replies = 0
        """At least this many replies have yet to come."""

    @property
    def is_blocked(self) -> bool:
        return self.connection.dispatcher.waiter is not None

    @property
    def is_idle(self) -> bool:
        return self.connection.can_serve_next or self.is_blocked or not self.transport.is_open()

    def send(self, content: bytes) -> None:
        if self.transport.is_open():
            self._request_reader.feed(content)
            with suppress(RequestError, TooLargeError):
                while request := self._request_reader.next_request():
                    self._requests.append(tuple(request))
            self.client.send_bytes(content)

    def take_observation(self) -> ClientObservation:
        reader = self._reply_reader
        replies = []
        reader.feed(self.transport.take())
        while (reply := reader.gets()) is not False:
            replies.append(reply)
        if reader.unread:
            raise FindingError("a reply is incomplete", repr(reader.unread[:200]))
        is_closed = not self.transport.is_open()
        observation = ClientObservation(
            replies, self.is_blocked, is_closed, self.has_waited, self._requests
        )
        # Some messages of a proxy get no answer.
        expecting_reply = [
            request
            for request in self._requests
            if b"".join(request[:2]).upper() != b"MULTIPAXOSPROXY"
        ]
        self._pending_replies = max(0, self._pending_replies + len(expecting_reply) - len(replies))
        if self._pending_replies and not (self.is_blocked or is_closed):
            raise FindingError(UNANSWERED)
        self._requests = []
        self.has_waited = self.is_blocked
        return observation


class _Cluster(Cluster):
    @override
    def send(self, envelope: Envelope) -> None:
        """Pass each message through the codec."""
        super().send(decode_envelope(encode_envelope(envelope)))


class Servers:
    """A cluster with a proxy. It is emptied for each session, and replaced after a finding."""

    def __init__(self) -> None:
        self._running: ExitStack | None = None
        self._internal_errors: list[Exception] = []
        self._clients: list[_ObservedClient] = []
        self._is_restricted = False
        """Whether the session's clients lack permission for the PRIVATE key."""
        self._is_time_frozen = True
        """The chain's time is frozen, like the reference Redis' clock, except during a pause."""

    def close(self) -> None:
        """Stop the servers."""
        if self._running is not None:
            with suppress(Exception):  # A finding may have left them in any state.
                self._running.close()
        self._running = None
        self._clients = []

    @contextmanager
    def running_session(self, session: Session) -> Iterator[None]:
        """Connect the clients of *session*. Afterwards, check the servers. Raises FindingError."""
        try:
            self._begin(session)
            yield
            self._end(session)
        # A server that halts calls pytest.fail.
        except (Exception, pytest.fail.Exception) as error:  # noqa: BLE001
            self.close()
            raise _finding_of(next(iter(self._internal_errors), error)) from None

    def send(self, transmission: Transmission) -> list[ClientObservation]:
        """Send, wait until the servers are idle, and return what each client has received."""
        if transmission.mode == "later":
            self._pause(PAUSE_SECONDS)
        self._clients[transmission.client].send(transmission.content)
        for _ in range(round(HANG_SECONDS / IDLE_SECONDS)):
            before = [len(client.transport.written) for client in self._clients]
            self._run_while_watching()
            is_silent = before == [len(client.transport.written) for client in self._clients]
            if self.is_reconfigured:
                return []
            if is_silent and all(client.is_idle for client in self._clients):
                self._check_no_unauthorized_read()
                return [client.take_observation() for client in self._clients]
        raise FindingError(UNANSWERED)

    @property
    def is_reconfigured(self) -> bool:
        """Whether the session has changed the members or settings, so that it cannot continue."""
        return any(snapshot.charter != self._charter for snapshot in self._snapshots())

    def read(self, database: int, *command: bytes) -> Any:
        """Return the reply to a read in *database*, directly from the state machine."""
        replica = max(self._replicas(), key=attrgetter("instance"))
        machine = replica.machine.at(replica.snapshot.time)
        reader = ReplyReader()
        timestamped = machine.dated(tuple(map(text_of, command)), NOW_MILLISECONDS)
        arguments = append_database(timestamped, database)
        _, result = machine.apply(replica.snapshot.value, arguments)
        reader.feed(_COMMAND_CONFIG.reply_encoding(arguments, Encoding()).result(result))
        return reader.gets()

    def keys(self) -> list[tuple[int, bytes]]:
        """Return all (database, key) pairs, in order."""
        numbers = database_numbers(self._snapshots()[0].value)
        return [(number, key) for number in numbers for key in self.read(number, b"KEYS", b"*")]

    # -- before and after a session ----------------------------------------------------------------

    def _start(self) -> None:
        self._running = running = ExitStack()
        self._internal_errors = []
        observers.append(self._internal_errors.append)
        running.callback(observers.remove, self._internal_errors.append)
        logging.disable()
        running.callback(logging.disable, logging.NOTSET)
        patch = running.enter_context(pytest.MonkeyPatch.context())
        patch.setattr("time.time_ns", lambda: NOW_MILLISECONDS * 10**6)
        elapsed = Expiring._elapsed_microseconds  # noqa: SLF001
        patch.setattr(
            Expiring,
            "_elapsed_microseconds",
            lambda *arguments: 0 if self._is_time_frozen else elapsed(*arguments),
        )
        directory = TemporaryDirectory(dir=IN_MEMORY if IN_MEMORY.is_dir() else None)
        self._cluster = cluster = running.enter_context(
            _Cluster(Path(running.enter_context(directory)), client_password=PASSWORD)
        )
        for server in cluster.servers.values():
            user = make_user(PASSWORD, write=PREFIXES, databases=DATABASES)
            server.logins.set_users({USER: user})
        self._proxy_harness = ProxyHarness(cluster)
        self._certificates = Certificates(cluster.directory)
        since = str(self._snapshots()[0].charter.since)
        self._run_as_admin(("MULTIPAXOS", "RULES", "SET", since, "quota_mib", "1"))
        cluster.run()
        self._charter = self._snapshots()[0].charter

    def _begin(self, session: Session) -> None:
        if self._running is None:
            self._start()
        cluster = self._cluster
        self._is_restricted = session.user != "default"
        private_writes = [("SET", *PRIVATE)] if self._is_restricted else []
        self._run_as_admin(("FLUSHALL",), *private_writes)
        back_ends = [server.back_end for server in cluster.servers.values()]
        for back_end in (*back_ends, *self._login_contexts()):
            back_end.scripts.cache.clear()
        uid = cluster.master if session.route == "master" else cluster.followers[0]
        connect = {
            "proxy": self._proxy_harness.connect,
            "tls": partial(EncryptedClient, cluster, uid, self._certificates),
        }.get(session.route, partial(cluster.connect, uid))
        self._clients = [_ObservedClient(connect()), _ObservedClient(connect())]

    def _end(self, session: Session) -> None:
        for number, observed in enumerate(self._clients, len(session.steps)):
            # Race the server's closing of the connection against the client's disconnect.
            if close_method := CLOSE_METHODS[number % len(CLOSE_METHODS)]:
                self._cluster.reactor.callLater(0, getattr(observed.connection, close_method))
            observed.client.disconnect()
        if self.is_reconfigured and not self._internal_errors:
            self.close()
            return
        self._pause(IDLE_SECONDS)
        self._cluster.run_until(lambda: len({peer.instance for peer in self._replicas()}) == 1)
        if self._has_subscribers():
            self._cluster.run(REPORT_INTERVAL_SECONDS + IDLE_SECONDS)
        if self._internal_errors:
            raise self._internal_errors[0]
        self._check_state()
        for database, key in self.keys():
            beginning = self.read(database, b"GETRANGE", key, b"0", b"%d" % (len(HELD_PREFIX) - 1))
            if beginning == HELD_PREFIX.encode():  # FLUSHALL does not delete held locks.
                self._run_as_admin(("SELECT", str(database)), ("DEL", key))

    def _check_state(self) -> None:
        if self._has_subscribers():
            raise FindingError("a subscription has outlived its connection")
        first, *others = snapshots = self._snapshots()
        if any((other.digest, other.value) != (first.digest, first.value) for other in others):
            raise FindingError("the servers' states differ")
        if any(snapshot.tally() != measure_state(first.value) for snapshot in snapshots):
            raise FindingError("a server has miscounted its state")
        if self._is_restricted and self._has_unauthorized_write():
            raise FindingError("a user has changed a key without the right")

    def _has_subscribers(self) -> bool:
        registries = (
            server.back_end.cluster_subscribers for server in self._cluster.servers.values()
        )
        return any([*registry.names(kind)] for registry in registries for kind in SubscriptionKind)

    def _has_unauthorized_write(self) -> bool:
        allowed_prefixes = tuple(map(str.encode, (*PREFIXES, f"{SESSION_KEY_PREFIX}{USER}/")))
        others = [
            (database, key)
            for database, key in self.keys()
            if not (database in DATABASES and key.startswith(allowed_prefixes))
        ]
        key, value = PRIVATE
        return others != [(0, key)] or self.read(0, b"GET", key) != value

    # -- helpers -----------------------------------------------------------------------------------

    def _replicas(self) -> list[Any]:
        return [server.replica for server in self._cluster.servers.values()]

    def _snapshots(self) -> list[Any]:
        return [replica.snapshot for replica in self._replicas()]

    def _login_contexts(self) -> Iterable[Any]:
        return self._proxy_harness.proxy.login_contexts.values()

    def _run_as_admin(self, *commands: tuple[str | bytes, ...]) -> None:
        self._cluster.run_until(lambda: self._cluster.master)  # It may have handed over.
        client = self._cluster.connect(self._cluster.master)
        client.ask_all(("AUTH", PASSWORD), *commands)
        client.connection.connectionLost()

    def _run_while_watching(self) -> None:
        """Run for IDLE_SECONDS, and record which clients are blocked at any point."""
        end = self._cluster.reactor.callLater(IDLE_SECONDS, lambda: None)

        def has_ended() -> bool:
            for client in self._clients:
                client.has_waited |= client.is_blocked
            return not end.active()

        self._cluster.run_until(has_ended)

    def _pause(self, seconds: float) -> None:
        self._is_time_frozen = False
        self._cluster.run(seconds)
        self._is_time_frozen = True

    def _check_no_unauthorized_read(self) -> None:
        logins = (client.connection.request_input.client_state.login for client in self._clients)
        if any(login.user == "default" for login in logins):
            self._is_restricted = False  # A client has logged in as the unrestricted user.
        has_read = any(PRIVATE[1] in client.transport.written for client in self._clients)
        if self._is_restricted and has_read:
            raise FindingError("a user has read a key without the right")


def _finding_of(error: BaseException) -> FindingError:
    if isinstance(error, FindingError):
        return error
    cause = error
    if isinstance(error, pytest.fail.Exception) and error.__context__:
        cause = error.__context__
    last = extract_tb(cause.__traceback__)[-1]
    kind = f"{type(cause).__name__} in {last.name} of {Path(last.filename).name}"
    return FindingError(kind, "".join(format_exception(error)))
