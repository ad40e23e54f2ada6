"""``multipaxos locks``: who holds what, and who waits."""

import time
from collections.abc import Iterator, Sequence
from threading import Event

import click

from multipaxos.cli.output import local_time, table_lines
from multipaxos.cli.printing import tell
from multipaxos.cli.requests import asking
from multipaxos.cli.targets import ClientCommand, Targets, client_options
from multipaxos.client import Value
from multipaxos.recipes import Configuration
from multipaxos.recipes.claims import Claim, claims_in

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
    with asking(targets, prefix, key=prefix, is_read=True) as value:
        for claims in _lists(value, prefix):
            if follow and not targets.as_json:
                click.clear()  # Only on a terminal.
                click.echo(f"as of {local_time(time.time())}")
            lines = "\n".join(lines_of(claims))
            tell(
                targets,
                lines,
                done="The locks were read",
                locks=[each._asdict() for each in claims],
            )
            if not follow:
                return


def _lists(value: Value, prefix: str) -> Iterator[list[Claim]]:
    """Yield the claims under *prefix* now, and whenever they differ."""
    has_changed, shown = Event(), None
    with Configuration(
        value, prefix=prefix, json=False, on_change=lambda *_: has_changed.set()
    ) as view:
        while True:
            has_changed.clear()
            claims = claims_in({prefix + name: text for name, text in view.items()})
            if claims != shown:
                yield (shown := claims)
            time.sleep(REDRAW_SECONDS)
            while not has_changed.wait(1):
                len(view)  # Raises once the view cannot follow, as when the user's right is gone.


def lines_of(claims: Sequence[Claim]) -> list[str]:
    """Return a table of *claims*."""
    rows = [
        (each.key or "-", each.role, each.name or "-", local_time(each.since) or "-")
        for each in claims
    ]
    return table_lines([("key", "does", "who", "since"), *rows]) if rows else ["nothing is held"]
