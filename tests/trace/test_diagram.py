"""Tests of the sequence diagrams (text, Mermaid and SVG) that are drawn from protocol traces."""

import xml.etree.ElementTree as ET
from pathlib import Path

import pytest
from rich.cells import cell_len

from multipaxos.composition import strategy_names
from multipaxos.instruments.diagram import mermaid, svg, text_diagram
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.instruments.simulation.scenario import Stage
from multipaxos.trace import TraceEvent

ROOT = Path(__file__).resolve().parents[2]
SCENARIOS = {
    "happy path": "01_happy_path",
    "duel": "03_duelling_proposers",
    "delayed accept": "08_delayed_accept",
    "partition of five": "09_partition_of_five",
    "restart": "11a_restart_with_disk",
    "lease": "13_master_election",
    "lease and pause": "15d_lease_and_pause",
}
RENDERERS = {
    "txt": lambda events: f"{text_diagram(events)}\n",
    "mmd": mermaid,
    "svg": svg,
}


def scenario_trace(name: str) -> list[TraceEvent]:
    """Run the scenario *name* and return its trace."""
    script = (ROOT / f"src/multipaxos/instruments/scenarios/{name}.txt").read_text(encoding="utf-8")
    stage = Stage()
    for line in script.partition("\n----\n")[0].splitlines():
        command = line.partition("#")[0].strip()
        if command:
            stage.perform(command)
    return stage.cluster.trace.events


def trace_of_writes(*values: str) -> list[TraceEvent]:
    """Return the trace of a run in which A sets each of *values* in turn."""
    cluster = SimulatedCluster(seed=1, founded=True)
    cluster.start()
    for value in values:
        call = cluster.submit("A", ("SET", value))
        cluster.run_until(lambda call=call: call.answered, limit_seconds=10)  # type: ignore[misc]
    return cluster.trace.events


@pytest.mark.parametrize("extension", sorted(RENDERERS))
@pytest.mark.parametrize("scenario", sorted(SCENARIOS))
def test_a_diagram_matches_its_golden_file(
    scenario: str, extension: str, request: pytest.FixtureRequest
) -> None:
    """After an intended change, run ``pytest tests/trace --rewrite-diagrams`` and review it."""
    name = SCENARIOS[scenario]
    golden = Path(__file__).parent / "diagrams" / f"{name}.{extension}"

    diagram = RENDERERS[extension](scenario_trace(name))

    if request.config.getoption("--rewrite-diagrams", default=False):
        golden.write_text(diagram, encoding="utf-8")
    assert diagram == golden.read_text(encoding="utf-8")


@pytest.mark.parametrize("width", [60, 80, 132])
@pytest.mark.parametrize("scenario", sorted(SCENARIOS))
def test_no_row_is_wider_than_the_terminal(scenario: str, width: int) -> None:
    """A wrapped row would break the alignment of the columns."""
    diagram = str(text_diagram(scenario_trace(SCENARIOS[scenario]), width=width))

    assert max(cell_len(row) for row in diagram.splitlines()) <= width


def test_a_chosen_value_is_drawn_before_any_server_learns_it() -> None:
    rows = str(text_diagram(scenario_trace("01_happy_path"))).splitlines()

    (chosen,) = (index for index, row in enumerate(rows) if "is chosen" in row)
    assert rows[chosen].startswith("===")
    assert rows[chosen].endswith("===")
    assert all("link 1 =" not in row for row in rows[:chosen])
    assert any("link 1 =" in row for row in rows[chosen:])


def test_a_late_message_is_drawn_where_it_leaves_and_where_it_ends() -> None:
    """The labels "~2" and "2~" connect the arrow's halves. "2.A" is proposal number 2 of A."""
    rows = str(text_diagram(scenario_trace("08_delayed_accept"))).splitlines()

    sent = next(index for index, row in enumerate(rows) if 'Accept 2.A "x" -----~2' in row)
    arrived = next(index for index, row in enumerate(rows) if '2~----- Accept 2.A "x"' in row)
    chosen = next(index for index, row in enumerate(rows) if "is chosen" in row)
    assert sent < chosen < arrived
    assert rows[arrived].rstrip(" |").endswith(">!")
    assert "refused: promised 3.B" in rows[arrived + 1]


VALUES_TO_ESCAPE = (
    "end",
    "a;b#c%%{x}:y",
    "<script>&amp;</script>",
    "\x1b[31mred",
    "\N{RIGHT-TO-LEFT OVERRIDE}txt",
    "wide \N{CJK UNIFIED IDEOGRAPH-65E5}\N{CJK UNIFIED IDEOGRAPH-672C}",
    "accent e\N{COMBINING ACUTE ACCENT}",
)


def test_the_terminal_diagram_escapes_values() -> None:
    rows = str(text_diagram(trace_of_writes(*VALUES_TO_ESCAPE))).splitlines()

    assert all(row.isprintable() for row in rows)
    assert max(map(cell_len, rows)) <= 80
    wide = [row for row in rows if "wide" in row and row.endswith(("|", "#"))]
    assert wide
    assert {cell_len(row) for row in wide} == {79}


def test_mermaid_escapes_values() -> None:
    """Characters of Mermaid's syntax may appear only as entities, written ``#code;``."""
    for line in mermaid(trace_of_writes(*VALUES_TO_ESCAPE)).splitlines()[1:]:
        head, colon, label = line.strip().partition(": ")
        if colon:
            assert head.split()[0] in ("Note", head), line
            bare = "".join(part.partition(";")[2] for part in f";{label}".split("#"))
            assert not set(bare) & set("#;:%<>{}[]`\\"), line
        else:
            assert head.startswith(("participant server", "actor client")), line


def test_svg_escapes_values() -> None:
    tree = ET.fromstring(svg(trace_of_writes(*VALUES_TO_ESCAPE)))  # noqa: S314 - our own output

    kinds = {element.tag.rpartition("}")[2] for element in tree.iter()}
    assert kinds <= {"svg", "title", "style", "line", "polygon", "path", "rect", "text"}
    assert any("<script>" in (element.text or "") for element in tree.iter())


def test_an_idle_minute_collapses_to_one_line() -> None:
    mixin_names = strategy_names(master=True)
    cluster = SimulatedCluster(seed=7, founded=True, strategies=mixin_names)
    cluster.start()
    cluster.run_for(60.0)

    rows = str(text_diagram(cluster.trace.events)).splitlines()

    assert len(rows) < 40
    assert any(" messages of " in row and "renewals" in row for row in rows)
    assert len(str(text_diagram(cluster.trace.events, collapsed=False)).splitlines()) > 300


def test_one_link_of_a_run_can_be_drawn() -> None:
    diagram = str(text_diagram(trace_of_writes("one", "two", "three"), link=2))

    assert 'set "two"' in diagram
    assert "ok, link 2" in diagram
    assert "link 2 is chosen" in diagram
    assert "one" not in diagram
    assert "three" not in diagram


def test_a_time_range_can_be_drawn() -> None:
    """C crashed before the range begins, so only two lifelines are drawn."""
    cluster = SimulatedCluster(seed=1, founded=True)
    cluster.start()
    cluster.run_for(1.0)
    cluster.crash("C")
    cluster.run_for(1.0)
    cluster.submit("A", ("SET", "x"))
    cluster.run_for(1.0)

    rows = str(text_diagram(cluster.trace.events, since=2.0, until=2.9)).splitlines()

    assert "crashes" not in "\n".join(rows)
    call = next(row for row in rows if 'set "x"' in row)
    assert call.count("|") == 2


def chosen_event(value: str, acceptors: list[str], proposal_id: str) -> TraceEvent:
    """Return the event of *value* being chosen for link 1."""
    fields = {
        "instance": 1,
        "proposal_id": proposal_id,
        "value": value,
        "acceptors": acceptors,
    }
    return TraceEvent(seconds=0.0, server="A", kind="chosen", fields=fields)


def test_a_second_chosen_value_is_highlighted() -> None:
    events = [
        chosen_event("x", ["A", "B"], "2.A"),
        chosen_event("x", ["B", "C"], "3.A"),
        chosen_event("y", ["B", "C"], "4.C"),
    ]

    rows = [row.strip("=! ") for row in str(text_diagram(events)).splitlines()[1:]]

    assert rows == [
        'link 1 is chosen: "x" (A and B have accepted 2.A)',
        'link 1 is chosen: "x" (B and C have accepted 3.A)',
        'link 1 is chosen AGAIN, as "y" (B and C have accepted 4.C)',
    ]


def test_an_empty_trace_gives_an_empty_diagram() -> None:
    assert str(text_diagram([])) == ""
    assert mermaid([]) == "sequenceDiagram\n"
    assert svg([]).startswith("<svg")


def test_a_broken_invariant_is_a_line_across_the_diagram() -> None:
    stage = Stage()
    stage.perform("bug forgetful-acceptor")
    stage.perform("propose A x")

    assert "! I8 SavedBeforeSent is broken !" in text_diagram(stage.events)
    assert "I8 SavedBeforeSent is broken" in svg(stage.events)
    assert "I8 SavedBeforeSent is broken" in mermaid(stage.events)


def test_a_diagram_shows_who_the_members_are() -> None:
    """The lifeline of a non-member is dotted."""
    stage = Stage()
    for command in ("newcomers D", "propose A x", "deliver all", "remove C", "deliver all"):
        stage.perform(command)

    lines = str(text_diagram(stage.events)).splitlines()

    assert "- the members are A, B, C -" in lines[1]
    changed = next(
        n for n, line in enumerate(lines) if "from link 3 on the members are A, B" in line
    )
    assert max(line.count(" .") for line in lines[:changed]) == 1
    assert max(line.count(" .") for line in lines[changed:]) == 2
