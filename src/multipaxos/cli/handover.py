"""``multipaxos handover``: move mastership to another server while the cluster runs."""

import time

import click

from multipaxos.cli.cluster_access.failures import require_an_answer, to_cli_error
from multipaxos.cli.cluster_access.printing import print_result
from multipaxos.cli.cluster_access.targets import TargetServers, client_options
from multipaxos.cli.framework.entry_point import CliFailureError
from multipaxos.client import ClientError
from multipaxos.health.statuses import (
    StatusResponses,
    fetch_member_statuses,
    fetch_status,
    newest_status,
    successful_statuses,
)
from multipaxos.server_status import ServerStatus
from multipaxos.trace import printable

POLL_SECONDS = 0.05


@click.command()
@click.argument("uid", metavar="SERVER")
@client_options
def handover(targets: TargetServers, uid: str) -> None:
    """
    Ask the master to pass mastership to SERVER, and wait until that holds the lease.

    Requests wait a few round trips, and none fails. If SERVER does not answer the master, nothing
    changes. A master that is stopped with SIGTERM or Ctrl+C hands over by itself.

    Exit code 0: SERVER is the master. Exit code 1: there is no master, or SERVER did not take over.
    Exit code 2: the command is invalid.
    """
    # `targets` holds the servers to contact, and the connection options from the command line.
    targets, answers = fetch_member_statuses(targets)
    require_an_answer(answers)
    master = _current_master(answers)
    successor = answers.get(uid)
    if successor is None:
        raise CliFailureError(
            f"Not done: there is no server {printable(uid)}, only {', '.join(answers)}."
        )
    if isinstance(successor, ClientError):
        raise CliFailureError(f"Not done: {uid} does not answer: {successor}.")
    try:
        if master != uid:
            with targets.client(targets.servers[master]) as client:
                client.hand_over(uid, timeout_seconds=targets.timeout_seconds)
        _await_lease(targets, uid)
    except ClientError as error:
        raise to_cli_error(error) from error
    message = f"{uid} is the master"
    print_result(targets, f"done: {message}", done=message, master=uid, before=master)


def _current_master(answers: StatusResponses) -> str:
    """Return the master according to the most up-to-date server; the master must answer too."""
    statuses = successful_statuses(answers).values()
    master = newest_status(statuses).master
    if master is None:
        raise CliFailureError(
            "Not done: the cluster has no master. Servers elect one if they run with "
            "--elect-master."
        )
    if not isinstance(answers.get(master), ServerStatus):
        raise CliFailureError(
            f"Not done: the master, {master}, does not answer. Try again shortly."
        )
    return master


def _await_lease(targets: TargetServers, uid: str) -> None:
    deadline = time.monotonic() + targets.timeout_seconds
    with targets.client(targets.servers[uid]) as client:
        while True:
            status = fetch_status(client, targets.timeout_seconds)
            if status.holds_lease:
                return
            if time.monotonic() > deadline:
                raise CliFailureError(
                    f"{uid} did not take over within {targets.timeout_seconds:g} s; it knows "
                    f"{status.master or 'nobody'} as the master. It must be up to date, run "
                    "with --elect-master, and be reachable from the master."
                )
            time.sleep(POLL_SECONDS)
