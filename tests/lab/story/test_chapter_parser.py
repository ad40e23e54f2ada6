"""Tests of the parser for chapters of the story."""

import pytest

from multipaxos.instruments.lab.story.chapter import StoryError
from multipaxos.instruments.lab.story.chapter_json import chapter_to_json
from multipaxos.instruments.lab.story.chapter_parser import parse_chapter

CHAPTER = """
# A title

It begins.

    propose A x

> look at A

It goes
on.
(More about that.)

    deliver A->B Prepare

## What now?

### Nothing

### Too much

Then this is said.

    bug own-value
    deliver B->A Promise

And that.

### All is well

It ends.

---

Another run begins.
"""


def test_a_chapter_is_a_page_of_paragraphs_and_commands() -> None:
    chapter = parse_chapter("12-a-title", CHAPTER.replace("on.\n(", "on.\n\n("))

    assert (chapter.number, chapter.title) == (12, "A title")
    first, second, third, fourth = chapter.frames
    assert (first.text, first.directives) == ("It begins.", ["look at A"])
    assert [line.command for line in first.commands] == ["propose A x"]
    assert (second.text, second.note) == ("It goes on.", "More about that.")
    assert (third.text, fourth.text) == ("It ends.", "Another run begins.")
    assert len(chapter.runs) == 2


def test_a_wrong_answer_gets_its_own_run_and_returns_to_the_question() -> None:
    """An answer without frames shares the frames of the next answer."""
    chapter = parse_chapter("12-a-title", CHAPTER)
    frames = chapter_to_json(chapter, [chapter])["frames"]
    by_name = {frame["name"]: frame for frame in frames}

    assert [frame["name"] for frame in frames] == [
        "12.1", "12.2", "12.2b1", "12.2b2", "12.3", "12.4"
    ]  # fmt: skip
    answers = {answer["words"]: answer for answer in by_name["12.2"]["question"]["answers"]}
    assert answers["Nothing"]["to"] == answers["Too much"]["to"] == "12.2b1"
    assert answers["All is well"] == {"words": "All is well", "to": "12.3", "right": True}
    assert by_name["12.2b2"]["next"] == by_name["12.2b1"]["back"] == "12.2"
    assert by_name["12.3"]["run"] == by_name["12.1"]["run"] != by_name["12.2b1"]["run"]


@pytest.mark.parametrize(
    "text, error_text",
    [
        ("", "12-x, line 0: a chapter has a title (# TITLE) and a frame at least"),
        ("# One\n# Two", "line 2: a chapter has one title"),
        ("# One\n\n    crash A", "line 3: this belongs to a frame, and there is none above it"),
        ("# One\n\nHere.\n\n### Yes", "line 5: an answer belongs to a question: ## QUESTION"),
        ("# One\n\nHere.\n\n## Why?\n\nSo.\n", "line 7: a question comes with its answers: ###"),
        ("# One\n\nHere.\n\n## Why?\n### So\n\nYes.", "line 8: a question has two answers, and"),
    ],
)
def test_a_malformed_chapter_gives_a_clear_error(text: str, error_text: str) -> None:
    with pytest.raises(StoryError) as caught:
        parse_chapter("12-x", text)

    assert error_text in str(caught.value)


def test_a_command_that_fails_is_named_with_its_line() -> None:
    chapter = parse_chapter(
        "12-x", "# One\n\nx is chosen.\n\n    propose A x\n    expect chosen 1 x"
    )

    with pytest.raises(
        StoryError, match="12-x, line 6, expect chosen 1 x: this does not hold: chosen"
    ):
        chapter_to_json(chapter, [chapter])


def test_a_chapter_file_without_a_number_is_refused() -> None:
    with pytest.raises(StoryError, match=r"is called like 03-the-proposer-dies\.md"):
        parse_chapter("the-end", "# The end\n\nHere.")
