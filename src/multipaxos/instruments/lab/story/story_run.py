"""
Execute the frames of the story on a simulated cluster.

A scene lists the messages in flight (``under_way``) and the requests (``orders``) of the clients.
"""

from collections.abc import Sequence
from dataclasses import dataclass, fields, replace
from itertools import takewhile
from typing import Any

from multipaxos.instruments.lab.script import CLEANUP_MARKER, ScriptError, ScriptLine
from multipaxos.instruments.lab.script_runner import execute_line
from multipaxos.instruments.lab.story.chapter import Frame, StoryError
from multipaxos.instruments.lab.story.scene import SceneObserver, StoryScene
from multipaxos.instruments.simulation.stage import SETTINGS, Stage

WILDCARDS = ("all", "*")
"""Commands with these arguments only clean up, so their messages are not animated."""
LAST_CHANGE_ONLY = "in short"
"""Marks a frame that shows only its last change, like the first frame of a run."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Transition:
    """
    What one command did.

    *moved* and *lost* are the messages that it delivered and dropped, and *scene* is the result.
    If the reader chose the command, *words* is the narration, and *bite* explains any invariant
    violation.
    """

    scene: StoryScene
    moved: Sequence[dict[str, Any]] = ()
    lost: Sequence[dict[str, Any]] = ()
    words: str = ""
    bite: str = ""

    def to_json(self) -> dict[str, Any]:
        """Return the non-empty fields as JSON data."""
        values = {field.name: getattr(self, field.name) for field in fields(self)}
        return {name: value for name, value in values.items() if value}


class StoryRun:
    """A run of a chapter in progress."""

    def __init__(
        self, chapter_name: str, settings: Sequence[ScriptLine], *, is_single_decree: bool
    ) -> None:
        """Start a cluster with *settings*. Raises StoryError."""
        self._chapter_name = chapter_name
        self._settings = tuple(settings)
        self.stage = Stage(tolerant=True)
        """The scripted cluster. It records invariant violations instead of raising them."""
        self.observer = SceneObserver(self.stage, is_single_decree=is_single_decree)
        self.frames: list[Frame] = []
        """The frames executed so far."""
        self.script: list[str] = []
        """The commands of those frames."""
        self.action_frame_count = 0
        """The number of frames with commands so far."""
        self.sent_in_frame: dict[int, int] = {}
        """By message id, the :attr:`action_frame_count` when the message was sent."""
        self.ended_in_frame: dict[int, int] = {}
        """By message id, the :attr:`action_frame_count` when it was delivered or dropped."""
        for line in settings:
            self.execute(line)
        self.stage.begin()

    def replay(self, frames: Sequence[Frame], settings: Sequence[ScriptLine] = ()) -> "StoryRun":
        """
        Return a new run of *frames*, with further *settings*.

        Assertions (``expect`` commands) are skipped, since they need not hold with those settings.
        """
        settings = (*self._settings, *settings)
        run = StoryRun(
            self._chapter_name, settings, is_single_decree=self.observer.is_single_decree
        )
        for frame in frames:
            run.run_frame(replace(frame, commands=list(action_lines(frame))))
        return run

    @property
    def event_count(self) -> int:
        """How many events the trace has."""
        return len(self.stage.events)

    def run_frame(self, frame: Frame) -> tuple[Transition, ...]:
        """Execute *frame*, and return at least one transition. Raises StoryError."""
        actions = action_lines(frame)
        is_brief = not self.frames or LAST_CHANGE_ONLY in frame.directives
        self.frames.append(frame)
        if actions:
            self.action_frame_count += 1
            self.add_caption(frame.text)
        shown_actions = actions[-1:] if is_brief else actions
        transitions = []
        for line in frame.commands[len(setting_lines(frame)) :]:
            if shown_actions and line == shown_actions[0]:
                # Customers who were already served leave the picture.
                self.observer.forget_answers()
            transitions.append(self.execute_and_observe(line))
        visible = [transition for transition in transitions if transition is not None]
        visible = visible or [Transition(scene=self.observer.current_scene())]
        visible[-1].scene["orders"] += [
            {"at": uid, "value": value} for uid, value in waiting_customers(frame)
        ]
        if is_brief:
            return (visible[-1],)
        return tuple(visible)

    def add_caption(self, text: str) -> None:
        """Write *text* above the next commands of the script."""
        plain_text = text.replace("*", "")  # Asterisks mark emphasis.
        self.script.append(f"# {plain_text}")

    def execute_and_observe(self, line: ScriptLine) -> Transition | None:
        """Carry out *line*; return what changes in the picture, if anything. Raises StoryError."""
        before = self.observer.current_scene()
        event_count = self.event_count
        self.execute(line)
        scene = self.observer.current_scene()
        for message in scene["under_way"]:
            self.sent_in_frame.setdefault(message["id"], self.action_frame_count)
        if scene == before:
            return None
        ended: dict[str, list[dict[str, Any]]] = {"delivered": [], "dropped": []}
        # A message sent and delivered within one command is not shown.
        visible = {}
        if not _has_wildcard(line.command):
            visible = {message["id"]: message for message in before["under_way"]}
        for event in self.stage.events[event_count:]:
            if event.kind in ended and event.fields["id"] in visible:
                self.ended_in_frame[event.fields["id"]] = self.action_frame_count
                ended[event.kind].append(visible[event.fields["id"]])
        return Transition(scene=scene, moved=ended["delivered"], lost=ended["dropped"])

    def execute(self, line: ScriptLine) -> None:
        """Carry out *line*, and add it to the script. Raises StoryError."""
        try:
            execute_line(self.stage, line)
        except ScriptError as error:
            raise StoryError(f"{self._chapter_name}, {error}") from error
        verb = line.command.split()[0]
        if verb not in Stage.silent:  # Leave out assertions.
            is_cleanup = verb == "drop" and _has_wildcard(line.command)
            suffix = CLEANUP_MARKER if is_cleanup else ""
            self.script.append(line.command + suffix)


def waiting_customers(frame: Frame) -> list[tuple[str, str]]:
    """Return the server and the value of each customer of *frame* who has yet to order."""
    customers = []
    for arguments in frame.directive_arguments("customer"):
        value, _at, uid = arguments.split()
        customers.append((uid, value))
    return customers


def setting_lines(frame: Frame) -> tuple[ScriptLine, ...]:
    """Return the settings that the commands of *frame* begin with."""
    return tuple(takewhile(lambda line: line.command.split()[0] in SETTINGS, frame.commands))


def action_lines(frame: Frame) -> tuple[ScriptLine, ...]:
    """Return the commands of *frame* that do something: no settings, and no expectations."""
    non_actions = SETTINGS | Stage.silent
    return tuple(line for line in frame.commands if line.command.split()[0] not in non_actions)


def _has_wildcard(command: str) -> bool:
    return any(word.strip(",") in WILDCARDS or "*" in word for word in command.split()[1:])
