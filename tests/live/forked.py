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

PYTHON_WITH_PROGRAM = (sys.executable, "-X", "program")
"""For a script that changes something in the program, and then runs it."""
PYTHON_WITH_LIBRARIES = (sys.executable, "-X", "libraries")
"""For a script that brings its own code, as the example and old releases do."""

LIBRARIES = (
    *("argparse", "asyncio", "click", "encodings.ascii", "encodings.idna", "hiredis", "immutables"),
    *("msgspec", "platformdirs", "rich.console", "rich.table", "sqlite3", "tomllib"),
    *(f"twisted.internet.{name}" for name in ("default", "endpoints", "threads")),
)
"""The reactor is not among them: each process needs its own."""
PACKAGES = ("multipaxos.cli", "multipaxos.client", "multipaxos.runtime")
MODULES = (
    "multipaxos.instruments.bench.generator",
    "multipaxos.instruments.diagram",
    *(f"multipaxos.instruments.cli.{name}" for name in ("cluster", "conform", "simulate_campaign")),
)
"""What the source of the program imports on top of the libraries."""
PROCESSES = "multipaxos.instruments.cli.processes"


class ForkedPopen(subprocess.Popen[Any]):
    """A process like any other that was started, but for who started it: not this process."""

    sources = Path()
    """Where the two sources are asked."""
    _source: socket.socket | None = None

    def _execute_child(self, *arguments: Any) -> None:
        start = super()._execute_child  # type: ignore[misc]
        asked = signature(start).bind(*arguments).arguments
        source, words = _source_for(asked["args"])
        # Whoever asks for more than a process gets it from the system.
        if asked["preexec_fn"] or asked["pass_fds"] or not source:
            start(*arguments)
            return
        request = {
            "arguments": words,
            "environment": dict(os.environ if asked["env"] is None else asked["env"]),
            "directory": os.fspath(asked["cwd"] or Path.cwd()),
            "process_group": asked["process_group"],
            "new_session": asked["start_new_session"],
            "ignores_hangup": signal.getsignal(signal.SIGHUP) is signal.SIG_IGN,
        }
        streams = [asked["p2cread"], asked["c2pwrite"], asked["errwrite"]]
        self._source = socket.socket(socket.AF_UNIX)
        finalize(self, self._source.close)
        self._source.connect(str(self.sources / source))
        inherited = [own if given == -1 else given for own, given in enumerate(streams)]
        socket.send_fds(self._source, [b"\n"], inherited)
        self._source.sendall(json.dumps(request).encode() + b"\n")
        self.pid = _number(self._source.recv(8))
        self._child_created = True
        ends = ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")
        self._close_pipe_fds(*(asked[end] for end in ends))  # type: ignore[attr-defined]

    @override
    def poll(self) -> int | None:
        """Return how it ended; None while it runs."""
        return super().poll() if self._source is None else self._look(self._source, 0)

    @override
    def wait(self, timeout: float | None = None) -> int:
        """Wait until it has ended, and return how."""
        if self._source is None:
            return super().wait(timeout)
        exit_code = self._look(self._source, timeout)
        if exit_code is None:
            assert timeout is not None
            raise subprocess.TimeoutExpired(self.args, timeout)
        return exit_code

    def _look(self, source: socket.socket, seconds: float | None) -> int | None:
        if self.returncode is None and select.select([source], [], [], seconds)[0]:
            # Several threads may look at once: what is there stays there.
            self.returncode = _number(source.recv(8, socket.MSG_PEEK))
        return self.returncode


def _source_for(command: object) -> tuple[str, list[str]]:
    """Return the source that can run *command*, if there is one, and the arguments for Python."""
    match [*map(os.fsdecode, command)] if isinstance(command, list | tuple) else []:
        case [sys.executable, "-X", "program" | "libraries" as source, *words]:
            return source, words
        case [sys.executable, "-m", name, *words] if name.partition(".")[0] == "multipaxos":
            return "program", ["-m", name, *words]
    return "", []


@contextmanager
def running_source(*modules: str) -> Iterator[None]:
    """
    Keep a source for the :class:`ForkedPopen` of this process and of those that it starts.

    It imports these *modules*, too.
    """
    others, ports = ForkedPopen.sources, import_module(PROCESSES).PORTS
    with tempfile.TemporaryDirectory() as directory:
        ForkedPopen.sources = Path(directory)
        # If the source fails, as when a dependency is missing, nobody may wait for these.
        with _listening("libraries") as libraries, _listening("program") as program:
            descriptors = [libraries.fileno(), program.fileno()]
            numbers = map(str, [*descriptors, ports.start, ports.stop])
            source = subprocess.Popen(
                [sys.executable, __file__, *numbers, *modules],
                stdin=subprocess.PIPE,
                pass_fds=descriptors,
            )
        try:
            yield
        finally:
            ForkedPopen.sources = others
            source.communicate()


def _listening(source: str) -> socket.socket:
    path = str(ForkedPopen.sources / source)
    return socket.create_server(path, family=socket.AF_UNIX, backlog=128)


@contextmanager
def hangup(handling: signal.Handlers) -> Iterator[None]:
    """Let the processes that start meanwhile inherit this *handling* of SIGHUP, as nohup does."""
    before = signal.signal(signal.SIGHUP, handling)
    try:
        yield
    finally:
        signal.signal(signal.SIGHUP, before)


def _number(message: bytes) -> int:
    assert len(message) == 8, "the source has ended"
    return int.from_bytes(message, signed=True)


def _message(number: int) -> bytes:
    return number.to_bytes(8, signed=True)


# -- in the source -------------------------------------------------------------------------------


def _become_source(libraries: int, program: int, ports: range, modules: Sequence[str]) -> int:
    """Split into two sources, and return in each of them where it listens."""
    for name in LIBRARIES:
        import_module(name)
    if not os.fork():
        os.close(program)
        return libraries
    os.close(libraries)
    for name in PACKAGES:
        package = import_module(name)
        for module in pkgutil.walk_packages(package.__path__, f"{name}."):
            import_module(module.name)
    for name in (*MODULES, *modules):
        import_module(name)
    import_module("multipaxos.runtime.node.operator_log").release()  # It searches all packages.
    codec = import_module("multipaxos.runtime.codec.envelopes")
    codec._decoder(())  # noqa: SLF001 - to derive the formats takes a fifth of a server's start
    # Some programs start servers themselves.
    vars(import_module(PROCESSES))["PORTS"] = ports
    subprocess.Popen = ForkedPopen  # type: ignore[misc]
    return program


def _become_program(listening: socket.socket) -> list[str]:
    """Fork whenever somebody asks; return in each fork, with the arguments that it is to run."""
    while True:
        # Standard input ends with whoever started the source.
        is_asked = listening in select.select([listening, sys.stdin], [], [])[0]
        _forget_the_ended()
        if not is_asked:
            sys.exit()
        asking, _ = listening.accept()
        if os.fork():
            asking.close()
            continue
        _, streams, _, _ = socket.recv_fds(asking, 1, 3)
        with asking.makefile("rb") as lines:
            request = json.loads(lines.readline())
        program = os.fork()
        if program:
            # The one in between only waits, for the program's end.
            os.closerange(0, 3)
            for stream in streams:
                os.close(stream)
            asking.sendall(_message(program))
            _, status = os.waitpid(program, 0)
            asking.sendall(_message(os.waitstatus_to_exitcode(status)))
            os._exit(0)
        listening.close()
        asking.close()
        _dress(request, streams)
        return list(request["arguments"])


def _forget_the_ended() -> None:
    with suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass


def _dress(request: dict[str, Any], streams: list[int]) -> None:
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


def _leave(code: str | int | None) -> None:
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
    descriptor = _become_source(libraries, program, range(*ports), sys.argv[5:])
    listening = socket.socket(fileno=descriptor)
    assert "twisted.internet.reactor" not in sys.modules, "each process needs its own"
    ForkedPopen.sources = Path(listening.getsockname()).parent
    gc.freeze()  # What the collector does not touch stays shared.
    gc.enable()
    arguments = _become_program(listening)
    try:
        _run(arguments)
    except SystemExit as ended:
        _leave(ended.code)
    _leave(None)
