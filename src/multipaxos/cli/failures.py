"""Errors of commands that talk to servers: sentences for people, JSON for programs."""

from collections.abc import Iterator
from contextlib import contextmanager

import click

from multipaxos.chain.links import Code
from multipaxos.cli.connections import given_login, option_of
from multipaxos.cli.entry import (
    EXIT_FAILED,
    EXIT_INTERRUPTED,
    EXIT_USAGE,
    FailedError,
    bad_config_refused,
    error_as_json,
    sentence,
)
from multipaxos.cli.join_variables import uses_join_variables
from multipaxos.client import (
    AuthenticationError,
    ClientError,
    CommandError,
    NotReachableError,
    OtherServerError,
    RefusedError,
    UnknownOutcomeError,
)
from multipaxos.client.fixed_texts import without_arguments
from multipaxos.configuration.advice import with_options
from multipaxos.trace import printable

NOTHING_CHANGED = ", and nothing was changed"
"""Part of the message about a read that got no answer."""


class NoResultError(FailedError):
    """A request has no result: a message for people, and its *kind*, one word for programs."""

    def __init__(self, kind: str, message: str, exit_code: int = EXIT_FAILED) -> None:
        """End with *message* and *exit_code*."""
        super().__init__(message, exit_code)
        self.kind = kind


@contextmanager
def errors_told(*, as_json: bool) -> Iterator[None]:
    """Complete the advice in errors; report them as JSON, one object per line, if *as_json*."""
    try:
        with bad_config_refused():
            yield
    except click.ClickException as error:
        error.message = completed(error.message)  # type: ignore[misc]
        if not as_json:
            raise
        raise FailedError(error_as_json(error), error.exit_code) from error


def completed(advice: str) -> str:
    """Give the commands in *advice* the options with which this command has found its cluster."""
    typed = click.get_current_context().params
    via = typed.get("via")
    shown = via and ("ADDRESSES" if "@" in via else via)  # Never show a password.
    config_path = None if uses_join_variables() else typed.get("config_path")
    options = {"config": config_path, "via": shown, **given_login()}
    return with_options(advice, {option_of(name): value for name, value in options.items()})


@contextmanager
def interruption_told() -> Iterator[None]:
    """On Ctrl+C, warn that the outcome is unknown; exit code 130."""
    try:
        yield
    except KeyboardInterrupt as error:
        raise NoResultError(
            "unknown",
            "interrupted before the outcome was known: the change may still take effect, now or "
            "later. Read before you try again.",
            EXIT_INTERRUPTED,
        ) from error


def failure_of(error: ClientError, *, is_read: bool = False) -> NoResultError:  # noqa: PLR0911
    """Return *error* with a message that says what is known, what is not, and what to do."""
    match error:
        case UnknownOutcomeError() if is_read:
            return NoResultError(
                "unreachable",
                f"No server answered in time{NOTHING_CHANGED}: {error}. Try again.",
            )
        case NotReachableError():
            advice = (
                " Are the servers running, and are these their client addresses? Choose others "
                "with --via or --config."
            )
            if error.is_about_tls:
                advice = ""
            return NoResultError(
                "unreachable", f"No server answered, so nothing was done: {error}.{advice}"
            )
        case UnknownOutcomeError():
            return NoResultError(
                "unknown",
                "outcome unknown: the change may have been made, may be made later, or never "
                f"({error}). Read before you try again.",
            )
        case RefusedError():
            advice = " Try again." if error.code is Code.BUSY else ""
            return NoResultError("refused", f"refused, nothing was changed: {error}.{advice}")
        case CommandError():
            return NoResultError("command", _sentence(without_arguments(error)), EXIT_USAGE)
        case AuthenticationError():
            return NoResultError("password", _about_password(error), EXIT_USAGE)
        case OtherServerError():
            return NoResultError("other server", f"{error}. Nothing was done.", EXIT_USAGE)
        case _:
            return NoResultError("failed", _sentence(str(error)))


def _about_password(error: ClientError) -> str:
    return (
        f"{_sentence(str(error))} Nothing was done. Name the file with the password in "
        "--password-file, or in client_password_file in the configuration; and your user, if you "
        "have one, in --user or client_user."
    )


def _sentence(text: str) -> str:
    return sentence(printable(text).strip())
