"""``multipaxos history``: show the newest links of the chain."""

import json
import time
from collections.abc import Callable, Sequence

import click

from multipaxos.chain.links import merged_renewal_count
from multipaxos.cli.cluster_access.targets import TargetServers, client_options
from multipaxos.cli.framework.entry_point import BadInputError, CliFailureError
from multipaxos.cli.framework.parameters import number_option
from multipaxos.client import Client, HistoryLink, OtherServerError
from multipaxos.client.errors import ClientError
from multipaxos.trace import describe_link
from multipaxos.trace.descriptions.values import describe_link_range

LINKS_MAX = 100_000


@click.command()
@click.argument("uid", metavar="[SERVER]", required=False)
@number_option(
    "--count",
    within=(1, LINKS_MAX),
    default=20,
    help="Show the newest N lines; with --json, the newest N log entries.",
)
@client_options
def history(targets: TargetServers, uid: str | None, count: int) -> None:
    """
    Show the newest entries of the log that SERVER keeps, or the first server that answers.

    A server that missed entries and caught up from a snapshot does not have them one by one. A
    master's lease and its consecutive renewals share a line.
    """

    def fetch(client: Client, budget_seconds: float) -> list[HistoryLink]:
        deadline = time.monotonic() + budget_seconds
        link_count = count
        while True:
            seconds_left = max(0.0, deadline - time.monotonic())
            links = client.history(link_count, timeout_seconds=seconds_left)
            is_enough = targets.as_json or len(format_history(links)) >= count
            if is_enough or len(links) < link_count or link_count == LINKS_MAX:
                return links
            # Many links were lease renewals, which share a line: ask for more.
            link_count = min(4 * link_count, LINKS_MAX)

    if uid is not None:
        targets = targets.with_servers(uid)
    links = _fetch_from_any_server(targets, fetch)
    if targets.as_json:
        click.echo(json.dumps([{"link": link.number, "holds": link.holds} for link in links]))
        return
    for line in format_history(links)[-count:]:
        click.echo(line)
    if not links:
        click.echo("no link has been decided yet", err=True)


def _fetch_from_any_server(
    targets: TargetServers, fetch: Callable[[Client, float], list[HistoryLink]]
) -> list[HistoryLink]:
    """Return the first answer to *fetch*; each server gets an equal share of the remaining time."""
    deadline = time.monotonic() + targets.timeout_seconds
    errors: dict[str, ClientError] = {}
    for index, (uid, server) in enumerate(targets.servers.items()):
        try:
            with targets.client(server) as client:
                servers_left = len(targets.servers) - index
                return fetch(client, (deadline - time.monotonic()) / servers_left)
        except ClientError as error:
            errors[uid] = error
    why = "; ".join(f"{uid}: {error}" for uid, error in errors.items())
    # If an unexpected server answers at every address, the addresses are wrong.
    is_bad_input = all(isinstance(error, OtherServerError) for error in errors.values())
    error_class = BadInputError if is_bad_input else CliFailureError
    raise error_class(f"No history could be read: {why}.")


def format_history(links: Sequence[HistoryLink]) -> list[str]:
    """Return the lines for *links*: one per link, per group of lease renewals, and per gap."""
    lines = []
    expected: int | None = None
    for group in _group_renewals(links):
        first = _first_link_number(group[0])
        last = group[-1].number
        if expected is not None and first != expected:
            skipped = describe_link_range((expected, first - 1))
            lines.append(f"{skipped}  not kept here: this server caught up from a snapshot")
        content = group[0].holds
        message = describe_link(content)
        renewal_count = last - first
        if renewal_count:
            times = "once" if renewal_count == 1 else f"{renewal_count} times"
            message += f", renewed {times}"
        lines.append(f"{describe_link_range((first, last))}  {message}")
        expected = last + 1
    return lines


def _group_renewals(links: Sequence[HistoryLink]) -> list[list[HistoryLink]]:
    """Group *links*: a link joins the previous group if it renews the same master's lease."""
    groups: list[list[HistoryLink]] = []
    for link in links:
        if groups and _renews(link, groups[-1][-1]):
            groups[-1].append(link)
        else:
            groups.append([link])
    return groups


def _renews(link: HistoryLink, before: HistoryLink) -> bool:
    return (
        link.holds["type"] == before.holds["type"] == "NewMaster"
        and _first_link_number(link) == before.number + 1
        and describe_link(link.holds) == describe_link(before.holds)
    )


def _first_link_number(link: HistoryLink) -> int:
    """Return the number of the first lease renewal that the server has merged into *link*."""
    # "bid" normally identifies the master's request for its lease. A merged link stores the number
    # of renewals there.
    return link.number - merged_renewal_count(link.holds.get("bid"))
