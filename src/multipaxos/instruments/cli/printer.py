"""Print wrapped paragraphs, labelled lines and tables on a terminal."""

import sys
import textwrap
from collections.abc import Sequence

from rich.text import Text

from multipaxos.cli.framework.output import open_console, table

WIDTH_MAX = 80
"""Longer lines are hard to read."""

TEXT_WIDTH_MIN = 20
INDENT = "  "
LABEL_WIDTH = 18


class Printer:
    """Prints to standard output in *width* columns. Diagrams may use the full terminal width."""

    def __init__(self) -> None:
        self.console = open_console()
        self.width = min(self.console.width, WIDTH_MAX)
        self.diagram_width = self.console.width if sys.stdout.isatty() else WIDTH_MAX

    def print(self, text: str = "", style: str = "", *, prefix: Text | str = "") -> None:
        """Print *text* as a paragraph after *prefix*, with a hanging indent."""
        text_width = max(TEXT_WIDTH_MIN, self.width - len(prefix))
        # A path or an option stays whole, so that it can be copied.
        lines = textwrap.wrap(text, text_width, break_long_words=False, break_on_hyphens=False)
        for line in lines or [""]:
            self.console.print(Text.assemble(prefix, (line, style)))
            prefix = " " * len(prefix)

    def print_field(self, label: str, text: str, style: str = "") -> None:
        """Print *text* beside its *label*."""
        self.print(text, style, prefix=label_prefix(label))

    def print_counts(self, title: str, rows: Sequence[tuple[Text, str]]) -> None:
        """Print a *title*, and under it *rows* of a count and what it counts."""
        self.print()
        self.print(title, "bold")
        for line in table(rows, numeric_columns=[0]):
            self.console.print(Text(INDENT) + line)


def label_prefix(label: str) -> Text:
    """Return the beginning of a line with this *label*."""
    return Text.assemble(INDENT, (f"{label} ".ljust(LABEL_WIDTH), "dim"))
