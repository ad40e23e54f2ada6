"""``multipaxos lab`` as a real process: it listens on loopback only, and exits on Ctrl+C."""

import json
import re
import select
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from http.client import HTTPConnection
from typing import Any

import pytest
from twisted.internet.testing import MemoryReactorClock

from multipaxos.instruments.cli.server_harness import wait_until
from multipaxos.instruments.lab.service import LabService
from multipaxos.instruments.lab.web.server import LabServer

# "forked" speeds up subprocesses: they are forked from a process that has done the imports.
pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]

WAIT_SECONDS_MAX = 120.0
URL_PATTERN = re.compile(r"The lab is at http://127\.0\.0\.1:(\d+)/\?token=([\w-]+)\n")


class RunningLab:
    """A lab process, with the port and access token from the URL that it printed."""

    def __init__(self) -> None:
        self.process = subprocess.Popen(
            [sys.executable, "-m", "multipaxos", "lab", "--port", "0", "--no-browser"],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        assert self.process.stdout is not None
        url_match = URL_PATTERN.fullmatch(self.process.stdout.readline())
        assert url_match is not None
        self.port = int(url_match[1])
        self.token = url_match[2]

    def request(
        self, method: str, path: str, body: object = None, **headers: str
    ) -> tuple[int, bytes]:
        connection = HTTPConnection("127.0.0.1", self.port, timeout=WAIT_SECONDS_MAX)
        try:
            payload = None if body is None else json.dumps(body)
            connection.request(method, path, payload, headers)
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()

    def call_api(self, name: str, body: object) -> Any:
        """Call the API as the page does, and return the status and the decoded body."""
        status, answer = self.request("POST", f"/api/{name}", body, **{"X-Lab-Token": self.token})
        return status, json.loads(answer)

    def interrupt(self) -> tuple[int, str]:
        """Press Ctrl+C, and return the exit code and the standard error output."""
        self.process.send_signal(signal.SIGINT)
        _, errors = self.process.communicate(timeout=WAIT_SECONDS_MAX)
        return self.process.returncode, errors


@pytest.fixture
def lab() -> Iterator[RunningLab]:
    running = RunningLab()
    yield running
    if running.process.poll() is None:
        running.process.kill()
        running.process.communicate()


def test_the_lab_serves_its_page_and_exits_quietly(lab: RunningLab) -> None:
    page = lab.request("GET", "/")
    run = lab.call_api("play", {"script": "propose A x\ndeliver all\n"})
    exit_result = lab.interrupt()

    assert page[0] == 200
    assert b"<title>The secret life of Paxos</title>" in page[1]
    assert run[0] == 200
    assert run[1]["decisions"][0]["value"] == '"x"'
    assert exit_result == (0, "")


def test_the_lab_listens_on_this_machine_only(lab: RunningLab) -> None:
    # A second loopback address stands in for the machine's external addresses.
    with pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.2", lab.port), timeout=2.0).close()


def test_a_hostile_script_does_not_keep_others_waiting(lab: RunningLab) -> None:
    hostile = "servers A B C D E F G H I\nfaults cruel 600s\nclients 8 8 600s\nadvance 600s\n"

    status, answer = lab.call_api("play", {"script": hostile})
    after = lab.call_api("catalogue", {})  # Any other API call would do.

    assert status == 400
    assert "too long for the lab" in answer["error"]
    assert after[0] == 200


def test_ctrl_c_ends_a_busy_lab_quietly(lab: RunningLab) -> None:
    slow = {"script": "faults rough 2s\nclients 5 20 2s\nadvance 2s\n"}
    payload = json.dumps(slow)
    connections = [
        HTTPConnection("127.0.0.1", lab.port, timeout=WAIT_SECONDS_MAX) for _ in range(20)
    ]
    for connection in connections:
        connection.request("POST", "/api/play", payload, {"X-Lab-Token": lab.token})
    sockets = [connection.sock for connection in connections]
    readable, _, _ = select.select(sockets, [], [], WAIT_SECONDS_MAX)
    assert readable

    exit_result = lab.interrupt()

    for connection in connections:
        connection.close()
    assert exit_result == (0, "")


def test_a_lab_that_closes_waits_for_one_run_at_most() -> None:
    reactor: Any = MemoryReactorClock()  # type: ignore[no-untyped-call]
    reactor.callFromThread = lambda *_: None
    server: Any = LabServer(LabService(), reactor=reactor, port=0)
    executed: list[int] = []

    def run_job(number: int) -> None:
        executed.append(number)
        wait_until(lambda: server._threads.joined, seconds=WAIT_SECONDS_MAX)  # noqa: SLF001

    for number in range(3):
        server._run_in_thread(partial(run_job, number), print)  # noqa: SLF001
    wait_until(lambda: bool(executed), seconds=WAIT_SECONDS_MAX)
    server.close()

    assert executed == [0]


def test_an_api_request_without_the_token_is_refused(lab: RunningLab) -> None:
    """The token keeps out other web pages, and other users of this machine."""
    status, answer = lab.request("POST", "/api/play", {"script": "propose A x\n"})

    assert status == 403
    assert b"token" in answer
