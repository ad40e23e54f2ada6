"""Send one request through the client library, and print its result."""

import json
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext, suppress
from typing import Any, NoReturn

import click

from multipaxos.chain.links import Chosen
from multipaxos.cli.entry import (
    EXIT_NOT_DONE,
    EXIT_USAGE,
    BadInputError,
    FailedError,
    OutputLostError,
)
from multipaxos.cli.failures import NoResultError, interruption_told
from multipaxos.cli.parameters import check_text
from multipaxos.cli.targets import EXPLANATION_SECONDS_MAX, Targets
from multipaxos.cli.waiting import wait_explained
from multipaxos.client import ClientError, CommandError, Value
from multipaxos.client.calls import chosen_in

# ------------------------------------------------------------------------------------------- to ask


def check_texts(targets: Targets, *texts: str) -> None:
    """Refuse texts that the servers would refuse; exit code 2."""
    for text in texts:
        check_text(text, targets.config)


def ask(targets: Targets, *command: str) -> Chosen:
    """Execute *command*; return its link and its result."""
    check_texts(targets, *command)
    with wait_explained(targets), targets.value() as value, interruption_told():
        return chosen_in(value.execute(*command))


def ask_about(targets: Targets, key: str | None, *command: str, is_read: bool = False) -> Chosen:
    """
    Execute a *command* about *key*, or about a state without keys if that is None.

    If the servers hold the other kind of state, the error says so.
    """
    check_texts(targets, *command)
    interruption = nullcontext() if is_read else interruption_told()
    with (
        wait_explained(targets),
        targets.value(is_read=is_read) as value,
        keys_explained(value, key),
        interruption,
    ):
        return chosen_in(value.execute(*command))


@contextmanager
def keys_explained(value: Value, key: str | None) -> Iterator[None]:
    """If the servers reject a command because of its *key*, or because it has none, say so."""
    try:
        yield
    except CommandError as error:
        is_about_form = str(error).startswith(("wrong number of arguments", "unknown command"))
        sentence = _about_keys(_kind_of(value), key) if is_about_form else None
        if sentence is None:
            raise
        raise NoResultError("command", sentence, EXIT_USAGE) from error


def _kind_of(value: Value) -> object:
    value.timeout_seconds = EXPLANATION_SECONDS_MAX
    with suppress(ClientError):
        return value.status().get("state")
    return None


def _about_keys(kind: object, key: str | None) -> str | None:
    match kind:
        case "register" if key is not None:
            return (
                "This chain has no keys yet. Once all servers run this version, add them with: "
                "'multipaxos rules set machine_version 2'"
            )
        case "dictionary" if key is None:
            return "These servers hold a dictionary: give the key first."
        case _:
            return None


def refuse_count(what: str, takes: str, arguments: tuple[str, ...]) -> BadInputError:
    """Return the error for a wrong number of arguments to the command *what*."""
    return BadInputError(
        f"{what} takes {takes}; {len(arguments)} given. A value with blanks needs quotes."
    )


# ------------------------------------------------------------------------------------------ to tell


def tell(targets: Targets, line: str, *, done: str, **fields: Any) -> None:
    """
    Print *line*, or *fields* as JSON.

    *done* says what was done, for the error message if printing fails.
    """
    try:
        click.echo(json.dumps(fields) if targets.as_json else line)
    except OSError as error:
        raise OutputLostError(f"{done}. This", error) from error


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
