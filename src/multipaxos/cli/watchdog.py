"""
The process between ``multipaxos lock`` and its command, which ends the command in time.

The wrapper that renews the lease may be killed or paused, so it is not the one to enforce it. It
keeps telling this process until when the command may run. When that time comes, or the wrapper is
gone, or the command exits, all that the command has started gets SIGTERM, and soon after SIGKILL.

This file runs as a script, and imports only the standard library so that it starts quickly. It
reads orders from a socket, one JSON object a line: first the *command*, and then again and again a
time to *stop_at* and a *signal*, or 0. It answers with the command's *pid*, then its exit *code*.
"""

import ctypes
import errno
import fcntl
import json
import os
import select
import signal
import socket
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

POLL_SECONDS = 0.02
FLUSHING_SECONDS = 0.5
"""What the command leaves behind gets this long to end by itself, as a tee of its output does."""
TO_ALL = (signal.SIGINT, signal.SIGQUIT, signal.SIGTERM)
"""The signals that are passed on to the command's whole process group, as a terminal does."""
PASSED_ON = (*TO_ALL, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
EXIT_NOT_EXECUTABLE, EXIT_NOT_FOUND, EXIT_SIGNAL = 126, 127, 128
"""As in a shell."""
PR_SET_CHILD_SUBREAPER = 36


def handle_signals(handler: Callable[[int, Any], object]) -> None:
    """Give the signals to pass on to *handler*, except those that are ignored, as under nohup."""
    for number in PASSED_ON:
        if signal.getsignal(number) is not signal.SIG_IGN:
            signal.signal(number, handler)


def adopt_orphans() -> None:
    """On Linux, keep even a daemon that the command starts among this process's descendants."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # If it is ignored, no exit is reported.
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1))


def _spawn(command: list[str]) -> int:
    """Start *command* in a process group of its own; return its id."""
    restored = (signal.SIGPIPE, signal.SIGXFSZ)  # Python ignores them.
    try:
        return os.posix_spawnp(command[0], command, os.environ, setpgroup=0, setsigdef=restored)
    except OSError as error:
        if error.errno != errno.ENOEXEC:
            raise
    return _spawn(["/bin/sh", "-c", '"$@"', "sh", *command])  # A script without "#!".


def _tie_to_this_process(group: int) -> None:
    """On Linux, let the kernel kill *group* if this process is killed together with the wrapper."""
    if sys.platform == "linux":
        # Whichever end of the pipe is closed first, the other one signals that to its owner.
        for end in os.pipe():
            fcntl.fcntl(end, fcntl.F_SETOWN, -group)
            fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGKILL)
            fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)


def signal_all(group: int | None, number: int) -> bool:
    """Signal the process *group* and all descendants, once each; return whether any is left."""
    is_left = group is not None and _signal_group(group, number)
    children: dict[int, list[tuple[int, int]]] = {}
    for folder in Path("/proc").glob("[0-9]*"):
        with suppress(OSError, ValueError):  # It has just ended.
            status = (folder / "stat").read_bytes()
            _, parent, its_group, *_ = status.rpartition(b")")[2].split()
            children.setdefault(int(parent), []).append((int(folder.name), int(its_group)))
    family = children.pop(os.getpid(), [])
    for pid, _ in family:
        family += children.pop(pid, [])
    for other in {its_group for _, its_group in family} - {group, os.getpgrp()}:
        is_left |= _signal_group(other, number)
    return is_left


def _signal_group(group: int, number: int) -> bool:
    try:
        os.killpg(group, number)
    except OSError as error:
        return isinstance(error, PermissionError)  # Another user's processes must be waited for.
    return True


class Watchdog:
    """
    Runs one command for the wrapper at the other end of *line*.

    State: when to *stop* the command; its *pid*; its exit *code*, once it has one; and whether it
    waits for the terminal.
    """

    def __init__(self, line: socket.socket) -> None:
        """Read the first order."""
        self.line = line
        self.orders = line.makefile("rb", buffering=0)
        self.first = json.loads(self.orders.readline() or sys.exit())
        self.stop_at = 0.0
        self.pid = 0
        self.code: int | None = None
        self.wants_terminal = False

    def run(self) -> None:
        """Start the command, follow orders until it ends or must end, and leave nothing of it."""
        self._take_orders(None)
        if self._may_run():
            self._start()
        while self._may_run():
            self._take_orders(POLL_SECONDS)
            self._reap()
        own_code = self.code
        if self.pid:
            self._end_all()
            self._pass_terminal(self.pid, self.first["group"])
        self._answer(code=own_code)

    def _may_run(self) -> bool:
        return self.code is None and self._now() < self.stop_at

    def _start(self) -> None:
        try:
            self.pid = _spawn(self.first["command"])
        except OSError as error:
            is_missing = isinstance(error, FileNotFoundError)
            self.code = EXIT_NOT_FOUND if is_missing else EXIT_NOT_EXECUTABLE
            self._answer(error=error.strerror)
        else:
            _tie_to_this_process(self.pid)
            self._answer(pid=self.pid)
            signal.signal(signal.SIGTTOU, signal.SIG_IGN)  # To pass the terminal on.

    def _take_orders(self, wait_seconds: float | None) -> None:
        while select.select([self.line], [], [], wait_seconds)[0]:
            try:
                order = json.loads(self.orders.readline())
            except (OSError, ValueError):
                self.stop_at = min(self.stop_at, self._now())  # The wrapper is gone.
                return
            self.stop_at, number, wait_seconds = order["stop_at"], order["signal"], 0
            if number and not self.pid:
                self.code = EXIT_SIGNAL + number
            elif number:
                with suppress(OSError):
                    (os.killpg if number in TO_ALL else os.kill)(self.pid, number)

    def _reap(self) -> None:
        with suppress(ChildProcessError):
            while (found := os.waitpid(-1, os.WNOHANG | os.WUNTRACED))[0]:
                if found[0] == self.pid:
                    self._note(found[1])
        if self.wants_terminal and self._pass_terminal(self.first["group"], self.pid):
            self.wants_terminal = False
            signal_all(self.pid, signal.SIGCONT)

    def _note(self, status: int) -> None:
        if not os.WIFSTOPPED(status):
            code = os.waitstatus_to_exitcode(status)
            self.code = code if code >= 0 else EXIT_SIGNAL - code
        elif os.WSTOPSIG(status) != signal.SIGSTOP:
            # It reads from the terminal. Or it got Ctrl+Z, but the shell would never learn of that.
            self.wants_terminal = True

    def _pass_terminal(self, giver: int, taker: int) -> bool:
        """Put the group *taker* into the foreground, if *giver* is; return whether it is there."""
        with suppress(OSError), Path("/dev/tty").open("rb", buffering=0) as terminal:
            if os.tcgetpgrp(terminal.fileno()) == giver:
                os.tcsetpgrp(terminal.fileno(), taker)
            return os.tcgetpgrp(terminal.fileno()) == taker
        return False

    def _end_all(self) -> None:
        term_at = min(self._now() + FLUSHING_SECONDS, self.stop_at)
        kill_at = term_at + self.first["grace_seconds"]
        asking = iter([signal.SIGTERM])
        while True:
            now = self._now()
            number = 0 if now < term_at else next(asking, signal.SIGCONT)
            if not signal_all(self.pid, number if now < kill_at else signal.SIGKILL):
                return
            time.sleep(POLL_SECONDS)
            self._reap()

    def _now(self) -> float:
        return time.clock_gettime(self.first["clock"])

    def _answer(self, **fields: object) -> None:
        with suppress(OSError):
            self.line.sendall(json.dumps(fields).encode() + b"\n")


if __name__ == "__main__":
    handle_signals(lambda *_: None)
    adopt_orphans()
    with socket.socket(fileno=int(sys.argv[1])) as wrapper:
        wrapper.set_inheritable(False)
        Watchdog(wrapper).run()
