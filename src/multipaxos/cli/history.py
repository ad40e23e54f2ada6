"""``multipaxos history``: the decided links."""

import json
import time
from collections.abc import Callable, Sequence

import click

from multipaxos.chain.links import renewals_in
from multipaxos.cli.entry import BadInputError, FailedError
from multipaxos.cli.parameters import number_option
from multipaxos.cli.targets import Targets, client_options
from multipaxos.client import Client, HistoryLink, OtherServerError
from multipaxos.client.errors import ClientError
from multipaxos.trace import describe_link
from multipaxos.trace.words.values import links_in_words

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
def history(targets: Targets, uid: str | None, count: int) -> None:
    """
    Show the newest entries of the log that SERVER keeps, or the first server that answers.

    A server that missed entries and caught up from a snapshot does not have them one by one. A
    master's lease and its consecutive renewals share a line.
    """

    def ask(client: Client, share_seconds: float) -> list[HistoryLink]:
        deadline = time.monotonic() + share_seconds
        asked = count
        while True:
            links = client.history(asked, timeout_seconds=max(0.0, deadline - time.monotonic()))
            is_enough = targets.as_json or len(lines_of(links)) >= count
            if is_enough or len(links) < asked or asked == LINKS_MAX:
                return links
            # Many links were lease renewals, which share a line: ask for more.
            asked = min(4 * asked, LINKS_MAX)

    if uid is not None:
        targets = targets.only(uid)
    links = _ask_in_turn(targets, ask)
    if targets.as_json:
        click.echo(json.dumps([{"link": link.number, "holds": link.holds} for link in links]))
        return
    for line in lines_of(links)[-count:]:
        click.echo(line)
    if not links:
        click.echo("no link has been decided yet", err=True)


def _ask_in_turn(
    targets: Targets, ask: Callable[[Client, float], list[HistoryLink]]
) -> list[HistoryLink]:
    """Return the first answer to *ask*; each server gets an equal share of the remaining time."""
    deadline = time.monotonic() + targets.timeout_seconds
    errors: dict[str, ClientError] = {}
    for place, (uid, server) in enumerate(targets.servers.items()):
        try:
            with targets.client(server) as client:
                return ask(client, (deadline - time.monotonic()) / (len(targets.servers) - place))
        except ClientError as error:
            errors[uid] = error
    why = "; ".join(f"{uid}: {error}" for uid, error in errors.items())
    is_bad_input = all(isinstance(error, OtherServerError) for error in errors.values())
    raise (BadInputError if is_bad_input else FailedError)(f"No history could be read: {why}.")


def lines_of(links: Sequence[HistoryLink]) -> list[str]:
    """Return the lines for *links*: one per link, per run of lease renewals, and per gap."""
    lines = []
    expected: int | None = None
    for run in _runs(links):
        first, last = _first(run[0]), run[-1].number
        if expected is not None and first != expected:
            skipped = links_in_words((expected, first - 1))
            lines.append(f"{skipped}  not kept here: this server caught up from a snapshot")
        renewed = last - first
        times = "once" if renewed == 1 else f"{renewed} times"
        said = describe_link(run[0].holds) + (f", renewed {times}" if renewed else "")
        lines.append(f"{links_in_words((first, last))}  {said}")
        expected = last + 1
    return lines


def _runs(links: Sequence[HistoryLink]) -> list[list[HistoryLink]]:
    """Group *links*: a link joins the previous run if it renews the same master's lease."""
    runs: list[list[HistoryLink]] = []
    for link in links:
        if runs and _renews(link, runs[-1][-1]):
            runs[-1].append(link)
        else:
            runs.append([link])
    return runs


def _renews(link: HistoryLink, before: HistoryLink) -> bool:
    return (
        link.holds["type"] == before.holds["type"] == "NewMaster"
        and _first(link) == before.number + 1
        and describe_link(link.holds) == describe_link(before.holds)
    )


def _first(link: HistoryLink) -> int:
    """Return the first link of the renewals that *link* sums up."""
    return link.number - renewals_in(link.holds.get("bid"))
