"""The fuzzer's reference: a Redis 7.2 with a frozen clock, sent the same bytes as our servers."""

import os
import re
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from harness.virtual.request_paths import encode_commands
from tools.fuzz.command_generator import PASSWORD, USER
from tools.fuzz.servers import ClientObservation
from tools.fuzz.sessions import Transmission

from multipaxos.instruments.simulation.redis.replies import ReplyReader
from multipaxos.instruments.simulation.workloads.redis.command_generator import (
    NOW_MILLISECONDS,
    RawCommand,
)

CLIENT_ACL = "~* &* +@all -@admin -migrate +client|list +client|kill +config|get +role"
"""ACL rules that keep the fuzzer's clients away from files and other hosts."""
OBSERVER = b"observer", b"unknown-to-the-fuzzer"
STOPPED_CLOCK = f"""
#include <sys/time.h>
int gettimeofday(struct timeval *now, void *zone) {{
    *now = (struct timeval){{{NOW_MILLISECONDS // 1000}, 0}};
    return 0;
}}
"""
"""Takes the place of the C library's function, so that expiries and new ids can be compared."""


class _Connection:
    def __init__(self, path: str) -> None:
        self.socket = socket.socket(socket.AF_UNIX)
        self.is_closed = False
        self._reader = ReplyReader()
        self.socket.connect(path)

    def send(self, content: bytes) -> None:
        with suppress(OSError):  # The next read finds it closed.
            self.socket.sendall(content)

    def replies(self, count: int = 0) -> list[Any]:
        """Return what has arrived, and wait until that is at least *count* replies."""
        replies: list[Any] = []
        while not self.is_closed:
            flags = 0 if len(replies) < count else socket.MSG_DONTWAIT
            try:
                received = self.socket.recv(2**20, flags)
            except BlockingIOError:
                break
            except ConnectionError:
                received = b""
            self.is_closed = not received
            self._reader.feed(received)
            while (reply := self._reader.gets()) is not False:
                replies.append(reply)
        return replies


class Redis:
    """The fuzzer's two client connections, and an observer connection that inspects them."""

    def __init__(self, path: str) -> None:
        """Use the server at the socket *path*."""
        self._path = path
        self._clients: dict[bytes, _Connection] = {}
        """The clients by their ids."""
        self._observer: _Connection | None = None

    def close(self) -> None:
        """Close all connections."""
        for connection in filter(None, (*self._clients.values(), self._observer)):
            connection.socket.close()
        self._clients = {}
        self._observer = None

    def reset(self) -> None:
        """Empty the server, and connect new clients."""
        self.close()
        self._execute(
            (b"CLIENT", b"KILL", b"SKIPME", b"yes"), (b"FLUSHALL",), (b"SCRIPT", b"FLUSH")
        )
        clients = _Connection(self._path), _Connection(self._path)
        while len(states := self._states()) < 1 + len(clients):
            pass
        self._clients = dict(zip([*states][1:], clients, strict=True))

    def send(
        self, transmission: Transmission, ours: list[ClientObservation]
    ) -> list[ClientObservation]:
        """Return what each client receives. A wait that has ended in *ours* times out here too."""
        sender = [*self._clients.values()][transmission.client]
        sender.send(transmission.content)
        replies: dict[bytes, list[Any]] = {number: [] for number in self._clients}
        states = self._states()
        before = None
        while states != before:
            for (number, client), observation in zip(self._clients.items(), ours, strict=True):
                replies[number] += client.replies()
                is_behind = len(replies[number]) < len(observation.replies)
                if _is_blocked(states, number) and is_behind and observation.has_waited:
                    self._execute((b"CLIENT", b"UNBLOCK", number))
                    states = {}
            before = states
            states = self._states()
            if any(b"w" in state[b"events"] for state in states.values()):
                before = None  # Redis still has output to write.
        observations = []
        for number, client in self._clients.items():
            replies[number] += client.replies()
            is_blocked = _is_blocked(states, number)
            observations.append(ClientObservation(replies[number], is_blocked, client.is_closed))
        return observations

    def read(self, database: int, *command: bytes) -> Any:
        """Return the reply to a read in *database*."""
        return self._execute((b"SELECT", b"%d" % database), command)[1]

    def key_types(self) -> dict[tuple[int, bytes], bytes]:
        """Return the type of each key, by its database and its name."""
        numbers = map(int, re.findall(rb"db(\d+):", self.read(0, b"INFO", b"keyspace")))
        return {
            (number, key): self.read(number, b"TYPE", key).content
            for number in numbers
            for key in self.read(number, b"KEYS", b"*")
        }

    def _execute(self, *commands: RawCommand) -> list[Any]:
        """Run *commands* on the observer connection, and return the replies."""
        while True:
            if self._observer is None or self._observer.is_closed:  # A client may have killed it.
                self._observer = _Connection(self._path)
                self._observer.send(encode_commands([(b"AUTH", *OBSERVER)]))
                self._observer.replies(1)
            self._observer.send(encode_commands(commands))
            replies = self._observer.replies(len(commands))
            if len(replies) == len(commands):
                return replies
            self._observer.socket.close()

    def _states(self) -> dict[bytes, dict[bytes, bytes]]:
        """Return the fields of each connection by its id, the oldest first."""
        (lines,) = self._execute((b"CLIENT", b"LIST"))
        rows = (dict(field.split(b"=", 1) for field in line.split()) for line in lines.splitlines())
        wanted = b"flags", b"events", b"qbuf", b"argv-mem", b"cmd", b"multi"
        return {row[b"id"]: {name: row[name] for name in wanted} for row in rows}


def _is_blocked(states: dict[bytes, dict[bytes, bytes]], number: bytes) -> bool:
    return number in states and b"b" in states[number][b"flags"]


@contextmanager
def running(program: str) -> Iterator[Redis]:
    """Start the *program* on a socket of its own. Its clock needs Linux and a C compiler."""
    with TemporaryDirectory() as directory:
        path, clock, config = (Path(directory, name) for name in ("socket", "clock.so", "config"))
        compile_command = ["cc", "-shared", "-fPIC", "-x", "c", "-o", str(clock), "-"]
        subprocess.run(compile_command, input=STOPPED_CLOCK, text=True, check=True)  # noqa: S603
        settings = [
            f'unixsocket "{path}"',
            "port 0",
            'save ""',
            "client-output-buffer-limit normal 64mb 0 0",
            *(f"user {name} on >{PASSWORD} {CLIENT_ACL}" for name in ("default", USER)),
            f"user {OBSERVER[0].decode()} on >{OBSERVER[1].decode()} ~* &* +@all",
        ]
        config.write_text("\n".join(settings))
        with subprocess.Popen(  # noqa: S603 - the program that was asked for
            [program, config],
            stdout=subprocess.DEVNULL,
            env={**os.environ, "LD_PRELOAD": str(clock), "LC_ALL": "C"},
        ) as process:
            try:
                with socket.socket(socket.AF_UNIX) as probe:
                    while probe.connect_ex(str(path)):
                        assert process.poll() is None, "Redis did not start"
                        time.sleep(0.01)
                with closing(Redis(str(path))) as redis:
                    yield redis
            finally:
                process.kill()
