"""
Play a chapter on the real protocol; each frame is an instant of the run.

The page gets plain data. ``3.4`` names a frame of chapter 3, and ``3.4a1`` the first that plays out
the first answer to its question.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cache
from itertools import pairwise
from typing import Any

from multipaxos.instruments.lab.script import OFFSTAGE
from multipaxos.instruments.lab.story.chapter import Chapter, Frame, Question, StoryError
from multipaxos.instruments.lab.story.excerpts import excerpt
from multipaxos.instruments.lab.story.moves import offers
from multipaxos.instruments.lab.story.playground import Playground, is_drawn
from multipaxos.instruments.lab.story.playing import Beat, Playing, settings_of
from multipaxos.instruments.lab.story.reading import chapters
from multipaxos.instruments.lab.story.road import contents, names_of, rules, ways
from multipaxos.instruments.lab.story.sliders import SLIDERS

LETTERS = "abcdefgh"
WITH_SLOTS = {"show list", "show members"}
"""A run with one of these points has more than one ticket."""


class Shot:
    """
    A frame that was played, with its run.

    *past*, *events* and *offers* are the run's frames, events and moves at that point. *since* is
    the shot whose last scene it starts from. *side* is its position within a wrong answer, and
    empty in the main story. *futures* are the runs that continue from here; they determine which
    messages in flight are shown.
    """

    def __init__(self, frame: Frame, run: Playing, since: "Shot | None", *, side: str = "") -> None:
        """Play *frame* in *run*."""
        self.frame = frame
        self.run = run
        self.since = since
        self.side = side
        self.beats = run.play(frame)
        self.past = tuple(run.frames)
        self.events = run.events
        self.offers = offers(run, self.beats[-1].scene)
        self.futures = [run]


@cache
def told(number: int) -> Mapping[str, Any]:
    """Return the chapter with this *number* as plain data. Raises StoryError."""
    return tell(_chapter(str(number)), chapters())


def touched(name: str, moves: Sequence[str], *, stop: int | None = None) -> Mapping[str, Any]:
    """
    Make the reader's *moves* in the frame *name*, with its slider at *stop*. Raises StoryError.

    Return what the last of them leads to, as plain data.
    """
    shot = _shots(_chapter(name.partition(".")[0])).get(name)
    if shot is None:
        raise StoryError("the story has no frame of that name")
    slider = SLIDERS.get("".join(shot.frame.pointed("drag")))
    if slider is None or stop is None:
        run = shot.run.replayed(shot.past)
    elif stop < len(slider.values):
        run = slider.play(shot.run, shot.frame, slider.values[stop])
    else:
        raise StoryError(f"the slider has {len(slider.values)} stops")
    touch = Playground(run, shot.frame).touch(moves)
    return touch | {"script": _script(run, "By hand, from the story")}


def _chapter(number: str) -> Chapter:
    for chapter in chapters():
        if str(chapter.number) == number:
            return chapter
    raise StoryError(f"there is no chapter of that number: the story has {len(chapters())}")


def tell(chapter: Chapter, story: Sequence[Chapter]) -> Mapping[str, Any]:
    """Play *chapter* of the *story*, and return it as plain data. Raises StoryError."""
    shots, road = _shots(chapter), ways(story)
    names = {shot: name for name, shot in shots.items()}
    runs = list(dict.fromkeys(shot.run for shot in names))
    frames = [
        _plain(shot)
        | _way(road, shot, name, [*shots])
        | {"run": runs.index(shot.run), "since": shot.since and names[shot.since]}
        | ({"rules": list(rules(story))} if shot.frame.view == "rules" else {})
        for name, shot in shots.items()
    ]
    return {
        "number": chapter.number,
        "title": chapter.title,
        "frames": frames,
        "contents": list(contents(story)),
        "runs": [_script(run, chapter.title) + _tidying(run) for run in runs],
    }


# -- the runs --------------------------------------------------------------------------------------


@cache
def _shots(chapter: Chapter) -> dict[str, Shot]:
    shots, names, name = {}, names_of(chapter), ""
    for shot in (shot for frames in chapter.runs for shot in _played(chapter, frames)):
        if not shot.side:
            name = next(names)[0]
        shots[name + shot.side] = shot
    return shots


def _played(chapter: Chapter, frames: Sequence[Frame]) -> Iterator[Shot]:
    """Play one run of *chapter*, including its wrong answers."""
    points = {point for frame in frames for point in frame.points}
    run = Playing(chapter.name, settings_of(frames[0]), one_ticket=not points & WITH_SLOTS)
    newest: Shot | None = None
    for frame in frames:
        newest = Shot(frame, run, newest)
        sides = list(_answers(run, newest))
        newest.futures += [side.run for side in sides]
        yield newest
        yield from sides


def _answers(run: Playing, asked: Shot) -> Iterator[Shot]:
    """Play out the wrong answers to the question at the frame *asked*."""
    answers = asked.frame.question.answers if asked.frame.question else ()
    for letter, answer in zip(LETTERS, answers, strict=False):
        # An answer without commands needs no run of its own.
        has_commands = any(frame.commands for frame in answer.frames)
        other = run.replayed(run.frames, settings_of(answer.frames[0])) if has_commands else run
        newest = asked
        for number, frame in enumerate(answer.frames, start=1):
            newest = Shot(frame, other, newest, side=f"{letter}{number}")
            yield newest


# -- plain data ------------------------------------------------------------------------------------


def _way(road: Mapping[str, Any], shot: Shot, name: str, names: Sequence[str]) -> dict[str, Any]:
    """Return the name of *shot*, and its links: next, previous, and by answer."""
    asked = name.removesuffix(shot.side)
    way = dict(road[asked])
    if shot.side:
        back, on = (f"{asked}{shot.side[0]}{int(shot.side[1:]) + step}" for step in (-1, 1))
        back, on = (one if one in names else asked for one in (back, on))
        way |= {"name": name, "formerly": [], "back": back, "next": on}
    elif shot.frame.question is not None:
        way["question"] = _question(shot.frame.question, name, way["next"])
    return way


def _question(question: Question, name: str, following: str) -> dict[str, Any]:
    """Return *question* with the target of each answer, shortest answer first."""
    answers: list[dict[str, Any]] = []
    leads_to = following
    for letter, answer in reversed([*zip(LETTERS, question.answers, strict=False)]):
        leads_to = f"{name}{letter}1" if answer.frames else leads_to
        is_right = answer is question.answers[-1]
        answers.append({"words": answer.words, "to": leads_to, "right": is_right})
    answers.sort(key=lambda answer: (len(answer["words"]), answer["words"]))
    return {"words": question.words, "answers": answers}


def _plain(shot: Shot) -> dict[str, Any]:
    frame = shot.frame
    beats = [_beat(beat, shot).plain() for beat in shot.beats]
    changes = [beat for before, beat in pairwise(beats) if beat != {"scene": before["scene"]}]
    drag = "".join(frame.pointed("drag"))
    extras = {
        "note": frame.note,
        "code": [excerpt(name) for name in frame.pointed("code")],
        "dare": "".join(frame.pointed("dare")),
        "drag": drag,
        "slider": _slider(shot, drag) if drag in SLIDERS else None,
    }
    return {
        "words": frame.words,
        "beats": [beats[0], *changes],
        "at": shot.events,
        "offers": shot.offers,
        "look": _look(frame),
    } | {name: extra for name, extra in extras.items() if extra}


def _look(frame: Frame) -> dict[str, Any]:
    """Return how the page is to draw *frame*."""
    around = [point.partition(": ") for point in frame.pointed("around")]
    return {
        "around": [members.split() for members, _, _ in around],
        "labels": [label for _, _, label in around],
        "lit": [uid for point in frame.pointed("look") for uid in point.split()[1:]],
        "view": frame.view,
        "isPlain": bool(frame.pointed("plain")),
        "hasClocks": "without clocks" not in frame.points,
        "hasStars": "without stars" not in frame.points,
    }


def _slider(shot: Shot, name: str) -> dict[str, Any]:
    slider, stops = SLIDERS[name], []
    for value in slider.values:
        run = slider.play(shot.run, shot.frame, value)
        scene = run.onlooker.look()
        scene["under_way"] = []
        stops.append(
            {
                "value": f"{value} {slider.unit}",
                "words": slider.describe(run),
                "beats": [{"scene": scene}],
                "offers": offers(run, scene),
                "script": _script(run, slider.label),
            }
        )
    return {"label": slider.label, "stops": stops}


def _script(run: Playing, title: str) -> str:
    return "\n".join([f"# {title}", "", *run.script, ""])


def _tidying(run: Playing) -> str:
    """Return the command that keeps the lab from drawing messages that the story never drew."""
    return "" if run.frames[-1].pointed("dare") else f"drop all{OFFSTAGE}\n"


def _beat(beat: Beat, shot: Shot) -> Beat:
    """Leave only the messages in flight that the story is about; in a dare, that is any of them."""
    is_dare = shot.frame.pointed("dare")
    drawn = filter(is_drawn, beat.scene["under_way"])
    under_way = [one for one in drawn if is_dare or _matters(one["id"], shot.futures)]
    return replace(beat, scene=beat.scene | {"under_way": under_way})


def _matters(message: int, futures: Sequence[Playing]) -> bool:
    """Tell whether *message* arrives, or is lost by name, soon after it was sent."""
    return any(
        message in run.ended and run.ended[message] <= run.sent[message] + 2 for run in futures
    )
