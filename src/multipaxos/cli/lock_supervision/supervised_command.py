"""
Runs the command of ``multipaxos lock`` under a watchdog process, which stops it in time.

This process holds the lock and keeps sending the watchdog the deadline. It also forwards signals to
the command, and passes the command's exit status on to the caller.
"""

import json
import os
import resource
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Self

from multipaxos.cli.framework.entry_point import CliFailureError
from multipaxos.cli.lock_supervision import watchdog
from multipaxos.recipes import Lock
from multipaxos.recipes.locking.once_per_period import JobNotStartedError
from multipaxos.system.calls import optional_call
from multipaxos.system.clock import boot_seconds, choose_clock

SIGTERM_LEASE_FRACTION = 1 / 4
"""The command gets SIGTERM when only this fraction of the lease is left."""
SIGKILL_LEASE_FRACTION = 1 / 8
"""The command gets SIGKILL when only this fraction of the lease is left."""
WATCHDOG_UPDATE_SECONDS = 0.05
HARMLESS_SIGNALS = (signal.SIGWINCH, signal.SIGCONT)
"""These signals do not end a wait for the lock."""
FORWARDED_SIGNALS = (
    *watchdog.TERMINATING_SIGNALS,
    signal.SIGUSR1,
    signal.SIGUSR2,
    signal.SIGALRM,
    *HARMLESS_SIGNALS,
)
# The exit codes that shells use.
EXIT_NOT_EXECUTABLE = 126
EXIT_NOT_FOUND = 127
EXIT_SIGNAL = 128


class GroupSignalDetector:
    """
    An idle shell in this process group, which reports the signals that it receives.

    A signal does not show whether it was sent to a process or to its group. If the shell has
    received it too, then so has the command, which must not get it twice.
    """

    def __init__(self, helpers: ExitStack) -> None:
        """Start the shell. Closing *helpers* kills it."""
        trapped = [number for number in FORWARDED_SIGNALS if number != signal.SIGCONT]
        traps = "".join(f"trap 'echo {number:d}; hit=1' {number:d}; " for number in trapped)
        script = traps + 'while hit=; read line && echo || [ "$hit" ]; do :; done'
        pipes: dict[str, Any] = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        self._shell = _start_helper(helpers, ["/bin/sh", "-c", script], bufsize=0, env={}, **pipes)

    def take_signals(self) -> set[int]:
        """Return the signals that the shell has received since the last call, and SIGCONT."""
        assert self._shell.stdin is not None, "it is a pipe"
        assert self._shell.stdout is not None, "it is a pipe"
        self._shell.send_signal(signal.SIGCONT)  # It may have been stopped with the group.
        seen: set[int] = {signal.SIGCONT}
        with suppress(OSError):
            self._shell.stdin.write(b"\n")
            while line := self._shell.stdout.readline().strip():
                seen.add(int(line))
        return seen


class SupervisedCommand:
    """
    Runs *command*, whose program is at *path*, under a :mod:`.watchdog`.

    Processes that the command leaves behind are killed, unless *leaves_running* is true.
    """

    def __init__(self, path: str, command: tuple[str, ...], *, leaves_running: bool) -> None:
        self.exit_code: int | None = None
        """The command's exit code if it has ended by itself. It is negative for a signal."""
        self._path = path
        self._received_signals: set[int] = set()
        """All signals that this process has received."""
        self._signals_to_forward: list[int] | None = None
        """The signals that are still to be forwarded; None while the command is not running."""
        self._start_message = {
            "path": _reencode_as_utf8(path),
            "command": list(map(_reencode_as_utf8, command)),
            "leaves_running": leaves_running,
            "mask": list(signal.pthread_sigmask(signal.SIG_BLOCK, ())),
            "caller": os.getppid(),
            "clock": choose_clock(sys.platform),
        }

    def __enter__(self) -> Self:
        """Start the helper processes now, so that little can fail once the lock is taken."""
        for signal_number in FORWARDED_SIGNALS:
            if signal.getsignal(signal_number) is not signal.SIG_IGN:  # As under nohup.
                signal.signal(signal_number, self._on_signal)
        self._descendants = watchdog.Descendants()
        self._socket, watchdog_socket = socket.socketpair()
        with watchdog_socket, ExitStack() as helpers:
            helpers.enter_context(self._socket)
            self._signal_detector = GroupSignalDetector(helpers)
            watchdog_socket.set_inheritable(True)
            self._watchdog = _start_helper(
                helpers,
                [sys.executable, "-ISXutf8", watchdog.__file__, str(watchdog_socket.fileno())],
                close_fds=False,
                preexec_fn=lambda: signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals()),
            )
            watchdog_socket.close()
            self._replies = helpers.enter_context(self._socket.makefile("rb"))
            # Wait for the watchdog now: on a busy machine, its start can take longer than a lease.
            self._replies.readline()
            self._helpers = helpers.pop_all()
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        """Re-raise a signal that ended the command or the wait, so a calling script stops too."""
        self._helpers.close()
        if (
            error is SystemExit
            and self.exit_code is not None
            and -self.exit_code in self._received_signals
        ):
            # A core dump of this process would overwrite the command's.
            with optional_call:
                resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
            signal.signal(-self.exit_code, signal.SIG_DFL)
            signal.raise_signal(-self.exit_code)

    def _on_signal(self, signal_number: int, _frame: object) -> None:
        self._received_signals.add(signal_number)
        if self._signals_to_forward is not None:
            self._signals_to_forward.append(signal_number)
        elif signal_number not in HARMLESS_SIGNALS:
            self.exit_code = -signal_number
            sys.exit(EXIT_SIGNAL + signal_number)

    def run(self, lock: Lock, token: int) -> None:
        """
        Run the command while *lock* is held, and pass it the fencing *token*.

        Raises JobNotStartedError if it cannot start, and CliFailureError if the watchdog dies.
        """
        if self._watchdog.poll() is not None:
            raise JobNotStartedError("its watchdog process has died")
        signals = self._signals_to_forward = []
        self._signal_detector.take_signals()  # Wait until it is ready, and discard older signals.
        lease_seconds = lock.leases.lease_seconds
        seen: set[int] = set()
        environment = {"MULTIPAXOS_TOKEN": str(token), **_callers_locale()}
        stop_at = _stop_time(lock, 0.0)
        self._send(
            **self._start_message,
            environment=environment,
            grace_seconds=lease_seconds * (SIGTERM_LEASE_FRACTION - SIGKILL_LEASE_FRACTION),
            stop_at=stop_at,
        )
        while self._watchdog.returncode is None:
            self._watchdog.send_signal(signal.SIGCONT)  # In case somebody has paused it.
            # Pop them one by one, because the signal handler may append meanwhile.
            signal_numbers = [signals.pop(0) for _ in tuple(signals)]
            # The detector may have reported a signal just before it arrived here.
            seen_before = seen - {signal.SIGCONT}
            seen = self._signal_detector.take_signals() if signal_numbers else set()
            sent_to_group = seen | seen_before
            forwarded = [(number, number in sent_to_group) for number in signal_numbers]
            stop_at = _stop_time(lock, stop_at)
            self._send(stop_at=stop_at, signals=forwarded)
            seen -= set(signal_numbers)
            with suppress(subprocess.TimeoutExpired):
                self._watchdog.wait(WATCHDOG_UPDATE_SECONDS)
        self._read_result()
        self._signals_to_forward = None

    def _read_result(self) -> None:
        result: dict[str, Any] = {}
        with suppress(OSError):
            for answer in self._replies:
                result |= json.loads(answer)
        if "code" not in result:
            # On macOS, the orphaned command is not reparented to this process. So enter it in the
            # table of descendants, which maps process ids to names.
            self._descendants.names = {result.get("pid", -1): ""}
            while self._descendants.send_signals(signal.SIGKILL):
                with suppress(ChildProcessError):
                    os.wait()
            raise CliFailureError("The command was killed, because its watchdog process has died.")
        if "errno" in result:
            error = OSError(result["errno"], os.strerror(result["errno"]))
            why = f"cannot be executed: {error.strerror}"
            if isinstance(error, FileNotFoundError) and Path(self._path).exists():
                why = "names an interpreter that is not found; check its #! line and line endings"
            raise JobNotStartedError(f"{self._path!r} {why}") from error
        if "pid" not in result:
            raise JobNotStartedError("the lock was lost before it could start")
        self.exit_code = result["code"]

    def _send(self, **message: object) -> None:
        with suppress(OSError):
            self._socket.sendall(json.dumps(message).encode() + b"\n")


def _start_helper(
    helpers: ExitStack, command: list[str], **popen_options: Any
) -> subprocess.Popen[bytes]:
    process = helpers.enter_context(subprocess.Popen(command, **popen_options))
    helpers.callback(process.kill)
    return process


def _stop_time(lock: Lock, last: float) -> float:
    """Return when the command must stop, in seconds since boot; *last* is the previous result."""
    # The clock is read first, so a pause here can only make the time earlier.
    now = boot_seconds()
    seconds_left = lock.seconds_left
    if not seconds_left:
        return min(now, last)
    return now + seconds_left - lock.leases.lease_seconds * SIGTERM_LEASE_FRACTION


def _callers_locale() -> dict[str, str | None]:
    """Return LC_CTYPE as the caller has set it: in the C locale, as in cron, Python changes it."""
    with suppress(OSError):
        entries = os.fsdecode(Path("/proc/self/environ").read_bytes()).split("\0")
        assignments = (entry.partition("=") for entry in entries)
        initial_environment = {name: value for name, _, value in assignments}
        return {"LC_CTYPE": initial_environment.get("LC_CTYPE")}
    return {"LC_CTYPE": os.environ.get("LC_CTYPE")}


def _reencode_as_utf8(argument: str) -> str:
    """Return the string that the watchdog, which uses UTF-8, encodes to the bytes of *argument*."""
    return os.fsencode(argument).decode(errors="surrogateescape")
