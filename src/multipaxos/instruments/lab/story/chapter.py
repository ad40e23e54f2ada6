"""What a chapter is made of."""

from collections.abc import Iterator
from dataclasses import dataclass, field

from multipaxos.errors import MultipaxosError
from multipaxos.instruments.lab.script import ScriptLine


class StoryError(MultipaxosError, ValueError):
    """A chapter is invalid; the message names the file and the line."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Answer:
    """
    An answer to a question: its *text*, and the *frames* that play it out.

    An answer without frames shares those of the next answer. The last answer is the right one, and
    the story continues below it.
    """

    text: str
    frames: "list[Frame]" = field(default_factory=list)


@dataclass(frozen=True, slots=True, kw_only=True)
class Question:
    """What the reader is asked before the story goes on, and the *answers* as written."""

    text: str
    answers: list[Answer] = field(default_factory=list)


@dataclass(slots=True, kw_only=True)
class Frame:
    """
    One picture of the story.

    *text* is its text, *commands* lead to it, and *directives* names what it highlights. *note* gives
    optional detail.
    """

    text: str
    note: str = ""
    commands: list[ScriptLine] = field(default_factory=list)
    directives: list[str] = field(default_factory=list)
    question: Question | None = None

    @property
    def view(self) -> str:
        """What the cards show. The frame's own point comes after the chapter's, and wins."""
        return ["votes", *self.directive_arguments("show")][-1]

    @property
    def side_trip_title(self) -> str:
        """The title of the side trip that begins here, if one does."""
        return "".join(self.directive_arguments("side")).removeprefix("trip ")

    def directive_arguments(self, keyword: str) -> list[str]:
        """Return what follows *keyword* in each point that begins with it."""
        parts = (directive.partition(" ") for directive in self.directives)
        return [rest for first, _, rest in parts if first == keyword]


@dataclass(frozen=True, slots=True, kw_only=True, eq=False)
class Chapter:
    """
    A chapter: its *number*, its *title*, and its *runs*, each a sequence of frames.

    *name* is that of its file.
    """

    name: str
    number: int
    title: str
    runs: tuple[tuple[Frame, ...], ...]

    @property
    def frames(self) -> Iterator[Frame]:
        """The frames of the story itself, without those that play out a wrong answer."""
        for run in self.runs:
            yield from run
