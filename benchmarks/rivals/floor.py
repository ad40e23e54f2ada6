"""The floor: three bare Twisted programs, which show what the language and the machine allow."""

import socket
import sys
from dataclasses import replace
from importlib.metadata import version
from pathlib import Path
from typing import ClassVar

from benchmarks.rivals.cases import FLOOR
from benchmarks.rivals.network import FAR, NEAR
from benchmarks.rivals.system import START_SECONDS_MAX, Child, ChildrenSystem, RivalError
from typing_extensions import override

from multipaxos.instruments.bench.child_process import LoadProcess
from multipaxos.instruments.bench.plan import LoadPlan
from multipaxos.instruments.bench.runner import Target
from multipaxos.instruments.cli.processes import free_ports, wait_until

PROGRAM = Path(__file__).with_name("floor_server.py")
LOOPBACK = "127.0.0.1"


class Floor(ChildrenSystem):
    """A leader and two followers that only receive, sync and answer, for small writes."""

    name: ClassVar = FLOOR
    durability: ClassVar = "fsync on a majority of the servers before the answer"
    servers = 3

    def __init__(self, directory: Path, *, is_distant: bool = False) -> None:
        """Choose ports; start nothing yet."""
        super().__init__(directory)
        self._near, self._far = (NEAR, FAR) if is_distant else (LOOPBACK, LOOPBACK)
        self._client, *self._peers = free_ports(4, socket.SOCK_STREAM, socket.SOCK_DGRAM)

    @classmethod
    @override
    def missing(cls) -> str | None:
        return None

    @classmethod
    @override
    def version(cls) -> str:
        return f"on Twisted {version('twisted')}"

    @override
    def start(self) -> None:
        of_leader = [self._client, self._far, *self._peers[1:]]
        for name, port, rest in zip("ABC", self._peers, (of_leader, [], []), strict=True):
            words = [sys.executable, PROGRAM, self.directory / name, self._near, port, *rest]
            self.children[name] = Child([*map(str, words)], self.directory / f"{name}.log")
        if not wait_until(self._are_ready, seconds=START_SECONDS_MAX):
            raise RivalError("The floor's servers did not start.")

    @property
    @override
    def target(self) -> Target:
        return Target(servers=self.servers, pids=self.pids, master="A")

    @override
    def plan(self, plan: LoadPlan, *, everywhere: bool) -> LoadPlan:
        return replace(plan, addresses=((LOOPBACK, self._client),))

    @override
    def load_process(self, plan: LoadPlan) -> LoadProcess:
        return LoadProcess(plan)

    def _are_ready(self) -> bool:
        self.check_running()
        return all(child.last_words == "ready" for child in self.children.values())
