"""
Starts and supervises the user's program for ``multipaxos attack``.

Each process is one node, and speaks Maelstrom's protocol: JSON lines on standard input and output.
A process that hangs, exits, floods its output or prints invalid lines is reported as a Violation.
"""

import json
import math
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Self

import msgspec

from multipaxos.errors import MultipaxosError
from multipaxos.instruments.attack import reaper
from multipaxos.instruments.attack.protocol import (
    DIED,
    DISPLAY_LENGTH_MAX,
    PROTOCOL,
    STUCK,
    TIME_LIMIT,
    Body,
    Message,
    Violation,
    decode,
    describe_output,
)
from multipaxos.trace import printable
from multipaxos.units import MIB

TIMEOUT_SECONDS = 10.0
TICK_SECONDS = 0.1
FINAL_OUTPUT_SECONDS = 1.0
LINE_BYTES_MAX = 4 * MIB
OUTPUT_LINES_MAX = 20_000
"""The most lines that a process may print without being sent anything."""
OUTPUT_BYTES_MAX = 32 * MIB
"""The most bytes that a process may print without being sent anything."""
RUN_BYTES_MAX = 128 * MIB
"""The most that a process may print in one run. Each line is charged LINE_BYTES_EXTRA more."""
LINE_BYTES_EXTRA = 200
LOG_BYTES_MAX = 256 * MIB
LOG_BYTES_READ = 64 * 1024
LOG_TAIL_LINES = 12
# A starter is the skeleton code that our course gives to students. It hides the protocol from them.
FLUSH_ADVICE = "Without a starter, it must read its input line by line, and flush its output"
LOOP_ADVICE = "It must keep reading its input. With a starter, end your file by calling run(Server)"
NEWLINE_ADVICE = "End each message with a newline"
PRINT_ADVICE = (
    "With a starter, print only inside the methods of your server. Without a starter, the output "
    "is for one JSON object per line, and anything else belongs on stderr"
)
# In lockstep mode, the harness (named "attack") controls time, and awaits "done" after each input.
LOCKSTEP_ADVICE = 'Without a starter, it must send "done" to "attack", and flush its output'


class CannotStartError(MultipaxosError):
    """The command cannot be run; the message says why."""


class NodeProcess:
    """
    One running copy of the program, as the node *name*.

    Its standard error goes to a file, so that writing there never blocks it.
    """

    def __init__(self, command: Sequence[str], *, folder: Path | None, log_path: Path) -> None:
        """Start *command* in *folder*. Raises OSError."""
        self.name = ""
        self.awaited: str | None = None
        """What the harness is waiting for the process to do, such as "start"."""
        self.inputs: list[Body] = []
        """The lines sent since the last ``init``. Only lockstep (virtual-time) runs record them."""
        self._last_message: Message | None = None
        self._waited_seconds = 0.0
        self._line_seconds = 0.0
        self._is_mid_line = False
        self._lines = 0
        self._bytes = 0
        self._run_bytes = 0
        self._is_killed = False
        self._kill_reason: tuple[str, str] | None = None
        self._log_path = log_path
        self._log_offset = 0
        with log_path.open("ab") as log:
            self._child = subprocess.Popen(  # noqa: S603 - the user's own command
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                cwd=folder,
                # Otherwise Python would iterate over a set of strings in another order each time,
                # and would write in the code page of Windows.
                env={**os.environ, "PYTHONHASHSEED": "0", "PYTHONIOENCODING": "utf-8"},
                start_new_session=True,
            )
        assert self._child.stdin is not None
        assert self._child.stdout is not None
        self._input = self._child.stdin
        self.output = self._child.stdout
        self.pid = self._child.pid

    @property
    def log_bytes(self) -> int:
        """How much it has written to standard error."""
        return self._log_path.stat().st_size

    def write(self, message: object, *, awaited: str, is_new: bool = True) -> None:
        """Send *message*. With *is_new*, restart the timeout, and set :attr:`awaited`."""
        if is_new:
            # Reset the time first: the watchdog thread checks it as soon as awaited is set.
            self._waited_seconds = 0.0
            self.awaited = awaited
            self._last_message = None
            self._lines = 0
            self._bytes = 0
        # If the process has died, the next read reports why.
        with suppress(OSError):
            self._input.write(msgspec.json.encode(message) + b"\n")
            self._input.flush()

    def read(self) -> Message:
        """Wait for its next message. Raises Violation."""
        while line := self._read_line():
            self._lines += 1
            self._bytes += len(line)
            if len(line) == LINE_BYTES_MAX:
                raise self.violation(
                    PROTOCOL, f"printed a line of over {LINE_BYTES_MAX // MIB} MiB"
                )
            if self._lines > OUTPUT_LINES_MAX or self._bytes > OUTPUT_BYTES_MAX:
                flood = f"floods its output: {self._lines:,} lines in answer to one message"
                raise self.violation(STUCK, f"{flood}. It may be in an endless loop")
            self._run_bytes += len(line) + LINE_BYTES_EXTRA
            if self._run_bytes > RUN_BYTES_MAX:
                raise self.violation(STUCK, "floods its output: it prints too much in one run")
            if not line.isspace():
                self._last_message = self._parse(line)
                return self._last_message
        raise self._exit_violation()

    def read_last(self) -> Message:
        """End its input, and return a message that it still prints. Raises Violation if none."""
        with suppress(OSError):
            self._input.close()
        kill_timer = threading.Timer(FINAL_OUTPUT_SECONDS, reaper.kill_tree, [self.pid])
        kill_timer.start()
        try:
            return self.read()
        finally:
            kill_timer.cancel()

    def read_new_log_lines(self) -> list[str]:
        """Return the lines of standard error since the last call, up to the last LOG_BYTES_READ."""
        start = self._log_offset
        self._log_offset = self.log_bytes
        return self._log_between(start, self._log_offset)

    def reuse(self) -> None:
        """Forget what it has printed and logged so far."""
        self._log_offset = self.log_bytes
        self._run_bytes = 0

    def violation(self, rule: str, description: str) -> Violation:
        """Return a violation of *rule*, with the log's tail. *description* is what the node did."""
        log = self._log_between(0, self.log_bytes)[-LOG_TAIL_LINES:]
        return Violation(rule, f"{self.name} {description}.", log=log)

    def enforce_limits(self, timeout_seconds: float, *, is_past_deadline: bool) -> None:
        """Kill the process if it is too slow or logs too much. The watchdog calls this per tick."""
        # Counting ticks excludes any time during which the whole machine was suspended.
        self._waited_seconds += TICK_SECONDS
        self._line_seconds += TICK_SECONDS
        awaited = self.awaited
        if self._kill_reason or self._is_killed:
            return
        if self.log_bytes > LOG_BYTES_MAX:
            self._kill_reason = STUCK, f"prints too much: over {LOG_BYTES_MAX // MIB} MiB"
        elif awaited is not None and is_past_deadline:
            self._kill_reason = TIME_LIMIT, "had not finished its runs when the time was up"
        elif awaited is not None and self._waited_seconds > timeout_seconds:
            description = f"did not {awaited} within {timeout_seconds:g} s."
            if self._last_message:
                description += f" It last {describe_output(self._last_message)}."
            advice = LOCKSTEP_ADVICE if self.inputs else FLUSH_ADVICE
            self._kill_reason = STUCK, f"{description} Is it in an endless loop? {advice}"
        elif self._is_mid_line and self._line_seconds > max(timeout_seconds, TIMEOUT_SECONDS):
            self._kill_reason = STUCK, f"stopped in the middle of a line. {FLUSH_ADVICE}"
        if self._kill_reason:
            reaper.kill_tree(self.pid)

    def freeze(self, *, frozen: bool) -> None:
        """Stop or continue the process. Windows cannot, so there it only gets no input."""
        if sys.platform != "win32":
            signal_number = signal.SIGSTOP if frozen else signal.SIGCONT
            with suppress(OSError):
                os.killpg(self.pid, signal_number)

    def kill(self) -> None:
        """Kill the process and its descendants."""
        if not self._is_killed:  # Its id may belong to another process by now.
            self._is_killed = True
            reaper.kill_tree(self.pid)
            self._child.wait()

    def release(self) -> None:
        """Close the pipes and remove the log, once it has ended and no thread reads them."""
        for cleanup in (self._input.close, self.output.close, self._log_path.unlink):
            with suppress(OSError):
                cleanup()

    def _read_line(self) -> bytes:
        line = self.output.read(1)
        if line != b"\n":
            self._line_seconds = 0.0
            self._is_mid_line = True
            line += self.output.readline(LINE_BYTES_MAX - 1)
            self._is_mid_line = False
        if self._kill_reason and not line.endswith(b"\n"):  # It was killed, which ended the line.
            rule, _ = self._kill_reason
            if rule == STUCK and _begins_with_object(line):
                description = (
                    f"printed {_printable_line(line)} and never ended the line. {NEWLINE_ADVICE}"
                )
                raise self.violation(PROTOCOL, description)
            raise self._exit_violation()
        return line

    def _parse(self, line: bytes) -> Message:
        try:
            return decode(line)
        except msgspec.ValidationError as error:
            why = f"A message needs src, dest and body: {error}"
        except (ValueError, RecursionError) as error:
            why = PRINT_ADVICE
            if "trailing characters" in str(error) and _begins_with_object(line):
                why = f"{NEWLINE_ADVICE}, and let only one thread print at a time"
            elif _begins_with_object(line):  # Python's json module allows more than JSON does.
                why = "JSON has no Infinity or NaN, and its text must be valid Unicode"
        description = f"printed something that is not a message: {_printable_line(line)}"
        raise self.violation(PROTOCOL, f"{description}\n{why}")

    def _exit_violation(self) -> Violation:
        try:
            code = self._child.wait(timeout=1)
        except subprocess.TimeoutExpired:
            exit_description = "closed its standard output"
        else:
            if code >= 0:
                exit_description = f"exited with code {code}"
            else:
                exit_description = f"was killed by signal {-code}"
        if self._kill_reason:
            return self.violation(*self._kill_reason)
        if self.awaited:
            exit_description = f"{exit_description} before it could {self.awaited}"
        exited_silently = self._child.returncode == 0 and not self._run_bytes
        if exited_silently:
            exit_description = f"{exit_description}. {LOOP_ADVICE}"
        return self.violation(DIED, exit_description)

    def _log_between(self, start: int, end: int) -> list[str]:
        if start == end:
            return []
        with self._log_path.open("rb") as log:
            start = log.seek(max(start, end - LOG_BYTES_READ))
            lines = log.read(end - start).decode(errors="replace").expandtabs(4).splitlines()
        return [printable(line, length_max=DISPLAY_LENGTH_MAX) for line in lines if line.strip()]


def _begins_with_object(line: bytes) -> bool:
    try:
        value, _ = json.JSONDecoder().raw_decode(line.decode().lstrip())
    except (ValueError, RecursionError):
        return False
    return isinstance(value, dict)


def _printable_line(line: bytes) -> str:
    return printable(line.decode(errors="replace").strip(), length_max=DISPLAY_LENGTH_MAX)


@dataclass(eq=False)
class Program:
    """
    The *command* under test, as a context manager. None of its processes outlives the context.

    It runs in *folder*. Each reply may take *timeout_seconds*, and all runs together *seconds_max*.
    """

    command: Sequence[str]
    folder: Path | None = None
    timeout_seconds: float = TIMEOUT_SECONDS
    seconds_max: float = math.inf

    def __post_init__(self) -> None:
        self.idle: list[NodeProcess] = []
        """The running processes that wait to be reused."""
        self.starts = 0
        """How many processes were started."""
        self._deadline = time.monotonic() + self.seconds_max
        self._running: list[NodeProcess] = []
        self._closing = threading.Event()
        self._watchdog = threading.Thread(target=self._watch, daemon=True)

    def __enter__(self) -> Self:
        self._logs = Path(tempfile.mkdtemp(prefix="multipaxos-attack-"))
        self._reaper = subprocess.Popen(  # noqa: S603 - our own script
            [sys.executable, "-I", "-S", reaper.__file__, self._logs],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            bufsize=0,
            start_new_session=True,
        )
        self._watchdog.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._closing.set()
        self._watchdog.join()
        for process in self._running.copy():
            self.end(process)
        self._reaper.communicate()

    def start(self) -> NodeProcess:
        """Start another process. Raises CannotStartError."""
        name, *arguments = self.command
        self.starts += 1
        log_path = self._logs / f"{self.starts}.log"
        # Windows finds scripts such as npx.cmd only this way.
        executable = shutil.which(name) if sys.platform == "win32" else None
        try:
            process = NodeProcess(
                [executable or name, *arguments], folder=self.folder, log_path=log_path
            )
        except OSError as error:
            is_file = ((self.folder or Path()) / name).is_file()
            advice = " Name its interpreter too, as in: python server.py" if is_file else ""
            raise CannotStartError(
                f"{printable(name)} cannot be started: {error.strerror}.{advice}"
            ) from error
        self._notify_reaper(process.pid)
        self._running.append(process)
        return process

    def end(self, process: NodeProcess) -> None:
        """Kill *process*, and release what it held."""
        self._running.remove(process)
        process.kill()
        self._notify_reaper(-process.pid)
        process.release()

    def end_idle(self) -> None:
        """End the idle processes, so that the next run begins with new ones."""
        while self.idle:
            self.end(self.idle.pop())

    def _notify_reaper(self, number: int) -> None:
        """Send a pid to the process that kills leftover nodes. A negated pid unregisters a node."""
        assert self._reaper.stdin is not None
        self._reaper.stdin.write(b"%d\n" % number)

    def _watch(self) -> None:
        while not self._closing.wait(TICK_SECONDS):
            is_past_deadline = time.monotonic() > self._deadline
            for process in self._running.copy():
                with suppress(FileNotFoundError):  # It has just been ended.
                    process.enforce_limits(self.timeout_seconds, is_past_deadline=is_past_deadline)
