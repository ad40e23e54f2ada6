"""The warnings and advice that a replica's background server sends to the application's log."""

import json
import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from harness.virtual.cluster import Cluster

from multipaxos.joining.application import log_forwarding
from multipaxos.joining.application.log_forwarding import forward_log
from multipaxos.joining.background.status_reporter import ReplicaStatusReporter, membership_commands
from multipaxos.joining.directory import LOG_FILE, ByteLocks, ProcessStatus, read_status
from multipaxos.joining.peer_list import Entry
from multipaxos.runtime.ports import NotStartedError


@pytest.fixture
def locks(tmp_path: Path) -> Iterator[ByteLocks]:
    """Yield the file locks of a state directory."""
    opened = ByteLocks(tmp_path)
    opened.open()
    yield opened
    os.close(opened.descriptor)


def append_to_log(directory: Path, text: str) -> None:
    with (directory / LOG_FILE).open("a") as file:
        file.write(text)


def log_line(level: str, text: str) -> str:
    """Return a line as a server logs it."""
    return json.dumps({"level": level, "server": "A", "event": "alarm", "text": text}) + "\n"


def test_each_warning_is_forwarded_once_as_a_complete_line(
    tmp_path: Path, locks: ByteLocks, caplog: pytest.LogCaptureFixture
) -> None:
    second = log_line("warning", "100 %s full")
    append_to_log(tmp_path, log_line("info", "starts") + log_line("warning", "slow") + second[:20])
    forward_log(tmp_path, locks)
    forward_log(tmp_path, locks)
    append_to_log(tmp_path, second[20:] + "Traceback\n")
    forward_log(tmp_path, locks)

    assert caplog.messages == ["server A: slow", "server A: 100 %s full", "Traceback"]


def test_the_log_has_a_bounded_size(
    tmp_path: Path,
    locks: ByteLocks,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(log_forwarding, "LOG_BYTES_MAX", 300)

    for number in range(50):
        append_to_log(tmp_path, log_line("warning", str(number)))
        forward_log(tmp_path, locks)

    assert caplog.messages == [f"server A: {number}" for number in range(50)]
    assert sum(path.stat().st_size for path in tmp_path.iterdir()) < 800


@pytest.mark.parametrize(
    "names, commands",
    [("ABC", []), ("ABCD", ["add D"]), ("A", ["remove B", "remove C"]), ("ACD", ["replace B D"])],
)
def test_the_commands_make_the_members_equal_to_the_list(names: str, commands: list[str]) -> None:
    charter = Cluster().server.replica.snapshot.charter
    assert charter is not None

    suggested = membership_commands(charter, [*map(Entry, names)])

    assert [*suggested] == [f"'multipaxos members {arguments}'" for arguments in commands]


def test_the_log_names_the_command_that_finishes_an_upgrade(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = Cluster(version=9)  # An older version of the state machine.

    ReplicaStatusReporter(
        tmp_path, Entry("A"), [*map(Entry, "ABC")], ProcessStatus(has_ended=False)
    ).on_started(cluster.server)
    cluster.run(15)

    assert f"'multipaxos upgrade finish --config {tmp_path}/cluster.toml'" in caplog.text


def test_bootstrapping_a_single_voter_on_a_non_loopback_address_warns(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Several replicas behind one DNS name could each be bootstrapping a cluster."""
    server = Cluster(uids="A", starts=False).build("A")

    ReplicaStatusReporter(tmp_path, Entry("A"), (Entry("A"),), ProcessStatus()).on_started(server)

    assert "founds a new cluster, with A as its only voter" in caplog.text
    server.stop()


def test_a_server_does_not_start_with_the_list_of_another_cluster(tmp_path: Path) -> None:
    """A voter that has merely left the list starts, because the quorum may need it."""
    server = Cluster().server

    def check(names: str) -> None:
        entries = [*map(Entry, names)]
        reporter = ReplicaStatusReporter(tmp_path, Entry("A"), entries, ProcessStatus())
        reporter.check_before_start(server)

    check("CX")
    assert not read_status(tmp_path).is_retired
    with pytest.raises(NotStartedError, match="nor any member of its cluster is among X, Y"):
        check("XY")
    assert read_status(tmp_path).is_retired
