"""Explain why a request takes long, or what is wrong with its form."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from threading import Event, Thread

import click

from multipaxos.cli.entry import EXIT_USAGE, BadInputError
from multipaxos.cli.failures import NoResultError
from multipaxos.cli.targets import EXPLANATION_SECONDS_MAX, Targets
from multipaxos.client import ClientError, CommandError, Value
from multipaxos.trace import printable

PATIENCE_SECONDS = 1.0
NO_CHAIN = "no memory: waiting for "
"""How the phase of a server without a chain begins; the servers that it waits for follow."""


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
