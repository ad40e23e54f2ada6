"""
``python -m multipaxos`` without the wait: a fork of a process that has imported everything.

To import what a server needs keeps a core busy for most of a second, several times as long as all
else that a test asks of it, and the tests start hundreds of servers and commands. The *source* is a
Python that imported the whole program once. Each fork of it takes the arguments, the environment,
the standard streams and the directory that it was to start with, and runs the program from its
first line to its end as a process of its own, which can be killed like any other.

Any other script is forked if it is run by one of two Pythons below, whose option Python itself
ignores. A test that looks at who is whose parent does without.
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
"""For a script that changes something in the program, and then runs it."""
PYTHON_PRELOADING_LIBRARIES = (sys.executable, "-X", "libraries")
"""For a script that brings its own code, as the example and old releases do."""

PRELOADED_LIBRARIES = (
    *("argparse", "asyncio", "click", "encodings.ascii", "encodings.idna", "hiredis", "immutables"),
    *("msgspec", "platformdirs", "rich.console", "rich.table", "sqlite3", "tomllib"),
    *(f"twisted.internet.{name}" for name in ("default", "endpoints", "threads")),
)
"""The reactor is not among them: each process needs its own."""
PRELOADED_PACKAGES = ("multipaxos.cli", "multipaxos.client", "multipaxos.runtime")
PRELOADED_MODULES = (
    "multipaxos.instruments.bench.generator",
    "multipaxos.instruments.diagram",
    *(f"multipaxos.instruments.cli.{name}" for name in ("cluster", "conform", "simulate_campaign")),
)
"""What the source of the program imports on top of the libraries."""
PROCESSES_MODULE = "multipaxos.instruments.cli.processes"


class ForkedPopen(subprocess.Popen[Any]):
    """A process like any other that was started, but for who started it: not this process."""

    socket_directory = Path()
    """Where the two sources are asked."""
    _connection: socket.socket | None = None

    def _execute_child(self, *arguments: Any) -> None:
        start = super()._execute_child  # type: ignore[misc]
        parameters = signature(start).bind(*arguments).arguments
        server_name, python_arguments = _choose_fork_server(parameters["args"])
        # Whoever asks for more than a process gets it from the system.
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
        """Return how it ended; None while it runs."""
        return (
            super().poll()
            if self._connection is None
            else self._read_exit_code(self._connection, 0)
        )

    @override
    def wait(self, timeout: float | None = None) -> int:
        """Wait until it has ended, and return how."""
        if self._connection is None:
            return super().wait(timeout)
        exit_code = self._read_exit_code(self._connection, timeout)
        if exit_code is None:
            assert timeout is not None
            raise subprocess.TimeoutExpired(self.args, timeout)
        return exit_code

    def _read_exit_code(self, connection: socket.socket, seconds: float | None) -> int | None:
        if self.returncode is None and select.select([connection], [], [], seconds)[0]:
            # Several threads may look at once: what is there stays there.
            self.returncode = _decode_int(connection.recv(8, socket.MSG_PEEK))
        return self.returncode


def _choose_fork_server(command: object) -> tuple[str, list[str]]:
    """Return the source that can run *command*, if there is one, and the arguments for Python."""
    match [*map(os.fsdecode, command)] if isinstance(command, list | tuple) else []:
        case [sys.executable, "-X", "program" | "libraries" as server_name, *python_arguments]:
            return server_name, python_arguments
        case [sys.executable, "-m", name, *python_arguments] if (
            name.partition(".")[0] == "multipaxos"
        ):
            return "program", ["-m", name, *python_arguments]
    return "", []


@contextmanager
def running_fork_server(*modules: str) -> Iterator[None]:
    """
    Keep a source for the :class:`ForkedPopen` of this process and of those that it starts.

    It imports these *modules*, too.
    """
    previous_directory, ports = ForkedPopen.socket_directory, import_module(PROCESSES_MODULE).PORTS
    with tempfile.TemporaryDirectory() as directory:
        ForkedPopen.socket_directory = Path(directory)
        # If the source fails, as when a dependency is missing, nobody may wait for these.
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
    """Let the processes that start meanwhile inherit this *disposition* of SIGHUP, as nohup does."""
    previous = signal.signal(signal.SIGHUP, disposition)
    try:
        yield
    finally:
        signal.signal(signal.SIGHUP, previous)


def _decode_int(message: bytes) -> int:
    assert len(message) == 8, "the source has ended"
    return int.from_bytes(message, signed=True)


def _encode_int(number: int) -> bytes:
    return number.to_bytes(8, signed=True)


# -- in the source -------------------------------------------------------------------------------


def _preload_and_split(
    libraries_fd: int, program_fd: int, ports: range, modules: Sequence[str]
) -> int:
    """Split into two sources, and return in each of them where it listens."""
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
    import_module("multipaxos.runtime.node.operator_log").release()  # It searches all packages.
    codec = import_module("multipaxos.runtime.codec.envelopes")
    codec._decoder(())  # noqa: SLF001 - to derive the formats takes a fifth of a server's start
    # Some programs start servers themselves.
    vars(import_module(PROCESSES_MODULE))["PORTS"] = ports
    subprocess.Popen = ForkedPopen  # type: ignore[misc]
    return program_fd


def _serve_fork_requests(listener: socket.socket) -> list[str]:
    """Fork whenever somebody asks; return in each fork, with the arguments that it is to run."""
    while True:
        # Standard input ends with whoever started the source.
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
            # The one in between only waits, for the program's end.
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
    # Those that there are know of the source's whether it can be sought in, and is a terminal.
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
        sys.argv, sys.path[0] = arguments, str(script.parent)
        runpy.run_path(str(script), run_name="__main__")


def _exit_without_teardown(code: str | int | None) -> None:
    """End as Python does, without taking apart a memory that is shared until it is touched."""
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
    gc.freeze()  # What the collector does not touch stays shared.
    gc.enable()
    arguments = _serve_fork_requests(listening)
    try:
        _run(arguments)
    except SystemExit as ended:
        _exit_without_teardown(ended.code)
    _exit_without_teardown(None)
