"""
The process between ``multipaxos lock`` and its command, which ends the command in time.

The wrapper (the ``multipaxos lock`` process) renews the lease, but cannot enforce it, because it
may be killed or paused. So it keeps sending this process a deadline for the command. When the
deadline passes, the wrapper dies, or the command exits, all of the command's processes get SIGTERM,
and soon after SIGKILL.

The command stays in the wrapper's process group, as under flock, so the terminal and the shell
treat it as they would without us. This process blocks all signals and moves to a session of its
own. From another group of the same session, it would keep that group from ever being orphaned.

This file runs as a script, and imports only the standard library so that it starts quickly. It
reads one JSON object per line from a socket: first the *command*, and then updates with a time to
*stop_at* and *signals* to forward. It replies with the command's *pid*, then its exit *code*.

The work cannot be stopped in these cases:

- A process belongs to another user, is hidden in ``/proc``, or is a daemon such as Docker.
- The wrapper and the watchdog are killed together. Linux then kills the command and those of its
  processes that are older than two seconds. macOS kills none of them.
- On macOS, a process's parent exits within the first two seconds of that process.
- The whole machine is frozen.
"""

import errno
import fcntl
import json
import os
import select
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from importlib import import_module
from pathlib import Path

POLL_SECONDS = 0.02
EXIT_GRACE_SECONDS = 0.5
"""How long leftover processes, such as a ``tee`` of the output, get to exit by themselves."""
SCAN_TIME_FRACTION = 0.01
"""The fraction of the time that is spent scanning for new descendants."""
SCAN_INTERVAL_SECONDS_MAX = 2.0
DESCENDANT_SIGNALS = (signal.SIGINT, signal.SIGQUIT, signal.SIGTERM)
"""The command's descendants get these too: a shell acts on them only once its child has ended."""
TERMINATING_SIGNALS = (signal.SIGHUP, *DESCENDANT_SIGNALS)
"""A stopped command is continued after these signals, so that it can act on them."""
NAMES_MAX = 10
"""The most processes that a message lists by name."""
FIRST_LINE_BYTES = 256
PR_SET_CHILD_SUBREAPER = 36

optional_call = suppress(OSError, ImportError, AttributeError, ValueError, LookupError)
"""As in ``multipaxos.system.calls``, which this program cannot import."""


def _processes() -> Iterator[tuple[int, int, str]]:
    """Yield the id, the parent and the name of each process."""
    if sys.platform == "linux":
        for folder in Path("/proc").glob("[0-9]*"):
            with optional_call:  # It may have just ended.
                head, _, tail = os.fsdecode((folder / "stat").read_bytes()).rpartition(")")
                name = head.partition("(")[2]
                parent = tail.split()[1]
                yield int(folder.name), int(parent), name
    else:
        command = ["/bin/ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "ucomm="]
        with subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True) as ps:
            output, _ = ps.communicate()
            for row in output.splitlines():
                pid, parent, *name_parts = os.fsdecode(row).split()
                if int(pid) != ps.pid:
                    yield int(pid), int(parent), " ".join(name_parts)


class Descendants:
    """The descendants that this process gets from now on; on Linux, even those that daemonize."""

    def __init__(self) -> None:
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # If it is ignored, no exit is reported.
        if sys.platform == "linux":
            with optional_call:
                ctypes = import_module("ctypes")
                ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, ctypes.c_ulong(1))
        self.names: dict[int, str] = {}
        """The names of the processes that were last seen, by process id."""
        self.command_process: dict[int, str] = {}
        """The id and name of the command, which is included even if the system does not list it."""
        self._kill_pipes: dict[int, tuple[int, int]] = {}
        """For each process, a pipe through which the kernel kills it if this process dies."""
        self._preexisting_children = {
            pid for pid, parent, _ in _processes() if parent == os.getpid()
        }

    def scan(self) -> dict[int, str]:
        """Bring *names* up to date, and return it."""
        children: dict[int, list[tuple[int, str]]] = {}
        for pid, parent, name in _processes():
            if pid not in self._preexisting_children:
                # Only Linux reparents orphans to this process. Elsewhere, remember them.
                is_adopted = sys.platform != "linux" and pid in self.names
                effective_parent = os.getpid() if is_adopted else parent
                children.setdefault(effective_parent, []).append((pid, name))
        descendants = children.pop(os.getpid(), [])
        for pid, _ in descendants:
            descendants += children.pop(pid, [])
        self.names = self.command_process | dict(descendants)
        return self.names

    def in_process_group(self, group: int) -> Iterator[int]:
        """Yield the known descendants in this process *group*, parents before their children."""
        for pid in self.names:
            with suppress(OSError):
                if os.getpgid(pid) == group:
                    yield pid

    def send_signals(self, *signal_numbers: int) -> dict[int, str]:
        """Send these signals to all descendants; return the names of those that were signalled."""
        signalled = {}
        for pid, name in self.scan().items():
            with suppress(OSError):
                for signal_number in signal_numbers:
                    os.kill(pid, signal_number)
                signalled[pid] = name
        return signalled

    def kill_when_watchdog_dies(self, pids: list[int]) -> None:
        """On Linux, let the kernel kill these processes, and no others, if this one is killed."""
        if sys.platform == "linux":
            # Each pipe takes two file descriptors. Use at most half of those that are allowed.
            wanted = set(pids[: os.sysconf("SC_OPEN_MAX") // 4])
            for pid in self._kill_pipes.keys() - wanted:
                for end in self._kill_pipes[pid]:
                    fcntl.fcntl(end, fcntl.F_SETFL, 0)
                for end in self._kill_pipes.pop(pid):
                    os.close(end)
            for pid in wanted - self._kill_pipes.keys():
                # Whichever end of the pipe is closed first, the other signals that to its owner.
                for end in self._kill_pipes.setdefault(pid, os.pipe()):
                    with optional_call:
                        fcntl.fcntl(end, fcntl.F_SETSIG, signal.SIGKILL)
                        fcntl.fcntl(end, fcntl.F_SETFL, os.O_ASYNC)
                        # The owner comes last, or gVisor would signal it at once.
                        fcntl.fcntl(end, fcntl.F_SETOWN, pid)


def _send_signal(pid: int, signal_number: int) -> None:
    with suppress(OSError):  # It has just ended, or is another user's.
        os.kill(pid, signal_number)


def _is_job_of_a_shell(wrapper: int, caller: int) -> bool:
    """Return whether *caller*, the parent of the *wrapper*, does job control at a terminal."""
    with suppress(OSError):
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
        return os.getpgid(caller) != os.getpgid(wrapper)
    return False


def _is_script_without_shebang(path: str) -> bool:
    """Return whether the file at *path* is not a binary, and names no interpreter."""
    with Path(path).open("rb") as file:
        line = file.readline(FIRST_LINE_BYTES)
    return b"\0" not in line and not (line.startswith(b"#!") and line[2:].strip())


def _report_processes(template: str, names: dict[int, str]) -> None:
    """Write *template* about these processes to standard error, if there are any."""
    listed = [f"{name!a} ({pid})" for pid, name in names.items()]
    if len(listed) > NAMES_MAX:
        listed[NAMES_MAX:] = [f"and {len(listed) - NAMES_MAX} more"]
    if listed and sys.stderr is not None:
        with suppress(OSError):
            os.write(2, f"multipaxos lock {template.format(', '.join(listed))}\n".encode())


class Watchdog:
    """Runs one command for the wrapper at the other end of *connection*."""

    def __init__(self, connection: socket.socket) -> None:
        """Report readiness, and wait for the start message, sent once the wrapper has the lock."""
        self.connection = connection
        self.wrapper_pid = os.getppid()
        self.process_group = os.getpgrp()
        self.descendants = Descendants()
        self.messages = connection.makefile("rb", buffering=0)
        self._reply()
        try:
            self.start_message = json.loads(self.messages.readline())
        except (OSError, ValueError):
            sys.exit()  # The wrapper is gone.
        self.stop_at: float = self.start_message["stop_at"]
        """When the command must be stopped."""
        self.has_job_control = _is_job_of_a_shell(self.wrapper_pid, self.start_message["caller"])
        self.exit_code: int | None = None
        """The command's exit code, once it has ended."""
        self.is_stopped = False
        """Whether the command is suspended, as by Ctrl+Z."""
        self._next_scan_at = 0.0

    def run(self) -> None:
        """Run the command until it exits or its deadline passes, then end leftover processes."""
        try:
            if self._now() >= self.stop_at:
                self._reply(code=None)
                return
            self.pid = self._spawn()
        except OSError as error:
            self._reply(code=None, errno=error.errno)
            return
        self.descendants.command_process = {self.pid: self.start_message["path"]}
        self._reply(pid=self.pid)
        while self.exit_code is None and self._now() < self.stop_at:
            if self._now() >= self._next_scan_at:
                self._scan_descendants()
            self._process_messages()
            self._reap()
        code = self.exit_code
        if code is None:
            self._terminate_descendants("has ended {}, because it could not keep the lock.")
        elif not self.start_message["leaves_running"]:
            self._terminate_descendants(
                "has ended {}, which the command left behind. See --leave-running."
            )
        self.descendants.kill_when_watchdog_dies([])
        self._reply(code=code)

    def _spawn(self) -> int:
        """Fork the command, and let it run once a SIGKILL to its group cannot hit this process."""
        parent_socket, child_socket = socket.socketpair()
        pid = os.fork()
        if pid == 0:
            try:
                parent_socket.close()
                if child_socket.recv(1):
                    self._execute(self.start_message["path"], self.start_message["command"])
            except OSError as error:
                child_socket.sendall(str(error.errno).encode())
            finally:
                os._exit(1)
        child_socket.close()
        with optional_call:
            os.setsid()
        # Forward the signals that the group received before the command existed.
        for signal_number in signal.sigpending() & set(TERMINATING_SIGNALS):
            os.kill(pid, signal_number)
        with parent_socket:
            parent_socket.sendall(b"!")
            if failure := parent_socket.recv(16):
                raise OSError(int(failure), "the command cannot be executed")
        return pid

    def _execute(self, path: str, command: list[str]) -> None:
        """Exec the command, with the caller's environment and signal settings."""
        for name, value in self.start_message["environment"].items():
            if value is None:
                os.unsetenv(name)
            else:
                os.putenv(name, value)
        if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
            signal.signal(signal.SIGINT, signal.SIG_DFL)  # Ctrl+C may come between fork and exec.
        for signal_number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them.
            signal.signal(signal_number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, self.start_message["mask"])
        try:
            os.execv(path, command)  # noqa: S606 - the caller's command
        except OSError as error:
            if error.errno != errno.ENOEXEC or not _is_script_without_shebang(path):
                raise
        os.execv("/bin/sh", ["/bin/sh", path, *command[1:]])  # noqa: S606 - a script without "#!"

    def _scan_descendants(self) -> None:
        began_at = self._now()
        self.descendants.kill_when_watchdog_dies(list(self.descendants.scan()))
        scan_seconds = self._now() - began_at
        interval_seconds = min(scan_seconds / SCAN_TIME_FRACTION, SCAN_INTERVAL_SECONDS_MAX)
        self._next_scan_at = began_at + interval_seconds

    def _process_messages(self) -> set[int]:
        """Handle the wrapper's pending messages; return the signals in them."""
        wait_seconds = POLL_SECONDS
        signal_numbers = set()
        while select.select([self.connection], [], [], wait_seconds)[0]:
            try:
                message = json.loads(self.messages.readline())
            except (OSError, ValueError):
                self.stop_at = min(self.stop_at, self._now())  # The wrapper is gone.
                break
            self.stop_at = message["stop_at"]
            wait_seconds = 0
            for signal_number, is_for_group in message["signals"]:
                signal_numbers.add(signal_number)
                if signal_number in TERMINATING_SIGNALS:
                    # The signal may end the command, and orphan its children.
                    self._scan_descendants()
                with suppress(OSError):
                    self._forward_signal(signal_number, is_for_group=is_for_group)
        return signal_numbers

    def _forward_signal(self, signal_number: int, *, is_for_group: bool) -> None:
        pid = self.pid
        self._reap()
        if self.exit_code is not None:
            return
        group = os.getpgid(pid)
        if not is_for_group:
            if signal_number in DESCENDANT_SIGNALS:
                # Avoid killpg, because the caller may be in this group too. Parents come first, or
                # a script would continue with its next command.
                for descendant in self.descendants.in_process_group(group):
                    _send_signal(descendant, signal_number)
            else:
                _send_signal(pid, signal_number)
        elif group != self.process_group:  # The command has left the group, as `timeout` does.
            os.killpg(group, signal_number)
        if self.is_stopped and signal_number in TERMINATING_SIGNALS:
            for descendant in self.descendants.in_process_group(group):
                _send_signal(descendant, signal.SIGCONT)

    def _reap(self) -> bool:
        """Collect the children's state changes; return whether any child is left."""
        with suppress(ChildProcessError):
            while True:
                pid, status = os.waitpid(-1, os.WNOHANG | os.WUNTRACED | os.WCONTINUED)
                if pid == 0:
                    return True
                if pid == self.pid:
                    self._handle_wait_status(status)
        return False

    def _handle_wait_status(self, status: int) -> None:
        was_stopped = self.is_stopped
        self.is_stopped = os.WIFSTOPPED(status)
        if not (self.is_stopped or os.WIFCONTINUED(status)):
            self.exit_code = os.waitstatus_to_exitcode(status)
            self.descendants.command_process = {}
        # The shell sees only the wrapper, so the wrapper must stop and continue with the command.
        if self.has_job_control and os.getppid() == self.wrapper_pid:
            if self.is_stopped:
                os.kill(self.wrapper_pid, os.WSTOPSIG(status))
            elif was_stopped:
                os.kill(self.wrapper_pid, signal.SIGCONT)

    def _terminate_descendants(self, template: str) -> None:
        term_at = min(self._now() + EXIT_GRACE_SECONDS, self.stop_at)
        if not self._any_alive_at(term_at):
            return
        ended = self.descendants.send_signals(signal.SIGTERM, signal.SIGCONT)
        self._any_alive_at(term_at + self.start_message["grace_seconds"])
        killed: dict[int, str] = {}
        signalled = self.descendants.send_signals(signal.SIGKILL)
        while signalled.keys() - killed.keys():
            killed |= signalled
            # One of them may have forked meanwhile.
            signalled = self.descendants.send_signals(signal.SIGKILL)
        # Report only after the kill, because a write may block.
        _report_processes(template, ended | killed)
        unkillable = {
            pid: name for pid, name in self.descendants.names.items() if pid not in killed
        }
        _report_processes("waits for {}, which it is not permitted to kill.", unkillable)
        while self._any_alive_at(self._now() + EXIT_GRACE_SECONDS):
            if self._process_messages().intersection(TERMINATING_SIGNALS) and unkillable:
                return
            self.descendants.send_signals(signal.SIGKILL)

    def _any_alive_at(self, deadline: float) -> bool:
        """Wait for the descendants to exit; return whether any is left at *deadline*."""
        while self._reap() or self.descendants.scan():
            if self._now() >= deadline:
                return True
            time.sleep(POLL_SECONDS)
        return False

    def _now(self) -> float:
        return time.clock_gettime(self.start_message["clock"])

    def _reply(self, **fields: object) -> None:
        with suppress(OSError):
            self.connection.sendall(json.dumps(fields).encode() + b"\n")


if __name__ == "__main__":
    with socket.socket(fileno=int(sys.argv[1])) as wrapper:
        wrapper.set_inheritable(False)
        Watchdog(wrapper).run()
