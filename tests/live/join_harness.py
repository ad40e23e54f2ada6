"""Runs test programs that call ``multipaxos.join``, as processes on loopback."""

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

from multipaxos.instruments.cli import server_harness
from multipaxos.joining.directory import OWNER_FILE, ByteLocks, read_text_or_empty
from multipaxos.joining.peer_list import PEER_PORT_OFFSET, PROXY_PORT_OFFSET, parse_entry

T = TypeVar("T")

WAIT_SECONDS_MAX = 120.0
SECRET = "a secret that protects only these tests"


class Program:
    """A process in a session of its own, which prints into the file *path*."""

    def __init__(self, process: subprocess.Popen[bytes], path: Path) -> None:
        self.process = process
        self._path = path

    @property
    def printed(self) -> str:
        return self._path.read_text(errors="replace")

    def wait_for(self, text: str, times: int = 1) -> None:
        """Wait until *text* occurs at least *times* times in the output."""
        server_harness.wait_until(
            lambda: self.process.poll() is not None or self.printed.count(text) >= times,
            seconds=WAIT_SECONDS_MAX,
        )
        assert self.printed.count(text) >= times, self.printed

    def finish(self) -> str:
        """Wait until it has succeeded, and return what it has printed."""
        assert self.process.wait(WAIT_SECONDS_MAX) == 0, self.printed
        return self.printed

    def interrupt(self) -> None:
        """Press Ctrl+C in its terminal, and wait for its end."""
        os.killpg(self.process.pid, signal.SIGINT)
        self.process.wait(WAIT_SECONDS_MAX)

    def kill(self) -> None:
        """Kill the process group. A background server survives, because it has its own session."""
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


class Host:
    """Runs programs in *folder*, and ends them and their servers with the test."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.folder = folder
        self._stack = stack
        self._taken_ports: set[int] = set()
        self._started_count = 0
        stack.callback(self._kill_servers)

    def free_port(self) -> int:
        """Return a free port, above which the ports for servers and for the proxy are free too."""
        kinds = socket.SOCK_STREAM, socket.SOCK_DGRAM
        free = (
            set(server_harness.free_ports(len(server_harness.PORTS) // 2, *kinds))
            - self._taken_ports
        )
        triples = ({port, port + PEER_PORT_OFFSET, port + PROXY_PORT_OFFSET} for port in free)
        ports = next(filter(free.issuperset, triples))
        self._taken_ports |= ports
        return min(ports)

    def start(self, *arguments: str, **variables: str) -> Program:
        """Start Python. A lower-case keyword ``x`` sets the variable ``MULTIPAXOS_X``."""
        self._started_count += 1
        path = self.folder / f"program-{self._started_count}.log"
        with path.open("w") as log:
            process = subprocess.Popen(
                [sys.executable, *arguments],
                cwd=self.folder,
                env=environment(self.folder)
                | _to_environment(variables)
                | {"PYTHONUNBUFFERED": "1"},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        program = Program(process, path)
        self._stack.callback(program.kill)
        return program

    def server_pid(self, directory: str = ".multipaxos") -> int | None:
        """Return the id of the server that runs in *directory*, once it has opened its ports."""
        path = self.folder / directory
        if not (owner := read_text_or_empty(path / OWNER_FILE)):
            return None
        locks = ByteLocks(path)
        locks.open()
        has_server = locks.has_server()
        os.close(locks.descriptor)
        uid = parse_entry(owner, OWNER_FILE).uid
        lock_fields = read_text_or_empty(path / f"{uid}.lock").split()
        if not has_server or not lock_fields:
            return None
        pid = int(lock_fields[0])
        return pid if _process_exists(pid) else None

    def kill_server(self, directory: str = ".multipaxos") -> int:
        """Kill the server of *directory*, once there is one, and return its id."""
        pid = poll_until(lambda: self.server_pid(directory))
        os.kill(pid, signal.SIGKILL)
        poll_until(lambda: self.server_pid(directory) != pid)
        return pid

    def proxy_pids(self) -> list[int]:
        """Return the ids of the proxies whose directories are in this machine's folder."""
        pids = []
        for path in Path("/proc").glob("[0-9]*/cmdline"):
            with suppress(OSError):
                command_line = os.fsdecode(path.read_bytes())
                # A proxy's command ends with: multipaxos.joining.background DIRECTORY proxy
                is_in_folder = f"background\0{self.folder}/" in command_line
                if is_in_folder and command_line.endswith("\0proxy\0"):
                    pids.append(int(path.parent.name))
        return pids

    def _kill_servers(self) -> None:
        for proxy in self.proxy_pids():
            with suppress(ProcessLookupError):
                os.kill(proxy, signal.SIGKILL)
        for owner in self.folder.rglob(OWNER_FILE):
            if pid := self.server_pid(str(owner.parent)):
                os.kill(pid, signal.SIGKILL)


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Host]:
    """Yield a machine on which nothing runs."""
    with ExitStack() as stack:
        yield Host(tmp_path, stack)


def poll_until(condition: Callable[[], T | None]) -> T:
    """Return the first true result of *condition*."""
    result = server_harness.wait_until(condition, seconds=WAIT_SECONDS_MAX)
    assert result, "waited in vain"
    return result


def http_post(port: int, path: str, body: str = "{}") -> str | None:
    """Return the answer of the web server at *port*; None unless it is a success."""
    connection = HTTPConnection("127.0.0.1", port, timeout=WAIT_SECONDS_MAX)
    try:
        connection.request("POST", path, body, {"Content-Type": "application/json"})
        response = connection.getresponse()
        return response.read().decode() if response.status == 200 else None
    except (OSError, HTTPException):
        return None
    finally:
        connection.close()


def _to_environment(variables: Mapping[str, str]) -> dict[str, str]:
    return {f"MULTIPAXOS_{k.upper()}" if k.islower() else k: v for k, v in variables.items()}


def _process_exists(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True
