"""
``multipaxos upgrade``: show the progress of a rolling upgrade, and finalize it.

A release is the software that a server runs. The version is that of the state machine, and is one
of the cluster's rules.
"""

from collections.abc import Iterator, Mapping

import click

from multipaxos.cli.cluster_access.failures import (
    NoResultError,
    add_cluster_options,
    require_an_answer,
)
from multipaxos.cli.cluster_access.printing import print_result
from multipaxos.cli.cluster_access.targets import TargetServers, client_options
from multipaxos.cli.members import run_admin_request
from multipaxos.cli.status import describe_releases, describe_unfinished_upgrade
from multipaxos.client.member_list import NO_MEMBERS_MESSAGE
from multipaxos.configuration.advice import UPGRADE_TOGETHER
from multipaxos.health.alarms import format_names
from multipaxos.health.statuses import (
    StatusResponses,
    fetch_member_statuses,
    newest_status,
    successful_statuses,
)
from multipaxos.server_status import ServerStatus


@click.command()
@click.argument("step", metavar="[finish]", required=False, type=click.Choice(["finish"]))
@click.option(
    "--force",
    is_flag=True,
    help="Finish although some members do not answer. If they run an older release, they stop.",
)
@client_options
def upgrade(targets: TargetServers, step: str | None, force: bool) -> None:
    """
    Show the servers' releases, the cluster's version, and the next step of an upgrade.

    Until the cluster switches to the version of a new release, each server can go back to the old
    one. Servers with hold_version in their configuration, or MULTIPAXOS_HOLD_VERSION=1 in their
    environment, keep the cluster from switching by itself. "finish" switches it, for good.

    Exit code 0: done, or there is nothing to finish. Exit code 1: a member is not upgraded, or does
    not answer. Exit code 2: the command is invalid.
    """
    _, responses = fetch_member_statuses(targets)
    require_an_answer(responses)
    latest_status = _newest_member_status(responses)
    members = latest_status.member_uids
    answers = successful_statuses(responses)
    statuses = {uid: status for uid, status in answers.items() if uid in members}
    version = latest_status.chain_version
    newest = max(status.machine_version for status in (latest_status, *statuses.values()))
    must_answer = [] if force else members
    obstacles = list(_obstacles(statuses, must_answer, newest))
    if step is None or newest <= version:
        if newest > version:
            advice = "; ".join(obstacles) or "run 'multipaxos upgrade finish', or go back"
            progress = f"{describe_unfinished_upgrade(responses)} Next, {advice}."
        else:
            progress = f"The chain is at version {version}: there is nothing to finish."
        line = f"{describe_releases(responses)}\n{add_cluster_options(progress)}".lstrip()
        # `done` goes into the error message if printing fails.
        print_result(targets, line, done="The versions were read", version=version, newest=newest)
        return
    if obstacles:
        raise NoResultError("refused", f"Not done: first {'; '.join(obstacles)}.")
    link = run_admin_request(
        targets, lambda store: store.set_rule("machine_version", newest, force=force)
    )
    message = f"the chain is at version {newest} after link {link}"
    print_result(
        targets, f"done: {message}", done=message, version=newest, newest=newest, link=link
    )


def _newest_member_status(responses: StatusResponses) -> ServerStatus:
    """Return the most up-to-date status that lists the members."""
    answers = successful_statuses(responses).values()
    statuses = [status for status in answers if status.members]
    if not statuses:
        raise NoResultError("failed", f"Not done: {NO_MEMBERS_MESSAGE}.")
    return newest_status(statuses)


def _obstacles(
    statuses: Mapping[str, ServerStatus], must_answer: list[str], version: int
) -> Iterator[str]:
    """Yield what the operator must do before the chain can switch to *version*."""
    older = [uid for uid, status in statuses.items() if status.machine_version < version]
    if any(statuses[uid].is_too_old for uid in older):
        yield UPGRADE_TOGETHER
    elif older:
        yield f"upgrade {format_names(older)}"
    if unreachable := [uid for uid in must_answer if uid not in statuses]:
        yield f"start or remove {format_names(unreachable)}, whose release is unknown"
