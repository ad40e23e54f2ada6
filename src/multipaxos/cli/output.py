"""Standard output as the commands use it: coloured on a terminal, plain in a pipe."""

import sys

from rich.console import Console

from multipaxos.trace.console import LiteralConsole

PIPE_WIDTH = 200


def open_console() -> Console:
    """Return a console for standard output that prints markup and emoji codes literally."""
    width = None if sys.stdout.isatty() else PIPE_WIDTH
    return LiteralConsole(sys.stdout, width=width)
