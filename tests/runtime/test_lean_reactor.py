"""LeanReactor, a faster epoll reactor that keeps polling its sockets until other work is due."""

import subprocess
import sys

import pytest

PROGRAM = """
import os, threading
from multipaxos.loop.lean_reactor import import_reactor

reactor, (out, into) = import_reactor(), os.pipe()
far = reactor.callLater(3600, reactor.stop)

class Reader:
    fileno = lambda _: out
    logPrefix = lambda _: "pipe"
    connectionLost = lambda *_: None

    def doRead(self):
        os.read(out, 1)
        {act}

reactor.addReader(Reader())
reactor.callLater(0, os.write, into, b"x")
reactor.run()
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "act",
    [
        "reactor.stop()",
        "reactor.callLater(0, reactor.stop)",
        "far.reset(0)",
        "threading.Thread(target=reactor.callFromThread, args=[reactor.stop]).start()",
    ],
)
def test_work_scheduled_by_a_reader_does_not_wait_for_the_next_timer(act: str) -> None:
    """If the reactor overlooked the new work, the program would run for an hour."""
    program = [sys.executable, "-c", PROGRAM.format(act=act)]

    assert subprocess.run(program, check=False, timeout=120).returncode == 0


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has this reactor")
@pytest.mark.parametrize("missing, name", [("()", "LeanReactor"), ("('_gone',)", "EPollReactor")])
def test_twisteds_own_reactor_runs_if_a_private_name_is_missing(missing: str, name: str) -> None:
    """A later release of Twisted may rename the private attributes that LeanReactor uses."""
    change = f"from multipaxos.loop import lean_reactor; lean_reactor.PRIVATE_NAMES += {missing}"
    program = change + PROGRAM.format(act="print(type(reactor).__name__); reactor.stop()")

    done = subprocess.run(
        [sys.executable, "-c", program], check=True, capture_output=True, timeout=120
    )

    assert done.stdout.decode().strip() == name
