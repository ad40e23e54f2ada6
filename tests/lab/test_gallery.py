"""Tests of the gallery: the annotated simulator scripts that the lab offers."""

import pytest

from multipaxos.instruments.lab.gallery import (
    UnknownScenarioError,
    find_scenario,
    parse_scenario,
    scenarios,
)
from multipaxos.instruments.lab.script import parse_script


def test_every_scenario_has_an_introduction() -> None:
    for scenario in scenarios():
        assert scenario.title
        assert scenario.why, scenario.name
        assert scenario.look, scenario.name
        assert scenario.question.count("?") >= 1, scenario.name
        assert scenario.answer, scenario.name
        assert scenario.number == scenario.name.partition("_")[0].lstrip("0")
        assert parse_script(scenario.script)


def test_every_caption_is_backed_by_a_check() -> None:
    for scenario in scenarios():
        captions = [line.caption for line in parse_script(scenario.script) if line.caption]
        expectations = [
            line for line in parse_script(scenario.script) if line.command.startswith("expect ")
        ]

        assert len(captions) >= 4, scenario.name
        assert all(len(caption) <= 200 for caption in captions), scenario.name
        assert len(expectations) >= 3, scenario.name
        assert 4 * len(expectations) >= len(captions), scenario.name


def test_a_section_may_span_several_lines() -> None:
    # "show" prints the servers' states. The expected output follows the line "----".
    scenario = parse_scenario(
        "07b_why",
        "# Why the highest: A or B.\n# It is told here.\n# Why: one\n# two: three\n"
        "# Question: what?\n# Answer: that.\npropose A x\n# A caption.\n"
        "show\n----\n> propose A x\n",
    )

    assert scenario.number == "7b"
    assert scenario.title == "Why the highest: A or B. It is told here"
    assert scenario.why == "one two: three"
    assert (scenario.question, scenario.answer) == ("what?", "that.")
    assert [line.caption for line in parse_script(scenario.script)] == ["", "A caption."]


def test_an_unknown_scenario_gives_a_clear_error() -> None:
    with pytest.raises(UnknownScenarioError, match="these are: 01_happy_path, 02_lost"):
        find_scenario("lunch")
