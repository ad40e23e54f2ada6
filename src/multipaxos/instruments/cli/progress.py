"""Show progress on standard error, if that is a terminal."""

from rich.console import Console
from rich.progress import Progress, ProgressColumn, TextColumn
from rich.status import Status


def status_line(text: str = "") -> Status:
    """Return a line with a spinner, which vanishes at the end of its ``with`` block."""
    return Console(stderr=True, highlight=False).status(text)


def progress_bar(*columns: ProgressColumn) -> Progress:
    """Return a bar with these *columns* between a task's description and its ``speed``."""
    console = Console(stderr=True, highlight=False)
    all_columns = (TextColumn("{task.description}"), *columns, TextColumn("{task.fields[speed]}"))
    return Progress(*all_columns, console=console, transient=True, disable=not console.is_terminal)
