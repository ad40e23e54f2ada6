"""
Simulate a chapter of the story, and convert it to JSON for its page.

``3.4`` names a frame of chapter 3, and ``3.4a1`` the first frame of the first answer to its
question. Directives in the chapter's file control the display: ``dare`` sets the reader a
challenge, and ``drag`` adds a slider.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cache
from itertools import pairwise
from typing import Any

from multipaxos.instruments.lab.script import CLEANUP_MARKER
from multipaxos.instruments.lab.story.chapter import Chapter, Frame, Question, StoryError
from multipaxos.instruments.lab.story.chapter_parser import chapters
from multipaxos.instruments.lab.story.code_excerpts import method_excerpt
from multipaxos.instruments.lab.story.moves import move_menus
from multipaxos.instruments.lab.story.navigation import (
    build_navigation,
    frame_names,
    rule_index,
    table_of_contents,
)
from multipaxos.instruments.lab.story.playground import Playground, is_drawn
from multipaxos.instruments.lab.story.sliders import SLIDERS
from multipaxos.instruments.lab.story.story_run import StoryRun, Transition, setting_lines

ANSWER_LETTERS = "abcdefgh"
MULTI_SLOT_DIRECTIVES = {"show list", "show members"}
"""A run with one of these directives shows more than one slot of the log."""
RELEVANCE_WINDOW_FRAMES = 2


class ExecutedFrame:
    """Executes *frame* in *run*, and records the run's state at that point."""

    def __init__(
        self,
        frame: Frame,
        run: StoryRun,
        previous: "ExecutedFrame | None",
        *,
        branch_suffix: str = "",
    ) -> None:
        self.frame = frame
        self.run = run
        self.previous = previous
        """The frame whose last scene (picture of the cluster) this frame starts from."""
        self.branch_suffix = branch_suffix
        """The position within a wrong answer, such as ``a1``; empty in the main story."""
        self.transitions = run.run_frame(frame)
        self.frames_so_far = tuple(run.frames)
        self.event_count = run.event_count
        self.menus = move_menus(run, self.transitions[-1].scene)
        self.continuations = [run]
        """The runs that continue from here. They determine which messages in flight are shown."""


@cache
def load_chapter_json(number: int) -> Mapping[str, Any]:
    """Return the chapter with this *number* as JSON data. Raises StoryError."""
    return chapter_to_json(_find_chapter(str(number)), chapters())


def apply_reader_moves(
    name: str, moves: Sequence[str], *, slider_position: int | None = None
) -> Mapping[str, Any]:
    """
    Apply the reader's *moves*, such as ``crash B``, to the frame *name*.

    Return the result of the last move as JSON data. Raises StoryError.
    """
    chapter_number, _, _ = name.partition(".")
    executed = _execute_chapter(_find_chapter(chapter_number)).get(name)
    if executed is None:
        raise StoryError("the story has no frame of that name")
    slider = SLIDERS.get("".join(executed.frame.directive_arguments("drag")))
    if slider is None or slider_position is None:
        run = executed.run.replay(executed.frames_so_far)
    elif slider_position < len(slider.values):
        run = slider.replay(executed.run, executed.frame, slider.values[slider_position])
    else:
        raise StoryError(f"the slider has {len(slider.values)} stops")
    result = Playground(run, executed.frame).apply_moves(moves)
    return result | {"script": _format_script(run, "By hand, from the story")}


def _find_chapter(number: str) -> Chapter:
    for chapter in chapters():
        if str(chapter.number) == number:
            return chapter
    raise StoryError(f"there is no chapter of that number: the story has {len(chapters())}")


def chapter_to_json(chapter: Chapter, story: Sequence[Chapter]) -> Mapping[str, Any]:
    """Execute *chapter* of the *story*, and return it as JSON data. Raises StoryError."""
    executed_frames = _execute_chapter(chapter)
    navigation = build_navigation(story)
    names = {executed: name for name, executed in executed_frames.items()}
    runs = list(dict.fromkeys(executed.run for executed in names))
    frames = []
    for name, executed in executed_frames.items():
        frame_json = _frame_to_json(executed)
        frame_json |= _navigation_entry(navigation, executed, name, [*executed_frames])
        frame_json["run"] = runs.index(executed.run)
        frame_json["since"] = names[executed.previous] if executed.previous else None
        if executed.frame.view == "rules":  # This frame lists all the rules of Paxos in the story.
            frame_json["rules"] = list(rule_index(story))
        frames.append(frame_json)
    return {
        "number": chapter.number,
        "title": chapter.title,
        "frames": frames,
        "contents": list(table_of_contents(story)),
        "runs": [_format_script(run, chapter.title) + _cleanup_command(run) for run in runs],
    }


# -- the runs --------------------------------------------------------------------------------------


@cache
def _execute_chapter(chapter: Chapter) -> dict[str, ExecutedFrame]:
    executed_frames = {}
    names = frame_names(chapter)
    name = ""
    for frames in chapter.runs:
        for executed in _execute_run(chapter, frames):
            if not executed.branch_suffix:
                name, *_former_names = next(names)
            executed_frames[name + executed.branch_suffix] = executed
    return executed_frames


def _execute_run(chapter: Chapter, frames: Sequence[Frame]) -> Iterator[ExecutedFrame]:
    """Execute one run of *chapter*, including its wrong answers."""
    directives = {directive for frame in frames for directive in frame.directives}
    run = StoryRun(
        chapter.name,
        setting_lines(frames[0]),
        is_single_decree=not directives & MULTI_SLOT_DIRECTIVES,
    )
    newest: ExecutedFrame | None = None
    for frame in frames:
        newest = ExecutedFrame(frame, run, newest)
        branches = list(_execute_wrong_answers(run, newest))
        newest.continuations += [branch.run for branch in branches]
        yield newest
        yield from branches


def _execute_wrong_answers(run: StoryRun, question_frame: ExecutedFrame) -> Iterator[ExecutedFrame]:
    question = question_frame.frame.question
    answers = question.answers if question else ()
    for letter, answer in zip(ANSWER_LETTERS, answers, strict=False):
        # An answer without commands needs no run of its own.
        has_commands = any(frame.commands for frame in answer.frames)
        if has_commands:
            branch_run = run.replay(run.frames, setting_lines(answer.frames[0]))
        else:
            branch_run = run
        newest = question_frame
        for number, frame in enumerate(answer.frames, start=1):
            newest = ExecutedFrame(frame, branch_run, newest, branch_suffix=f"{letter}{number}")
            yield newest


# -- JSON ------------------------------------------------------------------------------------------


def _navigation_entry(
    navigation: Mapping[str, Any], executed: ExecutedFrame, name: str, names: Sequence[str]
) -> dict[str, Any]:
    """Return the name of *executed*, and its navigation targets: next, previous, and by answer."""
    main_name = name.removesuffix(executed.branch_suffix)
    entry = dict(navigation[main_name])
    if executed.branch_suffix:
        letter = executed.branch_suffix[0]
        position = int(executed.branch_suffix[1:])
        back = f"{main_name}{letter}{position - 1}"
        forward = f"{main_name}{letter}{position + 1}"
        entry |= {"name": name, "formerly": []}
        # Both ends of a wrong answer lead back to the question.
        entry["back"] = back if back in names else main_name
        entry["next"] = forward if forward in names else main_name
    elif executed.frame.question is not None:
        entry["question"] = _question_to_json(executed.frame.question, name, entry["next"])
    return entry


def _question_to_json(question: Question, name: str, next_name: str) -> dict[str, Any]:
    """Return *question* with the target of each answer, shortest answer first."""
    answers: list[dict[str, Any]] = []
    leads_to = next_name
    for letter, answer in reversed([*zip(ANSWER_LETTERS, question.answers, strict=False)]):
        if answer.frames:
            leads_to = f"{name}{letter}1"
        is_right = answer is question.answers[-1]
        answers.append({"words": answer.text, "to": leads_to, "right": is_right})
    answers.sort(key=lambda answer: (len(answer["words"]), answer["words"]))
    return {"words": question.text, "answers": answers}


def _frame_to_json(executed: ExecutedFrame) -> dict[str, Any]:
    frame = executed.frame
    transitions = [
        _keep_relevant_messages(transition, executed).to_json()
        for transition in executed.transitions
    ]
    changes = [
        transition
        for before, transition in pairwise(transitions)
        if transition != {"scene": before["scene"]}
    ]
    slider_name = "".join(frame.directive_arguments("drag"))
    code_excerpts = [method_excerpt(name) for name in frame.directive_arguments("code")]
    slider = _slider_to_json(executed, slider_name) if slider_name in SLIDERS else None
    extras = {
        "note": frame.note,
        "code": code_excerpts,
        "dare": "".join(frame.directive_arguments("dare")),
        "drag": slider_name,
        "slider": slider,
    }
    return {
        "words": frame.text,
        "beats": [transitions[0], *changes],  # The steps of the animation.
        "at": executed.event_count,
        "offers": executed.menus,  # The moves that the reader can make.
        "look": _display_options(frame),
    } | {name: extra for name, extra in extras.items() if extra}


def _display_options(frame: Frame) -> dict[str, Any]:
    """Return how the page is to draw *frame*."""
    # "around B C: label" outlines a group of servers, and "look at B" highlights a server.
    groups = [directive.partition(": ") for directive in frame.directive_arguments("around")]
    return {
        "around": [members.split() for members, _, _ in groups],
        "labels": [label for _, _, label in groups],
        "lit": [
            uid for directive in frame.directive_arguments("look") for uid in directive.split()[1:]
        ],
        "view": frame.view,
        "isPlain": bool(frame.directive_arguments("plain")),  # Labels avoid Paxos terms.
        "hasClocks": "without clocks" not in frame.directives,  # Clocks show leases.
        "hasStars": "without stars" not in frame.directives,  # Stars mark chosen values.
    }


def _slider_to_json(executed: ExecutedFrame, name: str) -> dict[str, Any]:
    slider = SLIDERS[name]
    positions = []
    for value in slider.values:
        run = slider.replay(executed.run, executed.frame, value)
        scene = run.observer.current_scene()
        scene["under_way"] = []  # Show no messages in flight.
        positions.append(
            {
                "value": f"{value} {slider.unit}",
                "words": slider.describe(run),
                "beats": [{"scene": scene}],
                "offers": move_menus(run, scene),
                "script": _format_script(run, slider.label),
            }
        )
    return {"label": slider.label, "stops": positions}


def _format_script(run: StoryRun, title: str) -> str:
    return "\n".join([f"# {title}", "", *run.script, ""])


def _cleanup_command(run: StoryRun) -> str:
    """Return a command that hides the messages the story never drew from the run's full diagram."""
    if run.frames[-1].directive_arguments("dare"):
        return ""
    return f"drop all{CLEANUP_MARKER}\n"


def _keep_relevant_messages(transition: Transition, executed: ExecutedFrame) -> Transition:
    """Keep only the messages in flight that matter to the story. In a challenge, all may matter."""
    is_challenge = executed.frame.directive_arguments("dare")
    named = "".join(executed.frame.directive_arguments("in"))  # The directive "in flight".
    drawn = filter(is_drawn, transition.scene["under_way"])
    in_flight = [
        message
        for message in drawn
        if is_challenge
        or f"{message['from']}->{message['to']} {message['kind']}" in named
        or _is_relevant(message["id"], executed.continuations)
    ]
    return replace(transition, scene=transition.scene | {"under_way": in_flight})


def _is_relevant(message_id: int, continuations: Sequence[StoryRun]) -> bool:
    """Return whether a message is delivered or explicitly dropped soon after it was sent."""
    return any(
        message_id in run.ended_in_frame
        and run.ended_in_frame[message_id]
        <= run.sent_in_frame[message_id] + RELEVANCE_WINDOW_FRAMES
        for run in continuations
    )
