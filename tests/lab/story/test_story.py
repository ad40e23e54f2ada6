"""The chapters of the story: each frame is what its words say of it."""

import re
from collections.abc import Mapping
from typing import Any

import pytest
from tests.lab.story.truth import untruths

from multipaxos.instruments.example import example_folder
from multipaxos.instruments.lab.play import play
from multipaxos.instruments.lab.run import run_of
from multipaxos.instruments.lab.story.chapter import Chapter
from multipaxos.instruments.lab.story.reading import chapters
from multipaxos.instruments.lab.story.telling import told, touched

WORDS_MAX = 25
MAIN_ROAD_MAX = 90
PASSIVE_MAX = 6
NAMES = [chapter.name for chapter in chapters()]
NUMBER = re.compile(r"\b\d\.[A-E]\b")
VALUE = re.compile(r"\b[w-z]\b")
SERVER = re.compile(r"\b[B-E]\b")


@pytest.fixture(params=range(1, len(NAMES) + 1), ids=NAMES)
def frames(request: pytest.FixtureRequest) -> list[Mapping[str, Any]]:
    """Give the frames of each chapter in turn, played: what its lines expect has come true."""
    return list(told(request.param)["frames"])


def in_scenes(frame: Mapping[str, Any]) -> str:
    """Return all that the pictures of *frame* hold, as text."""
    return str([beat["scene"] for beat in frame["beats"]])


def test_a_frame_says_one_thing_in_a_few_words(frames: list[Mapping[str, Any]]) -> None:
    """Nobody reads more from the last row."""
    for frame in frames:
        assert len(frame["words"].split()) <= WORDS_MAX, frame["name"]


def test_everything_that_a_caption_names_is_in_the_picture(frames: list[Mapping[str, Any]]) -> None:
    """Servers, values and numbers."""
    for frame in frames:
        shown = in_scenes(frame)
        for pattern in (NUMBER, VALUE, SERVER):
            for named in pattern.findall(frame["words"]):
                assert re.search(f"'{named}['#]", shown), (frame["name"], named)


def test_the_words_account_for_each_server_that_asks(frames: list[Mapping[str, Any]]) -> None:
    """A number on a card that the chapter has not mentioned is a riddle."""
    said = " ".join(frame["words"] for frame in frames)
    for frame in frames:
        for server in frame["beats"][-1]["scene"]["servers"].values():
            number = server.get("promised", "")
            # Numbers 1 and 2 are the first tries, which need no word.
            assert number[:1] in "12" or number in said, (frame["name"], number)


def test_a_question_has_a_right_answer_and_a_wrong_one(frames: list[Mapping[str, Any]]) -> None:
    """The right one goes on; a wrong one comes back, unless what follows refutes it."""
    by_name = {frame["name"]: frame for frame in frames}
    for frame in frames:
        if "question" not in frame:
            continue
        answers = frame["question"]["answers"]
        right = [answer for answer in answers if answer["right"]]

        assert len(right) == 1 < len(answers)
        assert right[0]["to"] == frame["next"]
        for answer in answers:
            at = answer["to"]
            while at not in (frame["name"], frame["next"]):
                at = by_name[at]["next"]


def all_frames() -> dict[str, Mapping[str, Any]]:
    """Return the frames of all chapters, by name."""
    return {frame["name"]: frame for one in chapters() for frame in told(one.number)["frames"]}


def road_from(name: str) -> list[Mapping[str, Any]]:
    """Return the frames that "Next" leads through, to the end of this road or side trip."""
    by_name = all_frames()
    road = [by_name[name]]
    while len(road) < road[0]["place"][1]:
        road.append(by_name[road[-1]["next"]])
        assert road[-1]["back"] == road[-2]["name"]
    return road


def test_the_main_road_is_short_and_ends_with_the_example_and_the_rules() -> None:
    """Nobody has to leave it, not even to see why a rule holds."""
    *road, example, last = road_from("1.1")

    assert last["place"][0] <= MAIN_ROAD_MAX
    assert ("multipaxos example" in example["words"], "next" in last) == (True, False)
    assert len(last["rules"]) == 10
    assert {rule["to"] for rule in last["rules"]} <= {frame["name"] for frame in road}


REASONS = {
    "why a majority": "Any two majorities share a server",
    "how numbers are ordered": "Higher counts win; names break ties",
    "when a proposer is free": "x was not chosen, and 2.A can no longer win",
    "why a duel is safe": "A refusal only withholds a vote",
    "why one server's word is enough": "only what it knows to be chosen",
    "what a timeout means": "the order may or may not be placed",
    "why a retry is safe": "They place the order once",
    "what stops others under a lease": "propose nothing, and refuse any rival",
    "why only a read needs the lease": "a sale needs no lease: a majority checks it",
    "why a reported value wins": "It *may* have been",
    "why the highest": "later ones carry the chosen value",
    "when a value is chosen": "Votes add up only under the same number",
    "why proposers duel": "This *duel* could go on forever",
    "why the first number is 2": "1 is reserved",
    "that numbers can be used again": "numbers start afresh",
    "why they can": "numbers only rank attempts within it",
    "why the master skips Prepare": "Only A may use 1",
    "why all agree on the master": "Slots fill in order, so later voters know",
    "what a lease rests on": "A lease rests on all clocks",
    "what does not rest on clocks": "A bad clock can spoil a read, but never the list",
    "a forgotten promise": "has forgotten its promise",
    "a forgotten vote": "If it forgot this vote",
    "when an empty server may vote": "B has forgotten nothing about them",
}


def test_the_main_road_gives_the_reasons() -> None:
    """In its own words, not on a side trip or in a note."""
    words = " ".join(frame["words"] for frame in road_from("1.1"))

    assert [reason for reason, said in REASONS.items() if said not in words] == []


def test_the_reader_is_never_left_idle_for_long() -> None:
    """A question, a dare or something to drag comes every few pictures."""
    marks = ["?" if f.keys() & {"question", "dare", "drag"} else "." for f in road_from("1.1")]

    assert "." * (PASSIVE_MAX + 1) not in "".join(marks)


def test_a_server_joins_again_with_one_ticket_sold() -> None:
    """Two served customers would look like the mistake of the pictures before."""
    scene = all_frames()["8.11"]["beats"][-1]["scene"]

    assert [word for _, word in scene["servers"]["A"]["list"]] == ["x", "B joins", "nothing"]


def test_every_other_frame_is_on_a_side_trip_that_returns() -> None:
    """To the frame that offers it."""
    reached = road_from("1.1")
    for frame in road_from("1.1"):
        for trip in (road_from(trip["to"]) for trip in frame["trips"]):
            assert trip[0]["back"] == trip[-1]["next"] == frame["name"]
            reached += trip

    names = sorted(frame["name"] for frame in reached)
    assert names == sorted(name for name in all_frames() if name.partition(".")[2].isdigit())


def test_each_link_of_an_earlier_release_names_one_frame() -> None:
    """A frame that was merged into another is among that one's former names."""
    lengths = (10, 15, 13, 14, 13, 13, 23, 18, 9, 5)
    old = [f"{c}.{n + 1}" for c, length in enumerate(lengths, start=1) for n in range(length)]
    old += ["2.5a1", "2.10a1", "2.10b1", "3.5b1", "4.6a1", "4.6a2", "5.3a1", "6.8b1"]
    old += ["7.12a1", "7.19a1", "8.5a1", "8.11a1"]

    names = [name for one in all_frames().values() for name in (one["name"], *one["formerly"])]

    assert [name for name in old if names.count(name) != 1] == []


def test_the_lab_plays_the_same_run(frames: list[Mapping[str, Any]]) -> None:
    """The script behind a frame gives that instant again."""
    runs = told(int(frames[0]["name"].partition(".")[0]))["runs"]
    for place, script in enumerate(runs):
        events = len(play(script).stage.events)

        assert events >= max(frame["at"] for frame in frames if frame["run"] == place)


@pytest.mark.parametrize("chapter", chapters(), ids=NAMES)
def test_the_lab_shows_the_chapters_title_and_plain_words(chapter: Chapter) -> None:
    """It has no emphasis, and would show the asterisks."""
    for script in told(chapter.number)["runs"]:
        title, *captions = (line for line in script.splitlines() if line.startswith("#"))

        assert title == f"# {chapter.title}"
        assert [caption for caption in captions if "*" in caption] == []


@pytest.mark.parametrize("chapter", chapters(), ids=NAMES)
def test_a_value_is_called_chosen_in_the_frame_that_chooses_it(chapter: Chapter) -> None:
    """Not before, and not later: so say the judges, who see every disk."""
    story = told(chapter.number)
    shown = [frame for frame in story["frames"] if frame["name"].partition(".")[2].isdigit()]
    events_of = [play(script).stage.events for script in story["runs"]]
    before: Mapping[str, Any] = {"run": None, "at": 0}
    for frame, source in zip(shown, chapter.frames, strict=True):
        since = before["at"] if before["run"] == frame["run"] else 0
        events = events_of[frame["run"]][since : frame["at"]]
        chosen = {event.fields["instance"] for event in events if event.kind == "chosen"}
        claims = [line.command.split() for line in source.commands]

        for claim in claims:
            if claim[:2] == ["expect", "chosen"]:
                assert int(claim[2]) in chosen, source.words
        before = frame


def test_each_chapter_checks_what_it_claims() -> None:
    """Words beside a picture can be wrong; an expectation below them cannot."""
    for chapter in chapters():
        commands = [line.command for frame in chapter.frames for line in frame.commands]

        assert sum(command.startswith("expect ") for command in commands) >= 3, chapter.name


def test_a_master_that_trusts_its_lease_has_time_left_on_its_clock() -> None:
    """The picture shows the server's own clock, also one that runs slow."""
    for frame in told(7)["frames"]:
        for server in frame["beats"][-1]["scene"]["servers"].values():
            assert not server.get("trusts") or server["lease"][1] > 0, frame["name"]


TERMS = (
    "server majority quorum value number promise disk Prepare propose proposer vote accept "
    "acceptor chosen learner duel backoff slot multi-Paxos link timeout master lease read safe"
)


@pytest.mark.parametrize("term", TERMS.split())
def test_a_term_is_introduced_where_it_is_first_used(term: str) -> None:
    """The frame that defines a term emphasizes it, and no earlier frame relies on it."""
    for frames in (all_frames().values(), road_from("1.1")):
        uses = [frame["words"] for frame in frames if re.search(rf"\b{term}", frame["words"])]

        assert all(f"*{term}" in first for first in uses[:1])


def test_the_first_insight_comes_within_a_hundred_words() -> None:
    """Any two majorities share a server."""
    words = " ".join(frame["words"] for frame in told(1)["frames"])

    assert len(words[: words.index("share a server")].split()) < 100


def test_a_dare_is_won_by_its_solution_and_not_by_waiting(frames: list[Mapping[str, Any]]) -> None:
    """The solution has words for each step, and one step says how the missing rule bites."""
    for dare in (frame for frame in frames if "dare" in frame):
        solved = touched(dare["name"], ["solve"])
        steps = [beat for beat in solved["beats"] if beat.keys() & {"moved", "words"}]

        assert solved["is_won"], dare["name"]
        assert all("words" in step for step in steps), dare["name"]
        assert sum("bite" in step for step in steps) == (dare["dare"] != "duel"), dare["name"]
        assert list(untruths(solved)) == []
        assert not touched(dare["name"], ["run", "run"])["is_won"], dare["name"]


def test_the_lab_draws_no_loss_and_no_pause_that_the_story_left_out() -> None:
    """The third chapter loses six messages only to tidy up."""
    run = run_of(play(told(3)["runs"][0]))

    assert {m["offstage"] for m in run["messages"] if m["fate"] == "dropped"} == {True}
    assert {m["offstage"] for m in run["messages"] if m["fate"] == "delivered"} == {False}
    assert "paused" not in {event["kind"] for event in run["events"]}


def test_the_code_of_a_frame_is_the_examples_own_lines() -> None:
    """Found by the method's name, wherever it is in its file."""
    excerpt = next(frame for frame in told(2)["frames"] if "code" in frame)["code"][0]
    lines = (example_folder() / "replicated_value.py").read_text(encoding="utf-8").splitlines()

    assert excerpt["file"] == "example/replicated_value.py"
    assert excerpt["source"].startswith("def start_round(")
    assert lines[excerpt["line"] - 1].strip() == excerpt["source"].splitlines()[0]


@pytest.mark.parametrize(
    "chapter, before, after",
    [(5, "the duel is still on", "is chosen"), (7, "does not answer alone", "out of date")],
)
def test_a_slider_passes_one_turning_point(chapter: int, before: str, after: str) -> None:
    """Enough backoff ends the duel, and a clock that is slow enough makes a read stale."""
    stops = next(one for one in told(chapter)["frames"] if "slider" in one)["slider"]["stops"]
    turn = next(place for place, stop in enumerate(stops) if before not in stop["words"])

    assert turn > 1
    assert all(after in stop["words"] for stop in stops[turn:])
