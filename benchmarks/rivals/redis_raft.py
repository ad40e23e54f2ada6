"""Three servers of Redis with the module RedisRaft, which answer a write once two have saved it."""

import os
import socket
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, ClassVar

import redis
from benchmarks.rivals.system import START_SECONDS_MAX, Child, ChildrenSystem, RivalError, said_by
from redis.backoff import NoBackoff
from redis.retry import Retry
from typing_extensions import override

from multipaxos.instruments.bench.child_process import LoadProcess
from multipaxos.instruments.bench.plan import LoadPlan
from multipaxos.instruments.bench.runner import Target
from multipaxos.instruments.cli.processes import free_ports, wait_until

MODULE, SERVER = "REDISRAFT", "REDISRAFT_SERVER"
"""The environment variables that name redisraft.so, and a redis-server of 7.2 or newer."""
HOST = "127.0.0.1"


class RedisRaft(ChildrenSystem):
    """RedisRaft with its defaults. The server that founds the cluster leads it."""

    name: ClassVar = "RedisRaft"
    durability: ClassVar = "fsync on a majority of the servers before the answer"
    servers = 3

    def __init__(self, directory: Path) -> None:
        """Choose ports; start nothing yet."""
        super().__init__(directory)
        self._ports = dict(zip("ABC", free_ports(self.servers, socket.SOCK_STREAM), strict=True))

    @classmethod
    @override
    def missing(cls) -> str | None:
        if all(Path(os.environ.get(name, "")).is_file() for name in (MODULE, SERVER)):
            return None
        return f"Set {MODULE} to the path of redisraft.so, and {SERVER} to that of Redis 7.2."

    @classmethod
    @override
    def version(cls) -> str:
        words = said_by(os.environ[SERVER], "--version").split()
        return next((f"on Redis {word[2:]}" for word in words if word.startswith("v=")), "unknown")

    @override
    def start(self) -> None:
        founder = f"{HOST}:{self._ports['A']}"
        for name, port in self._ports.items():
            self.children[name] = Child(self._program(name), self.directory / f"{name}.log")
            words = ("INIT",) if name == "A" else ("JOIN", founder)
            self._wait_for(lambda: _ask(port, "RAFT.CLUSTER", *words))  # noqa: B023 - called at once
        self._wait_for(lambda: self._voters() == self.servers)

    @property
    @override
    def target(self) -> Target:
        return Target(servers=self.servers, pids=self.pids, master="A")

    @override
    def plan(self, plan: LoadPlan, *, everywhere: bool) -> LoadPlan:
        return replace(plan, addresses=((HOST, self._ports["A"]),))

    @override
    def load_process(self, plan: LoadPlan) -> LoadProcess:
        return LoadProcess(plan)

    def _program(self, name: str) -> list[str]:
        options = {
            "port": str(self._ports[name]),
            "bind": HOST,
            "dir": str(self.directory),
            "dbfilename": f"{name}.rdb",
            "loadmodule": str(Path(os.environ[MODULE]).absolute()),
            "raft.log-filename": f"{name}.db",
            "raft.addr": f"{HOST}:{self._ports[name]}",
            "raft.log-fsync": "yes",
        }
        words = [word for option, value in options.items() for word in (f"--{option}", value)]
        return [os.environ[SERVER], *words]

    def _voters(self) -> int:
        return int((_ask(self._ports["A"], "INFO", "raft") or {}).get("raft_num_voting_nodes", 0))

    def _wait_for(self, condition: Callable[[], object]) -> None:
        if not wait_until(lambda: bool(condition()), seconds=START_SECONDS_MAX):
            self.check_running()
            raise RivalError("RedisRaft's servers did not form a cluster.")


def _ask(port: int, *command: str) -> Any:
    """Return the reply to *command*, or None if it fails."""
    with (
        suppress(redis.RedisError),
        redis.Redis(HOST, port, protocol=2, retry=Retry(NoBackoff(), 0)) as client,
    ):
        return client.execute_command(*command)
    return None
