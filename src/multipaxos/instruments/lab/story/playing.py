"""Play a run of the story frame by frame."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import takewhile
from typing import Any

from multipaxos.instruments.lab.play import Line, ScriptError, perform
from multipaxos.instruments.lab.story.chapter import Frame, StoryError
from multipaxos.instruments.lab.story.scene import Onlooker, Scene
from multipaxos.instruments.simulation.stage import SETTINGS, Stage

ALL = ("all", "*")
"""Commands with these words only tidy up, so their messages are not animated."""
IN_SHORT = "in short"
"""Marks a frame that shows only its last change, like the first frame of a run."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Beat:
    """What one command did: the messages that *moved* or were *lost*, and the *scene* after it."""

    moved: tuple[dict[str, Any], ...]
    lost: tuple[dict[str, Any], ...]
    scene: Scene


class Playing:
    """
    A run of a chapter in progress.

    State: the stage and its onlooker; the *frames* played; the *turn*, which counts the frames with
    commands; and the turns in which each visible message was *sent* and *ended*.
    """

    def __init__(self, chapter: str, settings: Sequence[Line]) -> None:
        """Set the stage with *settings*. Raises StoryError."""
        self._chapter = chapter
        self._settings = tuple(settings)
        self._stage = Stage(tolerant=True)
        self._onlooker = Onlooker(self._stage)
        self.frames: list[Frame] = []
        self.turn = 0
        self.sent: dict[int, int] = {}
        self.ended: dict[int, int] = {}
        for line in settings:
            self._perform(line)
        self._stage.begin()

    def supposing(self, frame: Frame) -> "Playing":
        """
        Replay the run so far, adding the settings at the start of *frame*.

        Expectations are skipped, since they need not hold with those settings.
        """
        run = Playing(self._chapter, (*self._settings, *settings_of(frame)))
        for played in self.frames:
            run.play(replace(played, commands=list(deeds_of(played))))
        return run

    @property
    def events(self) -> int:
        """How many events the trace has."""
        return len(self._stage.events)

    def play(self, frame: Frame) -> tuple[Beat, ...]:
        """Carry out what *frame* says, and return its beats, at least one. Raises StoryError."""
        deeds = deeds_of(frame)
        is_brief = not self.frames or IN_SHORT in frame.points
        self.frames.append(frame)
        self.turn += bool(deeds)
        beats = []
        for line in frame.commands[len(settings_of(frame)) :]:
            if line in (deeds[-1:] if is_brief else deeds[:1]):
                # Customers who were already served leave the picture.
                self._onlooker.forget_answers()
            beats.append(self._beat(line))
        shown = [beat for beat in beats if beat is not None]
        shown = shown or [Beat(moved=(), lost=(), scene=self._onlooker.look())]
        return tuple(shown[-1:] if is_brief else shown)

    def script(self, title: str) -> str:
        """Return the run as a lab script, with each frame's words above its commands."""
        lines = [f"# {title}", "", *(line.command for line in self._settings)]
        for frame in self.frames:
            deeds = deeds_of(frame)
            if deeds:
                lines += [f"# {frame.words.replace('*', '')}", *(line.command for line in deeds)]
        return "\n".join([*lines, ""])

    def _beat(self, line: Line) -> Beat | None:
        """Carry out *line*; None if nothing changes in the picture."""
        before, events = self._onlooker.look(), self.events
        self._perform(line)
        scene = self._onlooker.look()
        for message in scene["under_way"]:
            self.sent.setdefault(message["id"], self.turn)
        if scene == before:
            return None
        moved, lost = self._ended(before, events) if not _is_sweep(line.command) else ((), ())
        return Beat(moved=moved, lost=lost, scene=scene)

    def _ended(
        self, before: Scene, events: int
    ) -> tuple[tuple[dict[str, Any], ...], tuple[dict[str, Any], ...]]:
        """Return the messages in flight *before* that have since arrived, and those lost."""
        ended: dict[str, list[dict[str, Any]]] = {"delivered": [], "dropped": []}
        known = {message["id"]: message for message in before["under_way"]}
        for event in self._stage.events[events:]:
            fields: Any = event.fields
            # A message sent and delivered within one command is not shown.
            if event.kind in ended and fields["id"] in known:
                self.ended[fields["id"]] = self.turn
                ended[event.kind].append(known[fields["id"]])
        return tuple(ended["delivered"]), tuple(ended["dropped"])

    def _perform(self, line: Line) -> None:
        try:
            perform(self._stage, line)
        except ScriptError as error:
            raise StoryError(f"{self._chapter}, {error}") from error


def settings_of(frame: Frame) -> tuple[Line, ...]:
    """Return the settings that the commands of *frame* begin with."""
    return tuple(takewhile(lambda line: line.command.split()[0] in SETTINGS, frame.commands))


def deeds_of(frame: Frame) -> tuple[Line, ...]:
    """Return the commands of *frame* that do something: no settings, and no expectations."""
    others = SETTINGS | Stage.silent
    return tuple(line for line in frame.commands if line.command.split()[0] not in others)


def _is_sweep(command: str) -> bool:
    return any(word.strip(",") in ALL or "*" in word for word in command.split()[1:])
