"""
Play a chapter on the real protocol; each frame is an instant of the run.

The page gets plain data. Frames are named by position: ``3.4`` is the fourth of chapter 3, and
``3.4a1`` the first that plays out the first answer to its question.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cache
from typing import Any

from multipaxos.instruments.lab.game import GAMES
from multipaxos.instruments.lab.story.chapter import Chapter, Frame, Question, StoryError
from multipaxos.instruments.lab.story.playing import Beat, Playing, settings_of
from multipaxos.instruments.lab.story.reading import chapters

LETTERS = "abcdefgh"
GAME = "play "
"""Marks a frame that offers a game, whose name follows."""
ASIDE = "aside"
"""Marks a hypothetical frame: its commands are undone afterwards."""


@dataclass(slots=True, kw_only=True, eq=False)
class Shot:
    """
    A played *frame*, its *run*, and the number of *events* at that point.

    It starts from the last scene of *since*. *side* is its position within a wrong answer, and
    empty in the main story. *futures* are the runs that continue from here; they determine which
    messages in flight are shown.
    """

    frame: Frame
    since: "Shot | None"
    side: str
    beats: Sequence[Beat]
    run: Playing
    events: int
    futures: Sequence[Playing]


@cache
def told(number: int) -> Mapping[str, Any]:
    """Return the chapter with this *number* as plain data. Raises StoryError."""
    for chapter in chapters():
        if chapter.number == number:
            return tell(chapter)
    raise StoryError(f"there is no chapter {number}: they are counted from 1 to {len(chapters())}")


def titles() -> list[str]:
    """Return the titles of all chapters, in their order."""
    return [chapter.title for chapter in chapters()]


def tell(chapter: Chapter) -> Mapping[str, Any]:
    """Play *chapter*, and return it as plain data. Raises StoryError."""
    shots = [shot for frames in chapter.runs for shot in _played(chapter, frames)]
    names = _names(chapter.number, shots)
    runs = list(dict.fromkeys(shot.run for shot in shots))
    frames = []
    for place, shot in enumerate(shots):
        plain = (
            _plain(shot, chapter.points) | _way(shots, names, place) | {"run": runs.index(shot.run)}
        )
        if shot.since is not None:
            plain["since"] = names[shots.index(shot.since)]
        frames.append(plain)
    return {
        "number": chapter.number,
        "title": chapter.title,
        "frames": frames,
        "runs": [run.script(chapter.title) for run in runs],
    }


# -- the runs --------------------------------------------------------------------------------------


def _played(chapter: Chapter, frames: Sequence[Frame]) -> Iterator[Shot]:
    """Play one run of *chapter*, including its asides and wrong answers."""
    run = Playing(chapter.name, settings_of(frames[0]))
    newest: Shot | None = None
    for frame in frames:
        if ASIDE in frame.points:
            yield _shot(frame, run.supposing(frame), newest, futures=[run])
            continue
        newest = _shot(frame, run, newest)
        sides = list(_answers(run, newest))
        newest.futures = [run, *(side.run for side in sides)]
        yield newest
        yield from sides


def _answers(run: Playing, asked: Shot) -> Iterator[Shot]:
    """Play out the wrong answers to the question at the frame *asked*."""
    answers = asked.frame.question.answers if asked.frame.question else ()
    for letter, answer in zip(LETTERS, answers, strict=False):
        # An answer without commands needs no run of its own.
        has_commands = any(frame.commands for frame in answer.frames)
        other = run.supposing(answer.frames[0]) if has_commands else run
        newest = asked
        for number, frame in enumerate(answer.frames, start=1):
            newest = _shot(frame, other, newest, side=f"{letter}{number}")
            yield newest


def _shot(
    frame: Frame,
    run: Playing,
    since: Shot | None,
    *,
    side: str = "",
    futures: Sequence[Playing] = (),
) -> Shot:
    beats = run.play(frame)
    return Shot(
        frame=frame,
        side=side,
        since=since,
        beats=beats,
        run=run,
        events=run.events,
        futures=[run, *futures],
    )


# -- plain data ------------------------------------------------------------------------------------


def _names(number: int, shots: Sequence[Shot]) -> list[str]:
    names, place = [], 0
    for shot in shots:
        place += not shot.side
        names.append(f"{number}.{place}{shot.side}")
    return names


def _way(shots: Sequence[Shot], names: Sequence[str], place: int) -> dict[str, Any]:
    """Return the name of the frame at *place*, and where it leads: on, back, and by an answer."""
    story = [name for name, shot in zip(names, shots, strict=True) if not shot.side]
    name, shot = names[place], shots[place]
    if shot.side:
        asked = name.removesuffix(shot.side)
        is_last = place + 1 == len(shots) or shots[place + 1].side[:1] != shot.side[0]
        back = asked if shot.side.endswith("1") else names[place - 1]
        return {"name": name, "back": back, "next": asked if is_last else names[place + 1]}
    here = story.index(name)
    way: dict[str, Any] = {"name": name}
    if here > 0:
        way["back"] = story[here - 1]
    if here + 1 < len(story):
        way["next"] = story[here + 1]
    if shot.frame.question is not None:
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


def _plain(shot: Shot, points: Sequence[str]) -> dict[str, Any]:
    frame = shot.frame
    beats = [_beat(beat, shot.futures) for beat in shot.beats]
    changes = [
        beat
        for place, beat in enumerate(beats)
        if place == 0 or beat != {"scene": beats[place - 1]["scene"]}
    ]
    plain: dict[str, Any] = {"words": frame.words, "beats": changes, "at": shot.events}
    if frame.note:
        plain["note"] = frame.note
    for point in frame.points:
        if point.startswith(GAME):
            plain["play"] = _game(point.removeprefix(GAME))
    return plain | {"points": [point.split() for point in (*frame.points, *points)]}


def _game(name: str) -> str:
    """Return the script that the game called *name* begins with. Raises StoryError."""
    found = next((game for game in GAMES if game.name == name), None)
    if found is None:
        raise StoryError(f"there is no game {name!r}: {', '.join(game.name for game in GAMES)}")
    return found.script


def _beat(beat: Beat, futures: Sequence[Playing]) -> dict[str, Any]:
    under_way = [m for m in beat.scene["under_way"] if _matters(m["id"], futures)]
    plain: dict[str, Any] = {"scene": beat.scene | {"under_way": under_way}}
    moves = {"moved": list(beat.moved), "lost": list(beat.lost)}
    return plain | {name: messages for name, messages in moves.items() if messages}


def _matters(message: int, futures: Sequence[Playing]) -> bool:
    """Tell whether *message* arrives, or is lost by name, soon after it was sent."""
    return any(
        message in run.ended and run.ended[message] <= run.sent[message] + 1 for run in futures
    )
