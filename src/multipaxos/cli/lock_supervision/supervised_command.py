"""The wrapper's side of ``multipaxos lock``: it stands in for the command towards the caller."""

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

from multipaxos.cli.framework.entry_point import CommandFailedError
from multipaxos.cli.lock_supervision import watchdog
from multipaxos.recipes import Lock
from multipaxos.recipes.locking.once_per_period import JobNotStartedError
from multipaxos.system.clock import boot_seconds, choose_clock

SIGTERM_LEASE_FRACTION, SIGKILL_LEASE_FRACTION = 1 / 4, 1 / 8
"""The command gets SIGTERM when only this share of the lease is left, and SIGKILL at this one."""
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
EXIT_NOT_EXECUTABLE, EXIT_NOT_FOUND, EXIT_SIGNAL = 126, 127, 128
"""As in a shell."""


class GroupSignalDetector:
    """
    An idle shell in this process group, which tells the signals that it gets.

    A signal does not say whether it was sent to a process or to its group. If the witness has got
    it too, then so has the command, which must not get it twice.
    """

    def __init__(self, helpers: ExitStack) -> None:
        """Start it, as one of the *helpers*."""
        traps = "".join(
            f"trap 'echo {n:d}; hit=1' {n:d}; " for n in FORWARDED_SIGNALS if n != signal.SIGCONT
        )
        script = traps + 'while hit=; read line && echo || [ "$hit" ]; do :; done'
        pipes: dict[str, Any] = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        self._shell = _start_helper(helpers, ["/bin/sh", "-c", script], bufsize=0, env={}, **pipes)

    def take_signals(self) -> set[int]:
        """Return the signals that it has got since it was last asked, and SIGCONT."""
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
    """Runs *command*, whose program is at *path*, under a :mod:`.watchdog`."""

    def __init__(self, path: str, command: tuple[str, ...], *, leaves_running: bool) -> None:
        """Start nothing yet."""
        self.exit_code: int | None = None
        """The command's exit code if it has ended by itself. It is negative for a signal."""
        self._path = path
        self._received_signals: set[int] = set()
        """All signals that this process has received."""
        self._signals_to_forward: list[int] | None = None
        """The signals that are still to be passed on to the command; None unless that runs."""
        self._start_message = {
            "path": _reencode_as_utf8(path),
            "command": list(map(_reencode_as_utf8, command)),
            "leaves_running": leaves_running,
            "mask": list(signal.pthread_sigmask(signal.SIG_BLOCK, ())),
            "caller": os.getppid(),
            "clock": choose_clock(sys.platform),
        }

    def __enter__(self) -> Self:
        """Start the helpers now, so that little can fail once the lock is taken."""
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
            self._replies.readline()  # On a busy machine, its start can take longer than a lease.
            self._helpers = helpers.pop_all()
        return self

    def __exit__(self, error: type[BaseException] | None, *_: object) -> None:
        """Die of a signal that has ended the command or the wait, or else a script would go on."""
        self._helpers.close()
        if (
            error is SystemExit
            and self.exit_code is not None
            and -self.exit_code in self._received_signals
        ):
            resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # Ours would replace the command's.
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
        """Run the command while the lock is *lock*. Raises NotBegunError and FailedError."""
        if self._watchdog.poll() is not None:
            raise JobNotStartedError("its watchdog process has died")
        signals = self._signals_to_forward = []
        self._signal_detector.take_signals()  # It is ready, and forgets what came before.
        lease_seconds, seen = lock.leases.lease_seconds, set[int]()
        self._send(
            **self._start_message,
            environment={"MULTIPAXOS_TOKEN": str(token), **_callers_locale()},
            grace_seconds=lease_seconds * (SIGTERM_LEASE_FRACTION - SIGKILL_LEASE_FRACTION),
            stop_at=(stop_at := _stop_time(lock, 0.0)),
        )
        while self._watchdog.returncode is None:
            self._watchdog.send_signal(signal.SIGCONT)  # In case somebody has paused it.
            signal_numbers = [signals.pop(0) for _ in tuple(signals)]
            # The witness may have told of a signal just before it arrived here.
            seen_before, seen = (
                seen - {signal.SIGCONT},
                self._signal_detector.take_signals() if signal_numbers else set(),
            )
            forwarded = [
                (signal_number, signal_number in seen | seen_before)
                for signal_number in signal_numbers
            ]
            self._send(stop_at=(stop_at := _stop_time(lock, stop_at)), signals=forwarded)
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
            self._descendants.names = {result.get("pid", -1): ""}  # On macOS, nobody adopts it.
            while self._descendants.send_signals(signal.SIGKILL):
                with suppress(ChildProcessError):
                    os.wait()
            raise CommandFailedError(
                "The command was killed, because its watchdog process has died."
            )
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
    """Return the boot time at which the command must stop; *last* is the previous result."""
    # The clock is read first, so a pause here can only make the time earlier.
    now, seconds_left = boot_seconds(), lock.seconds_left
    return (
        now + seconds_left - lock.leases.lease_seconds * SIGTERM_LEASE_FRACTION
        if seconds_left
        else min(now, last)
    )


def _callers_locale() -> dict[str, str | None]:
    """Return LC_CTYPE as the caller has set it: in the C locale, as in cron, Python changes it."""
    with suppress(OSError):
        entries = os.fsdecode(Path("/proc/self/environ").read_bytes()).split("\0")
        return {"LC_CTYPE": dict(entry.partition("=")[::2] for entry in entries).get("LC_CTYPE")}
    return {"LC_CTYPE": os.environ.get("LC_CTYPE")}


def _reencode_as_utf8(argument: str) -> str:
    """Return the text that the watchdog, which uses UTF-8, turns into the bytes of *argument*."""
    return os.fsencode(argument).decode(errors="surrogateescape")
