"""What all connections of the client port share."""

import typing
from abc import ABCMeta, abstractmethod
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sized
from typing import Any, TypeAlias

from multipaxos.chain.links import Outcome
from multipaxos.machines.pipelines import commands_of
from multipaxos.machines.state_machine import Command
from multipaxos.machines.units import inner
from multipaxos.machines.walks import Steps
from multipaxos.runtime.loop.reactor import Scheduler
from multipaxos.runtime.loop.slices import Slices
from multipaxos.runtime.node.node import Node
from multipaxos.runtime.redis.commands.actions import ConnectionState, Rules
from multipaxos.runtime.redis.port.budget import Budget
from multipaxos.runtime.redis.port.channels import Channels
from multipaxos.runtime.redis.port.recorder import Recorder
from multipaxos.runtime.redis.port.waiters import Waiters
from multipaxos.runtime.redis.scripting.scripts import Scripts
from multipaxos.system.memory import CLIENTS_SHARE, memory_bytes

Info: TypeAlias = Mapping[str, Mapping[str, object]]
"""The content of an INFO reply: sections by title, each with its fields."""
OnServed: TypeAlias = Callable[[Collection[Command], type[Outcome], float], None]
"""Is told of commands that have ended together: how, and after how many seconds."""


class BatchServer(typing.Protocol):
    """Serves busy connections in batches: the I/O worker."""

    @property
    def waiting(self) -> Sized:
        """The connections that wait for a reply."""

    def take_over(self, connection: Any, /) -> bool:
        """Serve *connection*, which has nothing under way; return False if that is impossible."""

    def recall(self, connection: Any, /) -> None:
        """Give *connection* back, as soon as it has its reply."""

    def drop(self, connection: Any, /) -> None:
        """Forget a *connection* that is being closed."""

    def majority_lost(self) -> None:
        """Answer all who wait, as their connections would."""

    def close(self) -> None:
        """Stop serving."""


class PortContext(metaclass=ABCMeta):  # Not ABC: zope.interface would alter that class.
    """
    The client port, as its connections see it. :class:`ClientPort` adds the connections.

    State: the *budget* for the clients' memory; the queue of watchers to notify; the subscribers'
    *channels*; the *waiters* of blocking pops; the number of *requests*; and
    *has_lost_majority*: true if that ever happened, so that requests must check.
    """

    def __init__(
        self,
        service: Node,
        *,
        clock: Scheduler,
        slices: Slices,
        scripts: Scripts,
        on_served: OnServed | None,
        connections_max: int,
    ) -> None:
        """Serve clients of *service*, at most *connections_max* at a time."""
        self.service = service
        self.clock = clock
        self.on_served = on_served
        self.rules = Rules(
            machine=inner(service.machine),
            value_bytes_max=service.value_bytes_max,
            connections_max=connections_max,
        )
        self.recorder = Recorder(
            service.log, self.rules.machine, service.uid, service.config.audit_file
        )
        self.slices = slices
        self.scripts = scripts
        # Scheduled separately, so that notifications never wait behind a scan of all keys.
        self._telling = Slices(clock)
        self._to_be_told: deque[Callable[[], None]] = deque()
        self.budget: Budget[Any] = Budget(int(CLIENTS_SHARE * memory_bytes()), self.evict)
        self.channels = Channels(service, clock, self.tell_soon)
        self.waiters = Waiters(service, clock)
        self.io_worker: BatchServer | None = None
        self.requests = 0
        self.has_lost_majority = False

    @abstractmethod
    def opened(self, connection: Any) -> int:
        """Register *connection* and return its number."""

    @abstractmethod
    def closed(self, connection: Any) -> None:
        """Unregister *connection*."""

    @abstractmethod
    def evict(self, connection: Any) -> None:
        """Disconnect the client that holds the most memory."""

    @abstractmethod
    def watch_contact(self) -> None:
        """From now on, tell waiters and subscribers of links; end them if the server is cut off."""

    @property
    @abstractmethod
    def backups(self) -> int:
        """The number of backups in progress."""

    @abstractmethod
    def sessions(self) -> Iterable[ConnectionState]:
        """Return the session of each connection."""

    @abstractmethod
    def info(self) -> Info:
        """Return the INFO sections on the server, its clients and their requests."""

    def record(self, session: ConnectionState, command: Command) -> Callable[[Outcome], None]:
        """Time a request; return what shows its outcome to the metrics and the audit log."""
        began = self.clock.seconds()

        def ended(outcome: Outcome) -> None:
            if self.on_served is not None:
                self.on_served(commands_of(command), type(outcome), self.clock.seconds() - began)
            if self.recorder.is_auditing:
                self.recorder.ended([(session, command)], outcome)

        return ended

    def tell_soon(self, tell: Callable[[], None]) -> None:
        """Queue a call to *tell*: thousands of clients may be watching a busy key."""
        if not self._to_be_told:
            self._telling.begin(self._tell_each(), lambda _: None)
        self._to_be_told.append(tell)

    def _tell_each(self) -> Steps[None]:
        while self._to_be_told:
            self._to_be_told[0]()
            self._to_be_told.popleft()
            yield
