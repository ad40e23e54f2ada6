"""Runs real keeper processes, for integration tests and fault injection."""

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
from harness.live.cluster import WAIT_SECONDS_MAX
from redis.backoff import NoBackoff
from redis.retry import Retry

from multipaxos.instruments.cli.server_harness import PROGRAM, loopback_servers, wait_until


class KeeperProcess:
    """One keeper, which keeps its ports when it is started again."""

    def __init__(self, arguments: Sequence[object], program: Sequence[str] = PROGRAM) -> None:
        """Choose its ports; nothing runs yet."""
        ports = loopback_servers(["A"])["A"]
        self.port = ports.client.port
        self.metrics_address = str(ports.peer)
        self.command = [*program, "valkey", "--listen", str(ports.client), "--end-with-stdin"]
        self.command += ["--metrics", self.metrics_address, *map(str, arguments)]
        self.lines: list[str] = []
        """The keeper's output, across all restarts."""
        self._directory = TemporaryDirectory()
        """Holds the temporary directories that killed keepers leave behind."""

    def start(self) -> None:
        """Start the keeper without waiting for it to be ready."""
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

    def stop(self, signal_number: int = signal.SIGKILL) -> int:
        """Send the keeper a signal, and return its exit code."""
        self.process.send_signal(signal_number)
        return self.exit_code()

    def exit_code(self) -> int:
        """Wait until the keeper has exited and its output is read; return its exit code."""
        self.process.wait(WAIT_SECONDS_MAX)
        self._reader.join()
        assert self.process.stdin is not None
        self.process.stdin.close()
        return self.process.returncode

    def close(self) -> None:
        """Kill the keeper, remove its files, and assert that it printed no traceback."""
        self.stop()
        self._directory.cleanup()
        assert not self.count_log_lines("Traceback"), "".join(self.lines)

    def count_log_lines(self, text: str) -> int:
        """Return how many output lines contain *text*."""
        return sum(text in line for line in self.lines)

    def signal_valkey(self, signal_number: int) -> None:
        """Send a signal to its Valkey, if it has one."""
        pid = self.process.pid
        with suppress(ProcessLookupError, FileNotFoundError):
            for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
                os.kill(int(child), signal_number)

    def client(self, **options: Any) -> redis.Redis:
        """Return a client that never retries a command."""
        defaults = {"socket_timeout": WAIT_SECONDS_MAX, "retry": Retry(NoBackoff(), 0)}
        return redis.Redis(**{"host": "127.0.0.1", "port": self.port, **defaults, **options})

    def http_get(self, path: str) -> str:
        """Return the body of a monitoring endpoint, or "" if the keeper does not respond."""
        url = f"http://{self.metrics_address}{path}"
        try:
            with build_opener(ProxyHandler({})).open(url, timeout=2) as response:
                return str(response.read().decode())
        except HTTPError as error:
            with error:
                return error.read().decode()
        except OSError:
            return ""

    def metric(self, name: str) -> float:
        """Return a metric; -1 if the keeper does not answer."""
        lines = self.http_get("/metrics").splitlines()
        prefix = f"multipaxos_valkey_{name}{{"
        values = [line.split()[-1] for line in lines if line.startswith(prefix)]
        return float(values[0]) if values else -1

    def wait(self, condition: Callable[[], object]) -> None:
        """Wait until *condition* holds, while the keeper runs."""
        is_met = wait_until(
            lambda: self.process.poll() is not None or bool(condition()), seconds=WAIT_SECONDS_MAX
        )
        assert is_met, "".join(self.lines[-30:])
        assert self.process.poll() is None, "".join(self.lines[-30:])

    def wait_until_ready(self) -> None:
        """Wait until the keeper serves clients, and could take over as the primary."""
        self.wait(lambda: self.http_get("/readyz") == "ok\n")

    def _read(self, process: subprocess.Popen[str]) -> None:
        assert process.stdout is not None
        with process.stdout:
            for line in process.stdout:
                self.lines.append(line)


def wait_for_primary(keepers: Sequence[KeeperProcess]) -> KeeperProcess:
    """Wait until exactly one of *keepers* is the primary, and return it."""
    primaries: list[KeeperProcess] = []

    def has_one_primary() -> bool:
        primaries[:] = [keeper for keeper in keepers if keeper.metric("primary") == 1]
        return len(primaries) == 1

    keepers[0].wait(has_one_primary)
    return primaries[0]
