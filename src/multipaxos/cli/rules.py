"""``multipaxos rules``: show and change the settings that all servers share."""

import click

from multipaxos.cli.cluster_access.printing import print_result
from multipaxos.cli.cluster_access.targets import TargetServers, client_options
from multipaxos.cli.framework.entry_point import BadInputError
from multipaxos.cli.framework.output import table_lines
from multipaxos.cli.members import force_option, run_admin_request
from multipaxos.health.statuses import fetch_member_statuses, successful_statuses
from multipaxos.trace import printable

DIGITS_MAX = 9


@click.command()
@click.argument("change", metavar="[set]", required=False)
@click.argument("words", metavar="[NAME VALUE]", nargs=-1)
@force_option
@client_options
def rules(targets: TargetServers, change: str | None, words: tuple[str, ...], force: bool) -> None:
    """
    Show the cluster's rules: the settings that all servers must share.

    "set NAME VALUE" changes one for all servers at once. The values in a server's configuration
    count only at the cluster's first start.

    Exit code 0: done. Exit code 1: the servers refused, or none answered. Exit code 2: the command
    is invalid.
    """
    match change, words:
        case None, ():
            settings = run_admin_request(targets, lambda client: client.rules(), is_read=True)
            lines = table_lines(list(settings.items()))
            # If printing fails, the error message says what was *done*.
            print_result(targets, "\n".join(lines), done="The rules were read", **settings)
        case "set", (name, text):
            if not (text.isascii() and text.isdigit() and len(text) <= DIGITS_MAX):
                raise BadInputError(f'A rule is a whole number, not "{printable(text)}".')
            number = int(text)
            if name == "machine_version" and not force:
                _check_versions(targets, number)
            # The result is the number of the link that holds the change.
            link = run_admin_request(
                targets, lambda client: client.set_rule(name, number, force=force)
            )
            message = f"{name} is {number} after link {link}"
            print_result(
                targets, f"done: {message}", done=message, link=link, name=name, value=number
            )
        case _:
            command_line = printable(" ".join([change or "", *words]))
            raise BadInputError(
                f"Use 'rules' or 'rules set NAME VALUE', not 'rules {command_line}'."
            )


def _check_versions(targets: TargetServers, version: int) -> None:
    """Refuse a *version* of the state machine that some server's release does not support."""
    _, responses = fetch_member_statuses(targets)
    lacking = [
        f"{uid} has only up to {status.machine_version}"
        for uid, status in successful_statuses(responses).items()
        if status.machine_version < version
    ]
    if lacking:
        raise BadInputError(
            f"Not every server has version {version} of the state machine: {'; '.join(lacking)}. "
            "Upgrade these servers first, or remove them."
        )
