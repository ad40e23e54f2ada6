"""Tests ``multipaxos diagram``, which draws traces as a space-time diagram."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from multipaxos.cli import main
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.trace import TraceEvent, read_trace, write_trace


def draw(*arguments: object) -> Result:
    return CliRunner().invoke(main, ["diagram", *map(str, arguments)])


def record_trace(path: Path) -> list[TraceEvent]:
    """Write the trace of one update to *path*, and return it."""
    cluster = SimulatedCluster(seed=1, founded=True)
    cluster.start()
    call = cluster.submit("A", ("SET", "hello"))
    cluster.run_until(lambda: call.answered, limit_seconds=10)
    cluster.run_for(0.1)
    write_trace(path, cluster.trace.events)
    return list(read_trace(path))


def single_server_trace(server: str, events: list[TraceEvent], **header: Any) -> list[TraceEvent]:
    """Return what a real *server* would trace: it cannot see drops, or when a value is chosen."""
    (head,) = (event for event in events if event.kind == "trace")  # The trace's header.
    # "engine" says what wrote the trace, and "clock" identifies the clock of its timestamps.
    fields = {**head.fields, "engine": "server", "clock": "boot", **header}
    server_events = [TraceEvent(seconds=head.seconds, server=server, kind="trace", fields=fields)]
    for event in events:
        if event.server == server and event.kind not in ("trace", "chosen", "dropped"):
            fields_without_id = {
                name: value for name, value in event.fields.items() if name != "id"
            }
            server_events.append(
                TraceEvent(
                    seconds=event.seconds + 5000.0,
                    server=server,
                    kind=event.kind,
                    fields=fields_without_id,
                )
            )
    return server_events


def test_a_trace_is_drawn_in_80_columns(tmp_path: Path) -> None:
    """In a pipe there is no terminal to ask for its width."""
    record_trace(tmp_path / "run.ndjson")

    result = draw(tmp_path / "run.ndjson")

    assert result.exit_code == 0
    assert 'link 1 is chosen: "hello"' in result.stdout
    assert "Legend: # saved" in result.stdout
    assert "\x1b" not in result.stdout
    assert max(map(len, result.stdout.splitlines())) == 80


def test_traces_of_several_servers_make_one_diagram(tmp_path: Path) -> None:
    """The diagram infers from the votes that a value is chosen, before any server learns it."""
    events = record_trace(tmp_path / "run.ndjson")
    for server in "ABC":
        write_trace(tmp_path / f"{server}.ndjson", single_server_trace(server, events))

    result = draw(*(tmp_path / f"{server}.ndjson" for server in "ABC"))

    assert result.exit_code == 0
    rows = result.stdout.splitlines()
    (chosen,) = (index for index, row in enumerate(rows) if "is chosen" in row)
    assert not any("link 1 =" in row for row in rows[:chosen])
    assert "?" not in result.stdout
    assert "\n0.0" in result.stdout, "a real server's times count from the trace's first event"


def test_a_single_trace_marks_arrivals_as_unseen(tmp_path: Path) -> None:
    events = record_trace(tmp_path / "run.ndjson")
    write_trace(tmp_path / "A.ndjson", single_server_trace("A", events))

    result = draw(tmp_path / "A.ndjson")

    assert result.exit_code == 0
    assert "Prepare 2.A" in result.stdout
    assert "? not seen to arrive" in result.stdout


@pytest.mark.parametrize(
    "header", [{"clock": "another boot"}, {"cluster": "another"}], ids=["clock", "cluster"]
)
def test_traces_with_incomparable_clocks_are_refused(
    tmp_path: Path, header: dict[str, str]
) -> None:
    events = record_trace(tmp_path / "run.ndjson")
    write_trace(tmp_path / "A.ndjson", single_server_trace("A", events))
    write_trace(tmp_path / "B.ndjson", single_server_trace("B", events, **header))

    result = draw(tmp_path / "A.ndjson", tmp_path / "B.ndjson")

    assert result.exit_code == 2
    assert "cannot be merged" in result.output


def test_mermaid_and_svg_are_written_to_files(tmp_path: Path) -> None:
    record_trace(tmp_path / "run.ndjson")

    result = draw(
        tmp_path / "run.ndjson", "--mermaid", tmp_path / "run.mmd", "--svg", tmp_path / "run.svg"
    )

    assert result.exit_code == 0
    assert result.stdout == f"wrote {tmp_path / 'run.mmd'}\nwrote {tmp_path / 'run.svg'}\n"
    assert (tmp_path / "run.mmd").read_text(encoding="utf-8").startswith("sequenceDiagram\n")
    assert (tmp_path / "run.svg").read_text(encoding="utf-8").startswith("<svg ")


def test_an_unwritable_file_is_reported(tmp_path: Path) -> None:
    record_trace(tmp_path / "run.ndjson")

    result = draw(tmp_path / "run.ndjson", "--svg", tmp_path / "missing" / "run.svg")

    assert result.exit_code == 1
    assert "cannot be written" in result.output


def with_unknown_version(text: str) -> str:
    head, end, rest = text.partition("\n")
    return json.dumps({**json.loads(head), "version": 99}) + end + rest


CORRUPTIONS: dict[str, tuple[Callable[[str], str], str]] = {
    "empty": (lambda _: "", "the trace is empty"),
    "cut off": (lambda text: text[:-10], "cut off"),
    "no trace": (lambda _: "hello\n", "not a trace event"),
    "binary": (lambda text: f"\x01{text}", "not a trace event"),
    "other version": (with_unknown_version, "version 99"),
    "no header": (lambda text: text.partition("\n")[2], "a trace begins with"),
    "unknown kind": (lambda text: text.replace('"sent"', '"shouted"'), "not a kind of event"),
    "no message": (lambda text: text.replace('"Prepare"', "7"), "not a message"),
}


@pytest.mark.parametrize("corruption", sorted(CORRUPTIONS))
def test_an_invalid_trace_gets_a_clear_error(tmp_path: Path, corruption: str) -> None:
    path = tmp_path / "run.ndjson"
    record_trace(path)
    corrupt, message = CORRUPTIONS[corruption]
    path.write_text(corrupt(path.read_text(encoding="ascii")), encoding="ascii")

    result = draw(path)

    assert result.exit_code == 2
    assert "run.ndjson" in result.output
    assert message in result.output
    assert len(result.output.splitlines()) == 1


@pytest.mark.parametrize(
    "arguments, expected_error",
    [
        (["missing.ndjson"], "missing.ndjson cannot be read"),
        (["."], "is a directory"),
        ([""], "Error: TRACE is empty: name a trace"),
        (["run.ndjson", "--link", "77"], "nothing to draw"),
        (["run.ndjson", "--from", "1e9"], "nothing to draw"),
        (["run.ndjson", "--from", "nan"], "Error: --from must be a number of seconds"),
        (["run.ndjson", "--until", "soon"], "Error: --until must be a number of seconds"),
        (["run.ndjson", "./run.ndjson"], "A trace is given twice"),
        (["run.ndjson", "--svg", "./run.ndjson"], "--svg would overwrite run.ndjson, which is"),
        (["run.ndjson", "--mermaid", "run.ndjson"], "--mermaid would overwrite run.ndjson, which"),
        (
            ["run.ndjson", "--svg", "x", "--mermaid", "x"],
            "--svg would overwrite x, which --mermaid",
        ),
        (["run.ndjson", "--from", "2", "--until", "1"], "would end before it starts"),
        (["run.ndjson", "--width", "3"], "from 60 to 400"),
        (["run.ndjson", "--link", "-1"], "must be a whole number"),
        ([], "Missing argument"),
    ],
)
def test_invalid_arguments_are_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, arguments: list[str], expected_error: str
) -> None:
    monkeypatch.chdir(tmp_path)
    record_trace(Path("run.ndjson"))

    result = draw(*arguments)

    assert result.exit_code == 2
    assert expected_error in result.output
    assert not Path("x").exists()
    assert Path("run.ndjson").read_text(encoding="ascii").startswith("{")
