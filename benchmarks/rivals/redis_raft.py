"""A three-server RedisRaft cluster for benchmarks. Two servers save each acknowledged write."""

import os
import socket
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, ClassVar

import redis
from benchmarks.rivals.system import (
    LOOPBACK,
    START_SECONDS_MAX,
    BenchmarkError,
    ChildProcess,
    SubprocessSystem,
    redis_version,
)
from redis.backoff import NoBackoff
from redis.retry import Retry
from typing_extensions import override

from multipaxos.instruments.cli.server_harness import free_ports, wait_until

MODULE, SERVER = "REDISRAFT", "REDISRAFT_SERVER"
"""The environment variables that name redisraft.so, and a redis-server of 7.2 or newer."""


class RedisRaft(SubprocessSystem):
    """RedisRaft with its defaults. The server that initializes the cluster is the leader."""

    name: ClassVar = "RedisRaft"

    def __init__(self, directory: Path) -> None:
        if not all(Path(os.environ.get(name, "")).is_file() for name in (MODULE, SERVER)):
            raise BenchmarkError(
                f"Set {MODULE} to the path of redisraft.so, and {SERVER} to that of Redis 7.2."
            )
        super().__init__(directory)
        self._ports = dict(zip("ABC", free_ports(3, socket.SOCK_STREAM), strict=True))
        self.endpoints = {name: (LOOPBACK, port) for name, port in self._ports.items()}

    @classmethod
    @override
    def version(cls) -> str:
        return f"on Redis {redis_version(os.environ[SERVER])}"

    @override
    def start(self) -> None:
        first_server = f"{LOOPBACK}:{self._ports['A']}"
        for name, port in self._ports.items():
            self.children[name] = ChildProcess(self._program(name), self.directory / f"{name}.log")
            arguments = ("INIT",) if name == "A" else ("JOIN", first_server)
            self._wait_for(lambda: _try_command(port, "RAFT.CLUSTER", *arguments))  # noqa: B023 - called at once
        self._wait_for(lambda: self._voters() == len(self._ports))

    @override
    def leader_name(self) -> str:
        return "A"

    def _program(self, name: str) -> list[str]:
        options = {
            "port": str(self._ports[name]),
            "bind": LOOPBACK,
            "dir": str(self.directory),
            "dbfilename": f"{name}.rdb",
            "loadmodule": str(Path(os.environ[MODULE]).absolute()),
            "raft.log-filename": f"{name}.db",
            "raft.addr": f"{LOOPBACK}:{self._ports[name]}",
            "raft.log-fsync": "yes",
        }
        arguments = [word for option, value in options.items() for word in (f"--{option}", value)]
        return [os.environ[SERVER], *arguments]

    def _voters(self) -> int:
        info = _try_command(self._ports["A"], "INFO", "raft") or {}
        return int(info.get("raft_num_voting_nodes", 0))

    def _wait_for(self, condition: Callable[[], object]) -> None:
        if not wait_until(lambda: bool(condition()), seconds=START_SECONDS_MAX):
            self.check_running()
            raise BenchmarkError("RedisRaft's servers did not form a cluster.")


def _try_command(port: int, *command: str) -> Any:
    """Return the reply to *command*, or None if it fails."""
    with (
        suppress(redis.RedisError),
        redis.Redis(LOOPBACK, port, protocol=2, retry=Retry(NoBackoff(), 0)) as client,
    ):
        return client.execute_command(*command)
    return None
