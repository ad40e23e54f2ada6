"""How a real server starts and stops: signals, lost or damaged state, fatal errors, and systemd."""

import os
import signal
import socket
from pathlib import Path

import pytest
from harness.live.cluster import (
    SHORT_TIMEOUT_SETTINGS,
    UIDS,
    WAIT_SECONDS_MAX,
    LiveCluster,
    running_cluster,
)
from tests.live.fork_server import PYTHON_PRELOADING_MULTIPAXOS

from multipaxos.configuration.config import Config
from multipaxos.instruments.cli.server_harness import (
    ServerProcess,
    loopback_servers,
    wait_until,
    write_config,
)
from multipaxos.trace import TraceEvent, read_trace

# "forked" speeds up subprocesses: they are forked from a process that has done the imports.
pytestmark = [pytest.mark.live, pytest.mark.usefixtures("forked")]


@pytest.mark.parametrize("signal_number", [signal.SIGTERM, signal.SIGINT])
def test_signal_ends_a_server_cleanly(tmp_path: Path, signal_number: signal.Signals) -> None:
    cluster = LiveCluster(tmp_path, master=False)
    try:
        cluster.start("A")

        # Ctrl+C also reaches the parent, which forwards it, so the signal may arrive twice.
        os.kill(cluster.processes["A"].pid, signal_number)
        os.kill(cluster.processes["A"].pid, signal_number)

        assert wait_until(
            lambda: cluster.processes["A"].exit_code is not None, seconds=WAIT_SECONDS_MAX
        )
        assert cluster.processes["A"].exit_code == 0
        cluster.start("A")
    finally:
        cluster.close()


def test_second_process_on_one_state_is_refused(tmp_path: Path) -> None:
    with running_cluster(tmp_path, master=False) as cluster:
        second = ServerProcess("A", cluster.options)
        cluster.all_processes.append(second)

        assert wait_until(lambda: second.exit_code is not None, seconds=WAIT_SECONDS_MAX)

        assert second.exit_code == 2
        assert "the same server is already running" in second.lines[-1]
        cluster.propose("A", "the first one goes on")


def test_port_in_use_is_refused(tmp_path: Path) -> None:
    with running_cluster(tmp_path, master=False) as cluster:
        options = ["--config", str(cluster.config_path), "--state-dir", str(tmp_path / "other")]
        second = ServerProcess("A", options)
        cluster.all_processes.append(second)

        assert wait_until(lambda: second.exit_code is not None, seconds=WAIT_SECONDS_MAX)

        assert second.exit_code == 2
        peer = cluster.config.servers["A"].peer
        assert second.lines[-1].startswith(f"Server A stops: cannot listen on UDP {peer}: ")
        assert not any("listens:" in line for line in second.lines)


def test_server_without_its_state_rejoins(tmp_path: Path) -> None:
    with running_cluster(tmp_path, master=False) as cluster:
        cluster.propose("A", "before")
        assert cluster.processes["C"].terminate() == 0
        for path in cluster.state_directory.glob("C.*"):
            path.unlink()
        cluster.start("C", options=["--verbose"])

        cluster.wait_for_status("C", lambda status: status.get("phase") == "serving")

        expected_log_text = "is a member, and votes from link"
        assert wait_until(
            lambda: expected_log_text in " ".join(cluster.processes["C"].lines),
            seconds=WAIT_SECONDS_MAX,
        )
        assert cluster.get("C") == "before"
        # It votes again: with B dead, nothing could be chosen without it.
        cluster.kill("B")
        cluster.propose("A", "after")


def test_damaged_state_stops_the_start(tmp_path: Path) -> None:
    """A damaged state must not be mistaken for a missing state."""
    with running_cluster(tmp_path, master=False) as cluster:
        cluster.propose("A", "value")
        cluster.kill("C")
        path = cluster.state_directory / "C.state"
        path.write_bytes(path.read_bytes().replace(b"value", b"valve"))

        process = ServerProcess("C", cluster.options)
        cluster.all_processes.append(process)
        assert wait_until(lambda: process.exit_code is not None, seconds=WAIT_SECONDS_MAX)

        assert process.exit_code == 2
        assert "is damaged" in process.lines[-1]


FULL_DISK_PROGRAM = """
from multipaxos.cli import main
from multipaxos.runtime.ports import StorageError
from multipaxos.runtime.storage import LogStorage

def save(self, save):
    raise StorageError("the disk is full")

LogStorage.save = save
main()
"""
BUGGY_PROGRAM = """
from multipaxos.cli import main
from multipaxos.runtime.server import Server

Server.link_learned = lambda self, link: 1 / 0
main()
"""


@pytest.mark.parametrize(
    "program, expected_messages",
    [
        (FULL_DISK_PROGRAM, ["Server A stops: the disk is full"]),
        (BUGGY_PROGRAM, ["ZeroDivisionError: division by zero", "there is a bug in the program"]),
    ],
    ids=["full disk", "fault"],
)
def test_a_fatal_error_stops_the_server_with_a_message(
    tmp_path: Path, program: str, expected_messages: list[str]
) -> None:
    with running_cluster(tmp_path, master=False) as cluster:
        assert cluster.processes["A"].terminate() == 0
        failing = ServerProcess(
            "A", cluster.options, program=(*PYTHON_PRELOADING_MULTIPAXOS, "-c", program)
        )
        try:
            cluster.propose("B", "something to vote on, and to save")
            assert wait_until(
                lambda: cluster.status("A") == {} and failing.exit_code is not None,
                seconds=WAIT_SECONDS_MAX,
            )

            assert failing.exit_code == 1
            for message in expected_messages:
                assert any(message in line for line in failing.lines), failing.lines
            cluster.propose("B", "without A")
        finally:
            failing.kill()


@pytest.mark.parametrize("by_systemd, exit_code", [(False, 1), (True, 5)])
def test_a_halting_server_logs_the_reason_and_its_state_file_once(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, by_systemd: bool, exit_code: int
) -> None:
    """Exit code 5 tells systemd not to restart the server."""
    cluster = LiveCluster(tmp_path, master=False)
    notify_socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    if by_systemd:
        notify_socket.bind(str(tmp_path / "notify"))
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
    program = (
        "from multipaxos.cli import main\n"
        "from multipaxos.chain.replicated_value import BaseReplicatedValue\n"
        "BaseReplicatedValue.timeout = lambda self, timer: self.halt('It is over.')\n"
        "main()\n"
    )
    halting = ServerProcess(
        "A", cluster.options, program=(*PYTHON_PRELOADING_MULTIPAXOS, "-c", program)
    )
    try:
        assert wait_until(lambda: halting.exit_code is not None, seconds=WAIT_SECONDS_MAX)
        halting.kill()

        path = cluster.state_directory / "A.state"
        (line,) = [line for line in halting.lines if "It is over." in line]
        # "log" is the storage format.
        assert line == f"Server A stops: It is over. (Its state: {path}.)"
        assert halting.exit_code == exit_code
    finally:
        halting.kill()
        notify_socket.close()


def test_a_service_manager_is_notified_from_start_to_stop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = LiveCluster(tmp_path, master=True)
    cluster.config = Config(cluster="live", servers=loopback_servers("A"))
    write_config(cluster.config_path, cluster.config, SHORT_TIMEOUT_SETTINGS)
    address = tmp_path / "notify"
    monkeypatch.setenv("NOTIFY_SOCKET", str(address))
    monkeypatch.setenv("WATCHDOG_USEC", "400000")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notify_socket:
        notify_socket.bind(str(address))
        notify_socket.settimeout(WAIT_SECONDS_MAX)
        notifications: list[str] = []

        def wait_for(line: str) -> None:
            while line not in notifications:
                notifications.extend(notify_socket.recv(4096).decode().split("\n"))

        try:
            cluster.start("A")
            wait_for("STATUS=Serving as the master.")
            wait_for("WATCHDOG=1")
            assert cluster.processes["A"].terminate() == 0
            wait_for("STOPPING=1")
        finally:
            cluster.close()

    notifications = [line for line in notifications if not line.startswith(("WATCHDOG", "EXTEND"))]
    assert notifications[0] == "STATUS=Loading its state."
    assert notifications.count("READY=1") == 1
    assert notifications[-2:] == ["STATUS=Stopped on request.", "STOPPING=1"]


def test_the_trace_file_gets_the_events_under_quiet(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, master=False)
    trace = tmp_path / "shared.trace"
    try:
        cluster.start(*UIDS, options=["--quiet", "--verbose", "--trace", str(trace)])
        link = cluster.propose("A", "traced").link
        # A "resolved" event says that a value was chosen; "instance" is the link's number.
        resolved = f'"kind": "resolved", "instance": {link},'
        assert wait_until(
            lambda: resolved in trace.read_text(encoding="ascii"), seconds=WAIT_SECONDS_MAX
        )
        assert not any("->" in line for line in cluster.processes["A"].lines)
    finally:
        cluster.close()

    promised: dict[tuple[str, object], int] = {}
    for event in read_trace(trace):
        if event.kind == "saved":
            number = int(str(event.fields["promised"]).partition(".")[0])
            before = promised.setdefault((event.server, event.fields["instance"]), 0)
            assert number >= before, "a promise went down"
            promised[event.server, event.fields["instance"]] = number
    assert promised


def test_the_trace_records_start_stop_and_client_outcomes(tmp_path: Path) -> None:
    # The request must still be pending at the stop, not refused for lack of a majority.
    settings = {**SHORT_TIMEOUT_SETTINGS, "retransmit_seconds": 60.0}
    cluster = LiveCluster(tmp_path, master=False, settings=settings)
    path = tmp_path / "A.trace"
    try:
        for _ in range(2):
            cluster.start("A", options=["--verbose", "--trace", str(path)])
            server_config = cluster.config.servers["A"]
            with socket.socket(type=socket.SOCK_DGRAM) as unknown_peer:
                unknown_peer.sendto(
                    b"no message", (server_config.peer.host, server_config.peer.port)
                )
            with socket.create_connection(
                (server_config.client.host, server_config.client.port)
            ) as client:
                client.sendall(b"*1\r\n$3\r\nGET\r\n")
                assert wait_until(
                    lambda: (
                        "waits to hear" in "".join(cluster.processes["A"].lines)
                        and '"called"' in path.read_text(encoding="ascii").rpartition('"trace"')[2]
                    ),
                    seconds=WAIT_SECONDS_MAX,
                )
                cluster.processes["A"].terminate()
    finally:
        cluster.close()

    process_runs = [list[TraceEvent]()]
    for event in read_trace(path):
        if event.kind == "trace":
            process_runs.append([])
        process_runs[-1].append(event)
    first, *middle, last = process_runs.pop()
    # The header's "engine" says what wrote the trace: a real server or a simulator.
    assert (first.fields["engine"], last.kind) == ("server", "stopped")
    assert process_runs[1][0].fields["clock"] == first.fields["clock"]
    assert middle[0].kind == "started"
    assert {"datagram refused", "called", "returned"} <= {event.kind for event in middle}
    (returned,) = (event.fields for event in middle if event.kind == "returned")
    assert (returned["operation"], returned["status"]) == ("get", "unknown")


@pytest.mark.parametrize(
    "options, table, shows_value",
    [
        ([], "", False),
        (["--log-format=json"], "", False),
        (["--verbose"], "", True),
        ([], "[options]\nquiet = false\n", True),
    ],
)
def test_a_configured_server_prints_a_value_only_if_asked(
    tmp_path: Path, options: list[str], table: str, shows_value: bool
) -> None:
    """The second start shows the banner of a server that has a value."""
    cluster = LiveCluster(tmp_path, master=False)
    cluster.config = Config(cluster="live", servers=loopback_servers("A"))
    write_config(cluster.config_path, cluster.config, SHORT_TIMEOUT_SETTINGS)
    cluster.config_path.write_text(cluster.config_path.read_text() + table)
    try:
        for value in ("hunter2", "another"):
            process = cluster.spawn("A", [*cluster.options, *options])
            cluster.wait_until_serving("A")
            cluster.propose("A", value)
            process.terminate()
    finally:
        cluster.close()

    has_shown = [bool(process.lines_with("hunter2")) for process in cluster.all_processes]
    assert has_shown == [shows_value] * 2
