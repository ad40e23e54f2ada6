"""Errors of commands that talk to servers: sentences for people, JSON for programs."""

from collections.abc import Iterator
from contextlib import contextmanager

import click

from multipaxos.chain.links import Code
from multipaxos.cli.cluster_access.connections import login_option_values, option_flag
from multipaxos.cli.cluster_access.join_variables import uses_join_variables
from multipaxos.cli.framework.entry_point import (
    EXIT_FAILED,
    EXIT_INTERRUPTED,
    EXIT_USAGE,
    CliFailureError,
    config_errors_as_bad_input,
    error_as_json,
)
from multipaxos.client import (
    AuthenticationError,
    ClientError,
    CommandError,
    NotReachableError,
    OtherServerError,
    RefusedError,
    UnknownOutcomeError,
)
from multipaxos.client.protocol.error_messages import strip_quoted_arguments
from multipaxos.configuration.advice import add_options_to_commands
from multipaxos.errors import as_sentence
from multipaxos.health.statuses import StatusResponses
from multipaxos.trace import printable

NOTHING_CHANGED = ", and nothing was changed"
"""Part of the message about a read that got no answer."""


class NoResultError(CliFailureError):
    """A request failed. *kind* is the error's category in JSON output."""

    def __init__(self, kind: str, message: str, exit_code: int = EXIT_FAILED) -> None:
        super().__init__(message, exit_code)
        self.kind = kind


@contextmanager
def report_errors(*, as_json: bool) -> Iterator[None]:
    """Apply :func:`add_cluster_options` to errors, and report them as JSON lines if *as_json*."""
    try:
        with config_errors_as_bad_input():
            yield
    except click.ClickException as error:
        error.message = add_cluster_options(error.message)  # type: ignore[misc]
        if not as_json:
            raise
        raise CliFailureError(error_as_json(error), error.exit_code) from error


def add_cluster_options(advice: str) -> str:
    """Add this command's connection options to the commands that *advice* suggests."""
    parameters = click.get_current_context().params
    via = parameters.get("via")  # The servers to connect to.
    if via and "@" in via:
        via = "ADDRESSES"  # Never show a password.
    # A cluster that was found through the environment variables of multipaxos.join() needs no
    # --config.
    config_path = None if uses_join_variables() else parameters.get("config_path")
    options = {"config": config_path, "via": via, **login_option_values()}
    return add_options_to_commands(
        advice, {option_flag(name): value for name, value in options.items()}
    )


@contextmanager
def warn_on_interrupt() -> Iterator[None]:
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


def to_cli_error(error: ClientError, *, is_read: bool = False) -> NoResultError:  # noqa: PLR0911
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
            message = _printable_sentence(strip_quoted_arguments(error))
            return NoResultError("command", message, EXIT_USAGE)
        case AuthenticationError():
            return NoResultError("password", _password_advice(error), EXIT_USAGE)
        case OtherServerError():
            return NoResultError("other server", f"{error}. Nothing was done.", EXIT_USAGE)
        case _:
            return NoResultError("failed", _printable_sentence(str(error)))


def _password_advice(error: ClientError) -> str:
    return (
        f"{_printable_sentence(str(error))} Nothing was done. Name the file with the password in "
        "--password-file, or in client_password_file in the configuration; and your user, if you "
        "have one, in --user or client_user."
    )


def _printable_sentence(text: str) -> str:
    return as_sentence(printable(text).strip())


def require_an_answer(responses: StatusResponses) -> None:
    """If no server answered, fail the command with the first server's error."""
    errors = [response for response in responses.values() if isinstance(response, ClientError)]
    if len(errors) == len(responses):
        raise to_cli_error(errors[0], is_read=True)
