"""
Tests of ``LiveCluster``, which connects the lab to servers.

The tests write the traces themselves, and fake the processes.
"""

import json
from pathlib import Path
from typing import Any

import pytest

from multipaxos.instruments.cli.cluster_lab import card_of
from multipaxos.instruments.lab.live import LiveCluster
from multipaxos.instruments.lab.live.cards import Card
from multipaxos.instruments.lab.live.stream import REORDER_WINDOW_SECONDS, EventStream, TraceTail
from multipaxos.machines.charter import Charter, Member, Rules
from multipaxos.server_status import ServerStatus
from multipaxos.trace import TraceEvent, plain
from multipaxos.trace.events import VERSION
from multipaxos.trace.file import FileSink, format_line

SERVERS = ("A", "B", "C")


def event(seconds: float, server: str = "A", kind: str = "stopped", **fields: object) -> TraceEvent:
    return TraceEvent(seconds=seconds, server=server, kind=kind, fields=fields)


def header(seconds: float, server: str = "A") -> TraceEvent:
    """Return the first event of a server's trace."""
    return event(
        seconds,
        server,
        "trace",
        version=VERSION,
        engine="server",  # The program that wrote the trace.
        cluster="main",
        servers=list(SERVERS),
        clock="boot",  # Timestamps count from the machine's boot.
        about={},
    )


class FakeProcesses:
    """
    Fake server processes, which record what the lab does to them.

    ``strike`` injects a fault, ``tell`` writes to standard input, and ``ask`` proposes a value.
    """

    def __init__(self) -> None:
        self.states = dict.fromkeys(SERVERS, "up")
        self.statuses: dict[str, ServerStatus] = {}
        self.actions: list[tuple[str, str]] = []
        self.input_lines: list[tuple[str, Any]] = []

    def state(self, uid: str) -> str:
        return self.states[uid]

    def card(self, uid: str) -> Card | None:
        return card_of(self.statuses[uid]) if uid in self.statuses else None

    def strike(self, action: str, uid: str) -> None:
        after = {"kill": "down", "restart": "up", "pause": "paused", "resume": "up"}
        self.states[uid] = after[action]
        self.actions.append((action, uid))

    def tell(self, uid: str, line: str) -> None:
        self.input_lines.append((uid, json.loads(line)))

    def ask(self, uid: str, value: str) -> str:
        return f"{uid} has set {value}"


class LiveHarness:
    """A ``LiveCluster`` with traces in *directory*, and a clock that the test advances."""

    def __init__(self, directory: Path) -> None:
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
        """Poll as the page does, and return the events' timestamps."""
        return [entry["time"] for entry in self.live.events_since(since)["events"]]


BUFFERED_EVENTS_MAX = 500


@pytest.fixture
def harness(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> LiveHarness:
    monkeypatch.setattr("multipaxos.instruments.lab.live.stream.KEPT_MAX", BUFFERED_EVENTS_MAX)
    return LiveHarness(tmp_path)


# -- reading the traces ----------------------------------------------------------------------------


def test_the_end_of_a_file_is_read_as_it_grows(tmp_path: Path) -> None:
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
    """The restarted server removes the partial line, and writes new events in its place."""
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
    monkeypatch.setattr("multipaxos.instruments.lab.live.stream.BLOCK_BYTES_MAX", 10)
    path = tmp_path / "A.ndjson"
    lines = [format_line(event(seconds)).encode() + b"\n" for seconds in (1.0, 2.0)]
    path.write_bytes(b"".join(lines))
    tail = TraceTail(path)

    seen = [tail.new_events(), tail.new_events(), tail.new_events()]

    assert seen == [[event(1.0)], [event(2.0)], []]


def test_events_of_all_servers_come_in_the_order_of_their_times(harness: LiveHarness) -> None:
    """Recent events are held back, because an older event may not have reached its file yet."""
    harness.write(event(1.0, "A"), event(3.0, "A"), event(2.0, "B"), event(9.99, "C"))
    early = harness.polled_times()

    harness.now += REORDER_WINDOW_SECONDS

    assert early == [1.0, 2.0, 3.0]
    assert harness.polled_times(3) == [9.99]


def test_the_page_polls_from_its_last_position(harness: LiveHarness) -> None:
    harness.write(event(1.0), event(2.0))
    first = harness.live.events_since(0)
    harness.write(event(3.0))

    second = harness.live.events_since(first["next"])

    assert [entry["time"] for entry in second["events"]] == [3.0]
    assert second["next"] == 3
    assert harness.live.events_since(99)["events"] == []


def test_old_events_are_dropped(harness: LiveHarness) -> None:
    """Memory is bounded, however long the cluster runs."""
    harness.write(*(event(number / 10_000) for number in range(BUFFERED_EVENTS_MAX + 50)))
    harness.live.events_since(0)

    poll = harness.live.events_since(1)

    assert poll["first"] == 50
    assert harness.stream.oldest_index == 50


def decision(seconds: float, server: str, number: int, link: object) -> TraceEvent:
    return event(seconds, server, "learned", instance=number, link=link, told_by="C", text="")


def link_of(*command: str) -> object:
    update = {"type": "Update", "request_id": "client/1", "command": command, "since": 1}
    return {"type": "Updates", "updates": [update]}


def test_a_new_page_gets_the_newest_link_of_an_idle_cluster(
    harness: LiveHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("multipaxos.instruments.lab.live.cluster.TOLD_MAX", 10)
    harness.write(
        *(decision(number / 10, "A", number, link_of("SET", "x")) for number in range(20))
    )
    harness.write(*(event(4.0, kind="resumed") for _ in range(100)))

    events = harness.live.events_since(0)["events"]

    assert 19 in [entry.get("instance") for entry in events]


def test_a_new_page_gets_the_first_decision_of_a_link_that_another_server_learns_late(
    harness: LiveHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The votes that the picture needs are near the first decision."""
    monkeypatch.setattr("multipaxos.instruments.lab.live.cluster.TOLD_MAX", 10)
    harness.write(decision(1.0, "A", 1, link_of("SET", "x")))
    harness.write(*(event(2.0, kind="resumed") for _ in range(100)))
    harness.write(decision(4.0, "B", 1, link_of("SET", "x")))

    events = harness.live.events_since(0)["events"]

    assert [entry["server"] for entry in events if "link" in entry] == ["A"]


# -- cards -----------------------------------------------------------------------------------------


def status(**fields: object) -> ServerStatus:
    return ServerStatus.from_dict({"uid": "A", "link": 4, "value": "x"} | fields)


@pytest.mark.parametrize(
    "fields, expected",
    [
        ({}, {"link": 4, "value": '"x"', "is_master": False}),
        ({"value": None}, {"value": "no value"}),
        ({"value": ""}, {"value": '""'}),
        ({"value": "2 keys", "has_keys": True}, {"value": "2 keys"}),
        ({"link": -1, "value": None}, {"link": None, "value": ""}),
        ({"lease": {"kind": "held", "seconds_left": 1}}, {"is_master": True}),
        ({"lease": {"kind": "respected", "seconds_left": 1}}, {"is_master": False}),
    ],
)
def test_a_card_shows_the_status_of_its_server(
    harness: LiveHarness, fields: dict[str, Any], expected: dict[str, Any]
) -> None:
    harness.processes.statuses["A"] = status(**fields)

    card = harness.live.events_since(0)["cards"]["A"]

    assert {name: card[name] for name in expected} == expected


def test_a_silent_server_keeps_its_value_but_not_its_lease(harness: LiveHarness) -> None:
    harness.processes.statuses["A"] = status(lease={"kind": "held", "seconds_left": 1})
    harness.live.events_since(0)
    del harness.processes.statuses["A"]

    card = harness.live.events_since(0)["cards"]["A"]

    assert card == {"link": 4, "value": '"x"', "is_master": False}


# -- faults ----------------------------------------------------------------------------------------


def test_a_server_is_killed_started_paused_and_resumed(harness: LiveHarness) -> None:
    for action in ("kill", "restart", "pause", "resume"):
        harness.live.fault({"action": action, "server": "B"})
    harness.now += REORDER_WINDOW_SECONDS

    poll = harness.live.events_since(0)

    assert harness.processes.actions == [(d, "B") for d in ("kill", "restart", "pause", "resume")]
    assert [entry["kind"] for entry in poll["events"]] == ["crashed", "paused", "resumed"]
    assert poll["servers"] == dict.fromkeys(SERVERS, "up")


def test_network_faults_apply_to_running_and_restarted_servers(harness: LiveHarness) -> None:
    fault = {"action": "network", "blocked": [["A", "B"]], "loss": 0.5, "delay_seconds": 0.1}
    harness.live.fault(fault)
    harness.live.fault({"action": "kill", "server": "C"})
    harness.live.fault({"action": "restart", "server": "C"})
    harness.now += REORDER_WINDOW_SECONDS

    poll = harness.live.events_since(0)

    faults = {"blocked": [["A", "B"]], "loss": 0.5, "delay_seconds": 0.1}
    assert harness.processes.input_lines == [(uid, faults) for uid in (*SERVERS, "C")]
    assert poll["faults"] == faults
    assert poll["events"][0] == {
        "time": 10.0,
        "server": "",
        "kind": "wires",
        "blocked": [["A", "B"]],
    }


def test_a_paused_server_gets_the_faults_when_it_resumes(harness: LiveHarness) -> None:
    """A paused server reads nothing, so a write to its full pipe would block forever."""
    harness.live.fault({"action": "pause", "server": "B"})
    harness.live.fault({"action": "network", "loss": 0.25})
    harness.live.fault({"action": "network", "loss": 0.5})
    before = [uid for uid, _ in harness.processes.input_lines]

    harness.live.fault({"action": "resume", "server": "B"})

    assert before == ["A", "C", "A", "C"]
    assert harness.processes.input_lines[4:] == [
        ("B", {"blocked": [], "loss": 0.5, "delay_seconds": 0.0})
    ]


def test_a_value_is_proposed(harness: LiveHarness) -> None:
    reply = harness.live.fault({"action": "propose", "server": "A", "value": "x"})
    harness.live.fault({"action": "kill", "server": "A"})

    assert reply == {"text": "A has set x"}
    with pytest.raises(ValueError, match="A is down: nobody can ask it"):
        harness.live.fault({"action": "propose", "server": "A", "value": "x"})


@pytest.mark.parametrize(
    "body, error_text",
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
    harness: LiveHarness, body: dict[str, Any], error_text: str
) -> None:
    with pytest.raises(ValueError, match=error_text):
        harness.live.fault(body)

    assert harness.processes.actions == harness.processes.input_lines == []


# -- replaying a time range ------------------------------------------------------------------------


def test_a_time_range_becomes_a_run(harness: LiveHarness) -> None:
    vote: dict[str, object] = {
        "instance": 4,
        "proposal_id": "2.A",  # Number 2 of server A.
        "value": {"type": "Nothing"},  # A no-op.
        "text": "accepted 2.A",
    }
    harness.write(
        header(1.0), event(2.0, "A", "accepted", **vote), event(2.5, "B", "accepted", **vote)
    )
    harness.live.events_since(0)

    run = harness.live.freeze(1, 3)

    assert run["title"] == "0.5 s of the running cluster"
    assert run["source"] == "live"
    assert [entry["kind"] for entry in run["events"]] == ["trace", "accepted", "accepted", "chosen"]
    assert run["decisions"][0]["acceptors"] == ["A", "B"]
    assert run["totals"]["seconds"] == 0.5


def test_a_time_range_begins_with_the_state_before_it(harness: LiveHarness) -> None:
    """No event within the range shows the earlier crashes, pauses and partitions."""
    harness.write(header(1.0), event(1.5, "C", "halted", reason="its disk is full"))
    harness.live.fault({"action": "kill", "server": "A"})
    harness.live.fault({"action": "pause", "server": "B"})
    harness.live.fault({"action": "network", "blocked": [["A", "B"]]})
    harness.now += REORDER_WINDOW_SECONDS + 1
    harness.write(event(10.5, "B", "stopped"))
    poll = harness.live.events_since(0)

    run = harness.live.freeze(poll["next"] - 1, poll["next"])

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
    assert run["preamble"] == 5


def test_a_time_range_knows_the_members_however_long_ago_they_changed(harness: LiveHarness) -> None:
    """Two acceptances are no quorum of four."""
    # birth is a member's incarnation id, and since is the link that set the configuration.
    members = tuple(Member(uid=uid, birth="1") for uid in "ABCD")
    configuration = plain(Charter(members=members, rules=Rules(sessions_max=9), since=2))
    vote: dict[str, object] = {
        "instance": 4,
        "proposal_id": "2.A",
        "value": {"type": "Nothing"},
        "text": "accepted 2.A",
    }
    harness.write(
        header(1.0), event(1.0, "A", "members", instance=3, charter=configuration, text="")
    )
    harness.write(*(event(1.5, kind="resumed") for _ in range(BUFFERED_EVENTS_MAX)))
    harness.write(event(2.0, "A", "accepted", **vote), event(2.5, "B", "accepted", **vote))
    harness.live.events_since(0)

    run = harness.live.freeze(BUFFERED_EVENTS_MAX + 2, BUFFERED_EVENTS_MAX + 4)

    assert [entry["kind"] for entry in run["events"]] == [
        "trace",
        "members",
        "accepted",
        "accepted",
    ]


def test_an_empty_time_range_cannot_become_a_run(harness: LiveHarness) -> None:
    with pytest.raises(ValueError, match="nothing has happened there"):
        harness.live.freeze(0, 10)
