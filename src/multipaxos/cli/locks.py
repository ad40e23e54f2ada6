"""``multipaxos locks``: list the holders and waiters of locks, elections, semaphores and so on."""

import time
from collections.abc import Iterator, Sequence
from threading import Event

import click

from multipaxos.cli.cluster_access.printing import print_result
from multipaxos.cli.cluster_access.requests import connect_for_request
from multipaxos.cli.cluster_access.targets import ClientCommand, TargetServers, client_options
from multipaxos.cli.framework.output import format_local_time, table_lines
from multipaxos.recipes import Configuration
from multipaxos.recipes.locking.contenders import Contender, list_contenders
from multipaxos.stores.store import Store

REDRAW_SECONDS = 0.2


@click.command(cls=ClientCommand)
@click.argument("prefix", default="")
@click.option("--follow", is_flag=True, help="Show the list again when it changes, until Ctrl+C.")
@client_options
def locks(targets: TargetServers, prefix: str, follow: bool) -> None:
    """
    Show who holds which lock since when, and who waits for it, in the order of their turns.

    Leaders, permits and all else that recipes hold are listed, too. This reads all keys that start
    with PREFIX, so give one if the state is large. Times are by the holder's clock.
    """
    with connect_for_request(targets, prefix, key=prefix, is_read=True) as store:
        for contenders in _watch_contenders(store, prefix):
            if follow and not targets.as_json:
                click.clear()  # Only on a terminal.
                click.echo(f"as of {format_local_time(time.time())}")
            lines = "\n".join(format_contenders(contenders))
            as_dicts = [contender._asdict() for contender in contenders]
            # `done` goes into the error message if printing fails.
            print_result(targets, lines, done="The locks were read", locks=as_dicts)
            if not follow:
                return


def _watch_contenders(store: Store, prefix: str) -> Iterator[list[Contender]]:
    """Yield the holders and waiters under *prefix* now and on each change. *store* is a client."""
    has_changed = Event()
    last_shown = None
    # A Configuration is a local copy of the keys under a prefix, which a watch keeps current.
    with Configuration(
        store, prefix=prefix, json=False, on_change=lambda *_: has_changed.set()
    ) as view:
        while True:
            has_changed.clear()
            contenders = list_contenders({prefix + name: text for name, text in view.items()})
            if contenders != last_shown:
                last_shown = contenders
                yield contenders
            time.sleep(REDRAW_SECONDS)
            while not has_changed.wait(1):
                len(view)  # Raises if the watch has failed, as when the user's access is revoked.


def format_contenders(contenders: Sequence[Contender]) -> list[str]:
    """Return a table of *contenders*."""
    if not contenders:
        return ["nothing is held"]
    rows = [("key", "does", "who", "since")]
    for contender in contenders:
        since = format_local_time(contender.since) or "-"
        rows.append((contender.key or "-", contender.role, contender.name or "-", since))
    return table_lines(rows)
