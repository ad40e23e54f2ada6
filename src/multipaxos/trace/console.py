"""Prints a server's trace events on a terminal, one line per event."""

import textwrap
from collections.abc import Callable
from typing import TextIO

from rich.console import Console
from rich.text import Text
from typing_extensions import override

from multipaxos.trace.colours import STYLES, uid_style
from multipaxos.trace.descriptions.events import EVENT_WORDINGS, how_resolved
from multipaxos.trace.descriptions.messages import describe_message
from multipaxos.trace.descriptions.values import describe_link, printable
from multipaxos.trace.events import TraceEvent

NO_PROGRESS_KINDS = frozenset(
    # A round is lost when too many acceptors reject a proposal.
    {"sent", "delivered", "refused", "datagram refused", "waiting", "round lost"}
)
"""The kinds of events that show no progress, and so do not end the suppression of repeats."""
# The layout of the list of a server's strategies.
STACK_INDENT = 4
STACK_NAME_WIDTH = 20
STACK_WIDTH_MIN = 40
REMEMBERED_LINES_MAX = 100
REMINDER_SECONDS = 10.0
REMINDER_SECONDS_MAX = 300.0

HIDDEN = frozenset(
    {
        "trace",  # The header of a trace file.
        "started",
        "stopped",
        "timer set",
        "timer cancelled",
        "timer fired",
        "saved",
        "promised",
        "accepted",
        "accepted early",  # A pipelined acceptance of a later link.
        # The next three are a client's request and its outcome.
        "called",
        "returned",
        "answered",
        "halted",
        "dropped",
        "duplicated",
    }
)
"""
The kinds of events that appear only in trace files. Each is the cause or the result of another
event, and a halting server prints its reason itself.
"""


class LiteralConsole(Console):
    """A console that prints markup and emoji codes literally."""

    def __init__(self, stream: TextIO, *, width: int | None = None) -> None:
        """Leave lines whole: a terminal wraps them itself, and a pipe must get them as they are."""
        super().__init__(
            file=stream, width=width, highlight=False, markup=False, emoji=False, soft_wrap=True
        )

    @override
    def on_broken_pipe(self) -> None:
        """Raise as for any other failed write; by default, rich would exit the process."""
        raise BrokenPipeError


class ConsoleSink:
    """
    Prints messages and their results, coloured on a terminal and plain in a pipe.

    If a write fails (a closed pipe, a full disk), it calls *on_closed* once and stops printing.
    """

    def __init__(
        self, stream: TextIO, on_closed: Callable[[OSError], None] = lambda _: None
    ) -> None:
        self.console: Console = LiteralConsole(stream)
        self._on_closed = on_closed
        self._is_open = True
        self._printed_lines: set[str] = set()
        """The lines that were printed since the last progress."""
        self._suppressed_count = 0
        self._reminder_pause = REMINDER_SECONDS
        self._remind_at = 0.0
        """When the number of suppressed lines is reported next."""

    def write(self, event: TraceEvent) -> None:
        """
        Print *event*, unless its kind is for the file only.

        While there is no progress, repeated lines are only counted. The count is printed before the
        next new line, and at growing intervals.
        """
        if event.kind in HIDDEN:
            return
        line = line_of(event)
        if line.plain in self._printed_lines:
            self._count_repetition(event)
            return
        self._print_repetitions(event.server)
        self._reminder_pause = REMINDER_SECONDS
        if event.kind not in NO_PROGRESS_KINDS:
            self._printed_lines.clear()
        if len(self._printed_lines) < REMEMBERED_LINES_MAX:
            self._printed_lines.add(line.plain)
        self.print(line)

    def _count_repetition(self, event: TraceEvent) -> None:
        if self._suppressed_count == 0:
            self._remind_at = event.seconds + self._reminder_pause
        self._suppressed_count += 1
        if event.seconds >= self._remind_at:
            self._print_repetitions(event.server)
            self._reminder_pause = min(2 * self._reminder_pause, REMINDER_SECONDS_MAX)

    def _print_repetitions(self, server: str) -> None:
        if self._suppressed_count == 0:
            return
        count = self._suppressed_count
        count_text = "one line" if count == 1 else f"{count} lines"
        notice = Text(f"  ... the same again: {count_text} not shown", style="dim")
        self._suppressed_count = 0
        self.print(Text.assemble((printable(server), uid_style(server)), notice))

    def print(self, text: Text) -> None:
        """Print one line."""
        if not self._is_open:
            return
        try:
            if self.console.color_system is None:
                # Rich would print the same line, but take ten times as long as everything else.
                self.console.file.write(f"{text.plain}\n")
                self.console.file.flush()
            else:
                self.console.print(text)
        except OSError as error:
            self._is_open = False
            self._on_closed(error)

    def close(self) -> None:
        """Do nothing: the stream belongs to whoever opened it."""


def verbose_hint() -> Text:
    """Return the hint that replaces the strategies, renewals and catch-up requests (syncs)."""
    return Text("  --verbose also shows the strategies, lease renewals and syncs", style="dim")


def strategy_lines(description: str, console: Console) -> list[Text]:
    """Format the strategies in *description* for *console*, wrapping only on a terminal."""
    lines = [Text("  strategies, outermost first:", style="dim")]
    for line in description.splitlines():
        parts = [line]
        if console.is_terminal:
            name, _, summary = line.partition(" ")
            prefix = f"{name:<{STACK_NAME_WIDTH}} "
            width = max(STACK_WIDTH_MIN, console.width - STACK_INDENT)
            parts = textwrap.wrap(
                prefix + summary.strip(), width, subsequent_indent=" " * len(prefix)
            )
        lines += [Text(" " * STACK_INDENT + part, style="dim") for part in parts]
    return lines


def line_of(event: TraceEvent) -> Text:
    """Return the line that shows *event*."""
    fields = event.fields
    line = Text.assemble((printable(event.server), uid_style(event.server)))
    match event.kind:
        case "sent" | "delivered":
            if event.kind == "sent":
                peer = fields["receiver"]
                arrow = " -> "
            else:
                peer = fields["sender"]
                arrow = " <- "
            line.append(arrow, style="dim")
            line.append(printable(peer), style=uid_style(peer))
            line.append(f"  link {fields['instance']}  ", style="dim")
            style = STYLES.get(fields["message"]["type"], "dim")
            line.append(describe_message(fields["message"]), style=style)
        case _:
            line.append(f"  {_describe_event(event)}", style=STYLES.get(event.kind, "dim"))
    return line


def _describe_event(event: TraceEvent) -> str:
    fields = event.fields
    match event.kind:
        case "resolved" | "learned":  # The server has found out which link was chosen.
            how = how_resolved(fields)
            return f"link {fields['instance']} = {describe_link(fields['link'])}  ({how})"
        case "refused" | "datagram refused":
            return EVENT_WORDINGS[event.kind].line(fields)
        case _:
            return printable(fields.get("text") or fields.get("reason") or event.kind)
