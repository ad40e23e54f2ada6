"""Run servers as child processes that always exit with their parent."""

import json
import os
import random
import signal
import socket
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cache, partial
from itertools import cycle, islice
from pathlib import Path
from types import FrameType
from typing import Any, NoReturn, Self, TypeVar

import click
from rich.console import Console
from rich.text import Text

from multipaxos.cli.framework.entry_point import CliFailureError
from multipaxos.configuration.config import Address, Config, ServerConfig, format_server_tables
from multipaxos.system.platforms import HANGUP_SIGNALS, IS_WINDOWS

PROGRAM = (sys.executable, "-m", "multipaxos")
STOP_SECONDS_MAX = 5.0
"""How long to wait for a server to exit before killing it."""
CLEAN_EXIT_SECONDS_MAX = 120.0
"""How long to wait if a clean exit matters. It is generous, because a busy machine is slow."""
POLL_SECONDS = 0.02
PORTS = range(20_000, 32_000)
KEPT_CHARACTERS_MAX = 2**20
"""The newest lines that a server printed are kept, up to this length."""
LINE_CHARACTERS_MAX = 2**16
T = TypeVar("T")
_TERMINATION_SIGNALS = (signal.SIGINT, signal.SIGTERM, *HANGUP_SIGNALS)


class ServerProcess:
    """
    One server as a child process. It exits with its parent, even if the parent is killed.

    *on_line* is called with each line that the server prints, from a separate thread.
    """

    def __init__(
        self,
        uid: str,
        arguments: Sequence[str],
        *,
        on_line: Callable[[Text], None] | None = None,
        colour: bool = False,
        width: int | None = None,
        accepts_input: bool = False,
        program: Sequence[str] = PROGRAM,
    ) -> None:
        """
        Start *program*'s ``server`` with *arguments*; its output has *width* columns.

        Set *accepts_input* for a server that is controlled through :meth:`send_line`.
        """
        self.uid = uid
        self.is_ready = False
        """Whether the server has printed that it is ready."""
        self._recent_lines: deque[str] = deque()
        """The newest lines of its output, which are enough to explain a failure."""
        self._recent_characters = 0
        self._on_line = on_line
        # --end-with-stdin makes the server exit at EOF, which a paused server would never see. But
        # if we exit, its own process group is orphaned, and the kernel sends it SIGHUP and SIGCONT.
        process_group = 0 if accepts_input else None
        self._process = subprocess.Popen(
            [*program, "server", uid, *arguments, "--end-with-stdin"],
            stdin=subprocess.PIPE,
            process_group=process_group,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env=_environment(colour=colour, width=width),
            text=True,
            encoding="utf-8",
            errors="replace",
        )
        self._reader = threading.Thread(target=self._read_output, daemon=True)
        self._reader.start()

    @property
    def pid(self) -> int:
        """The child's process id."""
        return self._process.pid

    @property
    def exit_code(self) -> int | None:
        """The child's exit code, or minus the signal that killed it; None while it runs."""
        return self._process.poll()

    @property
    def lines(self) -> list[str]:
        """The newest lines that the server printed, without their colours."""
        return [click.unstyle(line) for line in self._recent_lines.copy()]

    def lines_with(self, *substrings: str) -> list[Text]:
        """Return the recent lines that contain any of *substrings*, with their colours."""
        return [
            Text.from_ansi(line)
            for line in self._recent_lines.copy()
            if any(substring in click.unstyle(line) for substring in substrings)
        ]

    def send_line(self, line: str) -> None:
        """Write *line* to the child's standard input. Does nothing if the child has exited."""
        assert self._process.stdin is not None, "only a server that listens can be sent lines"
        with suppress(OSError, ValueError):
            self._process.stdin.write(f"{line}\n")
            self._process.stdin.flush()

    def pause(self) -> None:
        """
        Stop the child in the middle of whatever it does (SIGSTOP), and wait until it has stopped.

        If we exited before it stopped, the kernel would not wake it, and it would never exit.
        """
        os.kill(self.pid, signal.SIGSTOP)
        wait_until(self._is_paused_or_exited, seconds=STOP_SECONDS_MAX)

    def resume(self) -> None:
        """Let a stopped child continue (SIGCONT)."""
        os.kill(self.pid, signal.SIGCONT)

    def kill(self) -> None:
        """Kill the child with SIGKILL, and wait for its remaining output."""
        self._process.kill()
        self._process.wait()
        self._reader.join()

    def request_exit(self) -> None:
        """Ask the child to exit cleanly, without waiting for it."""
        if IS_WINDOWS and self._process.stdin:  # There, a signal would kill it.
            with suppress(OSError):
                self._process.stdin.close()
        else:
            self._process.terminate()
            self._process.send_signal(signal.SIGCONT)  # A stopped child would not notice.

    def terminate(self, seconds_max: float = CLEAN_EXIT_SECONDS_MAX) -> int:
        """Ask the child to exit, kill it after *seconds_max*, and return its exit code."""
        self.request_exit()
        try:
            self._process.wait(seconds_max)
        except subprocess.TimeoutExpired:
            self._process.kill()
        self._reader.join()
        return self._process.wait()

    def _is_paused_or_exited(self) -> bool:
        if not hasattr(os, "waitid"):
            return True  # macOS has os.waitid since Python 3.13.
        flags = os.WSTOPPED | os.WEXITED | os.WNOHANG | os.WNOWAIT
        try:
            return os.waitid(os.P_PID, self.pid, flags) is not None
        except ChildProcessError:
            return True

    def _read_output(self) -> None:
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        # A user's state machine may print without ever ending a line.
        for text in iter(partial(self._process.stdout.readline, LINE_CHARACTERS_MAX), ""):
            line = text.removesuffix("\n")
            self._store_line(line)
            self.is_ready = self.is_ready or click.unstyle(line) == "ready"
            if self._on_line is not None:
                self._on_line(Text.from_ansi(line))
        self._process.stdout.close()
        with suppress(OSError):
            self._process.stdin.close()

    def _store_line(self, line: str) -> None:
        # Other threads only copy the deque, which is atomic.
        self._recent_characters += len(line)
        while self._recent_characters > KEPT_CHARACTERS_MAX:
            self._recent_characters -= len(self._recent_lines.popleft())
        self._recent_lines.append(line)


class ServerStartError(CliFailureError):
    """A server exited, or hung, before it was ready."""


class ServerHarness:
    """
    Starts, awaits and kills real servers: for the demo, the benchmarks, the tools and the tests.

    Subclasses choose the servers' configuration and options. Leaving a ``with`` block stops them.
    """

    wait_seconds_max = 30.0

    def __init__(self) -> None:
        self.processes: dict[str, ServerProcess] = {}
        """The newest process of each server."""
        self.all_processes: list[ServerProcess] = []
        """Every process that was started, including the ones replaced by a restart."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def spawn(self, uid: str, arguments: Sequence[str], **process_options: Any) -> ServerProcess:
        """Start the server *uid* without waiting for it. See :class:`ServerProcess` for options."""
        process = ServerProcess(uid, arguments, **process_options)
        self.processes[uid] = process
        self.all_processes.append(process)
        return process

    def wait_until_ready(self, *uids: str) -> None:
        """Wait until these servers have reported that they are ready, or raise ServerStartError."""
        processes = [self.processes[uid] for uid in uids]
        wait_until(
            lambda: all(process.is_ready or process.exit_code is not None for process in processes),
            seconds=self.wait_seconds_max,
        )
        for process in processes:
            if process.exit_code is not None:
                process.kill()  # This waits for its last lines.
            if not process.is_ready:
                output = " ".join(process.lines[-3:]) or "it printed nothing"
                raise ServerStartError(f"Server {process.uid} did not start: {output}")

    def kill(self, *uids: str) -> None:
        """Kill these servers with SIGKILL."""
        for uid in uids:
            self.processes[uid].kill()

    def close(self) -> None:
        """Stop all servers that still run."""
        terminate_all(self.all_processes)


class LocalCluster(ServerHarness):
    """The servers of *config*, which share one configuration file."""

    def __init__(
        self, directory: Path, config: Config, settings: Mapping[str, str] | None = None
    ) -> None:
        """Keep the configuration and the states in *directory*; start nothing yet."""
        super().__init__()
        self.config = config
        self.config_path = directory / "cluster.toml"
        self.endpoints = {uid: server.client.endpoint for uid, server in config.servers.items()}
        self._path_options = [
            "--config",
            str(self.config_path),
            "--state-dir",
            str(directory / "state"),
        ]
        write_config(self.config_path, config, settings)

    def launch(self, uids: Collection[str], options: Sequence[str], **process_options: Any) -> None:
        """Start servers with *options*, and wait until they are ready. Raises ServerStartError."""
        for uid in uids:
            self.spawn(uid, [*self._path_options, *options], **process_options)
        self.wait_until_ready(*uids)


def interrupt_on_termination() -> None:
    """
    Treat SIGTERM and SIGHUP like Ctrl+C.

    However this program ends, it must leave neither servers nor files behind.
    """
    handle_termination_signals(_interrupt, (signal.SIGTERM, *HANGUP_SIGNALS))
    _reraise_lost_interrupts()


def interrupt_on_first_signal() -> None:
    """
    Treat the first termination signal like Ctrl+C, and ignore later ones.

    A second signal must not interrupt the program while it stops its child processes.
    """
    handle_termination_signals(_interrupt_once)
    _reraise_lost_interrupts()


def handle_termination_signals(
    action: Callable[[int, FrameType | None], None],
    signals: Iterable[signal.Signals] = _TERMINATION_SIGNALS,
) -> None:
    """
    Handle the termination *signals* with *action*.

    An ignored signal stays ignored, as ``nohup`` requires.
    """
    for number in signals:
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, action)


def _interrupt(*_: object) -> NoReturn:
    raise KeyboardInterrupt


def _interrupt_once(*_: object) -> NoReturn:
    for number in _TERMINATION_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    raise KeyboardInterrupt


def _reraise_lost_interrupts() -> None:
    """
    Raise KeyboardInterrupt again if Python drops it.

    A signal may arrive while an object is being deleted, and exceptions raised there are lost.
    """
    previous_hook = sys.unraisablehook

    def on_unraisable(dropped: "sys.UnraisableHookArgs") -> None:
        if issubclass(dropped.exc_type, KeyboardInterrupt):
            signal.signal(signal.SIGALRM, _interrupt)
            signal.setitimer(signal.ITIMER_REAL, POLL_SECONDS)
        else:
            previous_hook(dropped)

    if hasattr(signal, "SIGALRM"):
        sys.unraisablehook = on_unraisable


def terminate_all(processes: Iterable[ServerProcess]) -> None:
    """Stop the running *processes*: ask all of them to exit first, then wait."""
    running = [process for process in processes if process.exit_code is None]
    for process in running:
        process.request_exit()
    for process in running:
        process.terminate(STOP_SECONDS_MAX)


def wait_until(poll: Callable[[], T], *, seconds: float) -> T:
    """Return the first true result of *poll*, or its last one after *seconds*."""
    deadline = time.monotonic() + seconds
    while not (result := poll()) and time.monotonic() <= deadline:
        time.sleep(POLL_SECONDS)
    return result


def free_ports(count: int, *kinds: socket.SocketKind) -> list[int]:
    """
    Return *count* loopback ports that are free for sockets of these *kinds*.

    They are below the ports that systems use for outgoing connections, so a dead server's port is
    not taken by chance. A port also looks free until its server has started, so it is offered
    again only after all others.
    """
    candidates = islice(_shuffled_port_cycle(PORTS, os.getpid()), len(PORTS))
    free = (port for port in candidates if all(_is_free(port, kind) for kind in kinds))
    return list(islice(free, count))


@cache
def _shuffled_port_cycle(ports: range, _pid: int) -> Iterator[int]:
    """Repeat *ports* for ever, in an order that no other process has, not even a fork."""
    return cycle(random.sample(ports, len(ports)))


def _is_free(port: int, kind: socket.SocketKind) -> bool:
    with socket.socket(socket.AF_INET, kind) as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
        return True


def loopback_servers(uids: Sequence[str], *, has_metrics: bool = False) -> dict[str, ServerConfig]:
    """Return servers on loopback, with free ports."""
    keys = ["peer", "client"]
    if has_metrics:
        keys.append("metrics")
    # Servers use both UDP and TCP, so a client port must not equal a peer port.
    ports = free_ports(len(keys) * len(uids), socket.SOCK_DGRAM, socket.SOCK_STREAM)
    addresses = (Address(host="127.0.0.1", port=port) for port in ports)
    return {uid: ServerConfig(uid=uid, **{key: next(addresses) for key in keys}) for uid in uids}


def write_config(
    path: Path, config: Config, settings: Mapping[str, float | str] | None = None
) -> None:
    """Write *settings*, and the servers, key file and option ``quiet`` of *config*, as TOML."""
    lines = [f'cluster = "{config.cluster}"']
    if config.cluster_key_file is not None:
        key_file = json.dumps(str(config.cluster_key_file), ensure_ascii=False)
        lines.append(f"cluster_key_file = {key_file}")
    lines += format_server_tables(config.servers.values()).splitlines()
    if not config.options.quiet:
        lines += ["", "[options]", "quiet = false"]
    if settings:
        lines += ["", "[settings]", *(f"{name} = {value}" for name, value in settings.items())]
    path.write_text("\n".join(lines) + "\n", encoding="utf-8")


def has_colour(console: Console) -> bool:
    """Return whether server output that is shown on *console* should be coloured."""
    return console.is_terminal and not console.no_color


def _environment(*, colour: bool, width: int | None) -> dict[str, str]:
    environment = {name: value for name, value in os.environ.items() if name != "FORCE_COLOR"}
    if colour:
        environment["FORCE_COLOR"] = "1"
    if width is not None:
        environment["COLUMNS"] = str(width)
    return environment
