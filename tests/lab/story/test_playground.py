"""
Tests of the reader's moves in the story.

In the JSON, "words" is a caption, "beats" are the transitions, "since" is the scene before them,
and "offers" are the possible moves. A scene has the messages in flight ("under_way"), the client
requests ("orders") with their replies ("told"), and each server's log ("list").
"""

import re
from collections.abc import Mapping
from random import Random
from typing import Any

import pytest
from tests.lab.story.caption_checks import captions_contradicting_scene

from multipaxos.instruments.lab.script_runner import run_script
from multipaxos.instruments.lab.story import chapter_parser
from multipaxos.instruments.lab.story.chapter import StoryError
from multipaxos.instruments.lab.story.chapter_json import apply_reader_moves, load_chapter_json


def frame_with_caption(caption: str) -> Mapping[str, Any]:
    """Return the first frame whose caption contains *caption*."""
    frames = (
        frame
        for number in range(1, len(chapter_parser.chapters()) + 1)
        for frame in load_chapter_json(number)["frames"]
    )
    match: Mapping[str, Any] = next(frame for frame in frames if caption in frame["words"])
    return match


@pytest.mark.parametrize(
    "caption, moves, step, verdict",
    [
        (
            "But A, the proposer, dies",
            ["run"],
            "B heard no result, and asked for promises under 3.B.",
            "The ticket goes to x, because A and B accepted it.",
        ),
        (
            "C has never heard of x",
            ["crash B, run"],
            "B forgot all that was not on its disk.",
            "z has no answer, because C cannot reach a majority that may vote.",
        ),
        (
            "C has never heard of x",
            ["crash B, run", "restart A, run"],
            "C saw that the highest vote was for x, under 2.A, so it proposed x under 3.C.",
            "The ticket goes to x, because A and B accepted it.",
        ),
        (
            "With a slow clock",
            ["read A, run"],
            "A answered z.",
            "A answers z, which is out of date: a later slot is filled.",
        ),
        (
            "a chosen value never changes",
            ["order B, run"],
            "A and C promised 2.B, and reported no vote.",
            "Slot 4 holds w, because A and B accepted it.",
        ),
        (
            "a chosen value never changes",
            ["crash B", "wipe B"],
            "B lost its disk.",
            "B came back, knowing nothing.",
        ),
    ],
)
def test_the_protocol_continues_after_a_reader_s_move(
    caption: str, moves: list[str], step: str, verdict: str
) -> None:
    answer = apply_reader_moves(frame_with_caption(caption)["name"], moves)

    assert step in [transition.get("words") for transition in answer["beats"]]
    assert answer["words"] == verdict


def test_a_held_message_waits_while_the_rest_goes_on() -> None:
    frame = frame_with_caption("B promises, and adds")
    (promise,) = frame["beats"][-1]["scene"]["under_way"]
    number = f"#{promise['id']}"

    answer = apply_reader_moves(frame["name"], [f"hold {number}, run"])

    scene = answer["beats"][-1]["scene"]
    assert scene["under_way"] == [promise | {"held": True}]
    assert scene["servers"]["C"]["list"] == [[1, "x"]]
    assert ["Deliver it", f"deliver {number}"] in answer["offers"][number]


def test_single_decree_chapters_reject_the_losing_request() -> None:
    """Multi-Paxos would give z the next slot, which would look like a second sale of the ticket."""
    answer = apply_reader_moves(frame_with_caption("C has never heard of x")["name"], ["run"])

    scene = answer["beats"][-1]["scene"]
    assert [order.get("told") for order in scene["orders"]] == [None, "sold out"]
    assert scene["servers"]["C"]["list"] == [[1, "x"]]


def test_the_first_challenge_explains_a_refusal_without_proposal_numbers() -> None:
    """The story introduces proposal numbers only in the next chapter."""
    frame = frame_with_caption("nobody asks before selling")
    in_flight = frame["beats"][-1]["scene"]["under_way"]
    (accept,) = (m for m in in_flight if (m["kind"], m["from"], m["to"]) == ("Accept", "A", "C"))
    moves = [f"deliver #{accept['id']}"]

    refused = apply_reader_moves(frame["name"], moves)
    afterwards = apply_reader_moves(frame["name"], [*moves, "run"])

    assert refused["words"] == "C said no, because another request has priority."
    for transition in afterwards["beats"]:
        assert not re.search(r"number|promise|question|slot|\d", transition.get("words", ""))


def test_a_move_starts_from_where_the_slider_stands() -> None:
    """A's clock is exact at position 0, and 10 % slow at position 10."""
    name = frame_with_caption("Slow down A")["name"]

    answers = [apply_reader_moves(name, ["pause C"], slider_position=stop) for stop in (0, 10)]

    trusts_lease = [answer["since"]["servers"]["A"]["trusts"] for answer in answers]
    assert trusts_lease == [False, True]


@pytest.mark.parametrize("chapter", range(1, len(chapter_parser.chapters()) + 1))
def test_any_move_that_is_offered_can_be_made(chapter: int) -> None:
    rng = Random(chapter)
    for frame in rng.sample(load_chapter_json(chapter)["frames"], 3):
        answer, moves = frame, []
        for _ in range(3):
            _, move = rng.choice(rng.choice(list(answer["offers"].values())))
            moves.append(move + rng.choice(["", ", run"]))
            answer = apply_reader_moves(frame["name"], moves)
            assert list(captions_contradicting_scene(answer)) == [], (frame["name"], moves)

        injected_bug = run_script(answer["script"]).stage.setup.bug
        reports_violation = re.search("(sold|filled) twice|two tickets", answer["words"])
        assert injected_bug or not reports_violation, moves


@pytest.mark.parametrize(
    "name, moves, stop, error_text",
    [
        ("3.99", ["run"], None, "no frame of that name"),
        ("", ["run"], None, "there is no chapter"),
        ("2.10", [], None, "1 to 100 moves"),
        ("2.10", ["run"] * 101, None, "1 to 100 moves"),
        ("2.10", ["restart A"], None, "not possible in this picture"),
        ("2.10", ["advance 1000s"], None, "not possible in this picture"),
        ("2.10", ["solve"], None, "not possible in this picture"),
        ("7.14", ["run"], 11, "the slider has 11 stops"),
    ],
)
def test_an_impossible_move_gives_a_clear_error(
    name: str, moves: list[str], stop: int | None, error_text: str
) -> None:
    with pytest.raises(StoryError, match=error_text):
        apply_reader_moves(name, moves, slider_position=stop)
