"""Send one request through the client library, and print its result."""

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, nullcontext, suppress
from threading import Event, Thread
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
from multipaxos.cli.failures import NoResultError, failure_of, interruption_told
from multipaxos.cli.targets import EXPLANATION_SECONDS_MAX, Targets
from multipaxos.client import ClientError, CommandError, Value
from multipaxos.client.calls import chosen_in
from multipaxos.machines.texts import text_from
from multipaxos.runtime.codec import value_bytes
from multipaxos.trace import printable

PATIENCE_SECONDS = 1.0
NO_CHAIN = "no memory: waiting for "
"""How the phase of a server without a chain begins; the servers that it waits for follow."""

# ------------------------------------------------------------------------------------------- to ask


def check_texts(targets: Targets, *texts: str) -> None:
    """Refuse texts that the servers would refuse; exit code 2."""
    for text in texts:
        try:
            size = value_bytes(text_from(text))
        except UnicodeEncodeError:
            raise BadInputError("The value is not UTF-8 text.") from None
        if size > targets.config.value_bytes_max:
            raise BadInputError(
                f"The value is too large: it takes {size} bytes in a message, and at most "
                f"{targets.config.value_bytes_max} fit."
            )


@contextmanager
def asking(
    targets: Targets,
    *texts: str,
    key: str | None = None,
    is_read: bool = False,
    wait_seconds: float = 0,
) -> Iterator[Value]:
    """
    Connect for a request with these *texts*, and explain whatever goes wrong or takes long.

    The request is about *key*, or about a state without keys if that is None.
    """
    check_texts(targets, *texts)
    with (
        wait_explained(targets),
        targets.value(is_read=is_read, wait_seconds=wait_seconds) as value,
        keys_explained(value, key),
        nullcontext() if is_read else interruption_told(),
    ):
        yield value


@contextmanager
def wait_explained(targets: Targets) -> Iterator[None]:
    """If the block takes long, ask a server why, and tell the user on standard error."""
    is_done = Event()

    def explain() -> None:
        if targets.as_json or is_done.wait(PATIENCE_SECONDS):
            return
        with suppress(ClientError, OSError), targets.client() as client:
            status = client.status(timeout_seconds=EXPLANATION_SECONDS_MAX)
            sentence = _why_waiting(str(status.get("uid")), str(status.get("phase")))
            if sentence is not None and not is_done.is_set():
                click.echo(printable(sentence), err=True)

    Thread(target=explain, daemon=True).start()
    try:
        yield
    finally:
        is_done.set()


def _why_waiting(uid: str, phase: str) -> str | None:
    """Return the explanation if server *uid*, in this *phase*, waits for a founder."""
    missing = phase.removeprefix(NO_CHAIN)
    if missing in (phase, "nobody"):
        return None
    return (
        f"waiting: server {uid} has no state yet, and has not heard from {missing}. "
        f"A new cluster needs all its servers for its first start: start {missing}."
    )


def ask(targets: Targets, key: str | None, *command: str, is_read: bool = False) -> Chosen:
    """Execute a *command* about *key*; return its link and its result."""
    with asking(targets, *command, key=key, is_read=is_read) as value:
        return chosen_in(value.execute(*command))


def execute_any(
    targets: Targets, value: Value, command: Sequence[str], *, hint: str = ""
) -> Chosen:
    """Execute any *command*. An error shows its right form, or *hint* if it is unknown."""
    name = command[0].upper()
    try:
        return chosen_in(value.execute(name, *command[1:]))
    except ClientError as error:
        failure = failure_of(error)
        if failure.kind == "command":
            is_unknown = hint and "unknown command" in failure.message.lower()
            more = hint if is_unknown else usage_hint(name, failure.message, targets.usages())
            failure = NoResultError("command", failure.message + more, EXIT_USAGE)
        raise failure from error


def usage_hint(name: str, error: str, usages: Mapping[str, str]) -> str:
    """Return what to add to an *error* about the form of the command *name*; nothing if unknown."""
    said = error.lower()
    if name in usages and ("wrong number" in said or "syntax error" in said):
        return f" Usage: {usages[name]}"
    if "unknown command" in said and usages:
        return f" Known commands: {', '.join(usages)}."
    return ""


@contextmanager
def keys_explained(value: Value, key: str | None) -> Iterator[None]:
    """If the servers reject a command because of its *key*, or because it has none, say so."""
    try:
        yield
    except CommandError as error:
        is_about_form = str(error).startswith(("wrong number of arguments", "unknown command"))
        sentence = _about_keys(value, key) if is_about_form else None
        if sentence is None:
            raise
        raise NoResultError("command", sentence, EXIT_USAGE) from error


def _about_keys(value: Value, key: str | None) -> str | None:
    value.timeout_seconds = EXPLANATION_SECONDS_MAX
    with suppress(ClientError):
        match value.status().get("state"):
            case "register" if key is not None:
                return (
                    "This chain has no keys yet. Once all servers run this version, add them with: "
                    "'multipaxos rules set machine_version 2'"
                )
            case "dictionary" if key is None:
                return "These servers hold a dictionary: give the key first."
    return None


def refuse_count(what: str, takes: str, arguments: tuple[str, ...]) -> BadInputError:
    """Return the error for a wrong number of arguments to the command *what*."""
    return BadInputError(
        f"{what} takes {takes}; {len(arguments)} given. A value with blanks needs quotes."
    )


# ------------------------------------------------------------------------------------------ to tell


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
