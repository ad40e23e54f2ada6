"""Explain why a request takes long, or what is wrong with its form."""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from threading import Event, Thread

import click

from multipaxos.cli.entry import EXIT_USAGE, BadInputError
from multipaxos.cli.failures import NoResultError
from multipaxos.cli.targets import EXPLANATION_SECONDS_MAX, Targets
from multipaxos.client import ClientError, CommandError, Value
from multipaxos.client.fixed_texts import ErrorKind, kind_of, with_phase_fields
from multipaxos.trace import printable

PATIENCE_SECONDS = 1.0


@contextmanager
def wait_explained(targets: Targets) -> Iterator[None]:
    """If the block takes long, ask a server why, and tell the user on standard error."""
    is_done = Event()

    def explain() -> None:
        if targets.as_json or is_done.wait(PATIENCE_SECONDS):
            return
        with suppress(ClientError, OSError), targets.client() as client:
            status = client.status(timeout_seconds=EXPLANATION_SECONDS_MAX)
            sentence = _why_waiting(str(status.get("uid")), with_phase_fields(status)["waits_for"])
            if sentence is not None and not is_done.is_set():
                click.echo(printable(sentence), err=True)

    Thread(target=explain, daemon=True).start()
    try:
        yield
    finally:
        is_done.set()


def _why_waiting(uid: str, awaited: list[str]) -> str | None:
    """Return the explanation if server *uid* cannot begin without the *awaited* servers."""
    if not awaited:
        return None
    missing = ", ".join(awaited)
    return (
        f"waiting: server {uid} has no state yet, and has not heard from {missing}. "
        f"Start {missing}: a server without state cannot tell by itself whether the cluster is new."
    )


def usage_hint(name: str, kind: ErrorKind | None, usages: Mapping[str, str]) -> str:
    """Return what to add to an error of this *kind* about the command *name*, if anything."""
    if name in usages and kind in (ErrorKind.ARGUMENT_COUNT, ErrorKind.SYNTAX):
        return f" Usage: {usages[name]}"
    if kind is ErrorKind.UNKNOWN_COMMAND and usages:
        return f" Known commands: {', '.join(usages)}."
    return ""


@contextmanager
def keys_explained(value: Value, key: str | None) -> Iterator[None]:
    """If the servers reject a command because of its *key*, or because it has none, say so."""
    try:
        yield
    except CommandError as error:
        is_about_form = kind_of(error) in (ErrorKind.ARGUMENT_COUNT, ErrorKind.UNKNOWN_COMMAND)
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
