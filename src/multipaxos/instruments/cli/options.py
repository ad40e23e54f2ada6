"""What several commands of the instruments take: traces, bugs, and the lab's page."""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import click

from multipaxos.cli.entry import BadInputError, refusing, writing
from multipaxos.cli.parameters import FilePath, number_option, option
from multipaxos.instruments.bugs import Bug, UnknownBugError, find_bug
from multipaxos.trace.file import parse_line
from multipaxos.trace.schema import TraceError

PORT = 7800
PAGE_OPTIONS = ("port", "no_browser")
"""The options that only make sense where the lab's page is served."""

port_option = partial(number_option, "--port", within=(0, 65535))
bug_option = option("--bug", metavar="NAME", help="Switch on a bug; multipaxos bugs lists them.")
traces_argument = partial(
    click.argument, "paths", type=FilePath(what="trace", dir_okay=False), nargs=-1
)


def bug_named(name: str) -> Bug:
    """Return the bug *name*, or raise BadInputError."""
    with refusing(UnknownBugError):
        return find_bug(name)


def refuse_repeated(paths: Sequence[Path]) -> None:
    """Refuse *paths* that name one trace twice."""
    if len({path.resolve() for path in paths}) < len(paths):
        raise BadInputError("A trace is given twice: give one file per server.")


def check_replaceable(path: Path, engine: str) -> None:
    """Refuse a *path* that cannot be written, or holds anything but a trace of this *engine*."""
    with writing(path, BadInputError):
        if path.exists() and path.stat().st_size > 0 and _engine_of(path) != engine:
            article = "an" if engine == "exploration" else "a"
            raise BadInputError(
                f"{path} exists and is not the trace of {article} {engine}, so it was not "
                "overwritten. Name another file."
            )
        path.open("ab").close()


def _engine_of(path: Path) -> object:
    with path.open(encoding="ascii", errors="replace") as file, suppress(TraceError):
        header = parse_line(file.readline())
        return header.kind == "trace" and header.fields.get("engine")
    return None
