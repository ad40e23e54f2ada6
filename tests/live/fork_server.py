"""
A fork server, which starts ``python -m multipaxos`` without the cost of its imports.

A server's imports take most of a second of CPU time, several times more than the rest of a typical
test, and the tests start hundreds of processes. The fork server imports everything once. Each fork
adopts the requested arguments, environment, standard streams and directory, and runs the program as
a separate process that can be killed like any other.

There are two fork servers: "libraries" preloads only the dependencies, and "program" also
multipaxos. Other scripts select one with a ``PYTHON_PRELOADING_*`` command prefix, whose ``-X``
option Python ignores. Tests that depend on a process's parent cannot use a fork server.
"""

import atexit
import gc
import json
import os
import pkgutil
import runpy
import select
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from importlib import import_module
from inspect import signature
from pathlib import Path
from typing import Any
from weakref import finalize

from typing_extensions import override

PYTHON_PRELOADING_MULTIPAXOS = (sys.executable, "-X", "program")
"""For a script that patches multipaxos, and then runs it."""
PYTHON_PRELOADING_LIBRARIES = (sys.executable, "-X", "libraries")
"""For a script that brings its own code, such as example/ or an old release."""

PRELOADED_LIBRARIES = (
    *("argparse", "asyncio", "click", "encodings.ascii", "encodings.idna", "hiredis"),
    *("msgspec", "platformdirs", "rich.console", "rich.table", "sqlite3", "tomllib"),
    *(f"twisted.internet.{name}" for name in ("default", "endpoints", "threads")),
)
"""The reactor is not among them: each process needs its own."""
PRELOADED_PACKAGES = (
    "multipaxos.cli",
    "multipaxos.client",
    "multipaxos.objects",
    "multipaxos.stores",
    "multipaxos.runtime",
)
PRELOADED_MODULES = (
    "multipaxos.instruments.bench.generator",
    "multipaxos.instruments.diagram",
    *(f"multipaxos.instruments.cli.{name}" for name in ("cluster", "conform", "simulate_campaign")),
)
"""Further imports of the "program" fork server."""
PROCESSES_MODULE = "multipaxos.instruments.cli.server_harness"


class ForkedPopen(subprocess.Popen[Any]):
    """A Popen whose process is started by a fork server, if possible."""

    socket_directory = Path()
    """The directory of the two fork servers' Unix sockets."""
    _connection: socket.socket | None = None

    def _execute_child(self, *arguments: Any) -> None:
        start = super()._execute_child  # type: ignore[misc]
        parameters = signature(start).bind(*arguments).arguments
        server_name, python_arguments = _choose_fork_server(parameters["args"])
        # The fork servers do not support these cases, so start the process normally.
        if parameters["preexec_fn"] or parameters["pass_fds"] or not server_name:
            start(*arguments)
            return
        request = {
            "arguments": python_arguments,
            "environment": dict(os.environ if parameters["env"] is None else parameters["env"]),
            "directory": os.fspath(parameters["cwd"] or Path.cwd()),
            "process_group": parameters["process_group"],
            "new_session": parameters["start_new_session"],
            "ignores_hangup": signal.getsignal(signal.SIGHUP) is signal.SIG_IGN,
        }
        streams = [parameters["p2cread"], parameters["c2pwrite"], parameters["errwrite"]]
        self._connection = socket.socket(socket.AF_UNIX)
        finalize(self, self._connection.close)
        self._connection.connect(str(self.socket_directory / server_name))
        inherited = [
            standard_fd if requested_fd == -1 else requested_fd
            for standard_fd, requested_fd in enumerate(streams)
        ]
        socket.send_fds(self._connection, [b"\n"], inherited)
        self._connection.sendall(json.dumps(request).encode() + b"\n")
        self.pid = _decode_int(self._connection.recv(8))
        self._child_created = True
        pipe_ends = ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")
        self._close_pipe_fds(*(parameters[end] for end in pipe_ends))  # type: ignore[attr-defined]

    @override
    def poll(self) -> int | None:
        if self._connection is None:
            return super().poll()
        return self._read_exit_code(self._connection, 0)

    @override
    def wait(self, timeout: float | None = None) -> int:
        if self._connection is None:
            return super().wait(timeout)
        exit_code = self._read_exit_code(self._connection, timeout)
        if exit_code is None:
            assert timeout is not None
            raise subprocess.TimeoutExpired(self.args, timeout)
        return exit_code

    def _read_exit_code(self, connection: socket.socket, seconds: float | None) -> int | None:
        if self.returncode is None and select.select([connection], [], [], seconds)[0]:
            # Only peek, because several threads may read the exit code at once.
            self.returncode = _decode_int(connection.recv(8, socket.MSG_PEEK))
        return self.returncode


def _choose_fork_server(command: object) -> tuple[str, list[str]]:
    """Return the name of the fork server for *command* ("" if none), and Python's arguments."""
    if not isinstance(command, list | tuple):
        return "", []
    match [*map(os.fsdecode, command)]:
        case [sys.executable, "-X", "program" | "libraries" as server_name, *python_arguments]:
            return server_name, python_arguments
        case [sys.executable, "-m", name, *python_arguments] if (
            name.partition(".")[0] == "multipaxos"
        ):
            return "program", ["-m", name, *python_arguments]
    return "", []


@contextmanager
def running_fork_server(*modules: str) -> Iterator[None]:
    """Run the fork servers for this process and its descendants, preloading *modules* too."""
    previous_directory = ForkedPopen.socket_directory
    ports = import_module(PROCESSES_MODULE).PORTS
    with tempfile.TemporaryDirectory() as directory:
        ForkedPopen.socket_directory = Path(directory)
        # Close our copies of the listeners, so that clients do not hang if the fork server fails,
        # for example on a missing dependency.
        with _create_listener("libraries") as libraries, _create_listener("program") as program:
            descriptors = [libraries.fileno(), program.fileno()]
            numbers = map(str, [*descriptors, ports.start, ports.stop])
            fork_server = subprocess.Popen(
                [sys.executable, __file__, *numbers, *modules],
                stdin=subprocess.PIPE,
                pass_fds=descriptors,
            )
        try:
            yield
        finally:
            ForkedPopen.socket_directory = previous_directory
            fork_server.communicate()


def _create_listener(server_name: str) -> socket.socket:
    path = str(ForkedPopen.socket_directory / server_name)
    return socket.create_server(path, family=socket.AF_UNIX, backlog=128)


@contextmanager
def sighup_disposition(disposition: signal.Handlers) -> Iterator[None]:
    """Let processes started in this block inherit this *disposition* of SIGHUP, as nohup does."""
    previous = signal.signal(signal.SIGHUP, disposition)
    try:
        yield
    finally:
        signal.signal(signal.SIGHUP, previous)


def _decode_int(message: bytes) -> int:
    assert len(message) == 8, "the fork server has exited"
    return int.from_bytes(message, signed=True)


def _encode_int(number: int) -> bytes:
    return number.to_bytes(8, signed=True)


# -- in the fork server ----------------------------------------------------------------------------


def _preload_and_split(
    libraries_fd: int, program_fd: int, ports: range, modules: Sequence[str]
) -> int:
    """Fork into the two fork servers. In each, return the descriptor of its listener."""
    for name in PRELOADED_LIBRARIES:
        import_module(name)
    if not os.fork():
        os.close(program_fd)
        return libraries_fd
    os.close(libraries_fd)
    for name in PRELOADED_PACKAGES:
        package = import_module(name)
        for module in pkgutil.walk_packages(package.__path__, f"{name}."):
            import_module(module.name)
    for name in (*PRELOADED_MODULES, *modules):
        import_module(name)
    # Look up the release number now, because that searches all installed packages.
    import_module("multipaxos.runtime.node.operator_log").release()
    codec = import_module("multipaxos.runtime.codec.envelopes")
    codec._decoder(())  # noqa: SLF001 - building it takes a fifth of a server's start-up
    # Some programs start servers themselves.
    vars(import_module(PROCESSES_MODULE))["PORTS"] = ports
    subprocess.Popen = ForkedPopen  # type: ignore[misc]
    return program_fd


def _serve_fork_requests(listener: socket.socket) -> list[str]:
    """Fork for each request. Return only in the forked child, with its Python arguments."""
    while True:
        # Standard input closes when the fork server's parent exits.
        has_request = listener in select.select([listener, sys.stdin], [], [])[0]
        _reap_children()
        if not has_request:
            sys.exit()
        connection, _ = listener.accept()
        if os.fork():
            connection.close()
            continue
        _, streams, _, _ = socket.recv_fds(connection, 1, 3)
        with connection.makefile("rb") as lines:
            request = json.loads(lines.readline())
        child_pid = os.fork()
        if child_pid:
            # This intermediate process only reports the child's pid and exit code.
            os.closerange(0, 3)
            for stream in streams:
                os.close(stream)
            connection.sendall(_encode_int(child_pid))
            _, status = os.waitpid(child_pid, 0)
            connection.sendall(_encode_int(os.waitstatus_to_exitcode(status)))
            os._exit(0)
        listener.close()
        connection.close()
        _set_up_child(request, streams)
        return list(request["arguments"])


def _reap_children() -> None:
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def _set_up_child(request: dict[str, Any], streams: list[int]) -> None:
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    # The inherited stream objects have cached whether the fork server's streams are seekable or
    # terminals.
    sys.stdin = os.fdopen(0, closefd=False)
    sys.stdout = os.fdopen(1, "w", closefd=False)
    sys.stderr = os.fdopen(2, "w", buffering=1, errors="backslashreplace", closefd=False)
    if request["process_group"] not in (None, -1):
        os.setpgid(0, request["process_group"])
    if request["new_session"]:
        os.setsid()
    signal.signal(signal.SIGHUP, signal.SIG_IGN if request["ignores_hangup"] else signal.SIG_DFL)
    os.environ.clear()
    os.environ.update(request["environment"])
    os.chdir(request["directory"])
    sys.path[0] = request["directory"]


def _run(arguments: list[str]) -> None:
    """Do what Python does with these *arguments*."""
    if arguments[0] == "-m":
        sys.argv = arguments[1:]
        runpy.run_module(arguments[1], run_name="__main__", alter_sys=True)
    elif arguments[0] == "-c":
        sys.argv = ["-c", *arguments[2:]]
        exec(arguments[1], {"__name__": "__main__"})  # noqa: S102
    else:
        script = Path(arguments[0]).absolute()
        sys.argv = arguments
        sys.path[0] = str(script.parent)
        runpy.run_path(str(script), run_name="__main__")


def _exit_without_teardown(code: str | int | None) -> None:
    """Exit as Python does, but skip the teardown, which would touch copy-on-write memory."""
    if isinstance(code, str):
        sys.stderr.write(f"{code}\n")
    threading._shutdown()  # type: ignore[attr-defined]  # noqa: SLF001
    atexit._run_exitfuncs()  # noqa: SLF001
    for stream in filter(None, (sys.stdout, sys.stderr)):
        stream.flush()
    os._exit(code if isinstance(code, int) else int(code is not None))


if __name__ == "__main__":
    gc.disable()
    libraries, program, *ports = map(int, sys.argv[1:5])
    descriptor = _preload_and_split(libraries, program, range(*ports), sys.argv[5:])
    listening = socket.socket(fileno=descriptor)
    assert "twisted.internet.reactor" not in sys.modules, "each process needs its own"
    ForkedPopen.socket_directory = Path(listening.getsockname()).parent
    gc.freeze()  # Keep the collector from touching copy-on-write memory.
    gc.enable()
    arguments = _serve_fork_requests(listening)
    try:
        _run(arguments)
    except SystemExit as ended:
        _exit_without_teardown(ended.code)
    _exit_without_teardown(None)
