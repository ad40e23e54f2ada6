"""
Execute the frames of the story on a simulated cluster.

A scene lists the messages in flight (``under_way``) and the requests (``orders``) of the clients.
"""

from collections.abc import Sequence
from dataclasses import dataclass, fields, replace
from itertools import takewhile
from typing import Any, NamedTuple

from multipaxos.instruments.lab.script import CLEANUP_MARKER, ScriptError, ScriptLine
from multipaxos.instruments.lab.script_runner import execute_line
from multipaxos.instruments.lab.story.chapter import Frame, StoryError
from multipaxos.instruments.lab.story.scene import SceneObserver, StoryScene
from multipaxos.instruments.simulation.stage import SETTINGS, Stage
from multipaxos.trace import TraceEvent

WILDCARDS = ("all", "*")
"""Commands with these arguments only clean up, so their messages are not animated."""
LAST_CHANGE_ONLY = "in short"
"""Marks a frame that shows only its last change, like the first frame of a run."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Transition:
    """What one command did. The page's scripts read the fields by these names."""

    scene: StoryScene
    """The picture after the command."""
    moved: Sequence[dict[str, Any]] = ()
    """The messages that the command delivered."""
    lost: Sequence[dict[str, Any]] = ()
    """The messages that the command dropped."""
    words: str = ""
    """The narration, if the reader chose the command."""
    bite: str = ""
    """The explanation of the invariant that the reader's command violated, if any."""

    def to_json(self) -> dict[str, Any]:
        """Return the non-empty fields as JSON data."""
        values = {field.name: getattr(self, field.name) for field in fields(self)}
        return {name: value for name, value in values.items() if value}


class WaitingCustomer(NamedTuple):
    """A customer who has yet to order *value* at the server *uid*."""

    uid: str
    value: str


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
        is_first_frame = not self.frames
        shows_last_change_only = is_first_frame or LAST_CHANGE_ONLY in frame.directives
        self.frames.append(frame)
        first_shown_action = None
        if actions:
            self.action_frame_count += 1
            self.add_caption(frame.text)
            first_shown_action = actions[-1] if shows_last_change_only else actions[0]
        transitions = self._execute_commands(frame, first_shown_action)
        if not transitions:
            transitions = [Transition(scene=self.observer.current_scene())]
        last_transition = transitions[-1]
        last_transition.scene["orders"] += [
            {"at": customer.uid, "value": customer.value} for customer in waiting_customers(frame)
        ]
        return (last_transition,) if shows_last_change_only else tuple(transitions)

    def _execute_commands(
        self, frame: Frame, first_shown_action: ScriptLine | None
    ) -> list[Transition]:
        """Execute the commands of *frame* after its settings; return the changes of the picture."""
        transitions = []
        setting_count = len(setting_lines(frame))
        for line in frame.commands[setting_count:]:
            if line == first_shown_action:
                # Customers who were already served leave the picture.
                self.observer.forget_answers()
            transition = self.execute_and_observe(line)
            if transition is not None:
                transitions.append(transition)
        return transitions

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
        # A message sent and delivered within one command is not shown.
        shown_messages = [] if _has_wildcard(line.command) else before["under_way"]
        new_events = self.stage.events[event_count:]
        delivered = _messages_in_events("delivered", new_events, shown_messages)
        dropped = _messages_in_events("dropped", new_events, shown_messages)
        for message in (*delivered, *dropped):
            self.ended_in_frame[message["id"]] = self.action_frame_count
        return Transition(scene=scene, moved=delivered, lost=dropped)

    def execute(self, line: ScriptLine) -> None:
        """Carry out *line*, and add it to the script. Raises StoryError."""
        try:
            execute_line(self.stage, line)
        except ScriptError as error:
            raise StoryError(f"{self._chapter_name}, {error}") from error
        verb = _verb_of(line)
        if verb not in Stage.silent:  # Leave out assertions.
            is_cleanup = verb == "drop" and _has_wildcard(line.command)
            suffix = CLEANUP_MARKER if is_cleanup else ""
            self.script.append(line.command + suffix)


def waiting_customers(frame: Frame) -> list[WaitingCustomer]:
    """Return the customers that *frame* declares, each as ``customer VALUE at SERVER``."""
    customers = []
    for arguments in frame.directive_arguments("customer"):
        value, _at, uid = arguments.split()
        customers.append(WaitingCustomer(uid=uid, value=value))
    return customers


def setting_lines(frame: Frame) -> tuple[ScriptLine, ...]:
    """Return the settings that the commands of *frame* begin with."""
    return tuple(takewhile(lambda line: _verb_of(line) in SETTINGS, frame.commands))


def action_lines(frame: Frame) -> tuple[ScriptLine, ...]:
    """Return the commands of *frame* that do something: no settings, and no expectations."""
    non_actions = SETTINGS | Stage.silent
    return tuple(line for line in frame.commands if _verb_of(line) not in non_actions)


def _messages_in_events(
    kind: str, events: Sequence[TraceEvent], messages: Sequence[dict[str, Any]]
) -> list[dict[str, Any]]:
    """Return those of *messages* that have an event of this *kind*, in the order of *events*."""
    by_id = {message["id"]: message for message in messages}
    event_ids = [event.fields["id"] for event in events if event.kind == kind]
    return [by_id[message_id] for message_id in event_ids if message_id in by_id]


def _verb_of(line: ScriptLine) -> str:
    verb, *_arguments = line.command.split()
    return verb


def _has_wildcard(command: str) -> bool:
    _verb, *arguments = command.split()
    return any(word.strip(",") in WILDCARDS or "*" in word for word in arguments)
