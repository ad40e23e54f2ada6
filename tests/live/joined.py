"""Programs that use ``join``, as processes on loopback."""

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, suppress
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import TypeVar

import pytest
from tests.docs.commands import environment

from multipaxos.instruments.cli import processes
from multipaxos.joining.directory import OWNER, Locks, read_line
from multipaxos.joining.entries import PEER_PORT_OFFSET, PROXY_PORT_OFFSET, read_entry

T = TypeVar("T")

PATIENCE_SECONDS = 120.0
SECRET = "a secret that protects only these tests"


class Program:
    """A process in a session of its own, which prints into the file *path*."""

    def __init__(self, process: subprocess.Popen[bytes], path: Path) -> None:
        self.process, self._path = process, path

    @property
    def printed(self) -> str:
        """All that it has printed."""
        return self._path.read_text(errors="replace")

    def wait_for(self, text: str, times: int = 1) -> None:
        """Wait until it has printed *text* so many *times*."""
        processes.wait_until(
            lambda: self.process.poll() is not None or self.printed.count(text) >= times,
            seconds=PATIENCE_SECONDS,
        )
        assert self.printed.count(text) >= times, self.printed

    def finish(self) -> str:
        """Wait until it has succeeded, and return what it has printed."""
        assert self.process.wait(PATIENCE_SECONDS) == 0, self.printed
        return self.printed

    def interrupt(self) -> None:
        """Press Ctrl+C in its terminal, and wait for its end."""
        os.killpg(self.process.pid, signal.SIGINT)
        self.process.wait(PATIENCE_SECONDS)

    def kill(self) -> None:
        """End all its processes, except for a server."""
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


class Machine:
    """Runs programs in *folder*, and ends them and their servers with the test."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.folder, self._stack = folder, stack
        self._taken: set[int] = set()
        self._started = 0
        stack.callback(self._end_servers)

    def port(self) -> int:
        """Return a free port, above which the ports for servers and for the proxy are free too."""
        kinds = socket.SOCK_STREAM, socket.SOCK_DGRAM
        free = set(processes.free_ports(len(processes.PORTS) // 2, *kinds)) - self._taken
        triples = ({port, port + PEER_PORT_OFFSET, port + PROXY_PORT_OFFSET} for port in free)
        self._taken |= (ports := next(filter(free.issuperset, triples)))
        return min(ports)

    def start(self, *words: str, **variables: str) -> Program:
        """Start Python with these arguments. Variables in lower case are those of ``join``."""
        self._started += 1
        path = self.folder / f"program-{self._started}.log"
        with path.open("w") as log:
            process = subprocess.Popen(
                [sys.executable, *words],
                cwd=self.folder,
                env=environment(self.folder) | _named(variables) | {"PYTHONUNBUFFERED": "1"},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self._stack.callback((program := Program(process, path)).kill)
        return program

    def server(self, directory: str = ".multipaxos") -> int | None:
        """Return the id of the server that runs in *directory*, once it has opened its ports."""
        path = self.folder / directory
        if not (owner := read_line(path / OWNER)):
            return None
        (locks := Locks(path)).open()
        has_server = locks.has_server()
        os.close(locks.descriptor)
        words = read_line(path / f"{read_entry(owner, OWNER).uid}.lock").split()
        return int(words[0]) if has_server and words and _exists(int(words[0])) else None

    def kill_server(self, directory: str = ".multipaxos") -> int:
        """Kill the server of *directory*, once there is one, and return its id."""
        os.kill(pid := until(lambda: self.server(directory)), signal.SIGKILL)
        until(lambda: self.server(directory) != pid)
        return pid

    def proxies(self) -> list[int]:
        """Return the ids of the proxies whose directories are in this machine's folder."""
        found = []
        for path in Path("/proc").glob("[0-9]*/cmdline"):
            with suppress(OSError):
                words = os.fsdecode(path.read_bytes())
                if f"background\0{self.folder}/" in words and words.endswith("\0proxy\0"):
                    found.append(int(path.parent.name))
        return found

    def _end_servers(self) -> None:
        for proxy in self.proxies():
            with suppress(ProcessLookupError):
                os.kill(proxy, signal.SIGKILL)
        for owner in self.folder.rglob(OWNER):
            if pid := self.server(str(owner.parent)):
                os.kill(pid, signal.SIGKILL)


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Machine]:
    """Yield a machine on which nothing runs."""
    with ExitStack() as stack:
        yield Machine(tmp_path, stack)


def until(find: Callable[[], T | None]) -> T:
    """Return the first true result of *find*."""
    found = processes.wait_until(find, seconds=PATIENCE_SECONDS)
    assert found, "waited in vain"
    return found


def post(port: int, path: str, body: str = "{}") -> str | None:
    """Return the answer of the web server at *port*; None unless it is a success."""
    connection = HTTPConnection("127.0.0.1", port, timeout=PATIENCE_SECONDS)
    try:
        connection.request("POST", path, body, {"Content-Type": "application/json"})
        response = connection.getresponse()
        return response.read().decode() if response.status == 200 else None
    except (OSError, HTTPException):
        return None
    finally:
        connection.close()


def _named(variables: Mapping[str, str]) -> dict[str, str]:
    return {f"MULTIPAXOS_{k.upper()}" if k.islower() else k: v for k, v in variables.items()}


def _exists(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True
