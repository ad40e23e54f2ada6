"""Print the result of a request, as a line or as JSON."""

import json
from typing import Any, NoReturn

import click

from multipaxos.chain.links import Chosen
from multipaxos.cli.entry import EXIT_NOT_DONE, FailedError, OutputLostError
from multipaxos.cli.targets import Targets


def tell(targets: Targets, line: str | bytes, *, done: str, **fields: Any) -> None:
    """
    Print *line*, or *fields* as JSON. Bytes get no newline.

    *done* says what was done, for the error message if printing fails.
    """
    try:
        click.echo(json.dumps(fields) if targets.as_json else line, nl=isinstance(line, str))
    except OSError as error:
        raise OutputLostError(error, f"{done}. This") from error


def tell_done(targets: Targets, chosen: Chosen, key: str | None, *, why_not: str) -> None:
    """Print that the value, or that of *key*, was set; or *why_not*, with exit code 3."""
    if chosen.result or targets.as_json:
        line = f"done: link {chosen.link}"
        done = f"The value was set, in link {chosen.link}" if chosen.result else "Nothing was done"
        tell(targets, line, done=done, link=chosen.link, key=key, result=chosen.result)
    if not chosen.result:
        refuse_as_not_done(targets, f"{why_not}, as of link {chosen.link}")


def refuse_as_not_done(targets: Targets, why: str) -> NoReturn:
    """Exit with code 3 and the message *why*, unless the result was printed as JSON."""
    if targets.as_json:
        raise click.exceptions.Exit(EXIT_NOT_DONE)
    raise FailedError(f"not done: {why}", EXIT_NOT_DONE)
