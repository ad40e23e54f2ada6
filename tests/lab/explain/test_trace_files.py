"""The lab loads, merges and checks trace files, including incomplete and invalid files."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from tests.lab.traces import write_per_server_traces

from multipaxos.cli import main
from multipaxos.errors import MultipaxosError
from multipaxos.instruments.lab import trace_files as traces
from multipaxos.instruments.lab.explain import Explanation, explain
from multipaxos.instruments.lab.trace_files import read_and_check
from multipaxos.instruments.simulation.cluster import SimulatedCluster
from multipaxos.trace import TraceError, TraceEvent, check_trace, write_trace

ExplainedRun = tuple[list[TraceEvent], Explanation]


@pytest.fixture
def sample_events() -> list[TraceEvent]:
    """Return the events of a cluster that bootstrapped a chain and decided some links."""
    cluster = SimulatedCluster(seed=3)
    cluster.start()
    cluster.run_for(2.0)
    for number in range(5):
        cluster.submit("ABC"[number % 3], ("SET", f"v{number}"))
        cluster.run_for(0.3)
    assert not cluster.unanswered
    return list(cluster.trace.events)


def test_traces_of_several_servers_are_merged(
    sample_events: list[TraceEvent], tmp_path: Path
) -> None:
    """No single server sees when a value is chosen, so the merge must infer those events."""
    paths = write_per_server_traces(sample_events, tmp_path)

    events, title, *_ = read_and_check(paths)

    assert title == "Cluster test: A, B and C"
    assert list(check_trace(events)) == events
    links: list[Any] = [e.fields["instance"] for e in events if e.kind == "chosen"]
    assert links == sorted(set(links))
    assert len(links) >= 6
    explanation = explain(events)
    assert not explanation.violations
    assert [why for why in explanation.why if why and "breaks the rule" in why[1]] == []
    # Only the file's header, of kind "trace", has no explanation.
    assert {e.kind for e, w in zip(events, explanation.why, strict=True) if w is None} == {"trace"}
    assert all(message.id is None for message in explanation.messages)


def test_the_trace_of_one_server_is_explained(
    sample_events: list[TraceEvent], tmp_path: Path
) -> None:
    path = write_per_server_traces(sample_events, tmp_path)[1]

    events, *_ = read_and_check([path])

    explanation = explain(events)
    assert [why for why in explanation.why if why and "breaks the rule" in why[1]] == []
    chosen = [event for event in events if event.kind == "chosen"]
    assert len(chosen) >= 6
    assert "unknown" in {proposal.choice for proposal in explanation.proposals}
    reasons = [w for e, w in zip(events, explanation.why, strict=True) if e.kind == "chosen" and w]
    assert all("at this instant at the latest" in paragraph for _, paragraph in reasons)


def append_truncated_line(path: Path) -> None:
    """Append half a line to the trace at *path*, as a killed process would."""
    with path.open("a", encoding="ascii") as file:
        file.write('{"time": 9.0, "serv')


def test_missing_servers_and_truncated_traces_are_reported(
    sample_events: list[TraceEvent], tmp_path: Path
) -> None:
    path = write_per_server_traces(sample_events, tmp_path)[1]
    intact = read_and_check([path])
    append_truncated_line(path)

    truncated = read_and_check([path])

    assert truncated.events == intact.events
    assert any("no trace of A and C" in remark for remark in truncated.remarks)
    assert any("B.ndjson is cut off" in remark for remark in truncated.remarks)
    assert not any("cut off" in remark for remark in intact.remarks)


@pytest.mark.usefixtures("search_gives_up")
def test_an_inconclusive_linearizability_check_is_reported(
    sample_events: list[TraceEvent], tmp_path: Path
) -> None:
    checked = read_and_check(write_per_server_traces(sample_events, tmp_path))

    assert "I11 Linearizable" not in checked.checked_invariants
    assert any(r.startswith("I11 Linearizable: cannot tell") for r in checked.remarks)


def test_a_truncated_line_of_a_simulator_trace_is_ignored(
    sample_events: list[TraceEvent], tmp_path: Path
) -> None:
    path = tmp_path / "run.ndjson"
    write_trace(path, sample_events)
    intact = read_and_check([path])
    append_truncated_line(path)

    truncated = read_and_check([path])

    assert truncated.events == intact.events
    assert any("run.ndjson is cut off" in remark for remark in truncated.remarks)


def test_a_violation_is_inserted_after_the_event_that_reveals_it(
    run_and_explain: Callable[[str], ExplainedRun], tmp_path: Path
) -> None:
    original_events, _ = run_and_explain(
        "bug own-value\npropose A x\ndeliver A->B Prepare, B->A Promise, A->B Accept\ncrash "
        "A\ndrop all\npropose C z\ndeliver C->B Prepare, B->C Promise, C->B Accept, B->C "
        "Accepted\ndeliver all\n"
    )
    paths = write_per_server_traces(original_events, tmp_path)

    events, *_ = read_and_check(paths)

    (index,) = (index for index, event in enumerate(events) if event.kind == "violated")
    assert events[index].fields["name"] == "I4 ValueIsSafe"
    assert events[index - 1].kind in ("accepted", "sent", "saved")
    assert list(check_trace(events)) == events
    (broken,) = explain(events).violations
    assert broken.proposals == ("2.A", "2.C")
    chosen = [(e.fields["instance"], e.fields["proposal_id"]) for e in events if e.kind == "chosen"]
    assert chosen == [(1, "2.A"), (1, "2.C")]


def test_a_simulator_trace_is_read_unchanged(
    run_and_explain: Callable[[str], ExplainedRun], tmp_path: Path
) -> None:
    original_events, _ = run_and_explain("bug own-value\npropose A x\ndeliver all\n")
    path = tmp_path / "play.trace"
    write_trace(path, original_events)

    events, title, *_ = read_and_check([path])

    assert title == "Trace play.trace"
    assert [(event.kind, event.server) for event in events] == [
        (event.kind, event.server) for event in original_events
    ]


def test_a_traced_violation_is_not_added_again(
    run_and_explain: Callable[[str], ExplainedRun], tmp_path: Path
) -> None:
    original_events, _ = run_and_explain(
        "bug own-value\npropose A x\ndeliver A->B Prepare, B->A Promise, A->B Accept\ncrash "
        "A\ndrop all\npropose C z\ndeliver C->B Prepare, B->C Promise\n"
    )
    path = tmp_path / "play.trace"
    write_trace(path, original_events)

    events, *_ = read_and_check([path])

    violated = [event for event in events if event.kind == "violated"]
    assert len(violated) == sum(event.kind == "violated" for event in original_events) > 0


def test_a_trace_that_is_too_long_gives_a_clear_error(
    sample_events: list[TraceEvent], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "long.trace"
    write_trace(path, sample_events)
    monkeypatch.setattr(traces, "EVENTS_MAX", 100)

    with pytest.raises(TraceError, match=r"more than 100 events.*multipaxos diagram.*--from"):
        read_and_check([path])

    monkeypatch.setattr(traces, "EVENTS_MAX", 10**6)
    monkeypatch.setattr(traces, "CHARACTERS_MAX", 1000)
    with pytest.raises(TraceError, match="more than 1,000 bytes"):
        read_and_check([path])


@pytest.mark.parametrize(
    "content",
    ["", "no trace\n", '{"time": 0.0, "server": "", "kind": "sent"}\n', "[" * 100_000 + "\n"],
)
def test_an_invalid_trace_gives_a_clear_error(content: str, tmp_path: Path) -> None:
    path = tmp_path / "odd"
    path.write_text(content, encoding="ascii")

    with pytest.raises(MultipaxosError) as caught:
        read_and_check([path])

    assert str(path) in str(caught.value)


def test_a_missing_file_gives_a_clear_error(tmp_path: Path) -> None:
    with pytest.raises(TraceError, match=r"absent.* cannot be read"):
        read_and_check([tmp_path / "absent"])


def test_a_model_checker_trace_ends_with_its_violation(tmp_path: Path) -> None:
    path = tmp_path / "found.trace"
    result = CliRunner().invoke(main, ["explore", "--bug", "own-value", "--trace", str(path)])
    assert path.exists(), result.output

    events, title, *_ = read_and_check([path])

    assert title == "Trace found.trace"
    assert events[-1].kind == "violated"
    explanation = explain(events)
    assert {proposal.choice for proposal in explanation.proposals} == {"free", "broken"}
    broken = [why[0] for why in explanation.why if why and "breaks the rule" in why[1]]
    assert set(broken) == {"bug own-value"}
