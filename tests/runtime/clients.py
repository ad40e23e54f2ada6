"""A client port without sockets: its transport and its server are played by the test."""

from collections.abc import Callable, Collection, Sequence
from dataclasses import replace
from random import Random
from types import SimpleNamespace
from typing import Any, TypeAlias

from tests.servers.clients import Transport
from tests.servers.proxy import KeptLog
from twisted.internet.task import Clock

from multipaxos.chain.links import Chosen, Outcome, RequestID
from multipaxos.chain.watches import WriteHistory
from multipaxos.composition import compose, strategy_names
from multipaxos.configuration.address import Address
from multipaxos.configuration.config import built_in_config
from multipaxos.machines.register import Register
from multipaxos.machines.state_machine import Command
from multipaxos.runtime.loop.slices import Slices
from multipaxos.runtime.node.change_log import ChangeLog
from multipaxos.runtime.node.contact import NO_MAJORITY
from multipaxos.runtime.node.logins import Logins
from multipaxos.runtime.node.majority import CannotGoOnError
from multipaxos.runtime.node.status import Role
from multipaxos.runtime.ports import StorageError
from multipaxos.runtime.redis.commands.script_sources import SourceCache
from multipaxos.runtime.redis.port.connection import ClientConnection
from multipaxos.runtime.redis.port.port import ClientPort

OnOutcome: TypeAlias = Callable[[Outcome], None]


def with_replica(service: "Service") -> "Service":
    """Give *service* what INFO describes."""
    config = built_in_config()
    service.replica = compose(strategy_names(master=False))(
        membership=config.membership("A"),
        settings=config.settings,
        machine=Register(),
        state=None,
        rng=Random(0),
    )
    return service


class Service:
    """A server that keeps requests until the test answers them."""

    cluster = "main"
    uid = "A"
    machine = Register()
    instance = 7
    config = built_in_config()
    uptime_seconds = 0.0
    change_log = ChangeLog(7)
    phase = "serving"
    driver = SimpleNamespace(halted=False)
    replica: Any = SimpleNamespace(machine=machine, is_outsider=False, superseded_by=None)
    """Has the machine in the chain's version; a test of backups sets a real one."""

    def __init__(
        self,
        *,
        password: str | None = None,
        connections_max: int = 1000,
        value_bytes_max: int = 100,
    ) -> None:
        """Begin without requests."""
        self.value_bytes_max = value_bytes_max
        self.write_history = WriteHistory(forgotten=0)
        self.clock = self.reactor = Clock()
        self.slices = Slices(self.clock)
        server: Any = self
        self.requests = self
        self.log = KeptLog()
        self.logins = Logins(
            replace(self.config, client_password=password), server.clock, server.log
        )
        self.port = ClientPort(
            server,
            scripts=SimpleNamespace(cache=SourceCache()),
            on_served=self._served,
            connections_max=connections_max,
        )
        self.master: Address | None = None
        self.asked: list[tuple[RequestID, Command]] = []
        self.waiting: dict[RequestID, list[OnOutcome]] = {}
        self.contact = SimpleNamespace(why_cut_off=None, cut_off_seconds=0)
        self.withdrawn: list[RequestID] = []
        self.at_once: Callable[[RequestID], Outcome] | None = None
        self.served: list[tuple[list[Command], type[Outcome], float]] = []

    def _served(self, commands: Collection[Command], kind: type[Outcome], seconds: float) -> None:
        self.served.append(([*commands], kind, seconds))

    def stale_steps(self, _command: Command) -> None:
        """Take no read for a long one."""

    def read_stale(self, command: Command) -> Chosen:
        """Answer with the command's name."""
        return Chosen(link=6, result=command[0])

    def affordable(self, commands: Sequence[Command]) -> int:
        """Afford thirty reads of the long value, or any other commands."""
        return min(len(commands), 30) if "long" in commands[0] else len(commands)

    def lose_majority(self) -> None:
        """Find that too few others answer."""
        self.contact.why_cut_off = NO_MAJORITY
        self.port.found_cut_off(NO_MAJORITY)

    def submit(
        self,
        request_id: RequestID,
        command: Command,
        on_outcome: OnOutcome,
        *,
        since: int | None = None,
        may_join: bool = False,
    ) -> None:
        """Keep the request, or answer it at once."""
        self.may_join = may_join
        self.since = since
        self.waiting.setdefault(request_id, []).append(on_outcome)
        self.asked.append((request_id, command))
        if self.at_once is not None:
            self._tell(request_id, self.at_once(request_id))

    def forget(self, request_id: RequestID, on_outcome: OnOutcome) -> None:
        """Tell *on_outcome* nothing any more."""
        self.waiting[request_id].remove(on_outcome)

    def withdraw(self, request_id: RequestID) -> None:
        """Keep the request's name; it may be answered all the same."""
        self.withdrawn.append(request_id)

    def commands(self) -> list[Command]:
        """Return the commands that wait for an answer."""
        return [command for _, command in self.asked]

    def answer(self, outcome: Outcome) -> None:
        """Answer the oldest request."""
        request_id, _ = self.asked.pop(0)
        self._tell(request_id, outcome)
        self.clock.advance(0)

    def _tell(self, request_id: RequestID, outcome: Outcome) -> None:
        for on_outcome in self.waiting.pop(request_id, ()):
            on_outcome(outcome)

    def status(self) -> str:
        """Return a status."""
        return '{"uid": "A"}'

    def members(self, *, asks_around: bool) -> str:
        """Return whether they are asked."""
        return f"[{asks_around}]"

    def go_on_alone(self, chain_id: str) -> str:
        """Go on with one chain only."""
        if chain_id != "old":
            raise CannotGoOnError("server A keeps chain old")
        return "new"

    def history(self, count: int) -> str:
        """Return a history, or fail."""
        if count == 13:
            raise StorageError("the history is damaged")
        return f"[{count}]"

    def role(self) -> Role:
        """Return the part that it plays, after its master."""
        return Role(link=6, master=self.master, is_followed=True)

    def connect(self) -> tuple[ClientConnection, Transport]:
        """Open a connection."""
        connection = self.port.buildProtocol(None)
        transport = Transport()
        connection.makeConnection(transport)  # type: ignore[no-untyped-call]
        assert isinstance(connection, ClientConnection)
        return connection, transport
