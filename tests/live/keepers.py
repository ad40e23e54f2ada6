"""Real processes of ``multipaxos valkey``, for the live tests and the storm."""

import os
import signal
import subprocess
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from tests.live.cluster import WAIT_SECONDS_MAX

from multipaxos.instruments.cli.processes import PROGRAM, loopback_servers, wait_until


class Keeper:
    """One keeper, which keeps its ports when it is started again."""

    def __init__(self, arguments: Sequence[object], program: Sequence[str] = PROGRAM) -> None:
        """Choose its ports; nothing runs yet."""
        ports = loopback_servers(["A"])["A"]
        self.port, self.metrics = ports.client.port, str(ports.peer)
        self.command = [*program, "valkey", "--listen", str(ports.client), "--end-with-stdin"]
        self.command += ["--metrics", self.metrics, *map(str, arguments)]
        self.lines: list[str] = []
        """What it has printed, in all its lives."""
        self._directory = TemporaryDirectory()
        """Takes the directories that killed keepers leave behind."""

    def start(self) -> None:
        """Start it, and return at once."""
        self.process = subprocess.Popen(
            self.command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            process_group=0,
            env={
                **os.environ,
                "TMPDIR": self._directory.name,
                "XDG_STATE_HOME": self._directory.name,
            },
        )
        self._reader = threading.Thread(target=self._read, args=[self.process], daemon=True)
        self._reader.start()

    def end(self, number: int = signal.SIGKILL) -> int:
        """Send it a signal, and return its exit code."""
        self.process.send_signal(number)
        return self.exit_code()

    def exit_code(self) -> int:
        """Wait until it has ended, and all its lines are read."""
        self.process.wait(WAIT_SECONDS_MAX)
        self._reader.join()
        assert self.process.stdin is not None
        self.process.stdin.close()
        return self.process.returncode

    def close(self) -> None:
        """End it for good. It must not have crashed."""
        self.end()
        self._directory.cleanup()
        assert not self.said("Traceback"), "".join(self.lines)

    def said(self, words: str) -> int:
        """Return how many of its lines have these *words*."""
        return sum(words in line for line in self.lines)

    def signal_valkey(self, number: int) -> None:
        """Send a signal to its Valkey, if it has one."""
        pid = self.process.pid
        with suppress(ProcessLookupError, FileNotFoundError):
            for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
                os.kill(int(child), number)

    def client(self, **options: Any) -> redis.Redis:
        """Return a client that never repeats a command."""
        usual = {"socket_timeout": WAIT_SECONDS_MAX, "retry": Retry(NoBackoff(), 0)}
        return redis.Redis(**{"host": "127.0.0.1", "port": self.port, **usual, **options})

    def page(self, path: str) -> str:
        """Return one of its pages for monitoring; empty if it does not answer."""
        try:
            with build_opener(ProxyHandler({})).open(
                f"http://{self.metrics}{path}", timeout=2
            ) as got:
                return str(got.read().decode())
        except HTTPError as error:
            with error:
                return error.read().decode()
        except OSError:
            return ""

    def metric(self, name: str) -> float:
        """Return a metric; -1 if the keeper does not answer."""
        lines = self.page("/metrics").splitlines()
        values = [
            line.split()[-1] for line in lines if line.startswith(f"multipaxos_valkey_{name}{{")
        ]
        return float(values[0]) if values else -1

    def wait(self, condition: Callable[[], object]) -> None:
        """Wait until *condition* holds, while the keeper runs."""
        has_held = wait_until(
            lambda: self.process.poll() is not None or bool(condition()), seconds=WAIT_SECONDS_MAX
        )
        assert has_held, "".join(self.lines[-30:])
        assert self.process.poll() is None, "".join(self.lines[-30:])

    def wait_until_ready(self) -> None:
        """Wait until it serves, and could take over."""
        self.wait(lambda: self.page("/readyz") == "ok\n")

    def _read(self, process: subprocess.Popen[str]) -> None:
        assert process.stdout is not None
        with process.stdout:
            for line in process.stdout:
                self.lines.append(line)


def primary_among(keepers: Sequence[Keeper]) -> Keeper:
    """Return the one of *keepers* that is the primary, once there is one."""
    found: list[Keeper] = []

    def look() -> bool:
        found[:] = [one for one in keepers if one.metric("primary") == 1]
        return len(found) == 1

    keepers[0].wait(look)
    return found[0]
