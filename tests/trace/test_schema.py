"""Tests of validating traces against their schema, and of the errors for invalid traces."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.trace import KINDS, TraceError, TraceEvent, check_event, check_trace, read_trace
from multipaxos.trace.file import format_line


def header(**fields: Any) -> TraceEvent:
    """Return a valid trace header, with *fields* overriding the defaults."""
    return TraceEvent(
        seconds=0.0,
        server="",
        kind="trace",
        fields={
            "version": 3,
            "engine": "simulation",
            "cluster": "main",
            "servers": ["A"],
            "clock": "virtual",
            "about": {},
            **fields,
        },
    )


def event(kind: str, **fields: Any) -> TraceEvent:
    """Return an event of server A."""
    return TraceEvent(seconds=1.0, server="A", kind=kind, fields=fields)


TIMER_SET = event("timer set", timer="sync", after=1.5)  # Any timer's name would do.


@pytest.fixture(scope="module")
def events() -> list[TraceEvent]:
    """Return a trace as the simulator writes it."""
    cluster = SimulatedCluster()
    cluster.start()
    cluster.run_for(1.0)
    cluster.submit("A", ("SET", "x"))
    cluster.run_for(1.0)
    return cluster.trace.events


def first_event_of_each_kind(events: list[TraceEvent]) -> Iterator[TraceEvent]:
    seen_kinds: set[str] = set()
    for sample in events:
        if sample.kind not in seen_kinds:
            seen_kinds.add(sample.kind)
            yield sample


def test_a_trace_from_an_engine_is_valid(events: list[TraceEvent]) -> None:
    assert list(check_trace(iter(events))) == events
    assert len(events) > 50


def test_no_field_may_be_missing(events: list[TraceEvent]) -> None:
    for sample in first_event_of_each_kind(events):
        for name in sample.fields:
            rest = {other: value for other, value in sample.fields.items() if other != name}
            if name in KINDS[sample.kind]:
                with pytest.raises(TraceError, match=f"without its field '{name}'"):
                    check_event(replace(sample, fields=rest))
            else:
                check_event(replace(sample, fields=rest))


def test_no_field_may_have_the_wrong_type(events: list[TraceEvent]) -> None:
    wrong_value = object()
    for sample in first_event_of_each_kind(events):
        for name in sample.fields:
            field_type = KINDS[sample.kind].get(name, KINDS[sample.kind].get(f"{name}?"))
            if field_type != "plain":
                with pytest.raises(TraceError, match=f"field '{name}' of '{sample.kind}' is not "):
                    check_event(replace(sample, fields={**sample.fields, name: wrong_value}))


def refusal_event(reason: str, **fields: object) -> TraceEvent:
    message = {"type": "Prepare", "proposal_id": "1.A"}
    defaults = {"instance": 1, "text": "", "sender": "A", "message": message, "reason": reason}
    return event("refused", **{**defaults, **fields})


@pytest.mark.parametrize(
    "invalid_event, expected_error",
    [
        (event("sung"), "'sung' is not a kind of event"),
        (event("crashed", cause="x"), "'crashed' has no field 'cause'"),
        (event("timer set", timer="sync"), "'timer set' without its field 'after'"),
        (event("timer set", timer="sync", after=True), "'after' of 'timer set' is not a number"),
        (event("clock rate", rate="1"), "'rate' of 'clock rate' is not a number"),
        (event("started", memory=1), "'memory' of 'started' is not true or false"),
        (event("disk", fault="wet"), "is not one of full, mended"),
        # A "wires" event lists the blocked network paths.
        (event("wires", blocked=[["A", "B", "C"]]), "is not a list of pairs of names"),
        (event("wires", blocked=[["A", 1]]), "is not a list of pairs of names"),
        (refusal_event("promised"), "'refused' for 'promised' without its field 'promised_id'"),
        (
            refusal_event("ahead", promised_id="2.A"),
            "'refused' for 'ahead' without its field 'asked'",
        ),
        (
            refusal_event("promised", promised_id="2.A", message={"type": "OtherChain"}),
            "'refused' for 'promised' is about a message without a proposal",
        ),
        (replace(TIMER_SET, seconds="now"), "an event's time must be a number of seconds"),  # type: ignore[arg-type]
        (replace(TIMER_SET, seconds=True), "an event's time must be a number of seconds"),
        (replace(TIMER_SET, server=None), "an event's server and kind must be strings"),  # type: ignore[arg-type]
        (replace(TIMER_SET, kind=["sent"]), "an event's server and kind must be strings"),  # type: ignore[arg-type]
        (header(version=2), "it is a trace of version 2; this program reads version 3"),
        (header(version=True), "it is a trace of version True; this program reads version 3"),
        (header(engine="toy"), "is not one of server, simulation, scenario, exploration"),
        (header(servers="ABC"), "'servers' of 'trace' is not a list of names"),
    ],
)
def test_an_error_names_the_problem_and_its_position(
    invalid_event: TraceEvent, expected_error: str
) -> None:
    with pytest.raises(TraceError, match=f"^line 3: .*{expected_error}"):
        list(check_trace([header(), TIMER_SET, invalid_event]))


def test_a_trace_begins_with_its_header() -> None:
    with pytest.raises(TraceError, match=r"^line 1: a trace begins with an event of kind 'trace'"):
        list(check_trace([TIMER_SET]))


def test_a_trace_is_not_empty() -> None:
    with pytest.raises(TraceError, match="the trace is empty"):
        list(check_trace([]))


@pytest.mark.parametrize(
    "text, expected_error",
    [
        ("", "the trace is empty"),
        ("{}\n", "line 1: not a trace event"),
        (f"{format_line(header())}\n\n{{}}\n", "line 3: not a trace event: '{}'"),
        (f"{format_line(header())}\n{format_line(TIMER_SET)[:-1]}", "line 2: the line is cut off"),
        (f"{format_line(header())}\n\xe4\n", "line 2: not a trace event"),
        (f"{format_line(header())}\n\x00\x00\n", "line 2: not a trace event"),
        (f"{format_line(header(version=7))}\n", "line 1: it is a trace of version 7"),
        (f"{format_line(header())}\n" + '{"time": NaN, "server": "", "kind": "crashed"}\n', "time"),
        (f"{format_line(header())}\n" + "[" * 100_000 + "\n", "line 2: not a trace event"),
        (f"{format_line(header())}\n" + "9" * 5000 + "\n", "line 2: not a trace event"),
    ],
)
def test_a_damaged_file_is_refused_with_its_name_and_the_line(
    tmp_path: Path, text: str, expected_error: str
) -> None:
    path = tmp_path / "trace"
    path.write_text(text, encoding="utf-8")

    with pytest.raises(TraceError, match=expected_error) as error:
        list(read_trace(path))

    assert str(error.value).startswith((f"{path}, line ", f"{path}: the trace is empty"))
    assert "\n" not in str(error.value)


def test_events_before_the_damage_can_be_read(tmp_path: Path) -> None:
    path = tmp_path / "trace"
    path.write_text(f"{format_line(header())}\n{format_line(TIMER_SET)}\n{{", encoding="ascii")
    events_read: list[TraceEvent] = []

    # A list keeps what was read before the error.
    with pytest.raises(TraceError):
        events_read.extend(read_trace(path))

    assert events_read == [header(), TIMER_SET]
