"""
Checks the content of the story.

In a frame's JSON, "words" is the caption, "beats" are the transitions with their scenes, "at" is
the number of events so far, "place" is the position on its path and the path's length, and "trips"
are optional branches. A "dare" challenges the reader to make the protocol fail, and "bite" explains
the violation. A server's "list" is its log.
"""

import re
from collections.abc import Mapping
from typing import Any

import pytest
from tests.lab.story.caption_checks import captions_contradicting_scene

from multipaxos.instruments.example import example_folder
from multipaxos.instruments.lab.run_json import script_run_to_json
from multipaxos.instruments.lab.script_runner import run_script
from multipaxos.instruments.lab.story.chapter import Chapter
from multipaxos.instruments.lab.story.chapter_json import apply_reader_moves, load_chapter_json
from multipaxos.instruments.lab.story.chapter_parser import chapters

CAPTION_WORDS_MAX = 25
MAIN_PATH_FRAMES_MAX = 90
PASSIVE_FRAMES_MAX = 6
CHAPTER_NAMES = [chapter.name for chapter in chapters()]
PROPOSAL_NUMBER = re.compile(r"\b\d\.[A-E]\b")
VALUE = re.compile(r"\b[w-z]\b")
SERVER = re.compile(r"\b[B-E]\b")


@pytest.fixture(params=range(1, len(CHAPTER_NAMES) + 1), ids=CHAPTER_NAMES)
def frames(request: pytest.FixtureRequest) -> list[Mapping[str, Any]]:
    """Return one chapter's frames. Loading runs its scripts, and checks their ``expect`` lines."""
    return list(load_chapter_json(request.param)["frames"])


def scenes_as_text(frame: Mapping[str, Any]) -> str:
    """Return all scenes of *frame* as one searchable string."""
    return str([transition["scene"] for transition in frame["beats"]])


def test_every_caption_is_short(frames: list[Mapping[str, Any]]) -> None:
    for frame in frames:
        assert len(frame["words"].split()) <= CAPTION_WORDS_MAX, frame["name"]


def test_everything_that_a_caption_names_is_in_the_picture(frames: list[Mapping[str, Any]]) -> None:
    for frame in frames:
        shown = scenes_as_text(frame)
        for pattern in (PROPOSAL_NUMBER, VALUE, SERVER):
            for named in pattern.findall(frame["words"]):
                assert re.search(f"'{named}['#]", shown), (frame["name"], named)


def test_captions_mention_each_proposal_number_above_2(frames: list[Mapping[str, Any]]) -> None:
    captions = " ".join(frame["words"] for frame in frames)
    for frame in frames:
        for server in frame["beats"][-1]["scene"]["servers"].values():
            number = server.get("promised", "")
            # Numbers 1 and 2 are first attempts, which need no explanation.
            assert number[:1] in "12" or number in captions, (frame["name"], number)


def test_a_question_has_a_right_answer_and_a_wrong_one(frames: list[Mapping[str, Any]]) -> None:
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
    return {
        frame["name"]: frame
        for chapter in chapters()
        for frame in load_chapter_json(chapter.number)["frames"]
    }


def path_from(name: str) -> list[Mapping[str, Any]]:
    """Follow "Next" from frame *name* to the end of its path or branch, and return the frames."""
    by_name = all_frames()
    path = [by_name[name]]
    while len(path) < path[0]["place"][1]:
        path.append(by_name[path[-1]["next"]])
        assert path[-1]["back"] == path[-2]["name"]
    return path


def test_the_main_path_is_short_and_ends_with_the_example_and_the_rules() -> None:
    # The last frames point to our small example server, and sum up the rules of Paxos.
    *path, example, last = path_from("1.1")

    assert last["place"][0] <= MAIN_PATH_FRAMES_MAX
    assert ("multipaxos example" in example["words"], "next" in last) == (True, False)
    assert len(last["rules"]) == 10
    assert {rule["to"] for rule in last["rules"]} <= {frame["name"] for frame in path}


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


def test_the_main_path_explains_each_key_point() -> None:
    captions = " ".join(frame["words"] for frame in path_from("1.1"))

    assert [reason for reason, phrase in REASONS.items() if phrase not in captions] == []


def test_an_interactive_frame_comes_every_few_frames() -> None:
    # A "drag" frame has a slider.
    marks = ["?" if f.keys() & {"question", "dare", "drag"} else "." for f in path_from("1.1")]

    assert "." * (PASSIVE_FRAMES_MAX + 1) not in "".join(marks)


def test_the_rejoin_frame_shows_only_one_chosen_client_value() -> None:
    """The story sells one ticket, so two chosen orders would look like a safety violation."""
    scene = all_frames()["8.11"]["beats"][-1]["scene"]

    assert [word for _, word in scene["servers"]["A"]["list"]] == ["x", "B joins", "nothing"]


def test_each_optional_branch_returns_and_every_frame_is_reachable() -> None:
    reached = path_from("1.1")
    for frame in path_from("1.1"):
        for branch in (path_from(branch["to"]) for branch in frame["trips"]):
            assert branch[0]["back"] == branch[-1]["next"] == frame["name"]
            reached += branch

    names = sorted(frame["name"] for frame in reached)
    assert names == sorted(name for name in all_frames() if name.partition(".")[2].isdigit())


def test_each_url_of_an_earlier_release_resolves_to_one_frame() -> None:
    """A merged frame lists the names of the frames that it replaced under "formerly"."""
    lengths = (10, 15, 13, 14, 13, 13, 23, 18, 9, 5)
    old = [f"{c}.{n + 1}" for c, length in enumerate(lengths, start=1) for n in range(length)]
    old += ["2.5a1", "2.10a1", "2.10b1", "3.5b1", "4.6a1", "4.6a2", "5.3a1", "6.8b1"]
    old += ["7.12a1", "7.19a1", "8.5a1", "8.11a1"]

    names = [
        name for frame in all_frames().values() for name in (frame["name"], *frame["formerly"])
    ]

    assert [name for name in old if names.count(name) != 1] == []


def test_a_chapter_s_scripts_reach_the_event_of_each_frame(frames: list[Mapping[str, Any]]) -> None:
    runs = load_chapter_json(int(frames[0]["name"].partition(".")[0]))["runs"]
    for index, script in enumerate(runs):
        events = len(run_script(script).stage.events)

        assert events >= max(frame["at"] for frame in frames if frame["run"] == index)


@pytest.mark.parametrize("chapter", chapters(), ids=CHAPTER_NAMES)
def test_a_chapter_s_scripts_have_its_title_and_no_markdown(chapter: Chapter) -> None:
    """Script comments are shown as plain text, so the asterisks would be visible."""
    for script in load_chapter_json(chapter.number)["runs"]:
        title, *captions = (line for line in script.splitlines() if line.startswith("#"))

        assert title == f"# {chapter.title}"
        assert [caption for caption in captions if "*" in caption] == []


@pytest.mark.parametrize("chapter", chapters(), ids=CHAPTER_NAMES)
def test_a_value_is_called_chosen_in_the_frame_that_chooses_it(chapter: Chapter) -> None:
    story = load_chapter_json(chapter.number)
    shown = [frame for frame in story["frames"] if frame["name"].partition(".")[2].isdigit()]
    events_by_run = [run_script(script).stage.events for script in story["runs"]]
    before: Mapping[str, Any] = {"run": None, "at": 0}
    for frame, source in zip(shown, chapter.frames, strict=True):
        since = before["at"] if before["run"] == frame["run"] else 0
        events = events_by_run[frame["run"]][since : frame["at"]]
        chosen = {event.fields["instance"] for event in events if event.kind == "chosen"}
        claims = [line.command.split() for line in source.commands]

        for claim in claims:
            if claim[:2] == ["expect", "chosen"]:
                assert int(claim[2]) in chosen, source.text
        before = frame


def test_each_chapter_checks_what_it_claims() -> None:
    for chapter in chapters():
        commands = [line.command for frame in chapter.frames for line in frame.commands]

        assert sum(command.startswith("expect ") for command in commands) >= 3, chapter.name


def test_a_master_that_trusts_its_lease_has_time_left_on_its_clock() -> None:
    for frame in load_chapter_json(7)["frames"]:
        for server in frame["beats"][-1]["scene"]["servers"].values():
            assert not server.get("trusts") or server["lease"][1] > 0, frame["name"]


TERMS = (
    "server majority quorum value number promise disk Prepare propose proposer vote accept "
    "acceptor chosen learner duel backoff slot multi-Paxos link timeout master lease read safe"
)


@pytest.mark.parametrize("term", TERMS.split())
def test_a_term_is_introduced_where_it_is_first_used(term: str) -> None:
    for frames in (all_frames().values(), path_from("1.1")):
        uses = [frame["words"] for frame in frames if re.search(rf"\b{term}", frame["words"])]

        assert all(f"*{term}" in first for first in uses[:1])


def test_quorum_intersection_is_stated_within_a_hundred_words() -> None:
    captions = " ".join(frame["words"] for frame in load_chapter_json(1)["frames"])

    assert len(captions[: captions.index("share a server")].split()) < 100


def test_a_challenge_is_won_by_its_solution_and_not_by_waiting(
    frames: list[Mapping[str, Any]],
) -> None:
    for challenge in (frame for frame in frames if "dare" in frame):
        name = challenge["name"]
        solved = apply_reader_moves(name, ["solve"])
        steps = [
            transition for transition in solved["beats"] if transition.keys() & {"moved", "words"}
        ]

        assert solved["is_won"], name
        assert all("words" in step for step in steps), name
        assert sum("bite" in step for step in steps) == (challenge["dare"] != "duel"), name
        assert list(captions_contradicting_scene(solved)) == []
        # The move "run" lets the cluster continue undisturbed.
        assert not apply_reader_moves(name, ["run", "run"])["is_won"], name


def test_the_trace_viewer_hides_the_story_s_cleanup_drops_and_pauses() -> None:
    """Chapter 3 drops messages only to unclutter the picture. They are marked "offstage"."""
    run = script_run_to_json(run_script(load_chapter_json(3)["runs"][0]))

    assert {m["offstage"] for m in run["messages"] if m["fate"] == "dropped"} == {True}
    assert {m["offstage"] for m in run["messages"] if m["fate"] == "delivered"} == {False}
    assert "paused" not in {event["kind"] for event in run["events"]}


def test_the_code_of_a_frame_is_the_examples_own_lines() -> None:
    excerpt = next(frame for frame in load_chapter_json(2)["frames"] if "code" in frame)["code"][0]
    lines = (example_folder() / "replicated_value.py").read_text(encoding="utf-8").splitlines()

    assert excerpt["file"] == "example/replicated_value.py"
    assert excerpt["source"].startswith("def start_round(")
    assert lines[excerpt["line"] - 1].strip() == excerpt["source"].splitlines()[0]


@pytest.mark.parametrize(
    "chapter, before, after",
    [(5, "the duel is still on", "is chosen"), (7, "does not answer alone", "out of date")],
)
def test_a_slider_changes_the_outcome_at_one_threshold(
    chapter: int, before: str, after: str
) -> None:
    """Enough backoff ends a duel of proposers, and a slow enough clock makes a read stale."""
    frame = next(frame for frame in load_chapter_json(chapter)["frames"] if "slider" in frame)
    stops = frame["slider"]["stops"]
    threshold = next(index for index, stop in enumerate(stops) if before not in stop["words"])

    assert threshold > 1
    assert all(after in stop["words"] for stop in stops[threshold:])
