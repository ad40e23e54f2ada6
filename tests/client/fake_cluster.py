"""
A fake cluster for the client library's tests: it speaks RESP, and has scripted faults.

There is no consensus: all servers share one chain, and apply each request at once.
"""

import heapq
import itertools
import json
import socket
import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from random import Random
from typing import Any

from tests.chain.support import applied_commands
from typing_extensions import override

from multipaxos.chain.ledger import apply_link, outcome_so_far
from multipaxos.chain.links import (
    FORGOTTEN,
    NOT_PROPOSED,
    Chosen,
    Outcome,
    RequestID,
    Snapshot,
    Update,
    Updates,
)
from multipaxos.client.servers import Endpoint, Servers
from multipaxos.client.sessions.session import ClientSession
from multipaxos.client.transport.backend import IOBackend
from multipaxos.front_end.commands import resp
from multipaxos.front_end.commands.actions import CommandConfig, InvalidCommandError
from multipaxos.front_end.commands.interpreter import command_docs_entry
from multipaxos.front_end.commands.multipaxos_commands import (
    limit_batch_results,
    parse_client_batch,
)
from multipaxos.front_end.commands.request_reader import RequestReader
from multipaxos.front_end.requests.errors import failure_reply
from multipaxos.machines.charter import MULTIPAXOS, Charter, Member
from multipaxos.machines.charter import Rules as ChainRules
from multipaxos.machines.execution.pipelined import PipelinedMachine
from multipaxos.machines.pipelines import BATCH_SUBCOMMAND
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import StateMachine, changes_of
from multipaxos.machines.texts import bytes_of, text_of

A, B, C = (("a", 1), ("b", 2), ("c", 3))
ALL_ENDPOINTS = (A, B, C)

# Faults that a test can put into ``FakeServer.scripted_replies``, in place of a RESP reply.
LOSE_REPLY = b"take it and lose the connection"
DROP_REQUEST = b"lose the connection and do not take it"
HANG = b"do not take it and say nothing"

Position = tuple[int, int]


class FakeServer:
    """One fake server. Tests inject faults by setting its attributes."""

    def __init__(self, cluster: "FakeCluster", endpoint: Endpoint) -> None:
        self.cluster = cluster
        self.endpoint = endpoint
        self.is_down = False  # Refuses connections.
        self.is_hung = False  # Accepts connections, but never replies.
        self.is_watch_stalled = False  # Sends no heartbeats or changes.
        self.partitioned_at_link: int | None = None  # The first link that it does not see.
        self.first_retained_link = 0  # It lacks the changes of earlier links.
        self.readable_prefixes: tuple[str, ...] = ("",)  # The keys that may be watched.
        self.password: str | None = None
        self.hello_reply: bytes | None = None
        self.is_old_release = False
        self.status: dict[str, Any] = {"uid": endpoint[0]}
        self.scripted_replies: deque[bytes] = deque()  # For the next proposals; b"" is no fault.
        self.received: list[list[str]] = []

    @property
    def link_in_progress(self) -> int:
        """The first link that this server does not know to be chosen."""
        newest = len(self.cluster.links)
        return newest if self.partitioned_at_link is None else min(newest, self.partitioned_at_link)

    def received_proposals(self) -> list[list[str]]:
        """Return the proposals received, each as client id, sequence, earliest link, command."""
        return [arguments[2:] for arguments in self.received if arguments[1:2] == ["PROPOSE"]]


class FakeConnection:
    """A server's end of one connection: bytes in, bytes out."""

    def __init__(self, server: FakeServer) -> None:
        self.server = server
        self.reader = RequestReader()
        self.output = bytearray()
        self.is_closed = False
        self.is_authenticated = server.password is None
        self.wants_error_codes = False
        self.watched: tuple[Position, tuple[str, ...]] | None = None

    def feed(self, received: bytes) -> None:
        """Parse bytes from the client, and append the replies to the output."""
        self.reader.feed(received)
        while not self.is_closed and (request := self.reader.next_request()) is not None:
            arguments = [text_of(argument) for argument in request]
            self.server.received.append(arguments)
            if not self.server.is_hung:
                self.output += self._reply(arguments)

    def push_changes(self) -> None:
        """Write the changes that the watching client has not been sent yet."""
        if self.watched is None or self.server.is_watch_stalled or self.server.is_down:
            return
        position, keys = self.watched
        for change_position, change in self.server.cluster.changes():
            if change_position > position and change_position[0] < self.server.link_in_progress:
                self.watched = (change_position, keys)
                if _is_watched(keys, str(change[0])):
                    self.output += _encode_change(change_position, change)

    def send_heartbeat(self) -> None:
        """Write a heartbeat if the client is watching."""
        if self.watched is not None and not (self.server.is_watch_stalled or self.server.is_down):
            self.output += resp.array(
                [resp.bulk("beat"), resp.integer(self.server.link_in_progress)]
            )

    def _reply(self, arguments: list[str]) -> bytes:  # noqa: C901, PLR0911 - a case for each request
        match arguments:
            case ["AUTH", password]:
                self.is_authenticated = password == self.server.password
                return resp.simple("OK") if self.is_authenticated else resp.error("WRONGPASS no")
            case _ if not self.is_authenticated:
                return resp.error("NOAUTH Authentication required.")
            case ["MULTIPAXOS", "HELLO", *_]:
                hello_reply = self.server.hello_reply
                return hello_reply or resp.integer(self.server.link_in_progress)
            case ["MULTIPAXOS", "CODES"] if not self.server.is_old_release:
                self.wants_error_codes = True
                return resp.OK
            case ["MULTIPAXOS", "PROPOSE", client, sequence, since, *command]:
                return self._propose(RequestID(client, int(sequence)), int(since), tuple(command))
            case ["MULTIPAXOS", "STALE", *command]:
                return self.server.cluster.read_stale(self.server, tuple(command))
            case ["MULTIPAXOS", "STATUS"]:
                link = {"link": self.server.link_in_progress - 1}
                return resp.bulk(json.dumps(link | self.server.status))
            case ["MULTIPAXOS", "MEMBERS", *_] if self.server.cluster.records_membership:
                return resp.bulk(json.dumps(self.server.cluster.member_list(self.server)))
            case ["COMMAND", "DOCS"]:
                return _command_docs_reply(self.server.cluster.machine)
            case ["MULTIPAXOS", "WATCH", link, index, *key]:
                return self._watch((int(link), int(index)), *key)
            case _:
                return resp.error(f"ERR unknown command '{arguments[0]}'")

    def _propose(
        self, request_id: RequestID, earliest_link: int, command: tuple[str, ...]
    ) -> bytes:
        scripted_reply = b""
        if self.server.scripted_replies:
            scripted_reply = self.server.scripted_replies.popleft()
        if scripted_reply == HANG:
            return b""
        if scripted_reply not in {b"", LOSE_REPLY, DROP_REQUEST}:
            return scripted_reply
        try:
            command = self.validate_command(command)
        except InvalidCommandError as error:
            return resp.error(str(error))
        outcome: Outcome | None = None
        if scripted_reply != DROP_REQUEST:
            outcome = self.server.cluster.propose(request_id, earliest_link, command)
        if scripted_reply:
            self.is_closed = True
            return b""
        if isinstance(outcome, Chosen):
            return resp.link_and_result(outcome.link, limit_batch_results(command, outcome.result))
        assert outcome is not None, "it was applied"
        return failure_reply(outcome, with_code=self.wants_error_codes)

    def validate_command(self, command: tuple[str, ...]) -> tuple[str, ...]:
        """Return *command* as it would be proposed, or raise InvalidCommandError."""
        machine = self.server.cluster.machine
        if command[:2] == (MULTIPAXOS, BATCH_SUBCOMMAND):
            if self.server.is_old_release:
                raise InvalidCommandError("ERR MEMBERS or RULES must follow")
            config = CommandConfig(machine=machine.machine, value_bytes_max=2**20)
            return parse_client_batch([*map(bytes_of, command[2:])], config)
        refusal = machine.refusal(command)
        if refusal is not None and command[0] != MULTIPAXOS:
            raise InvalidCommandError(refusal)
        return command

    def _watch(self, position: Position, *keys: str) -> bytes:
        if not "".join(keys[-1:]).startswith(self.server.readable_prefixes):
            return resp.error("NOPERM user ann lacks the right")
        if position[0] < self.server.first_retained_link - 1:
            return resp.error("GAP this server skipped links")
        self.watched = (position, keys)
        return resp.simple("OK")


def _is_watched(keys: tuple[str, ...], changed: str) -> bool:
    """Return whether a watch on *keys* (a key, a prefix, or all) covers the key *changed*."""
    match keys:
        case ("PREFIX", prefix):
            return changed.startswith(prefix)
        case (key,):
            return changed == key
        case _:
            return True


class NewestVersionMachine(PipelinedMachine):
    """Wraps a state machine to run command batches, always in the machine's newest version."""

    @override
    def of_version(self, version: int) -> StateMachine:
        return self


class FakeCluster:
    """
    Servers at *endpoints* that share one chain, in which every proposal is chosen at once.

    ``links`` holds the key changes of each link, starting with an empty link 0. ``chain`` is the
    chain's id, and ``predecessor_chain`` is the id of the chain that it replaced after quorum loss.
    The member list reports each member at link 1, unless ``link_by_member`` overrides that.
    """

    def __init__(
        self, *endpoints: Endpoint, machine: StateMachine | None = None, sessions_max: int = 256
    ) -> None:
        # The default state machine, Register, holds a value that needs no key.
        self.machine = NewestVersionMachine(machine or Register())
        self.sessions_max = sessions_max
        self.links: list[tuple[Any, ...]] = [()]
        self.snapshots = [Snapshot(value=self.machine.initial())]
        self.servers = {
            endpoint: FakeServer(self, endpoint) for endpoint in endpoints or ALL_ENDPOINTS
        }
        self.chain = "first"
        self.predecessor_chain = ""
        self.master: str | None = None
        self.members_without_state: set[str] = set()
        self.link_by_member: dict[str, int] = {}
        self._client_numbers = itertools.count(1)

    def propose(
        self, request_id: RequestID, earliest_link: int, command: tuple[str, ...]
    ) -> Outcome:
        """Apply *command*, unless the session that would deduplicate it may have been evicted."""
        update = Update(request_id=request_id, command=command, since=earliest_link)
        newest = self.snapshots[-1]
        if outcome_so_far(update, newest.sessions, newest.forgotten_before) == FORGOTTEN:
            return NOT_PROPOSED
        return self.apply(request_id, earliest_link, command)

    def apply(self, request_id: RequestID, earliest_link: int, command: tuple[str, ...]) -> Outcome:
        """Append *command* as the next link, and return its outcome."""
        update = Update(request_id=request_id, command=command, since=earliest_link)
        before = self.snapshots[-1]
        effect = apply_link(
            before,
            len(self.links),
            Updates(updates=(update,)),
            machine=self.machine,
            sessions_max=self.sessions_max,
        )
        self.snapshots.append(effect.snapshot)
        self.links.append(changes_of(applied_commands(effect), before.value, self.machine))
        ((_, outcome),) = effect.outcomes
        return outcome

    @property
    def records_membership(self) -> bool:
        """Whether the chain records its membership, which early releases did not."""
        return self.snapshots[-1].charter is not None

    def set_members(self, *endpoints: Endpoint) -> None:
        """Record the membership, naming each member after its endpoint's host."""
        members = tuple(
            Member(uid=host, birth="1", peer=f"{host}:9", client=f"{host}:{port}")
            for host, port in endpoints
        )
        charter = Charter(members=members, rules=self._rules(), since=0)
        self.snapshots[-1] = replace(self.snapshots[-1], charter=charter)

    def _rules(self) -> ChainRules:
        return ChainRules(sessions_max=256, machine_version=self.machine.version)

    def member_list(self, server: FakeServer) -> dict[str, Any]:
        """Return the reply of *server* to ``MULTIPAXOS MEMBERS``."""
        charter = self.snapshots[server.link_in_progress - 1].charter
        assert charter is not None, "the chain knows its members"
        dead = {endpoint[0] for endpoint, other in self.servers.items() if other.is_down}
        return {
            "uid": server.endpoint[0],
            "cluster": "main",
            "chain": self.chain,
            "master": self.master,
            "succeeds": self.predecessor_chain,
            "link": server.link_in_progress - 1,
            "members": [
                {
                    "uid": member.uid,
                    "votes": bool(member.birth),
                    "replaces": member.replaces or None,
                    "peer": member.peer,
                    "client": member.client,
                    "link": None
                    if member.uid in self.members_without_state
                    else self.link_by_member.get(member.uid, 1),
                    "silent_seconds": None if member.uid in dead else 0.0,
                }
                for member in charter.members
            ],
            "rules": asdict(charter.rules),
            "charter_since": charter.since,
        }

    def run_as_other_client(self, *command: str) -> None:
        """Let another client's *command* be chosen."""
        name = f"other-{next(self._client_numbers)}"
        self.apply(RequestID(name, 1), len(self.links), command)

    def changes(self) -> Iterator[tuple[Position, tuple[str | None, Any]]]:
        """Yield each change with its position: the link, and the index within the link."""
        for number, link in enumerate(self.links):
            for index, change in enumerate(link):
                yield (number, index), change

    def read_stale(self, server: FakeServer, command: tuple[str, ...]) -> bytes:
        """Return the reply to a read of the local, possibly stale state of *server*."""
        refusal = self.machine.refusal(command)
        if refusal is not None:
            return resp.error(refusal)
        link = server.link_in_progress - 1
        _, result = self.machine.apply(self.snapshots[link].value, command)
        return resp.link_and_result(link, result)


def _command_docs_reply(machine: StateMachine) -> bytes:
    encoding = resp.Encoding()
    return encoding.mapping(
        {
            name.lower(): command_docs_entry(form, encoding, is_data_command=True)
            for name, form in machine.forms.items()
        }
    )


def _encode_change(position: Position, change: tuple[str | None, Any]) -> bytes:
    key, value = change
    encoding = resp.Encoding()
    fields = [resp.bulk("change"), resp.integer(position[0]), resp.integer(position[1])]
    return resp.array([*fields, encoding.bulk(key), resp.bulk(json.dumps(value))])


# -- in virtual time, without sockets --------------------------------------------------------------


@dataclass
class FakeClock:
    """A virtual clock with scheduled calls."""

    time: float = 100.0
    scheduled: list[tuple[float, int, Callable[[], object]]] = field(default_factory=list)

    def now(self) -> float:
        return self.time

    def call_later(self, delay_seconds: float, action: Callable[[], object]) -> None:
        """Schedule *action* to run after *delay_seconds*."""
        heapq.heappush(self.scheduled, (self.time + delay_seconds, len(self.scheduled), action))

    def advance_to(self, time: float) -> None:
        """Advance the clock to *time*, running the calls that become due."""
        while self.scheduled and self.scheduled[0][0] <= time:
            self.time, _, action = heapq.heappop(self.scheduled)
            action()
        self.time = max(self.time, time)


class VirtualBackend(IOBackend):
    """Connects to a :class:`FakeCluster` in virtual time, and records connections and pauses."""

    def __init__(self, cluster: FakeCluster, clock: FakeClock) -> None:
        super().__init__(clock=clock.now)
        self.cluster = cluster
        self.fake_clock = clock
        self.opened: list[Endpoint] = []
        self.pauses: list[float] = []

    @property
    def connection(self) -> FakeConnection:
        """The server's end of the present connection."""
        assert isinstance(self._connection, FakeConnection)
        return self._connection

    @override
    def is_open(self) -> bool:
        connection = self._connection
        return connection is not None and not (connection.is_closed or connection.server.is_down)

    @override
    def new_event(self) -> threading.Event:
        return threading.Event()

    @override
    async def wait(self, event: threading.Event, seconds: float) -> None:
        self.pauses.append(seconds)
        self.fake_clock.advance_to(self.fake_clock.time + seconds)

    @override
    async def _dial(self, server: Endpoint, seconds: float) -> FakeConnection:
        self.opened.append(server)
        if self.cluster.servers[server].is_down:
            raise ConnectionRefusedError(111, "Connection refused")
        return FakeConnection(self.cluster.servers[server])

    @override
    async def _write(self, connection: FakeConnection, request: bytes, seconds: float) -> None:
        if not self.is_open():
            raise ConnectionResetError(104, "the server closed the connection")
        connection.feed(request)

    @override
    async def _read(self, connection: FakeConnection, seconds: float) -> bytes:
        deadline = self.fake_clock.time + seconds
        while self.is_open():
            connection.push_changes()
            # A line at a time, so that a failure loses all that the client has not looked at.
            if line := bytes(connection.output[: connection.output.find(b"\n") + 1]):
                del connection.output[: len(line)]
                return line
            if self.fake_clock.time >= deadline:
                raise TimeoutError
            self._let_time_pass(connection, deadline)
        return b""

    @override
    def _close_connection(self, connection: FakeConnection) -> None:
        pass

    def _let_time_pass(self, connection: FakeConnection, deadline: float) -> None:
        if connection.watched is None or connection.server.is_watch_stalled:
            self.fake_clock.advance_to(deadline)
            return
        self.fake_clock.advance_to(min(deadline, self.fake_clock.time + 1))
        connection.push_changes()
        connection.send_heartbeat()


def interrupt() -> None:
    """Act as Ctrl+C does."""
    raise KeyboardInterrupt


def make_session(
    backend: IOBackend,
    *endpoints: Endpoint,
    servers: Servers | None = None,
    password: str | None = None,
) -> ClientSession:
    """Return a session named c."""
    return ClientSession(
        "c",
        servers or Servers(endpoints or ALL_ENDPOINTS),
        backend,
        rng=Random(1),
        password=password,
    )


# -- with the real I/O backends --------------------------------------------------------------------


class SocketCluster(FakeCluster):
    """A fake cluster that is served over socket pairs, for the real I/O backends."""

    def __init__(self, *endpoints: Endpoint, machine: StateMachine | None = None) -> None:
        super().__init__(*endpoints, machine=machine)
        self._lock = threading.RLock()
        self._connections: list[tuple[FakeConnection, socket.socket]] = []
        self._threads: list[threading.Thread] = []

    def connect(self, endpoint: Endpoint, _: float = 0.0) -> socket.socket:
        """Open a connection, as :func:`socket.create_connection` does."""
        server = self.servers[endpoint]
        if server.is_down:
            raise ConnectionRefusedError(111, "Connection refused")
        client_socket, server_socket = socket.socketpair()
        connection = FakeConnection(server)
        thread = threading.Thread(target=self._serve, args=(connection, server_socket), daemon=True)
        with self._lock:
            self._connections.append((connection, server_socket))
            self._threads.append(thread)
        thread.start()
        return client_socket

    @override
    def apply(self, request_id: RequestID, earliest_link: int, command: tuple[str, ...]) -> Outcome:
        with self._lock:
            outcome = super().apply(request_id, earliest_link, command)
            for connection, server_socket in self._connections:
                connection.push_changes()
                self._flush(connection, server_socket)
        return outcome

    @property
    def watcher_count(self) -> int:
        """The number of open connections that watch."""
        pairs = tuple(self._connections)
        return sum(
            connection.watched is not None and server_socket.fileno() >= 0
            for connection, server_socket in pairs
        )

    def kill(self, endpoint: Endpoint) -> None:
        """Take a server down, and close its connections."""
        with self._lock:
            self.servers[endpoint].is_down = True
            for connection, server_socket in self._connections:
                if connection.server.endpoint == endpoint:
                    with suppress(OSError):
                        server_socket.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """End all connections, and wait for their threads."""
        for endpoint in self.servers:
            self.kill(endpoint)
        for thread in self._threads:
            thread.join()

    def _serve(self, connection: FakeConnection, server_socket: socket.socket) -> None:
        with server_socket:
            while not connection.is_closed:
                try:
                    received = server_socket.recv(65_536)
                except OSError:
                    return
                if not received:
                    return
                with self._lock:
                    connection.feed(received)
                    connection.push_changes()
                    self._flush(connection, server_socket)

    def _flush(self, connection: FakeConnection, server_socket: socket.socket) -> None:
        with suppress(OSError):
            server_socket.sendall(bytes(connection.output))
        connection.output.clear()
