"""Prints the result of a command-line request, as a line or as JSON."""

import json
from typing import Any, NoReturn

import click

from multipaxos.chain.links import Chosen
from multipaxos.cli.cluster_access.targets import TargetServers
from multipaxos.cli.framework.entry_point import EXIT_NOT_DONE, CliFailureError, OutputLostError


def print_result(targets: TargetServers, line: str | bytes, *, done: str, **fields: Any) -> None:
    """
    Print *line*, or *fields* as JSON. Bytes get no newline.

    *targets* holds the command's shared options: the servers to contact, and ``--json``. *done*
    says what was done, for the error message if printing fails.
    """
    output = json.dumps(fields) if targets.as_json else line
    try:
        click.echo(output, nl=isinstance(line, str))
    except OSError as error:
        # "This" begins the error's own sentence, which says that the output could not be printed.
        raise OutputLostError(error, what=f"{done}. This") from error


def print_write_result(
    targets: TargetServers, chosen: Chosen, key: str | None, *, why_not: str
) -> None:
    """Print that the committed write *chosen* took effect, or report *why_not* and exit with 3."""
    if chosen.result or targets.as_json:
        line = f"done: link {chosen.link}"
        done = f"The value was set, in link {chosen.link}" if chosen.result else "Nothing was done"
        print_result(targets, line, done=done, link=chosen.link, key=key, result=chosen.result)
    if not chosen.result:
        exit_as_not_done(targets, f"{why_not}, as of link {chosen.link}")


def exit_as_not_done(targets: TargetServers, why: str) -> NoReturn:
    """Exit with code 3 and the message *why*, unless the result was printed as JSON."""
    if targets.as_json:
        raise click.exceptions.Exit(EXIT_NOT_DONE)
    raise CliFailureError(f"not done: {why}", EXIT_NOT_DONE)
