"""Tests a server's notifications to systemd (sd_notify): readiness, status and watchdog."""

import socket
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from twisted.internet.task import Clock

from multipaxos.runtime.operations.service_manager import (
    CHECKS_PER_ALARM_REFRESH,
    EXTEND_TIMEOUT,
    ServiceManager,
)

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="systemd needs Linux")

PID = 7


class ManagedServer:
    """A fake server that is starting up, with its event loop and systemd's end of the socket."""

    def __init__(self, address: str, **environment: str) -> None:
        self.socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.socket.bind(address.replace("@", "\0"))
        self.socket.setblocking(False)
        self.warnings: list[str] = []
        self.loop = Clock()
        self.not_ready_reason: str | None = "it has no memory yet"  # No saved state.
        self.alarms: dict[str, str] = {}
        self.server: Any = SimpleNamespace(
            uid="A",
            replica=SimpleNamespace(master=None),
            driver=SimpleNamespace(is_saving=False),  # The driver does the server's I/O.
            why_not_ready=lambda: self.not_ready_reason,
            alarms=lambda: self.alarms,
        )
        self.manager = ServiceManager(
            {"NOTIFY_SOCKET": address, **environment}, PID, self.warnings.append
        )

    def take_notifications(self) -> list[str]:
        """Return the lines that were sent to systemd since the last call."""
        lines: list[str] = []
        while True:
            try:
                lines += self.socket.recv(4096).decode().split("\n")
            except BlockingIOError:
                return lines

    def advance_second(self) -> None:
        self.loop.advance(1.0)


@pytest.fixture(params=["a path", "an abstract name"])
def managed(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[ManagedServer]:
    """Yield a server whose notification socket has a path, or a name in the abstract namespace."""
    path = str(tmp_path / "notify")
    managed = ManagedServer(path if request.param == "a path" else f"@{path}")
    yield managed
    managed.socket.close()


def test_a_server_is_ready_when_it_can_decide_with_the_others(managed: ManagedServer) -> None:
    """A rolling restart waits for this notification, which is sent once."""
    managed.manager.monitor_server(managed.server, managed.loop)
    before = managed.take_notifications()
    managed.not_ready_reason = None
    managed.advance_second()
    ready = managed.take_notifications()
    managed.server.replica.master = "B"
    managed.advance_second()
    managed.advance_second()

    assert before == ["STATUS=Not ready: it has no memory yet."]
    assert ready == ["READY=1", "STATUS=Serving."]
    assert managed.take_notifications() == ["STATUS=Serving. The master is B."]


def test_alarms_appear_in_the_status_within_a_minute(managed: ManagedServer) -> None:
    managed.not_ready_reason = None
    managed.manager.monitor_server(managed.server, managed.loop)
    managed.take_notifications()
    managed.alarms = {"MultipaxosServerBehind": "is behind", "MultipaxosSlowSaves": "saves slowly"}

    managed.loop.pump([1.0] * CHECKS_PER_ALARM_REFRESH)

    assert managed.take_notifications() == ["STATUS=Serving. It is behind. It saves slowly."]


def test_a_startup_alarm_is_cleared_once_the_server_is_ready(managed: ManagedServer) -> None:
    managed.alarms = {"MultipaxosServerMissing": "does not take part"}
    managed.manager.monitor_server(managed.server, managed.loop)
    managed.not_ready_reason, managed.alarms = None, {}

    managed.advance_second()

    assert managed.take_notifications()[-1] == "STATUS=Serving."


def test_a_hung_loop_stops_the_watchdog_notifications(managed: ManagedServer) -> None:
    managed.not_ready_reason = None
    managed.manager.monitor_server(managed.server, managed.loop)
    managed.take_notifications()

    managed.manager.send_heartbeat()
    assert managed.take_notifications() == ["WATCHDOG=1"]
    managed.manager.send_heartbeat()
    assert managed.take_notifications() == []


def test_a_slow_disk_does_not_stop_the_watchdog_notifications(managed: ManagedServer) -> None:
    """A restart would not help: the new process would wait for the same disk."""
    managed.not_ready_reason = None
    managed.manager.monitor_server(managed.server, managed.loop)
    managed.manager.send_heartbeat()
    managed.take_notifications()
    managed.server.driver.is_saving = True

    managed.manager.send_heartbeat()
    managed.manager.send_heartbeat()
    waiting = managed.take_notifications()
    managed.server.driver.is_saving = False
    managed.advance_second()

    assert waiting == ["WATCHDOG=1", "STATUS=Waiting for a slow disk.", "WATCHDOG=1"]
    assert managed.take_notifications() == ["STATUS=Serving."]


def test_a_starting_server_extends_its_start_timeout(managed: ManagedServer) -> None:
    """A large state takes long to read, and a majority may come hours later."""
    managed.manager.send_heartbeat()
    while_loading = managed.take_notifications()
    managed.manager.monitor_server(managed.server, managed.loop)
    managed.take_notifications()
    managed.manager.send_heartbeat()

    assert while_loading == managed.take_notifications() == ["WATCHDOG=1", EXTEND_TIMEOUT]


def test_a_status_is_one_line(managed: ManagedServer) -> None:
    """The service manager would read a second line as a command."""
    managed.manager.set_status("Stopped: the file a\nREADY=1 is damaged")

    assert managed.take_notifications() == [r"STATUS=Stopped: the file a\nREADY=1 is damaged"]


@pytest.mark.parametrize(
    "environment, seconds",
    [
        ({}, 10.0),
        ({"WATCHDOG_USEC": "2000000"}, 0.5),
        ({"WATCHDOG_USEC": "2000000", "WATCHDOG_PID": str(PID)}, 0.5),
        ({"WATCHDOG_USEC": "2000000", "WATCHDOG_PID": "8"}, 10.0),
        ({"WATCHDOG_USEC": "300000000"}, 10.0),
        ({"WATCHDOG_USEC": "0"}, 10.0),
        ({"WATCHDOG_USEC": "soon"}, 10.0),
    ],
)
def test_watchdog_notifications_come_several_times_per_timeout(
    environment: dict[str, str], seconds: float
) -> None:
    manager = ServiceManager(environment, PID, lambda _: None)

    assert manager.heartbeat_seconds == seconds


def test_a_missing_service_manager_is_reported_once(tmp_path: Path) -> None:
    warnings: list[str] = []
    address = str(tmp_path / "nobody")
    manager = ServiceManager({"NOTIFY_SOCKET": address}, PID, warnings.append)

    manager.set_status("Serving.")
    manager.send_heartbeat()

    (warning,) = warnings
    assert warning.endswith(f"NOTIFY_SOCKET is {address}, No such file or directory")


def test_without_a_service_manager_nothing_is_sent() -> None:
    manager = ServiceManager({}, PID, pytest.fail)

    manager.start_heartbeats()
    manager.set_status("Serving.")
    manager.stop()

    assert not manager.is_present
