"""Tell the demo's story: numbered steps, explanations, excerpts, findings."""

from collections.abc import Sequence

from rich.text import Text

from multipaxos.instruments.cli.page import Page
from multipaxos.trace.colours import GREEN, SKY

INDENT = "    "
EXCERPT_INDENT = "      "
EXCERPT_LINES_MAX = 12


class Narrator(Page):
    """A page with the parts of a step."""

    def step(self, number: int, title: str) -> None:
        """Begin a step."""
        self.say()
        self.say(title, "bold", head=Text(f"{number:>2}  ", f"bold {SKY}"))

    def explain(self, text: str) -> None:
        """Explain what happens, and why."""
        self.say(text, head=INDENT)

    def excerpt(self, lines: Sequence[Text]) -> None:
        """Show *lines* of a server's output, truncated if there are many."""
        shown = lines[:EXCERPT_LINES_MAX]
        for line in shown:
            indented = Text.assemble(EXCERPT_INDENT, line)
            indented.truncate(self.width, overflow="ellipsis")
            self.console.print(indented)
        if len(lines) > len(shown):
            self.say(f"... and {len(lines) - len(shown)} more lines", "dim", head=EXCERPT_INDENT)

    def found(self, text: str) -> None:
        """Print what was verified."""
        self.say(text, GREEN, head=Text(f"{INDENT}ok  ", f"bold {GREEN}"))

    def suggest(self, what: str, command: str) -> None:
        """Suggest the next *command*, which does *what*."""
        self.console.print(Text.assemble(f"{what}: ", (command, "bold")))
