"""Whatever ends a script or its worker is reported as what it is."""

import os
import signal
import subprocess
import sys
from typing import Any

import pytest
from msgspec import msgpack
from tests.runtime.clients import Transport
from twisted.internet.protocol import Factory
from twisted.internet.task import Clock

from multipaxos.machines.declaring.reply_shapes import PLAIN, Shape
from multipaxos.machines.state_machine import Result
from multipaxos.runtime.peers.frames import header
from multipaxos.runtime.redis.commands.script_messages import Fetch, Stop
from multipaxos.runtime.redis.scripting.process import (
    SILENCE_SECONDS_MAX,
    START_SECONDS_MAX,
    WorkerProcess,
)
from multipaxos.runtime.redis.scripting.sandbox import Sandbox

QUESTION = msgpack.encode(Fetch(["key"]))
FILL_MEMORY_WITH_REPLIES = """
import itertools, os
from multipaxos.machines.declaring.reply_shapes import PLAIN
from multipaxos.runtime.redis.scripting.sandbox import Sandbox
numbers = itertools.count()
sandbox = Sandbox(lambda words: ("x" * (2**24 + next(numbers)), PLAIN), os._exit)
sandbox.compile("", b"local t = {} for i = 1, 9 do t[i] = {pcall(redis.call, 'get', 'k')} end")
sandbox.run("", [], [], 2)
"""


class Reactor(Clock):
    """Virtual time, in which nothing reaches a worker."""

    def adoptStreamConnection(self, _: int, __: int, factory: Factory) -> None:  # noqa: N802
        """Connect the server's end to nothing."""
        protocol: Any = factory.buildProtocol(None)
        protocol.makeConnection(Transport())

    def addSystemEventTrigger(self, *_: object) -> None:  # noqa: N802
        """Never shut down."""


def start_worker(
    monkeypatch: pytest.MonkeyPatch, program: str
) -> tuple[WorkerProcess, Reactor, list[Any]]:
    """Return a worker that has run the shell *program* instead, its reactor and its reports."""
    process = subprocess.Popen(["/bin/sh", "-c", program], process_group=0)
    os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT | os.WSTOPPED)
    monkeypatch.setattr(subprocess, "Popen", lambda *_, **__: process)
    reactor, reports = Reactor(), list[Any]()
    return WorkerProcess(reactor, 1024, 0, reports.append), reactor, reports


def test_memory_that_runs_out_in_a_reply_stops_the_script() -> None:
    """Lua then jumps out of Python's code. The script cannot catch that, and nothing deadlocks."""
    ended = subprocess.run(
        [sys.executable, "-c", FILL_MEMORY_WITH_REPLIES], timeout=60, check=False
    )

    assert ended.returncode == Stop.MEMORY


@pytest.mark.parametrize(
    "catch",
    ["pcall(f)", "xpcall(f, print)", "coroutine.wrap(f)()", "resume(coroutine.create(f))"],
)
def test_no_script_catches_a_lack_of_memory(catch: str) -> None:
    """Its writes would stay, although it has exceeded a limit."""
    reasons: list[Stop] = []
    sandbox = Sandbox(lambda _: (None, PLAIN), reasons.append)
    greedy = "local s = ('x'):rep(2^10):rep(2^13) local function f() return s" + "..s" * 16 + " end"
    sandbox.compile("", f"local print, resume = type, coroutine.resume {greedy} {catch}".encode())

    sandbox.run("", [], [], 2)

    assert {*reasons} == {Stop.MEMORY}


def test_a_fault_of_ours_is_not_blamed_on_memory(capsys: pytest.CaptureFixture[str]) -> None:
    """The operator gets its traceback."""

    def perform(_: list[bytes]) -> tuple[Result, Shape]:
        raise KeyError("a bug")

    reasons: list[Stop] = []
    sandbox = Sandbox(perform, reasons.append)
    sandbox.compile("", b"redis.pcall('get', 'k')")

    sandbox.run("", [], [], 2)

    assert reasons == [Stop.FAULT]
    assert "KeyError: 'a bug'" in capsys.readouterr().err


def test_a_stack_that_overflows_in_a_call_is_not_blamed_on_memory() -> None:
    """It is an ordinary error of the script."""
    reasons: list[Stop] = []
    sandbox = Sandbox(lambda _: (None, PLAIN), reasons.append)
    sandbox.compile("", b"local function f() redis.call('ping') string.gsub('x', 'x', f) end f()")

    assert sandbox.run("", [], [], 2).startswith(b"-ERR C stack overflow")
    assert not reasons


@pytest.mark.parametrize(
    "program, cause",
    [
        ("kill -KILL $$", "was killed by SIGKILL"),
        (f"exit {-signal.SIGKILL % 256}", "was killed by SIGKILL"),
        (f"exit {-signal.SIGXCPU % 256}", "was killed by signal"),
        (f"exit {os.EX_OSERR}", "got no more memory or processes"),
        ("exit 1", "has failed"),
    ],
)
def test_a_worker_that_ends_is_reported_with_the_cause(
    monkeypatch: pytest.MonkeyPatch, program: str, cause: str
) -> None:
    """It passes on the signal that killed its child."""
    worker, _, reports = start_worker(monkeypatch, program)

    worker.connectionLost()

    assert [report[: len(cause)] for report in reports] == [cause]


def test_a_worker_that_hangs_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its own timers do not end a process that is stopped."""
    worker, reactor, reports = start_worker(monkeypatch, "kill -STOP $$")
    worker.dataReceived(header(QUESTION) + QUESTION)
    reactor.advance(2 * START_SECONDS_MAX)

    worker.send("an answer")
    reactor.advance(SILENCE_SECONDS_MAX)

    assert reports[1:] == [f"did not answer for {SILENCE_SECONDS_MAX} seconds"]


def test_a_worker_gets_more_time_to_start(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a starved machine, the next one would be just as slow, and no script would ever run."""
    worker, reactor, reports = start_worker(monkeypatch, "kill -STOP $$")

    worker.send("a batch")
    reactor.advance(10 * SILENCE_SECONDS_MAX)

    assert not reports
    reactor.advance(START_SECONDS_MAX)
    assert reports == [f"did not answer for {START_SECONDS_MAX} seconds"]
