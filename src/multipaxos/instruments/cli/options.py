"""Options and checks shared by the testing and teaching commands, such as the simulator."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path

import click

from multipaxos.cli.framework.entry_point import BadInputError, as_bad_input, report_write_errors
from multipaxos.cli.framework.parameters import FilePath, number_option, option
from multipaxos.instruments.bugs import Bug, UnknownBugError, find_bug

SIGNATURE_BYTES_MAX = 200
"""How much of an existing file is searched for the signature that marks it as our output."""
DEFAULT_LAB_PORT = 7800
LAB_SERVER_OPTIONS = ("port", "no_browser")
"""The options that apply only if the lab, the simulator's browser UI, is served."""

port_option = partial(number_option, "--port", within=(0, 65535))
bug_option = option("--bug", metavar="NAME", help="Switch on a bug; multipaxos bugs lists them.")
traces_argument = partial(
    click.argument, "paths", type=FilePath(what="trace", dir_okay=False), nargs=-1
)


def require_bug(name: str) -> Bug:
    """Return the deliberately injected bug *name*, or raise BadInputError."""
    with as_bad_input(UnknownBugError):
        return find_bug(name)


def reject_duplicate_traces(paths: Sequence[Path]) -> None:
    """Refuse *paths* that name one trace twice."""
    if len({path.resolve() for path in paths}) < len(paths):
        raise BadInputError("A trace is given twice: give one file per server.")


def check_safe_to_overwrite(
    path: Path,
    description: str,
    signature: bytes,
    error_type: type[click.ClickException] = BadInputError,
) -> None:
    """
    Refuse a *path* that is unwritable, or that has content without *signature* near its start.

    *description* names the expected content in the error message.
    """
    with report_write_errors(path, error_type):
        if path.exists() and path.stat().st_size > 0:
            with path.open("rb") as file:
                if signature not in file.read(SIGNATURE_BYTES_MAX):
                    raise error_type(
                        f"{path} exists and is not {description}, so it was not overwritten."
                    )
        path.open("ab").close()
