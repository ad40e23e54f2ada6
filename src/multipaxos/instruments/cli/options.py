"""What several commands of the instruments take: traces, bugs, and the lab's page."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path

import click

from multipaxos.cli.entry import BadInputError, refusing, writing
from multipaxos.cli.parameters import FilePath, number_option, option
from multipaxos.instruments.bugs import Bug, UnknownBugError, find_bug

MARK_BYTES_MAX = 200
"""A file that a command has written says so within this many bytes."""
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


def check_replaceable(
    path: Path, what: str, mark: bytes, failure: type[click.ClickException] = BadInputError
) -> None:
    """Refuse a *path* that cannot be written, or holds anything but *what*, known by its *mark*."""
    with writing(path, failure):
        if path.exists() and path.stat().st_size > 0:
            with path.open("rb") as file:
                if mark not in file.read(MARK_BYTES_MAX):
                    raise failure(f"{path} exists and is not {what}, so it was not overwritten.")
        path.open("ab").close()
