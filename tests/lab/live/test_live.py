"""A running cluster behind the page, with traces that the test writes and processes it invents."""

import json
from pathlib import Path
from typing import Any

import pytest

from multipaxos.instruments.lab.live import LiveCluster
from multipaxos.instruments.lab.live.stream import REORDER_WINDOW_SECONDS, EventStream, TraceTail
from multipaxos.machines.charter import Charter, Member, Rules
from multipaxos.trace import TraceEvent, plain
from multipaxos.trace.events import VERSION
from multipaxos.trace.file import FileSink, format_line

SERVERS = ("A", "B", "C")


def event(seconds: float, server: str = "A", kind: str = "stopped", **fields: object) -> TraceEvent:
    """Return an event of a trace."""
    return TraceEvent(seconds=seconds, server=server, kind=kind, fields=fields)


def header(seconds: float, server: str = "A") -> TraceEvent:
    """Return what a server's trace begins with."""
    return event(
        seconds,
        server,
        "trace",
        version=VERSION,
        engine="server",
        cluster="main",
        servers=list(SERVERS),
        clock="boot",
        about={},
    )


class FakeProcesses:
    """Processes that do what they are told."""

    def __init__(self) -> None:
        """Begin with all of them up."""
        self.states = dict.fromkeys(SERVERS, "up")
        self.actions: list[tuple[str, str]] = []
        self.input_lines: list[tuple[str, Any]] = []

    def state(self, uid: str) -> str:
        """Return how *uid* is."""
        return self.states[uid]

    def strike(self, action: str, uid: str) -> None:
        """Change how *uid* is."""
        after = {"kill": "down", "restart": "up", "pause": "paused", "resume": "up"}
        self.states[uid] = after[action]
        self.actions.append((action, uid))

    def tell(self, uid: str, line: str) -> None:
        """Note what *uid* is told."""
        self.input_lines.append((uid, json.loads(line)))

    def ask(self, uid: str, value: str) -> str:
        """Say that it was done."""
        return f"{uid} has set {value}"


class LiveHarness:
    """A cluster whose traces lie in *directory*, and whose clock the test moves."""

    def __init__(self, directory: Path) -> None:
        """Begin at ten seconds, without a line."""
        self.now = 10.0
        self.paths = {uid: directory / f"{uid}.ndjson" for uid in SERVERS}
        tails = [TraceTail(path) for path in self.paths.values()]
        self.stream = EventStream(tails, clock=lambda: self.now)
        self.processes = FakeProcesses()
        self.live = LiveCluster(SERVERS, self.stream, self.processes)

    def write(self, *events: TraceEvent) -> None:
        """Append each of *events* to its server's trace."""
        for entry in events:
            with self.paths[entry.server].open("a") as file:
                file.write(format_line(entry) + "\n")

    def polled_times(self, since: int = 0) -> list[float]:
        """Return when the events were that the page is told."""
        return [entry["time"] for entry in self.live.events_since(since)["events"]]


BUFFERED_EVENTS_MAX = 500


@pytest.fixture
def stage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> LiveHarness:
    """Return a stage in a directory of the test's own, which keeps fewer events than usual."""
    monkeypatch.setattr("multipaxos.instruments.lab.live.stream.KEPT_MAX", BUFFERED_EVENTS_MAX)
    return LiveHarness(tmp_path)


# ---------------------------------------------------------------------------------------- the trace


def test_the_end_of_a_file_is_read_as_it_grows(tmp_path: Path) -> None:
    """A line counts when it has ended, and once; what is no event is left out."""
    path = tmp_path / "A.ndjson"
    tail = TraceTail(path)
    missing = tail.new_events()
    line = format_line(event(1.0)).encode() + b"\n"

    path.write_bytes(line[:20])
    half = tail.new_events()
    with path.open("ab") as file:
        file.write(line[20:] + b'{"time": 1\n\xff\n' + line)
    complete = tail.new_events()

    assert (missing, half) == ([], [])
    assert complete == [event(1.0), event(1.0)]
    assert tail.new_events() == []


def test_a_truncated_line_loses_no_event_after_the_restart(
    tmp_path: Path,
) -> None:
    """The next life cuts it off; what it writes instead is read from its beginning."""
    path = tmp_path / "A.ndjson"
    tail = TraceTail(path)
    path.write_bytes(format_line(event(1.0)).encode() + b"\n" + b'{"time": 1.5, ' + b" " * 200)
    before = tail.new_events()

    sink = FileSink(path)
    for seconds in (2.0, 3.0, 4.0):
        sink.write(event(seconds))
    sink.close()

    assert before == [event(1.0)]
    assert tail.new_events() == [event(2.0), event(3.0), event(4.0)]


def test_a_line_longer_than_a_block_is_read_as_a_whole(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """And the lines behind it."""
    monkeypatch.setattr("multipaxos.instruments.lab.live.stream.BLOCK_BYTES_MAX", 10)
    path = tmp_path / "A.ndjson"
    lines = [format_line(event(seconds)).encode() + b"\n" for seconds in (1.0, 2.0)]
    path.write_bytes(b"".join(lines))
    tail = TraceTail(path)

    seen = [tail.new_events(), tail.new_events(), tail.new_events()]

    assert seen == [[event(1.0)], [event(2.0)], []]


def test_events_of_all_servers_come_in_the_order_of_their_times(stage: LiveHarness) -> None:
    """The youngest wait a moment: an older one may not have reached its file yet."""
    stage.write(event(1.0, "A"), event(3.0, "A"), event(2.0, "B"), event(9.99, "C"))
    early = stage.polled_times()

    stage.now += REORDER_WINDOW_SECONDS

    assert early == [1.0, 2.0, 3.0]
    assert stage.polled_times(3) == [9.99]


def test_the_page_polls_from_its_last_position(stage: LiveHarness) -> None:
    """And is told each event once."""
    stage.write(event(1.0), event(2.0))
    first = stage.live.events_since(0)
    stage.write(event(3.0))

    second = stage.live.events_since(first["next"])

    assert [entry["time"] for entry in second["events"]] == [3.0]
    assert second["next"] == 3
    assert stage.live.events_since(99)["events"] == []


def test_old_events_are_dropped(stage: LiveHarness) -> None:
    """Memory is bounded, however long the cluster runs."""
    stage.write(*(event(number / 10_000) for number in range(BUFFERED_EVENTS_MAX + 50)))
    stage.live.events_since(0)

    poll = stage.live.events_since(1)

    assert poll["first"] == 50
    assert stage.stream.oldest_index == 50


# --------------------------------------------------------------------------------------- its faults


def test_a_server_is_killed_started_paused_and_resumed(stage: LiveHarness) -> None:
    """What it cannot tell itself stands in the trace."""
    for action in ("kill", "restart", "pause", "resume"):
        stage.live.fault({"action": action, "server": "B"})
    stage.now += REORDER_WINDOW_SECONDS

    poll = stage.live.events_since(0)

    assert stage.processes.actions == [(d, "B") for d in ("kill", "restart", "pause", "resume")]
    assert [entry["kind"] for entry in poll["events"]] == ["crashed", "paused", "resumed"]
    assert poll["servers"] == dict.fromkeys(SERVERS, "up")


def test_network_faults_apply_to_running_and_restarted_servers(stage: LiveHarness) -> None:
    """A process that is started anew is told what is wrong."""
    fault = {"action": "network", "blocked": [["A", "B"]], "loss": 0.5, "delay_seconds": 0.1}
    stage.live.fault(fault)
    stage.live.fault({"action": "kill", "server": "C"})
    stage.live.fault({"action": "restart", "server": "C"})
    stage.now += REORDER_WINDOW_SECONDS

    poll = stage.live.events_since(0)

    faults = {"blocked": [["A", "B"]], "loss": 0.5, "delay_seconds": 0.1}
    assert stage.processes.input_lines == [(uid, faults) for uid in (*SERVERS, "C")]
    assert poll["faults"] == faults
    assert poll["events"][0] == {
        "time": 10.0,
        "server": "",
        "kind": "wires",
        "blocked": [["A", "B"]],
    }


def test_a_paused_server_gets_the_faults_when_it_resumes(stage: LiveHarness) -> None:
    """Until then it reads nothing, and to tell it more than a pipe holds would last for ever."""
    stage.live.fault({"action": "pause", "server": "B"})
    stage.live.fault({"action": "network", "loss": 0.25})
    stage.live.fault({"action": "network", "loss": 0.5})
    before = [uid for uid, _ in stage.processes.input_lines]

    stage.live.fault({"action": "resume", "server": "B"})

    assert before == ["A", "C", "A", "C"]
    assert stage.processes.input_lines[4:] == [
        ("B", {"blocked": [], "loss": 0.5, "delay_seconds": 0.0})
    ]


def test_a_value_is_proposed(stage: LiveHarness) -> None:
    """Through the server that was named, unless it is down."""
    reply = stage.live.fault({"action": "propose", "server": "A", "value": "x"})
    stage.live.fault({"action": "kill", "server": "A"})

    assert reply == {"text": "A has set x"}
    with pytest.raises(ValueError, match="A is down: nobody can ask it"):
        stage.live.fault({"action": "propose", "server": "A", "value": "x"})


@pytest.mark.parametrize(
    "wish, sentence",
    [
        ({}, "an action is one of kill, restart, pause, resume"),
        ({"action": "burn", "server": "A"}, "an action is one of"),
        ({"action": "kill"}, "an action is one of"),
        ({"action": "kill", "server": 7}, "an action is one of"),
        ({"action": "kill", "server": "Z"}, "there is no server 'Z'; there are A, B, C"),
        ({"action": "restart", "server": "A"}, "A is up: there is nothing to restart"),
        ({"action": "resume", "server": "A"}, "A is up: there is nothing to resume"),
        ({"action": "network", "loss": 2}, "loss must be a number from 0 to 1"),
        ({"action": "network", "blocked": [["A", "Z"]]}, "blocked must be a list of pairs"),
        ({"action": "network", "earthquake": 1}, "may only have blocked, delay_seconds, loss"),
        ({"action": "propose", "server": "A", "value": ""}, "a value has 1 to 1,000 characters"),
        ({"action": "propose", "server": "A", "value": "x" * 1001}, "a value has 1 to 1,000"),
    ],
)
def test_an_impossible_request_gives_a_clear_error(
    stage: LiveHarness, wish: dict[str, Any], sentence: str
) -> None:
    """And nothing happens."""
    with pytest.raises(ValueError, match=sentence):
        stage.live.fault(wish)

    assert stage.processes.actions == stage.processes.input_lines == []


# ---------------------------------------------------------------------------------------- a stretch


def test_a_time_range_becomes_a_run(stage: LiveHarness) -> None:
    """With the instant of choice that its votes give."""
    vote: dict[str, object] = {
        "instance": 4,
        "proposal_id": "2.A",
        "value": {"type": "Nothing"},
        "text": "accepted 2.A",
    }
    stage.write(
        header(1.0), event(2.0, "A", "accepted", **vote), event(2.5, "B", "accepted", **vote)
    )
    stage.live.events_since(0)

    run = stage.live.freeze(1, 3)

    assert run["title"] == "0.5 s of the running cluster"
    assert run["source"] == "live"
    assert [entry["kind"] for entry in run["events"]] == ["trace", "accepted", "accepted", "chosen"]
    assert run["decisions"][0]["acceptors"] == ["A", "B"]
    assert run["totals"]["seconds"] == 0.5


def test_a_time_range_begins_with_the_state_before_it(stage: LiveHarness) -> None:
    """Who was down or stood still, and which wires were cut: nothing in the stretch tells of it."""
    stage.write(header(1.0), event(1.5, "C", "halted", reason="its disk is full"))
    stage.live.fault({"action": "kill", "server": "A"})
    stage.live.fault({"action": "pause", "server": "B"})
    stage.live.fault({"action": "network", "blocked": [["A", "B"]]})
    stage.now += REORDER_WINDOW_SECONDS + 1
    stage.write(event(10.5, "B", "stopped"))
    poll = stage.live.events_since(0)

    run = stage.live.freeze(poll["next"] - 1, poll["next"])

    kinds = [(entry["server"], entry["kind"]) for entry in run["events"]]
    assert kinds == [
        ("A", "trace"),
        ("C", "halted"),
        ("A", "crashed"),
        ("B", "paused"),
        ("", "wires"),
        ("B", "stopped"),
    ]
    assert {entry["time"] for entry in run["events"]} == {10.5}


def test_a_time_range_knows_the_members_however_long_ago_they_changed(stage: LiveHarness) -> None:
    """Two acceptances are no quorum of four."""
    members = tuple(Member(uid=uid, birth="1") for uid in "ABCD")
    configuration = plain(Charter(members=members, rules=Rules(sessions_max=9), since=2))
    vote: dict[str, object] = {
        "instance": 4,
        "proposal_id": "2.A",
        "value": {"type": "Nothing"},
        "text": "accepted 2.A",
    }
    stage.write(header(1.0), event(1.0, "A", "members", instance=3, charter=configuration, text=""))
    stage.write(*(event(1.5, kind="resumed") for _ in range(BUFFERED_EVENTS_MAX)))
    stage.write(event(2.0, "A", "accepted", **vote), event(2.5, "B", "accepted", **vote))
    stage.live.events_since(0)

    run = stage.live.freeze(BUFFERED_EVENTS_MAX + 2, BUFFERED_EVENTS_MAX + 4)

    assert [entry["kind"] for entry in run["events"]] == [
        "trace",
        "members",
        "accepted",
        "accepted",
    ]


def test_an_empty_time_range_cannot_become_a_run(stage: LiveHarness) -> None:
    """It is said so."""
    with pytest.raises(ValueError, match="nothing has happened there"):
        stage.live.freeze(0, 10)
