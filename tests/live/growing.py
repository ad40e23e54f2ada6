"""A cluster that grows and shrinks: each server has a configuration of its own."""

import subprocess
import sys
import threading
import time
from pathlib import Path

from tests.live.cluster import SETTINGS, WAIT_SECONDS_MAX, clear_away

from multipaxos import connect
from multipaxos.client import Client, ClientError
from multipaxos.configuration.config import Config
from multipaxos.instruments.cli.processes import (
    ServerProcess,
    loopback_servers,
    wait_until,
    write_config,
)


class GrowingCluster:
    """Servers that can be started one by one; whoever makes one must call :meth:`end`."""

    def __init__(self, directory: Path, uids: str, *options: str) -> None:
        """Choose ports for *uids*; nothing runs yet."""
        self.directory = directory
        self.servers = loopback_servers(uids)
        self.options = options
        self.settings = dict(SETTINGS)
        self.processes: dict[str, ServerProcess] = {}
        self.started: list[ServerProcess] = []

    def config_of(self, uids: str) -> Path:
        """Return the path of a configuration that lists *uids*."""
        path = self.directory / f"{uids}.toml"
        servers = {uid: self.servers[uid] for uid in uids}
        write_config(path, Config(cluster="live", servers=servers), self.settings)
        return path

    def launch(self, uid: str, *, lists: str) -> ServerProcess:
        """Start *uid* with a configuration that *lists* these servers."""
        data = self.directory / "state"
        options = ["--config", str(self.config_of(lists)), "--data", str(data), *self.options]
        process = self.processes[uid] = ServerProcess(uid, options)
        self.started.append(process)
        return process

    def start(self, uid: str, *, lists: str) -> None:
        """Do the same, and wait until it is ready."""
        process = self.launch(uid, lists=lists)
        assert wait_until(lambda: process.is_ready, seconds=WAIT_SECONDS_MAX), process.lines

    def run(self, name: str, *arguments: str, lists: str) -> tuple[int, str]:
        """Run a command with a configuration that *lists* these servers; return what it says."""
        options = ["--config", str(self.config_of(lists)), "--timeout", str(WAIT_SECONDS_MAX)]
        done = subprocess.run(
            [sys.executable, "-m", "multipaxos", name, *arguments, *options],
            capture_output=True,
            text=True,
            timeout=3 * WAIT_SECONDS_MAX,
            check=False,
        )
        return done.returncode, done.stdout + done.stderr

    def add(self, uid: str, *, lists: str) -> None:
        """Start *uid*, and have it added as a member."""
        self.start(uid, lists=lists)
        where = self.where(uid)
        code, said = self.run("members", "add", uid, *where, lists=lists[0])
        assert code == 0, (said, self.processes[uid].lines[-30:])

    def master(self) -> str:
        """Return the master, once all servers that run name the same."""
        named: set[str | None] = set()

        def is_one() -> bool:
            named.clear()
            for uid, process in self.processes.items():
                if process.exit_code is None:
                    client = self.servers[uid].client
                    with Client([(client.host, client.port)]) as connection:
                        named.add(connection.status()["master"])
            return len(named) == 1 and None not in named

        assert wait_until(is_one, seconds=WAIT_SECONDS_MAX), named
        return str(named.pop())

    def where(self, uid: str) -> tuple[str, ...]:
        """Return the options that say where *uid* is."""
        server = self.servers[uid]
        return ("--peer", str(server.peer), "--client", str(server.client))

    def end(self) -> None:
        """End all servers that were ever started, and look for what none may ever print."""
        clear_away(self.started)


class Writer:
    """
    Writes numbers one after the other, through a client that is told of one server only.

    State: which were *acknowledged*; the longest time without one; why it failed, if it did.
    """

    def __init__(self, address: str) -> None:
        """Begin."""
        self.acknowledged: list[int] = []
        self.seconds_max = 0.0
        self.failure: ClientError | None = None
        self._ends = threading.Event()
        self._address = address
        self._thread = threading.Thread(target=self._write, daemon=True)
        self._thread.start()

    def wait_for_more(self, count: int = 10) -> None:
        """Wait until so many more are acknowledged."""
        aim = len(self.acknowledged) + count
        held = wait_until(
            lambda: len(self.acknowledged) >= aim or self.failure is not None,
            seconds=WAIT_SECONDS_MAX,
        )
        assert held, len(self.acknowledged)
        assert self.failure is None, self.failure

    def end(self) -> None:
        """Write no more."""
        self._ends.set()
        self._thread.join()
        assert self.failure is None, self.failure

    def _write(self) -> None:
        try:
            with connect(self._address, timeout_seconds=WAIT_SECONDS_MAX) as store:
                number = 0
                while not self._ends.is_set():
                    began_at = time.monotonic()
                    store.set(f"n{number}", str(number))
                    self.acknowledged.append(number)
                    self.seconds_max = max(self.seconds_max, time.monotonic() - began_at)
                    number += 1
        except ClientError as error:
            self.failure = error
