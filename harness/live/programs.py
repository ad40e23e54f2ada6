"""
Runs Redis applications, such as job queues, against real servers. The module has two parts.

The first is a process supervisor, :class:`Processes`. It starts any program under a name, writes
its output to a log file, and kills it with its children on request or at the end.

The second is a cluster for Redis clients, :class:`RedisCompatibleCluster`. Clients can reach it in
three ways: directly, finding the master with Sentinel commands; through a proxy; or through a
keeper. Proxies and keepers run under the process supervisor.
"""

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, suppress
from functools import partial
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import redis
from rich.text import Text
from typing_extensions import override

from multipaxos.configuration.config import Config, ServerConfig
from multipaxos.instruments.cli.server_harness import PROGRAM, LocalCluster, free_ports, wait_until

CLUSTER_NAME = "main"
WAIT_SECONDS_MAX = 240
"""The longest wait for anything."""


def wait_for(what: str, condition: Callable[[], bool]) -> None:
    """Wait until *condition* holds; exit if *what* never happens."""
    if not wait_until(condition, seconds=WAIT_SECONDS_MAX):
        sys.exit(f"Waited {WAIT_SECONDS_MAX} s in vain for {what}.")


def try_command(host: str, port: int, *command: str) -> Any:
    """Return the reply to *command*, or None if it fails."""
    options: dict[str, Any] = {"socket_timeout": 1, "socket_connect_timeout": 1, "retry": None}
    with (
        suppress(redis.RedisError),
        redis.Redis(host, port, decode_responses=True, protocol=2, **options) as client,
    ):
        return client.execute_command(*command)
    return None


def _is_ready(metrics_port: int) -> bool:
    with (
        suppress(OSError),
        closing(HTTPConnection("127.0.0.1", metrics_port, timeout=5)) as connection,
    ):
        connection.request("GET", "/readyz")
        return connection.getresponse().status == HTTPStatus.OK
    return False


class Processes(AbstractContextManager["Processes"]):
    """Named programs that run and log in *directory*. Leaving the context kills them."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.cleanup = ExitStack()
        """Further callbacks to run on leaving the context."""
        self._started: dict[str, subprocess.Popen[bytes]] = {}

    @override
    def __exit__(self, *_: object) -> None:
        with self.cleanup as stack:  # If Ctrl+C interrupts a callback, the others still run.
            for name in self._started:
                stack.callback(self.kill, name)

    def start(self, name: str, command: Sequence[str], **environment: str) -> int:
        """Start *command*, with these additions to its *environment*; return its process id."""
        with (self.directory / f"{name}.log").open("a") as log:
            self._started[name] = subprocess.Popen(
                command,
                cwd=self.directory,
                env=os.environ | environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                process_group=0,
            )
        return self._started[name].pid

    def pid_of(self, name: str) -> int:
        """Return the program's process id."""
        return self._started[name].pid

    def has_ended(self, name: str) -> bool:
        """Return whether the program has exited by itself."""
        return self._started[name].poll() is not None

    def kill(self, name: str) -> None:
        """Kill the program and its children, as a power cut would."""
        process = self._started.pop(name)
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def _append_line(path: Path, line: Text) -> None:
    with path.open("a", encoding="utf-8") as log:
        log.write(f"{line.plain}\n")


class RedisCompatibleCluster(LocalCluster):
    """A cluster for Redis clients, with default settings. It is killed when *programs* exits."""

    wait_seconds_max = WAIT_SECONDS_MAX

    def __init__(
        self,
        programs: Processes,
        addresses: Mapping[str, ServerConfig],
        program: Sequence[str] = PROGRAM,
    ) -> None:
        """*program* is the command ``multipaxos``, for the servers and the proxy."""
        super().__init__(programs.directory, Config(cluster=CLUSTER_NAME, servers=addresses))
        programs.cleanup.callback(lambda: self.kill(*self.processes))
        self.programs = programs
        self.addresses = addresses
        self._program = program

    def start_all(self) -> None:
        """Start all servers, and wait until the cluster can tolerate a failure."""
        options = ["--elect-master", "--quiet"]
        for uid in self.addresses:
            log = partial(_append_line, self.programs.directory / f"{uid}.log")
            self.launch([uid], options, on_line=log, program=self._program)
        wait_for("a master that both others follow", self._is_healthy)

    def try_command(self, name: str, *command: str) -> Any:
        """Return that server's reply to *command*, or None if it fails."""
        address = self.addresses[name].client
        return try_command(address.host, address.port, *command)

    def master(self) -> str | None:
        """Return the master that a majority reports through the Sentinel API, or None."""
        command = ("SENTINEL", "GET-MASTER-ADDR-BY-NAME", CLUSTER_NAME)
        replies = [try_command(host, port, *command) for host, port in self.sentinels()]
        for name, server in self.addresses.items():
            if replies.count([server.client.host, str(server.client.port)]) > len(replies) / 2:
                return name
        return None

    def wait_for_master(self) -> str:
        """Return the master as soon as there is one."""
        while (master := self.master()) is None:
            wait_for("a master", lambda: self.master() is not None)
        return master

    def start_proxy(self) -> str:
        """Start a proxy beside the clients, and return its URL."""
        (port,) = free_ports(1, socket.SOCK_STREAM)
        options = ["--config", "cluster.toml", "--listen", f"127.0.0.1:{port}"]
        self.programs.start("proxy", [*self._program, "proxy", *options])
        wait_for("the proxy", lambda: bool(try_command("127.0.0.1", port, "SET", "probe", "proxy")))
        return f"redis://127.0.0.1:{port}"

    def start_valkey(self, name: str = "valkey", *options: str) -> str:
        """Start a keeper, and return its URL once ready. The first keeper becomes the primary."""
        port, metrics = free_ports(2, socket.SOCK_STREAM)
        addresses = ["--listen", f"127.0.0.1:{port}", "--metrics", f"127.0.0.1:{metrics}"]
        command = [*self._program, "valkey", "--config", "cluster.toml", *addresses, *options]
        self.programs.start(name, command, TMPDIR=str(self.programs.directory))
        wait_for(name, lambda: _is_ready(metrics))
        return f"redis://127.0.0.1:{port}"

    def sentinels(self) -> list[tuple[str, int]]:
        """Return the addresses at which clients ask for the master."""
        return [(server.client.host, server.client.port) for server in self.addresses.values()]

    def _is_healthy(self) -> bool:
        serves = all(self.try_command(name, "SET", "probe", name) for name in self.addresses)
        return serves and self.master() is not None
