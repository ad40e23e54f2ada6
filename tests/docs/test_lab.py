"""What is written of the lab is complete: a simulation's arguments, the panel, a run's fields."""

import dataclasses
import re
from itertools import takewhile

import pytest
from tests.docs.documents import LOCAL_LAB, documents, read
from tests.docs.tables import rows

from multipaxos.instruments.cli.options import PORT
from multipaxos.instruments.diagram.index import TRIGGERS
from multipaxos.instruments.lab import Simulation
from multipaxos.instruments.lab import run as run_form
from multipaxos.instruments.lab.gallery import scenarios
from multipaxos.instruments.lab.play import play
from multipaxos.instruments.lab.run import Run, run_of
from multipaxos.instruments.lab.story.reading import chapters
from multipaxos.instruments.lab.story.road import ways

PAGE = "docs/reference/lab.md"

NAME = re.compile(r"``(\w+)``")
MATTERS = {"accepted", "accepted early", "refused", "learned", "returned", "crashed", "takeover"}


@pytest.fixture(scope="module")
def run() -> Run:
    """Return a run with everything in it, a broken invariant too."""
    script = Simulation(bug="own-value", faults="cruel", rate=4.0, seed=42).script
    return run_of(play(f"{script}show\n"))


def fields_described() -> dict[str, str]:
    """Return what the form's module says of each field."""
    return dict(
        re.findall(r"^- ``(\w+)``: (.+?)(?=\n- |\Z)", run_form.__doc__, re.MULTILINE | re.DOTALL)
    )


def test_every_argument_of_a_simulation_is_described_with_its_default() -> None:
    """In their order."""
    described = [
        (name.strip("`"), default.strip("`"))
        for name, default, _ in rows(read(PAGE), ("argument", "default", "meaning"))
    ]

    assert described == [
        (field.name, repr(field.default)) for field in dataclasses.fields(Simulation)
    ]


def test_every_field_of_a_run_is_described(run: Run) -> None:
    """Neither more nor fewer."""
    assert fields_described().keys() == run.keys()


@pytest.mark.parametrize(
    "field", ["messages", "marks", "decisions", "proposals", "violations", "invariants"]
)
def test_every_field_of_the_parts_is_named(run: Run, field: str) -> None:
    """So that a program can read them."""
    described = fields_described()[field]

    assert run[field], "a run without any shows nothing"
    assert set(run[field][0]) <= set(NAME.findall(described))


def test_every_panel_s_choice_is_described() -> None:
    """What the panel offers, by the words on its buttons."""
    view = read("src/multipaxos/instruments/lab/static/share-view.js")
    offered = set(re.findall(r'\["[\w-]+", "([^"]+)"[,\]]', view))
    listed = ", ".join(choice for choice, _ in rows(read(PAGE), ("to share", "what you get")))

    assert offered == set(listed.split(", "))


def test_links_into_the_lab_lead_to_the_picture_or_run_that_they_name() -> None:
    """At the lab's default port."""
    places = {f"picture {name}": f"/story#{name}" for name in ways(chapters())}
    runs = {(f"run {one.number}", f"/lab#scenario={one.name}") for one in scenarios()}
    link = re.compile(rf"\[([^]]+)\]\({re.escape(LOCAL_LAB)}([^)]*)\)")

    links = {
        (text.lower(), to.partition("&at=")[0])
        for page in documents()
        for text, to in link.findall(read(page))
    }

    assert LOCAL_LAB.endswith(f":{PORT}")
    assert links - {*places.items(), *runs} == set()


def test_every_answer_to_a_learner_links_to_a_picture_or_a_run() -> None:
    """So that the reader can see it happen."""
    _, *answers = read("docs/questions.md").split("\n### ")

    assert len(answers) >= 20
    assert [answer for answer in answers if LOCAL_LAB not in answer] == []


def test_a_link_to_a_run_opens_it_after_a_step_that_matters() -> None:
    """A change of the protocol moves the steps. Halfway through one, a server's card is wrong."""
    links = re.findall(r"#scenario=(\w+)(?:&at=(\d+))?", read("docs/questions.md"))
    scripts = {one.name: one.script for one in scenarios()}
    events = {name: run_of(play(scripts[name]))["events"] for name in dict(links)}

    for name, at in links:
        kinds = [event["kind"] for event in events[name]]
        done = takewhile(lambda kind: kind != "delivered", reversed(kinds[: int(at)]))
        left = takewhile(lambda kind: kind not in TRIGGERS, kinds[int(at) :])

        assert MATTERS & set(done), (name, at)
        assert set(left) <= {"sent", "dropped", "timer set", "timer cancelled"}, (name, at)
