"""``multipaxos client``: propose a value."""

from pathlib import Path

import click

from multipaxos.cli.connections import client_config, login_options
from multipaxos.cli.entry import BadInputError, FailedError
from multipaxos.cli.failures import errors_told, interruption_told
from multipaxos.cli.hints import wait_explained
from multipaxos.cli.parameters import config_option, server_of, timeout_option
from multipaxos.cli.printing import tell
from multipaxos.cli.requests import check_texts
from multipaxos.cli.targets import Targets
from multipaxos.client import (
    ClientError,
    CommandError,
    NotReachableError,
    OtherServerError,
    Refused,
)
from multipaxos.client.calls import error_of
from multipaxos.trace import printable


@click.command()
@click.argument("uid", metavar="SERVER")
@click.argument("value")
@click.option("--no-wait", is_flag=True, help="Send the value without waiting for the outcome.")
@timeout_option(default=5.0)
@login_options
@config_option
@errors_told(as_json=False)
def client(
    uid: str,
    value: str,
    no_wait: bool,
    timeout_seconds: float,
    config_path: Path | None,
) -> None:
    """
    Propose VALUE through SERVER, and wait until it is chosen.

    Exit code 0: the value is chosen. Exit code 1: the server could not be reached, refused the
    value, or did not answer in time; in the last case the value may or may not be chosen.
    """
    config = client_config(config_path)
    server_of(config, uid)
    targets = Targets.of(config, timeout_seconds, uid)
    if "\0" in value:
        raise BadInputError("The value contains a NUL character.")
    check_texts(targets, value)
    try:
        with targets.client() as connection:
            if no_wait:
                connection.propose_without_waiting(value, timeout_seconds=timeout_seconds)
                tell(targets, "sent, without waiting for the outcome", done="The value was sent")
                return
            with wait_explained(targets), interruption_told():
                outcome = connection.propose(value, timeout_seconds=timeout_seconds)
    except NotReachableError as error:
        raise FailedError(f"Server {uid} cannot be reached: {error}. Nothing was sent.") from error
    except OtherServerError as error:
        raise BadInputError(f"{error}. Nothing was written.") from error
    except ClientError as error:
        raise FailedError(f"Server {uid}: {error}.") from error
    match outcome:
        case Refused() if isinstance(refusal := error_of(outcome), CommandError):
            raise FailedError(
                f"refused: {refusal}. These servers do not hold a single "
                "value: use 'multipaxos set KEY VALUE', or 'multipaxos execute COMMAND'."
            )
        case Refused(reason=reason):
            raise FailedError(f"refused: {reason}")
        case _ if not hasattr(outcome, "link"):
            raise FailedError(
                f"unknown: {outcome.reason}. The value may be chosen already, may be chosen "
                "later, or never; 'multipaxos get' reads the current one."
            )
        case _:
            line = f"chosen: link {outcome.link} = {printable(value)}"
            tell(targets, line, done=f"The value was chosen, in link {outcome.link}")
