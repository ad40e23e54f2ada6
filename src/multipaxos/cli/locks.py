"""``multipaxos locks``: who holds what, and who waits."""

import time
from collections.abc import Iterator, Sequence
from threading import Event

import click

from multipaxos.cli.cluster_access.printing import print_result
from multipaxos.cli.cluster_access.requests import connect_for_request
from multipaxos.cli.cluster_access.targets import ClientCommand, Targets, client_options
from multipaxos.cli.framework.output import format_local_time, table_lines
from multipaxos.client import Value
from multipaxos.recipes import Configuration
from multipaxos.recipes.locking.contenders import Contender, list_contenders

REDRAW_SECONDS = 0.2


@click.command(cls=ClientCommand)
@click.argument("prefix", default="")
@click.option("--follow", is_flag=True, help="Show the list again when it changes, until Ctrl+C.")
@client_options
def locks(targets: Targets, prefix: str, follow: bool) -> None:
    """
    Show who holds which lock since when, and who waits for it, in the order of their turns.

    Leaders, permits and all else that recipes hold are listed, too. This reads all keys that start
    with PREFIX, so give one if the state is large. Times are by the holder's clock.
    """
    with connect_for_request(targets, prefix, key=prefix, is_read=True) as store:
        for claims in _watch_claims(store, prefix):
            if follow and not targets.as_json:
                click.clear()  # Only on a terminal.
                click.echo(f"as of {format_local_time(time.time())}")
            lines = "\n".join(format_claims(claims))
            print_result(
                targets,
                lines,
                done="The locks were read",
                locks=[claim._asdict() for claim in claims],
            )
            if not follow:
                return


def _watch_claims(store: Value, prefix: str) -> Iterator[list[Contender]]:
    """Yield the claims under *prefix* now, and whenever they differ."""
    has_changed, last_shown = Event(), None
    with Configuration(
        store, prefix=prefix, json=False, on_change=lambda *_: has_changed.set()
    ) as view:
        while True:
            has_changed.clear()
            claims = list_contenders({prefix + name: text for name, text in view.items()})
            if claims != last_shown:
                yield (last_shown := claims)
            time.sleep(REDRAW_SECONDS)
            while not has_changed.wait(1):
                len(view)  # Raises once the view cannot follow, as when the user's right is gone.


def format_claims(claims: Sequence[Contender]) -> list[str]:
    """Return a table of *claims*."""
    rows = [
        (claim.key or "-", claim.role, claim.name or "-", format_local_time(claim.since) or "-")
        for claim in claims
    ]
    return table_lines([("key", "does", "who", "since"), *rows]) if rows else ["nothing is held"]
