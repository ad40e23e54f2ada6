"""Standard output as the commands use it: coloured on a terminal, plain in a pipe."""

import sys
from collections.abc import Container, Sequence
from datetime import datetime

from rich.console import Console
from rich.text import Text

from multipaxos.trace import printable
from multipaxos.trace.console import LiteralConsole

PIPE_WIDTH = 200
COLUMN_GAP = "  "


def open_console() -> Console:
    """Return a console for standard output that prints markup and emoji codes literally."""
    width = None if sys.stdout.isatty() else PIPE_WIDTH
    return LiteralConsole(sys.stdout, width=width)


def table(
    rows: Sequence[Sequence[str | Text]],
    *,
    numeric_columns: Container[int] = (),
    gap: str = COLUMN_GAP,
) -> list[Text]:
    """Return a line for each of *rows*, in columns. The *numeric_columns* are right-aligned."""
    cells = [[Text.assemble(cell) for cell in row] for row in rows]
    for index, column in enumerate(zip(*cells, strict=True)):
        width = max(cell.cell_len for cell in column)
        for cell in column:
            cell.align("right" if index in numeric_columns else "left", width)
    lines = [Text(gap).join(row) for row in cells]
    for line in lines:
        line.rstrip()
    return lines


def format_local_time(seconds: float | None) -> str | None:
    """Format a Unix time with the local UTC offset; None if it is missing or out of range."""
    if seconds is None:
        return None
    try:
        return datetime.fromtimestamp(seconds).astimezone().isoformat(" ", "seconds")
    except (ValueError, OverflowError, OSError):
        return None


def table_lines(rows: Sequence[Sequence[object]]) -> list[str]:
    """Return a table without colours, and with control characters escaped."""
    escaped_rows = [[printable(str(cell)) for cell in row] for row in rows]
    return [line.plain for line in table(escaped_rows)]
