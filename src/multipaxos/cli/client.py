"""``multipaxos client``: propose a value to a cluster that replicates one value, without keys."""

from pathlib import Path

import click

from multipaxos.cli.cluster_access.connections import client_config, login_options
from multipaxos.cli.cluster_access.failures import report_errors, warn_on_interrupt
from multipaxos.cli.cluster_access.hints import explain_long_wait
from multipaxos.cli.cluster_access.printing import print_result
from multipaxos.cli.cluster_access.requests import check_arguments
from multipaxos.cli.cluster_access.targets import TargetServers
from multipaxos.cli.framework.entry_point import BadInputError, CliFailureError
from multipaxos.cli.framework.parameters import config_option, require_server, timeout_option
from multipaxos.client import (
    ClientError,
    CommandError,
    NotReachableError,
    OtherServerError,
    Refused,
)
from multipaxos.client.calls import refusal_to_error
from multipaxos.trace import printable


@click.command()
@click.argument("uid", metavar="SERVER")
@click.argument("value")
@click.option("--no-wait", is_flag=True, help="Send the value without waiting for the outcome.")
@timeout_option(default=5.0)
@login_options
@config_option
@report_errors(as_json=False)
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
    require_server(config, uid)
    targets = TargetServers.from_config(config, timeout_seconds, uid)
    if "\0" in value:
        raise BadInputError("The value contains a NUL character.")
    check_arguments(targets, value)
    try:
        with targets.client() as connection:
            if no_wait:
                connection.propose_without_waiting(value, timeout_seconds=timeout_seconds)
                line = "sent, without waiting for the outcome"
                print_result(targets, line, done="The value was sent")
                return
            with explain_long_wait(targets), warn_on_interrupt():
                outcome = connection.propose(value, timeout_seconds=timeout_seconds)
    except NotReachableError as error:
        message = f"Server {uid} cannot be reached: {error}. Nothing was sent."
        raise CliFailureError(message) from error
    except OtherServerError as error:  # A server other than *uid* answers at the address.
        raise BadInputError(f"{error}. Nothing was written.") from error
    except ClientError as error:
        raise CliFailureError(f"Server {uid}: {error}.") from error
    match outcome:
        case Refused() if isinstance(refusal := refusal_to_error(outcome), CommandError):
            raise CliFailureError(
                f"refused: {refusal}. These servers do not hold a single "
                "value: use 'multipaxos set KEY VALUE', or 'multipaxos execute COMMAND'."
            )
        case Refused(reason=reason):
            raise CliFailureError(f"refused: {reason}")
        case _ if not hasattr(outcome, "link"):  # Neither refused nor known to be chosen.
            raise CliFailureError(
                f"unknown: {outcome.reason}. The value may be chosen already, may be chosen "
                "later, or never; 'multipaxos get' reads the current one."
            )
        case _:
            line = f"chosen: link {outcome.link} = {printable(value)}"
            print_result(targets, line, done=f"The value was chosen, in link {outcome.link}")
