"""Base classes and process helpers for the systems that the benchmarks compare, such as etcd."""

import shutil
import subprocess
import tempfile
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import ClassVar, TypeVar

import click
from typing_extensions import override

from multipaxos.instruments.bench.child_process import LoadProcess
from multipaxos.instruments.bench.host import is_in_memory
from multipaxos.instruments.bench.plan import BenchError, DataSet, Endpoint, LoadPlan
from multipaxos.instruments.bench.reply_stats import LoadResult
from multipaxos.instruments.bench.runner import Target
from multipaxos.instruments.cli.server_harness import interrupt_on_first_signal

LOOPBACK = "127.0.0.1"
START_SECONDS_MAX = 30.0
STOP_SECONDS_MAX = 3.0
"""A server that takes longer to end is killed, since its state is thrown away."""


class BenchmarkError(click.ClickException):
    """A benchmark cannot run, or the measured system has failed."""


class System(AbstractContextManager["System"], ABC):
    """A cluster of three servers. Leaving the context stops them."""

    name: ClassVar[str]
    endpoints: Mapping[str, Endpoint]
    """The client address of each server, by its name."""

    @classmethod
    @abstractmethod
    def version(cls) -> str:
        """Return the installed version of the system."""

    @abstractmethod
    def start(self) -> None:
        """Start the servers, and wait until they serve; raise BenchmarkError if they do not."""

    @property
    @abstractmethod
    def target(self) -> Target:
        """The servers' count, process ids and leader, for the benchmark runner."""

    @abstractmethod
    def leader_name(self) -> str:
        """Return the name of the server that leads now."""

    @abstractmethod
    def kill_leader(self) -> str:
        """Kill the leader as a power cut would; return its name."""

    def leader(self) -> Endpoint:
        """Return the client address of the leader."""
        return self.endpoints[self.leader_name()]

    def follower(self) -> Endpoint:
        """Return the client address of a server that does not lead."""
        return min(set(self.endpoints.values()) - {self.leader()})

    def load_process(self, plan: LoadPlan) -> LoadProcess:
        """Start the load generator that runs *plan* against this system."""
        return LoadProcess(plan)

    def fill(self, content: DataSet) -> None:
        """Write the keys that a workload reads, unless the load generator does so."""

    def check_counters(self, content: DataSet, results: Sequence[LoadResult]) -> list[str]:  # noqa: ARG002
        """Return messages on increments that a failover has lost or repeated; by default, none."""
        return []


SystemT = TypeVar("SystemT", bound=System)


@contextmanager
def running(system: SystemT) -> Iterator[SystemT]:
    """Start *system*, and end it afterwards, also if it fails to start."""
    with system:
        system.start()
        yield system


class ChildProcess:
    """A server as a child process, whose output goes to *log*."""

    def __init__(self, program: Sequence[str], log: Path) -> None:
        self._log = log
        with log.open("ab") as output:
            self._process = subprocess.Popen(  # noqa: S603 - trusted input
                program,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                # Only the parent gets Ctrl+C, and then stops the child cleanly.
                process_group=0,
            )

    @property
    def pid(self) -> int:
        """The child's process id."""
        return self._process.pid

    @property
    def is_running(self) -> bool:
        """Whether the process is still running."""
        return self._process.poll() is None

    @property
    def log_tail(self) -> str:
        """The end of the process's output."""
        with suppress(OSError):
            return self._log.read_text(encoding="utf-8", errors="replace").strip()[-500:]
        return ""

    def kill(self) -> None:
        """Send SIGKILL, and wait for the exit."""
        self._process.kill()
        self._process.wait()

    def terminate(self) -> None:
        """Send SIGTERM."""
        if self.is_running:
            self._process.terminate()

    def wait_or_kill(self) -> None:
        """Wait for the process to exit, and kill it after a timeout."""
        try:
            self._process.wait(STOP_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            self.kill()


class SubprocessSystem(System, ABC):
    """A system whose servers are children of this process, by name."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.children: dict[str, ChildProcess] = {}

    @override
    def __exit__(self, *_: object) -> None:
        for child in self.children.values():
            child.terminate()
        for child in self.children.values():
            child.wait_or_kill()

    @property
    @override
    def target(self) -> Target:
        pids = {name: child.pid for name, child in self.children.items() if child.is_running}
        return Target(servers=len(self.endpoints), pids=pids, master=self.leader_name())

    @override
    def kill_leader(self) -> str:
        leader = self.leader_name()
        self.children[leader].kill()
        return leader

    def check_running(self) -> None:
        """Raise BenchmarkError if a server has exited."""
        for name, child in self.children.items():
            if not child.is_running:
                raise BenchmarkError(f"{self.name}: {name} ended: {child.log_tail}")


@contextmanager
def scratch_directory() -> Iterator[Path]:
    """Yield a directory for the state of servers, and remove it even if the program is stopped."""
    interrupt_on_first_signal()
    with tempfile.TemporaryDirectory(prefix="multipaxos-", ignore_cleanup_errors=True) as name:
        if is_in_memory(Path(name)):
            raise BenchmarkError(f"{name} is in memory, where fsync is free. Set TMPDIR to a disk.")
        try:
            yield Path(name)
        except BenchError as error:
            raise BenchmarkError(str(error)) from error


def require(program: str, *, package: str) -> None:
    """Raise a BenchmarkError that names Debian's *package*, unless *program* is installed."""
    if shutil.which(program) is None:
        raise BenchmarkError(f"This needs {program}: apt install {package}")


def redis_version(server: str) -> str:
    """Return the version of the program *server*, a redis-server."""
    words = output_of(server, "--version").split()
    return next((word.removeprefix("v=") for word in words if word.startswith("v=")), "unknown")


def output_of(*program: str) -> str:
    """Return what *program* prints."""
    completed = subprocess.run(program, capture_output=True, text=True, check=False)  # noqa: S603
    return completed.stdout.strip()
