"""The data model of a chapter of the story, the interactive Paxos tutorial."""

from collections.abc import Iterator
from dataclasses import dataclass, field

from multipaxos.errors import MultipaxosError
from multipaxos.instruments.lab.script import ScriptLine


class StoryError(MultipaxosError, ValueError):
    """A chapter is invalid; the message names the file and the line."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Answer:
    """
    An answer to a question: its *text*, and the *frames* that show its consequences.

    An answer without frames shares those of the next answer. The last answer is the right one, and
    the story continues below it.
    """

    text: str
    frames: "list[Frame]" = field(default_factory=list)


@dataclass(frozen=True, slots=True, kw_only=True)
class Question:
    """A multiple-choice question, with its *answers* in the order of the chapter's file."""

    text: str
    answers: list[Answer] = field(default_factory=list)


@dataclass(slots=True, kw_only=True)
class Frame:
    """
    One slide of the story.

    The simulation *commands* produce its picture, *directives* control how it is displayed, and
    *note* gives optional detail.
    """

    text: str
    note: str = ""
    commands: list[ScriptLine] = field(default_factory=list)
    directives: list[str] = field(default_factory=list)
    question: Question | None = None

    @property
    def view(self) -> str:
        """Which server state to display: the last ``show VIEW`` directive, or else Paxos votes."""
        views = self.directive_arguments("show")
        return views[-1] if views else "votes"

    @property
    def side_trip_title(self) -> str:
        """The title of an optional section that ``side trip TITLE`` begins here, or else empty."""
        return "".join(self.directive_arguments("side")).removeprefix("trip ")

    def directive_arguments(self, keyword: str) -> list[str]:
        """Return what follows *keyword* in each directive that begins with it."""
        parts = (directive.partition(" ") for directive in self.directives)
        return [rest for first, _, rest in parts if first == keyword]


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class Chapter:
    """The chapter in the file *name*. Each of its *runs* holds the frames of one simulation."""

    name: str
    number: int
    title: str
    runs: tuple[tuple[Frame, ...], ...]

    @property
    def frames(self) -> Iterator[Frame]:
        """The chapter's frames, except those of wrong answers."""
        for run in self.runs:
            yield from run
