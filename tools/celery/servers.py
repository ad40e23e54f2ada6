"""Three servers that Celery can use, and that can be killed and started again."""

import os
import signal
import socket
import subprocess
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, suppress
from pathlib import Path
from typing import Any, ClassVar

import redis
from typing_extensions import override

from multipaxos.configuration.config import Config, ServerConfig
from multipaxos.instruments.cli.processes import PROGRAM, free_ports, write_config

CLUSTER = "main"
SECONDS_MAX = 240
"""The longest wait for anything."""


def comes_true(condition: Callable[[], bool], *, seconds: float) -> bool:
    """Return whether *condition* holds within *seconds*. Each look costs a connection."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        time.sleep(0.1)
    return True


def wait_for(what: str, condition: Callable[[], bool]) -> None:
    """Wait until *condition* holds; exit if *what* never happens."""
    if not comes_true(condition, seconds=SECONDS_MAX):
        sys.exit(f"Waited {SECONDS_MAX} s in vain for {what}.")


def ask(host: str, port: int, *command: str) -> Any:
    """Return the reply to *command*, or None if it fails."""
    options: dict[str, Any] = {"socket_timeout": 1, "socket_connect_timeout": 1, "retry": None}
    with (
        suppress(redis.RedisError),
        redis.Redis(host, port, decode_responses=True, protocol=2, **options) as client,
    ):
        return client.execute_command(*command)
    return None


class Processes(AbstractContextManager["Processes"]):
    """Named programs that run and log in *directory*. Leaving the context kills them."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._started: dict[str, subprocess.Popen[bytes]] = {}

    @override
    def __exit__(self, *_: object) -> None:
        with ExitStack() as stack:  # It goes on if Ctrl+C interrupts one of them.
            for name in self._started:
                stack.callback(self.kill, name)

    def start(self, name: str, command: Sequence[str], **environment: str) -> int:
        """Start *command*, with these additions to its *environment*; return its process id."""
        with (self.directory / f"{name}.log").open("a") as log:
            self._started[name] = subprocess.Popen(  # noqa: S603 - a command of our own
                command,
                cwd=self.directory,
                env=os.environ | environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                process_group=0,
            )
        return self._started[name].pid

    def send_signal(self, name: str, number: signal.Signals) -> None:
        """Send a signal to the program and its children."""
        os.killpg(self._started[name].pid, number)

    def has_ended(self, name: str) -> bool:
        """Return whether the program has exited by itself."""
        return self._started[name].poll() is not None

    def kill(self, name: str) -> None:
        """Kill the program and its children, as a power cut would."""
        process = self._started.pop(name)
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


class Servers(ABC):
    """
    The servers at *addresses*, by name, which run among *processes*.

    *enter* returns the words that run a command on a server's host.
    """

    name: ClassVar[str]

    def __init__(
        self,
        processes: Processes,
        addresses: Mapping[str, ServerConfig],
        enter: Callable[[str], list[str]] = lambda _: [],
    ) -> None:
        self.processes = processes
        self.addresses = addresses
        self.enter = enter

    def start_all(self) -> None:
        """Start all servers, and wait until they are whole."""
        for name in self.addresses:
            self.start(name)
        self.wait_until_whole()

    def wait_until_whole(self) -> None:
        """Wait until the servers can bear the next fault."""
        wait_for("a master that both others follow", self.is_whole)

    def ask(self, name: str, *command: str) -> Any:
        """Return that server's reply to *command*, or None if it fails."""
        address = self.addresses[name].client
        return ask(address.host, address.port, *command)

    def master(self) -> str | None:
        """Return the server that most Sentinels name, if there is one."""
        question = ("SENTINEL", "GET-MASTER-ADDR-BY-NAME", CLUSTER)
        answers = [ask(host, port, *question) for host, port in self.sentinels()]
        for name, server in self.addresses.items():
            if answers.count([server.client.host, str(server.client.port)]) > len(answers) / 2:
                return name
        return None

    def wait_for_master(self) -> str:
        """Return the master as soon as there is one."""
        while (master := self.master()) is None:
            wait_for("a master", lambda: self.master() is not None)
        return master

    def behind_proxy(self) -> str:
        """Start a proxy beside the clients, and return its URL."""
        (port,) = free_ports(1, socket.SOCK_STREAM)
        self.processes.start("proxy", self.proxy_at(f"127.0.0.1:{port}"))
        wait_for("the proxy", lambda: bool(ask("127.0.0.1", port, "SET", "probe", "proxy")))
        return f"redis://127.0.0.1:{port}"

    @abstractmethod
    def proxy_at(self, address: str) -> list[str]:
        """Return the command of a proxy that listens at *address*."""

    @abstractmethod
    def sentinels(self) -> list[tuple[str, int]]:
        """Return the addresses at which clients ask for the master."""

    @abstractmethod
    def start(self, name: str) -> None:
        """Start this server."""

    def kill(self, name: str) -> None:
        """Kill this server."""
        self.processes.kill(name)

    @abstractmethod
    def is_whole(self) -> bool:
        """Return whether there is a master that both other servers follow."""


class Multipaxos(Servers):
    """Our servers, with their default settings."""

    name = "multipaxos"

    @override
    def proxy_at(self, address: str) -> list[str]:
        return [*PROGRAM, "proxy", "--config", "cluster.toml", "--listen", address]

    @override
    def sentinels(self) -> list[tuple[str, int]]:
        return [(server.client.host, server.client.port) for server in self.addresses.values()]

    @override
    def start(self, name: str) -> None:
        config = self.processes.directory / "cluster.toml"
        if not config.exists():
            write_config(config, Config(cluster=CLUSTER, servers=self.addresses))
        options = ["--config", config.name, "--state-dir", "state", "--elect-master", "--quiet"]
        self.processes.start(name, [*self.enter(name), *PROGRAM, "server", name, *options])

    @override
    def is_whole(self) -> bool:
        serves = all(self.ask(name, "SET", "probe", name) for name in self.addresses)
        return serves and self.master() is not None
