"""
A protocol trace from an earlier release can still be read, drawn, explained and checked.

The trace is from commit d8cd3fa. A and B bootstrap a chain without C, C joins later, and B loses
its disk; both then abstain from some links. Current servers neither bootstrap with a mere majority
nor abstain in this way.
"""

from pathlib import Path

import pytest

from multipaxos.instruments.diagram import text_diagram
from multipaxos.instruments.invariants.conformance import judge
from multipaxos.instruments.lab.explain import explain
from multipaxos.trace import TraceEvent, read_trace

OLD_TRACE_PATH = Path(__file__).parent / "stored" / "founded_by_two.ndjson.gz"


@pytest.fixture(scope="module")
def events() -> list[TraceEvent]:
    return list(read_trace(OLD_TRACE_PATH))


def test_an_earlier_trace_is_drawn(events: list[TraceEvent]) -> None:
    diagram = str(text_diagram(events))

    assert "founds a chain" in diagram
    assert "link 0 is chosen: chain efccc123 (A and B have accepted 2.A)" in diagram
    assert "votes from link 8 on" in diagram
    assert "no member" not in diagram


def test_an_earlier_trace_is_explained(events: list[TraceEvent]) -> None:
    explained = explain(events)

    # For each event, `why` has the id of a protocol rule and a paragraph, or None.
    explanations = [text for text in explained.why if text is not None]
    assert not any("breaks the rule" in text for _, text in explanations)
    (first_decision, *_) = explained.decisions
    assert first_decision.choice.acceptors == ("A", "B")
    first = next(
        explanation
        for kind, explanation in _explanations_by_kind(events, explained.why)
        if kind == "chosen"
    )
    assert "That is a quorum (2 of 3)" in first
    join_explanations = [
        explanation
        for kind, explanation in _explanations_by_kind(events, explained.why)
        if kind in ("founded", "rejoined")
    ]
    assert all("Older versions did this before" in explanation for explanation in join_explanations)


def _explanations_by_kind(
    events: list[TraceEvent], why: tuple[tuple[str, str] | None, ...]
) -> list[tuple[str, str]]:
    return [
        (e.kind, explanation[1])
        for e, explanation in zip(events, why, strict=True)
        if explanation is not None
    ]


def test_an_earlier_trace_is_checked() -> None:
    verdict = judge([OLD_TRACE_PATH])

    assert verdict.violation is None
    checked_invariants = verdict.judged
    assert len(checked_invariants) > 0


def test_a_trace_with_the_timer_vouch_and_the_reason_unsure_opens() -> None:
    """Release 0.3.0 wrote it. Its restarted servers asked their peers before they voted."""
    path = OLD_TRACE_PATH.with_name("vouching.ndjson.gz")
    events = list(read_trace(path))

    assert any(event.fields.get("timer") == "vouch" for event in events)
    assert any(event.fields.get("reason") == "unsure" for event in events)
    assert str(text_diagram(events))
    assert any("its disk may be an older copy" in why[1] for why in explain(events).why if why)
    assert judge([path]).violation is None


def test_a_handwritten_trace_is_read() -> None:
    events = read_trace(OLD_TRACE_PATH.with_name("handwritten.ndjson"))

    assert [event.kind for event in events] == ["trace", "sent"]
