"""What a replica's server tells the program's log."""

import json
import os
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.servers.cluster import Cluster

from multipaxos.joining import relay
from multipaxos.joining.directory import LOG, Locks, ServerStatus, read_status
from multipaxos.joining.entries import Entry
from multipaxos.joining.relay import relay_log
from multipaxos.joining.reporter import StatusReporter, changes_of_members
from multipaxos.runtime.ports import NotStartedError


@pytest.fixture
def locks(tmp_path: Path) -> Iterator[Locks]:
    """Yield the open locks of a directory."""
    (opened := Locks(tmp_path)).open()
    yield opened
    os.close(opened.descriptor)


def append(directory: Path, text: str) -> None:
    """Add *text* to the server's log."""
    with (directory / LOG).open("a") as file:
        file.write(text)


def line(level: str, text: str) -> str:
    """Return a line as a server logs it."""
    return json.dumps({"level": level, "server": "A", "event": "alarm", "text": text}) + "\n"


def test_each_warning_is_relayed_once_and_whole(
    tmp_path: Path, locks: Locks, caplog: pytest.LogCaptureFixture
) -> None:
    """So is whatever Python prints when it crashes."""
    second = line("warning", "100 %s full")
    append(tmp_path, line("info", "starts") + line("warning", "slow") + second[:20])
    relay_log(tmp_path, locks)
    relay_log(tmp_path, locks)
    append(tmp_path, second[20:] + "Traceback\n")
    relay_log(tmp_path, locks)

    assert caplog.messages == ["server A: slow", "server A: 100 %s full", "Traceback"]


def test_the_log_has_a_bounded_size(
    tmp_path: Path, locks: Locks, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No warning is lost when it begins anew."""
    monkeypatch.setattr(relay, "LOG_BYTES_MAX", 300)

    for number in range(50):
        append(tmp_path, line("warning", str(number)))
        relay_log(tmp_path, locks)

    assert caplog.messages == [f"server A: {number}" for number in range(50)]
    assert sum(path.stat().st_size for path in tmp_path.iterdir()) < 800


@pytest.mark.parametrize(
    "names, commands",
    [("ABC", []), ("ABCD", ["add D"]), ("A", ["remove B", "remove C"]), ("ACD", ["replace B D"])],
)
def test_the_commands_make_the_members_equal_to_the_list(names: str, commands: list[str]) -> None:
    """A voter that gives way to another is replaced."""
    charter = Cluster().server.replica.snapshot.charter
    assert charter is not None

    found = changes_of_members(charter, [*map(Entry, names)])

    assert [*found] == [f"'multipaxos members {words}'" for words in commands]


def test_the_log_names_the_command_that_finishes_an_upgrade(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """The cluster stays at its version until then."""
    cluster = Cluster(version=9)

    StatusReporter(
        tmp_path, Entry("A"), [*map(Entry, "ABC")], ServerStatus(has_ended=False)
    ).follow(cluster.server)
    cluster.run(15)

    assert f"'multipaxos upgrade finish --config {tmp_path}/cluster.toml'" in caplog.text


def test_founding_alone_beyond_loopback_is_a_warning(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Each replica behind one name could be doing the same."""
    server = Cluster(uids="A", starts=False).build("A")

    StatusReporter(tmp_path, Entry("A"), (Entry("A"),), ServerStatus()).follow(server)

    assert "founds a new cluster, with A as its only voter" in caplog.text
    server.stop()


def test_a_server_does_not_start_with_the_list_of_another_cluster(tmp_path: Path) -> None:
    """A voter that has merely left the list starts, because the quorum may need it."""
    server = Cluster().server

    def check(names: str) -> None:
        entries = [*map(Entry, names)]
        StatusReporter(tmp_path, Entry("A"), entries, ServerStatus()).check(server)

    check("CX")
    assert not read_status(tmp_path).is_retired
    with pytest.raises(NotStartedError, match="nor any member of its cluster is among X, Y"):
        check("XY")
    assert read_status(tmp_path).is_retired
