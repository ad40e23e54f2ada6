"""Three servers with client ports and scripts, in one process and in virtual time."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import cache, partial
from random import Random
from types import SimpleNamespace
from typing import Any

import hiredis
import pytest
from tests.runtime.clients import KeptLog, Transport, request
from twisted.internet.task import Clock
from typing_extensions import override

from multipaxos.chain.links import DurableState, Update
from multipaxos.chain.messages import Envelope
from multipaxos.composition import compose, strategy_names
from multipaxos.configuration.config import built_in_config
from multipaxos.instruments.simulation.disks.disk import SimulatedDisk
from multipaxos.machines import find_machine
from multipaxos.machines.pipelines import commands_of
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.driver import Driver
from multipaxos.runtime.loop.slices import Slices
from multipaxos.runtime.loop.timers import BootTimeClock
from multipaxos.runtime.node.change_log import ChangeLog
from multipaxos.runtime.node.logins import Logins
from multipaxos.runtime.node.node import Node
from multipaxos.runtime.node.requests import Requests
from multipaxos.runtime.ports import Host
from multipaxos.runtime.redis.port.port import ClientPort
from multipaxos.runtime.redis.scripting.executor import Executor
from multipaxos.runtime.redis.scripting.runs import Batch, Run
from multipaxos.runtime.redis.scripting.scripts import Scripts
from multipaxos.runtime.redis.scripting.threads import THREADS_MAX, Threads

UIDS = "ABC"
HOP_SECONDS = 0.001
"""How long a message takes between two servers."""
SLOW, SLOW_SECONDS = b"-- slow", 0.6
"""A script that contains this takes so long."""


class LocalThreads(Threads):
    """Runs scripts at once, in virtual time. *runs* counts them, and some were *slow*."""

    def __init__(self, server: Any) -> None:
        """Work for *server*."""
        super().__init__(server.value_bytes_max)
        self.runs = 0
        self.slow: list[Run] = []
        self._reactor = server.reactor

    @override
    def are_busy(self) -> bool:
        return sum(not run.is_done for run in self.slow) >= THREADS_MAX

    @override
    def run(self, batch: Batch, *, waits: bool = True) -> None:
        assert not self.are_busy(), "the script would be refused"

        def execute(run: Run) -> bool:
            self.runs += 1
            _executor(self._value_bytes_max).execute(run)
            return not _is_slow(run)

        batch.work(execute)
        if _is_slow(last := batch.begun[-1]):
            last.is_done = False
            self.slow.append(last)
            self._reactor.callLater(SLOW_SECONDS, setattr, last, "is_done", True)


def local_scripts(server: Any) -> Scripts:
    """Return the scripts of *server*, without threads."""
    return Scripts(server, LocalThreads(server))


_executor = cache(Executor)


def _is_slow(run: Run) -> bool:
    return any(SLOW in source for source in run.sources.values())


class Server:
    """What the client port and the scripts use of a server."""

    value_bytes_max, contact = 2**21, SimpleNamespace(why_cut_off=None)
    read_stale, stale_steps = Node.read_stale, Node.stale_steps
    link_learned: Any = Node.link_learned

    def __init__(self, cluster: "Cluster", uid: str, state: DurableState | None = None) -> None:
        """Start the server *uid* of *cluster*, with *state* on its disk."""
        config, itself = built_in_config(len(cluster.uids)), self._untyped()
        self.reactor = reactor = cluster.clock
        self.replica = compose(strategy_names(master=cluster.has_master))(
            membership=config.membership(uid),
            settings=config.settings,
            machine=find_machine("register"),
            state=state,
            rng=Random(uid),
        )
        self.machine = self.replica.newest_machine
        self.replica.holds_version = cluster.holds_version
        self.uid, self.config, self.log = uid, replace(config, **cluster.settings), KeptLog()
        self.logins = Logins(self.config, reactor, itself.log)
        self.change_log = ChangeLog(self.replica.instance)
        self.slices = Slices(reactor)
        self.requests = Requests(
            self.replica, reactor, self.slices, self.change_log, is_plain=False
        )
        self.threads = LocalThreads(itself)
        self.scripts = Scripts(itself, self.threads)
        self.applied: tuple[Command, ...] = ()
        self.port = ClientPort(itself, scripts=self.scripts, on_served=None)
        self.driver = self.requests.driver = Driver(
            self.replica,
            host=Host(
                on_answer=self.requests.answer,
                on_halt=pytest.fail,
                on_learned=self.link_learned,
                on_changes=self.change_log.take,
            ),
            storage=SimulatedDisk().open(),
            messenger=cluster,
            clock=BootTimeClock(reactor, seconds=reactor.seconds),
        )
        self.driver.start()

    @property
    def instance(self) -> int:
        """The link in progress."""
        return self.replica.instance

    def transaction_learned(self, update: Update) -> None:
        """Keep the commands of the newest transaction as *applied*."""
        self.applied = commands_of(update.command)
        self.scripts.learn(update)

    def _untyped(self) -> Any:
        return self


def _plain(reply: Any) -> Any:
    if isinstance(reply, list):
        return list(map(_plain, reply))
    return f"-{reply}" if isinstance(reply, hiredis.ReplyError) else reply


class Client:
    """One connection. It keeps the *replies* that it has read, and sends a command *again*."""

    def __init__(self, cluster: "Cluster", uid: str) -> None:
        """Connect to the server *uid*."""
        self.replies: list[Any] = []
        self.again: Sequence[object] | None = None
        self._cluster = cluster
        self._reader = hiredis.Reader(encoding="utf-8")
        self._transport = Transport()
        connection: Any = cluster.servers[uid].port.buildProtocol(None)
        connection.makeConnection(self._transport)
        self.connection = connection

    def send(self, *commands: Sequence[object]) -> None:
        """Send *commands* as a pipeline."""
        self.connection.dataReceived(b"".join(request(*map(str, each)) for each in commands))

    def repeat(self, *command: object) -> None:
        """Send *command* now, and after each reply."""
        self.again = command
        self.send(command)

    def read(self) -> None:
        """Read the replies that have arrived."""
        self._reader.feed(self._transport.take())
        while (reply := self._reader.gets()) is not False:
            self.replies.append(_plain(reply))
            if self.again is not None:
                self.send(self.again)

    def ask_all(self, *commands: Sequence[object]) -> list[Any]:
        """Send *commands* as a pipeline, and return their replies."""
        self.replies = []
        self.send(*commands)
        self._cluster.run_until(lambda: len(self.replies) == len(commands))
        return self.replies

    def ask(self, *command: object) -> Any:
        """Return the reply to *command*; an error is its text after a dash."""
        return self.ask_all(command)[0]

    def eval(self, script: str, *keys: str) -> Any:
        """Return the reply of *script*."""
        return self.ask("EVAL", script, len(keys), *keys)


class Cluster:
    """The *servers*, and the network between them. It loses all messages of those *cut off*."""

    def __init__(
        self,
        *,
        has_master: bool = True,
        uids: str = UIDS,
        holds_version: bool = False,
        **settings: Any,
    ) -> None:
        """Start the servers with these *settings* of a Config; wait until they have a chain."""
        self.has_master, self.uids, self.settings = has_master, uids, settings
        self.holds_version = holds_version
        clock: Any = Clock()
        self.clock = clock
        self.cut_off: set[str] = set()
        self.servers: dict[str, Server] = {}
        self._clients: list[Client] = []
        for uid in uids:
            self.servers[uid] = Server(self, uid)
        self.run_until(lambda: all(each.replica.chain_id for each in self.servers.values()))
        if has_master:
            self.run_until(lambda: any(each.replica.lease for each in self.servers.values()))

    @property
    def follower(self) -> str:
        """A server that is not the master."""
        return next(uid for uid, server in self.servers.items() if server.replica.lease is None)

    @property
    def master(self) -> str:
        """The server that holds the lease."""
        return next(uid for uid, server in self.servers.items() if server.replica.lease is not None)

    def set_rules(self, value: object = None, /, **rules: int) -> None:
        """Restart all servers as if their chain had always had these *rules*, and this *value*."""
        self.run(1)
        for uid, server in tuple(self.servers.items()):
            server.driver.stop()
            state = server.replica.durable
            charter = state.snapshot.charter
            assert charter is not None
            charter = replace(charter, rules=replace(charter.rules, **rules))
            snapshot = replace(state.snapshot, charter=charter, value=value or state.snapshot.value)
            state = replace(state, snapshot=snapshot)
            self.servers[uid] = Server(self, uid, state)

    def skip_links(self, uid: str) -> None:
        """Let *uid* forward its requests, and then learn of them only from a snapshot."""
        self.clock.advance(0)
        self.cut_off = {uid}
        self.run(2)
        for other in sorted({*self.uids} - {uid}):
            self.servers[other].driver.stop()
            self.servers[other] = Server(self, other, self.servers[other].replica.durable)
        self.cut_off = set()

    def connect(self, uid: str = "A") -> Client:
        """Return a new client of the server *uid*."""
        self._clients.append(Client(self, uid))
        return self._clients[-1]

    def send(self, envelope: Envelope) -> None:
        """Deliver *envelope* a moment later."""
        if self.cut_off.isdisjoint((envelope.sender, envelope.receiver)):
            self.clock.callLater(HOP_SECONDS, partial(self._deliver, envelope))

    def run(self, seconds: float) -> None:
        """Let *seconds* pass."""
        end = self.clock.callLater(seconds, lambda: None)
        self.run_until(lambda: not end.active(), seconds_max=seconds + 1)

    def run_until(self, condition: Callable[[], bool], seconds_max: float = 60) -> None:
        """Let time pass until *condition* holds."""
        end = self.clock.seconds() + seconds_max
        while True:
            for client in self._clients:
                client.read()
            if condition():
                return
            due = min(call.getTime() for call in self.clock.getDelayedCalls())
            assert due < end, "the condition never held"
            self.clock.advance(max(0.0, due - self.clock.seconds()))

    def _deliver(self, envelope: Envelope) -> None:
        self.servers[envelope.receiver].driver.receive(envelope)
