"""Readers of a protocol trace derive each link's quorums from the membership changes before it."""

from pathlib import Path

import pytest

from composable_paxos import Quorums
from multipaxos.instruments.invariants.conformance import judge
from multipaxos.instruments.simulation.scenario import Stage
from multipaxos.trace import TraceEvent, write_trace
from multipaxos.trace.descriptions.values import describe_reconfiguration
from multipaxos.trace.quorums import QuorumsByLink

SCRIPT = """\
newcomers D
add D
deliver all
fire D rejoin
deliver all
remove B
deliver all
propose A x
deliver all"""
ABCD = Quorums.majority("ABCD")


@pytest.fixture(scope="module")
def events() -> list[TraceEvent]:
    """Return the trace of a cluster that D joined and B left."""
    stage = Stage()
    for command in SCRIPT.splitlines():
        stage.perform(command)
    return stage.events


def test_each_link_has_the_quorums_of_its_members(events: list[TraceEvent]) -> None:
    """Link 0 needs every server's vote. A change takes effect at the next link."""
    changed = [
        event.fields["instance"]
        for event in events
        if event.kind == "chosen" and "MEMBERS" in str(event.fields["value"])
    ]
    admitted = next(
        event.fields["instance"]
        for event in events
        if event.kind == "chosen" and "NAME" in str(event.fields["value"])
    )
    assert isinstance(admitted, int)
    added, removed = changed
    assert isinstance(removed, int)

    quorums = QuorumsByLink(events)

    assert added == 1
    assert quorums.for_link(0).promise_size == quorums.for_link(0).accept_size == len("ABC")
    assert quorums.for_link(admitted) == Quorums.majority("ABC")
    assert quorums.for_link(admitted + 1) == quorums.for_link(removed) == ABCD
    assert quorums.for_link(removed + 1) == Quorums.majority("ACD")


def test_a_trace_without_members_has_the_quorums_of_its_header() -> None:
    """Early releases did not store the members in the chain."""
    assert QuorumsByLink([], "ABCD").for_link(0) == QuorumsByLink([], "ABCD").for_link(7) == ABCD


def test_traces_are_checked_by_the_members_of_each_link(
    tmp_path: Path, events: list[TraceEvent]
) -> None:
    """Two acceptances of four servers decide while only three of them are members."""
    path = tmp_path / "trace.ndjson"
    write_trace(path, events)

    verdict = judge([path])

    assert verdict.violation is None


@pytest.mark.parametrize(
    "command, expected",
    [
        ("MEMBERS ADD 0 D d:1 d:2", "add D"),
        ("MEMBERS REPLACE 0 B D d:1 d:2", "replace B by D"),
        ("MEMBERS REMOVE 0 B", "remove B"),
        ("NAME D 77 88", "D is a member anew"),
        ("RULES SET 0 sessions_max 5", "the rule sessions_max is 5"),
        ("BEGIN sessions_max=5 A:1 B:2", "the members are A, B"),
        ("LUNCH", None),
    ],
)
def test_a_membership_change_is_described(command: str, expected: str | None) -> None:
    assert describe_reconfiguration(["MULTIPAXOS", *command.split()]) == expected
