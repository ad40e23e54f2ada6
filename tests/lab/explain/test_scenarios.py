"""The lab explains every event of the bundled scenarios, which are scripted runs of a cluster."""

import json
from pathlib import Path
from typing import Any

import pytest

from multipaxos.instruments.lab.explain import Explanation, explain
from multipaxos.instruments.simulation.scenario import read_scenario
from multipaxos.trace import TraceEvent
from multipaxos.trace.descriptions.values import PARAGRAPH_LENGTH_MAX, SENTENCE_LENGTH_MAX

FILES = sorted((Path(__file__).parents[3] / "src/multipaxos/instruments/scenarios").glob("*.txt"))
BROKEN_RULE_PHRASE = "breaks the rule"

ExplainedRun = tuple[list[TraceEvent], Explanation]


@pytest.fixture(scope="module", params=FILES, ids=[path.stem for path in FILES])
def explained(request: pytest.FixtureRequest) -> ExplainedRun:
    """Run and explain each scenario, once for all tests."""
    events = list(read_scenario(request.param).play().events)
    return events, explain(events)


def test_every_event_of_a_scenario_has_a_sentence_and_a_reason(explained: ExplainedRun) -> None:
    """Only the header, whose kind is "trace", follows from no rule."""
    events, explanation = explained

    assert len(explanation.said) == len(explanation.why) == len(events)
    assert all(sentence.endswith((".", '"')) for sentence in explanation.said)
    pairs = zip(events, explanation.why, strict=True)
    assert {event.kind for event, why in pairs if why is None} == {"trace"}
    assert max(map(len, explanation.said)) <= SENTENCE_LENGTH_MAX
    assert max(len(why[1]) for why in explanation.why if why) <= PARAGRAPH_LENGTH_MAX


def test_a_rule_is_said_to_be_broken_only_where_a_bug_is_switched_on(
    explained: ExplainedRun,
) -> None:
    events, explanation = explained

    paragraphs = [why[1] for why in explanation.why if why]
    paragraphs += [proposal.text for proposal in explanation.proposals]
    run_metadata = events[0].fields["about"]
    if "bug" not in run_metadata:
        assert not [paragraph for paragraph in paragraphs if BROKEN_RULE_PHRASE in paragraph]


def test_an_explanation_is_json_without_dangling_references(explained: ExplainedRun) -> None:
    events, explanation = explained

    as_json = explanation.plain()

    assert json.loads(json.dumps(as_json)) == as_json
    assert {why[0] for why in as_json["why"] if why} == set(as_json["rules"])
    event_indexes = [decision["event"] for decision in as_json["decisions"]]
    event_indexes += [proposal["event"] for proposal in as_json["proposals"]]
    assert all(isinstance(index, int) and index < len(events) for index in event_indexes)
    chosen = [index for index, event in enumerate(events) if event.kind == "chosen"]
    assert [decision["event"] for decision in as_json["decisions"]] == chosen


def test_every_message_is_tracked_from_departure_to_end(explained: ExplainedRun) -> None:
    events, explanation = explained

    messages: list[Any] = explanation.plain()["messages"]

    sent = [m for m in messages if not m["again"]]
    assert len(sent) == sum(event.kind == "sent" for event in events)
    for message in messages:
        assert events[message["sent"]].fields["id"] == message["id"]
        if message["ended"] is None:
            assert message["fate"] == "unknown"
        else:
            assert events[message["ended"]].kind == message["fate"]
        is_explained = message["refused"] or message["fate"] == "dropped"
        assert bool(message["reason"]) == is_explained
