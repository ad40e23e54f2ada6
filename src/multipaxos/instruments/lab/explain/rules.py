"""A rule of the protocol: its text, its paper, and the code that implements it."""

from dataclasses import asdict, dataclass
from functools import cache
from inspect import getsourcelines, unwrap
from pkgutil import resolve_name
from textwrap import dedent

LINES_SHOWN = 25
"""Maximum lines shown of a function, around the line that implements the rule."""


@dataclass(frozen=True, slots=True)
class Code:
    """A rule's code: the *file* below ``src``, the first *line* shown, and the *source*."""

    file: str
    line: int
    source: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Rule:
    """
    One rule, identified by *id*.

    It has a *title*, a short *text*, its source *paper*, and possibly an *invariant* that it
    protects. *function* implements it, written as ``module:Class.name``; *mark* is a substring of
    the relevant line.
    """

    id: str
    title: str
    text: str
    function: str
    mark: str
    invariant: str | None = None
    paper: str = ""

    @property
    def code(self) -> Code:
        """The code that implements the rule, looked up on demand."""
        return _code(self.function, self.mark)

    def plain(self) -> dict[str, object]:
        """Return the rule as JSON data."""
        said = {"title": self.title, "text": self.text, "invariant": self.invariant}
        return {**said, "paper": self.paper, **asdict(self.code)}


@cache
def _code(function: str, mark: str) -> Code:
    found = resolve_name(function)
    if isinstance(found, property):
        found = found.fget
    file = f"{found.__module__.replace('.', '/')}.py"
    try:
        lines, first = getsourcelines(unwrap(found))
    except OSError:
        # The package was installed without sources: show the rule without code.
        return Code(file, 0, "")
    # The declaration above a bug's class says how to find it, not what it does.
    top = next((n for n, line in enumerate(lines) if line.startswith("class ")), 0)
    lines, first = lines[top:], first + top
    place = next((n for n, line in enumerate(lines) if mark in line), 0)
    start = 0 if len(lines) <= LINES_SHOWN else max(0, place - LINES_SHOWN // 2)
    shown = lines[start : start + LINES_SHOWN]
    return Code(file, first + start, dedent("".join(shown)).rstrip())
