"""
``python -m multipaxos`` without the wait: a fork of a process that has imported everything.

To import what a server needs keeps a core busy for most of a second, several times as long as all
else that a test asks of it, and the tests start hundreds of servers and commands. The *source* is a
Python that imported the whole program once. Each fork of it takes the arguments, the environment,
the standard streams and the directory that it was to start with, and runs the program from its
first line to its end as a process of its own, which can be killed like any other.

A test that looks at who is whose parent does without.
"""

import atexit
import gc
import json
import os
import pkgutil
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
from importlib.resources import files
from importlib.util import find_spec
from inspect import signature
from pathlib import Path
from typing import Any
from weakref import finalize

from typing_extensions import override

from multipaxos.instruments.cli import processes

PROGRAM = [sys.executable, "-m", "multipaxos"]
PACKAGES = ("multipaxos.cli", "multipaxos.client", "multipaxos.runtime")
MODULES = (
    "encodings.ascii",
    "encodings.idna",
    "twisted.internet.default",
    "twisted.internet.epollreactor",
    *(f"multipaxos.instruments.cli.{name}" for name in ("cluster", "conform", "simulate_campaign")),
)
"""What the source imports. The reactor is not among them: each process needs its own."""


class ForkedPopen(subprocess.Popen[Any]):
    """A process like any other that was started, but for who started it: not this process."""

    source_path = ""
    """Where the source is asked."""
    _source: socket.socket | None = None

    def _execute_child(self, *arguments: Any) -> None:
        start = super()._execute_child  # type: ignore[misc]
        asked = signature(start).bind(*arguments).arguments
        words = asked["args"]
        # Whoever asks for more than a process gets it from the system.
        is_special = asked["preexec_fn"] or asked["pass_fds"]
        if is_special or not isinstance(words, list) or words[:3] != PROGRAM:
            start(*arguments)
            return
        request = {
            "arguments": [os.fsdecode(word) for word in words[3:]],
            "environment": dict(os.environ if asked["env"] is None else asked["env"]),
            "directory": os.fspath(asked["cwd"] or Path.cwd()),
            "process_group": asked["process_group"],
            "new_session": asked["start_new_session"],
            "ignores_hangup": signal.getsignal(signal.SIGHUP) is signal.SIG_IGN,
        }
        streams = [asked["p2cread"], asked["c2pwrite"], asked["errwrite"]]
        self._source = socket.socket(socket.AF_UNIX)
        finalize(self, self._source.close)
        self._source.connect(self.source_path)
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


@contextmanager
def running_source(*modules: str) -> Iterator[None]:
    """
    Keep a source for the :class:`ForkedPopen` of this process and of those that it starts.

    It imports these *modules*, too.
    """
    others = ForkedPopen.source_path
    with tempfile.TemporaryDirectory() as directory, socket.socket(socket.AF_UNIX) as listening:
        ForkedPopen.source_path = str(Path(directory) / "source")
        listening.bind(ForkedPopen.source_path)
        listening.listen(128)
        ports = (processes.PORTS.start, processes.PORTS.stop)
        source = subprocess.Popen(
            [sys.executable, __file__, *map(str, [listening.fileno(), *ports]), *modules],
            stdin=subprocess.PIPE,
            pass_fds=[listening.fileno()],
        )
        # If the source fails, as when a dependency is missing, nobody may wait for it.
        listening.close()
        try:
            yield
        finally:
            ForkedPopen.source_path = others
            source.communicate()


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


def _import_everything(modules: Sequence[str]) -> None:
    for name in PACKAGES:
        package = import_module(name)
        for module in pkgutil.walk_packages(package.__path__, f"{name}."):
            import_module(module.name)
    for name in (*MODULES, *modules):
        import_module(name)
    assert "twisted.internet.reactor" not in sys.modules, "each process needs its own"
    # What the collector does not touch stays shared.
    gc.collect()
    gc.freeze()


def _become_program(listening: socket.socket) -> None:
    """Fork whenever somebody asks; return in each fork, as the program that was asked for."""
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
        return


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
    sys.argv = [str(files("multipaxos") / "__main__.py"), *request["arguments"]]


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
    descriptor, *ports = map(int, sys.argv[1:4])
    _import_everything(sys.argv[4:])
    # What spawns processes of its own, as campaigns do, tells them which program it is.
    __spec__ = find_spec("multipaxos.__main__")  # type: ignore[assignment]
    listening = socket.socket(fileno=descriptor)
    # Some programs start servers themselves.
    processes.PORTS = range(*ports)
    ForkedPopen.source_path = listening.getsockname()
    subprocess.Popen = ForkedPopen  # type: ignore[misc]
    _become_program(listening)
    from multipaxos.cli import main

    try:
        main(prog_name="multipaxos")
    except SystemExit as ended:
        _leave(ended.code)
