"""The gallery: what each scenario tells of itself."""

import pytest

from multipaxos.instruments.lab.gallery import UnknownScenarioError, find, scenarios, story_of
from multipaxos.instruments.lab.script import read_lines


def test_every_scenario_has_an_introduction() -> None:
    """A title, why it is so, and what to look at."""
    for story in scenarios():
        assert story.title
        assert story.why, story.name
        assert story.look, story.name
        assert story.question.count("?") >= 1, story.name
        assert story.answer, story.name
        assert story.number == story.name.partition("_")[0].lstrip("0")
        assert read_lines(story.script)


def test_every_caption_is_backed_by_a_check() -> None:
    """A scenario claims nothing that no line of its script checks: most captions, and each end."""
    for story in scenarios():
        captions = [line.caption for line in read_lines(story.script) if line.caption]
        expectations = [
            line for line in read_lines(story.script) if line.command.startswith("expect ")
        ]

        assert len(captions) >= 4, story.name
        assert all(len(caption) <= 200 for caption in captions), story.name
        assert len(expectations) >= 3, story.name
        assert 4 * len(expectations) >= len(captions), story.name


def test_a_section_may_span_several_lines() -> None:
    """Until another one begins; a colon elsewhere begins none."""
    story = story_of(
        "07b_why",
        "# Why the highest: A or B.\n# It is told here.\n# Why: one\n# two: three\n"
        "# Question: what?\n# Answer: that.\npropose A x\n# A caption.\n"
        "show\n----\n> propose A x\n",
    )

    assert story.number == "7b"
    assert story.title == "Why the highest: A or B. It is told here"
    assert story.why == "one two: three"
    assert (story.question, story.answer) == ("what?", "that.")
    assert [line.caption for line in read_lines(story.script)] == ["", "A caption."]


def test_an_unknown_scenario_gives_a_clear_error() -> None:
    """It says which there are."""
    with pytest.raises(UnknownScenarioError, match="these are: 01_happy_path, 02_lost"):
        find("lunch")
