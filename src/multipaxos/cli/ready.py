"""``multipaxos ready``: the startup probe of an application that uses ``multipaxos.join()``."""

import os

import click

from multipaxos.cli.framework.entry_point import (
    BadInputError,
    CliFailureError,
    config_errors_as_bad_input,
)
from multipaxos.cli.framework.parameters import timeout_option
from multipaxos.configuration.address import ConfigError
from multipaxos.errors import as_sentence
from multipaxos.joining.readiness import check_ready
from multipaxos.joining.settings import ENVIRONMENT_VARIABLES, read_settings
from multipaxos.trace import printable


@click.command()
@timeout_option(default=5.0)
def ready(timeout_seconds: float) -> None:
    """
    Tell whether a rollout may continue past this replica of a program that uses join.

    Run it in the replica, with the variables of join, such as MULTIPAXOS_PEERS. Use it as a startup
    probe. As a readiness probe, it would take all replicas out of service when the quorum is lost.
    If a DNS lookup takes several seconds, raise --timeout.

    Exit code 0: this replica is not a voter, or it has caught up and every voter that answers is in
    contact with it. Exit code 1: something is missing, which is printed. Exit code 2: a variable
    is invalid.
    """
    if not os.environ.get(ENVIRONMENT_VARIABLES["peers"]):
        raise BadInputError(
            f"{ENVIRONMENT_VARIABLES['peers']} is not set. "
            "This command cannot see the arguments of join, so set that variable, "
            f"{ENVIRONMENT_VARIABLES['secret']} and {ENVIRONMENT_VARIABLES['directory']}."
        )
    try:
        with config_errors_as_bad_input():
            settings = read_settings()
        why = check_ready(settings, timeout_seconds)
    except (ConfigError, OSError) as error:
        raise CliFailureError(as_sentence(f"not ready: {printable(str(error))}")) from error
    click.echo(f"Ready: {why}.")
