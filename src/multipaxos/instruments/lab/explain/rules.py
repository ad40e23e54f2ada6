"""A protocol rule as the web UI shows it: its text, its paper, and the code that implements it."""

from dataclasses import asdict, dataclass
from functools import cache
from inspect import getsourcelines, unwrap
from pkgutil import resolve_name
from textwrap import dedent

EXCERPT_LINES_MAX = 25
"""Maximum lines shown of a function, around the line that implements the rule."""


@dataclass(frozen=True, slots=True)
class CodeExcerpt:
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
    def code(self) -> CodeExcerpt:
        """The code that implements the rule, looked up on demand."""
        return _load_excerpt(self.function, self.mark)

    def plain(self) -> dict[str, object]:
        """Return the rule as JSON data."""
        description = {"title": self.title, "text": self.text, "invariant": self.invariant}
        return {**description, "paper": self.paper, **asdict(self.code)}


@cache
def _load_excerpt(function: str, marker: str) -> CodeExcerpt:
    target = resolve_name(function)
    if isinstance(target, property):
        target = target.fget
    file = f"{target.__module__.replace('.', '/')}.py"
    try:
        lines, first_line = getsourcelines(unwrap(target))
    except OSError:
        # The package was installed without sources: show the rule without code.
        return CodeExcerpt(file, 0, "")
    # The target may be a deliberately buggy class, used for teaching. Its decorator says how to
    # detect the bug, not what it does: skip it.
    class_start = next((index for index, line in enumerate(lines) if line.startswith("class ")), 0)
    lines = lines[class_start:]
    first_line += class_start
    marked_index = next((index for index, line in enumerate(lines) if marker in line), 0)
    start = 0
    if len(lines) > EXCERPT_LINES_MAX:
        start = max(0, marked_index - EXCERPT_LINES_MAX // 2)
    excerpt = lines[start : start + EXCERPT_LINES_MAX]
    return CodeExcerpt(file, first_line + start, dedent("".join(excerpt)).rstrip())
