"""What stands behind a client port. A server's node offers this, and so does a proxy."""

from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from typing import Any, Protocol, TypeVar

from multipaxos.chain.links import Outcome, RequestID
from multipaxos.machines.state_machine import Command, StateMachine
from multipaxos.runtime.loop.slices import Slices
from multipaxos.runtime.node.change_log import ChangeLog
from multipaxos.runtime.node.coalescing import Coalescer
from multipaxos.runtime.node.logins import Login
from multipaxos.runtime.node.status import Role

K = TypeVar("K")

# ruff: noqa: D102 - the classes in multipaxos.runtime.node describe each member


class Log(Protocol):
    """The operator's log."""

    def note(self, event: str, text: str, **fields: object) -> None: ...
    def alert(self, event: str, text: str, **fields: object) -> None: ...


class _Requests(Protocol):
    def submit(
        self,
        request_id: RequestID,
        command: Command,
        on_outcome: Callable[[Outcome], None],
        *,
        since: int | None = None,
        may_join: bool = False,
    ) -> None: ...
    def forget(self, request_id: RequestID, on_outcome: Callable[[Outcome], None], /) -> None: ...
    def withdraw(self, request_id: RequestID, /) -> None: ...
    def add_source(self, tell: Callable[[dict[K, Command], Outcome], None], /) -> Coalescer[K]: ...
    def hand_over(self) -> None: ...
    def affordable(self, commands: Sequence[Command], /) -> int: ...
    def are_light(self, commands: Collection[Command], /) -> bool: ...


class _Replica(Protocol):
    machine: StateMachine

    @property
    def founding(self) -> object: ...


class _Contact(Protocol):
    why_cut_off: str | None


class _Driver(Protocol):
    halted: bool


class _Clock(Protocol):
    def seconds(self) -> float: ...


class _Config(Protocol):
    @property
    def audit_file(self) -> Path | None: ...


class _Logins(Protocol):
    def without_password(self) -> Login: ...


class Service(Protocol):
    """All that the code which a proxy shares may use. The rest asks the port for its ``node``."""

    reactor: Any
    slices: Slices
    change_log: ChangeLog

    def role(self) -> Role: ...
    @property
    def uid(self) -> str: ...
    @property
    def cluster(self) -> str: ...
    @property
    def instance(self) -> int: ...
    @property
    def machine(self) -> StateMachine: ...
    @property
    def value_bytes_max(self) -> int: ...
    @property
    def log(self) -> Log: ...
    @property
    def requests(self) -> _Requests: ...
    @property
    def replica(self) -> _Replica: ...
    @property
    def contact(self) -> _Contact: ...
    @property
    def driver(self) -> _Driver: ...
    @property
    def clock(self) -> _Clock: ...
    @property
    def config(self) -> _Config: ...
    @property
    def logins(self) -> _Logins: ...
