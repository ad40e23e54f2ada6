"""The manual's URLs into the lab work, and the docstring of a run's JSON matches a real run."""

import re
from itertools import takewhile

import pytest
from tests.docs.documents import LOCAL_LAB_URL, documents, read

from multipaxos.instruments.cli.options import DEFAULT_LAB_PORT
from multipaxos.instruments.diagram.index import STEP_START_EVENT_KINDS
from multipaxos.instruments.lab import Simulation, run_json
from multipaxos.instruments.lab.gallery import scenarios
from multipaxos.instruments.lab.run_json import RunJson, script_run_to_json
from multipaxos.instruments.lab.script_runner import run_script
from multipaxos.instruments.lab.story.chapter_parser import chapters
from multipaxos.instruments.lab.story.navigation import build_navigation

NAME = re.compile(r"``(\w+)``")
SIGNIFICANT_EVENT_KINDS = {
    "accepted",
    "accepted early",  # A vote on a later link, with pipelining.
    "refused",
    "learned",
    "returned",
    "crashed",
    "takeover",
}


@pytest.fixture(scope="module")
def run() -> RunJson:
    """Return a run in which every field is filled: an injected bug violates an invariant."""
    # "own-value" makes proposers ignore reported values, and "cruel" is the highest fault level.
    # The script command "show" prints each server's state.
    script = Simulation(bug="own-value", faults="cruel", rate=4.0, seed=42).script
    return script_run_to_json(run_script(f"{script}show\n"))


def documented_fields() -> dict[str, str]:
    """Return each field's description in the docstring of the module run_json."""
    field_entry = re.compile(r"^- ``(\w+)``: (.+?)(?=\n- |\Z)", re.MULTILINE | re.DOTALL)
    return dict(field_entry.findall(run_json.__doc__))


def test_every_field_of_a_run_is_described(run: RunJson) -> None:
    assert documented_fields().keys() == run.keys()


# "marks" maps each script command to its position among the events.
@pytest.mark.parametrize(
    "field", ["messages", "marks", "decisions", "proposals", "violations", "invariants"]
)
def test_every_nested_field_of_a_run_is_documented(run: RunJson, field: str) -> None:
    described = documented_fields()[field]

    assert run[field], "a run without any shows nothing"
    assert set(run[field][0]) <= set(NAME.findall(described))


def test_links_into_the_lab_lead_to_the_picture_or_run_that_they_name() -> None:
    frame_urls = {f"picture {name}": f"/story#{name}" for name in build_navigation(chapters())}
    runs = {
        (f"run {scenario.number}", f"/lab#scenario={scenario.name}") for scenario in scenarios()
    }
    link = re.compile(rf"\[([^]]+)\]\({re.escape(LOCAL_LAB_URL)}([^)]*)\)")

    links = {
        (text.lower(), target.partition("&at=")[0])
        for page in documents()
        for text, target in link.findall(read(page))
    }

    assert LOCAL_LAB_URL.endswith(f":{DEFAULT_LAB_PORT}")
    assert links - {*frame_urls.items(), *runs} == set()


def test_every_answer_to_a_learner_links_to_a_picture_or_a_run() -> None:
    _, *answers = read("docs/questions.md").split("\n### ")

    assert len(answers) >= 20
    assert [answer for answer in answers if LOCAL_LAB_URL not in answer] == []


def test_a_url_opens_its_run_after_a_complete_significant_step() -> None:
    """Protocol changes shift event indexes, and in mid-step the lab shows a wrong server state."""
    links = re.findall(r"#scenario=(\w+)(?:&at=(\d+))?", read("docs/questions.md"))
    scripts = {scenario.name: scenario.script for scenario in scenarios()}
    events = {name: script_run_to_json(run_script(scripts[name]))["events"] for name in dict(links)}

    for name, position in links:
        kinds = [event["kind"] for event in events[name]]
        before = takewhile(lambda kind: kind != "delivered", reversed(kinds[: int(position)]))
        after = takewhile(lambda kind: kind not in STEP_START_EVENT_KINDS, kinds[int(position) :])

        assert SIGNIFICANT_EVENT_KINDS & set(before), (name, position)
        assert set(after) <= {"sent", "dropped", "timer set", "timer cancelled"}, (name, position)
