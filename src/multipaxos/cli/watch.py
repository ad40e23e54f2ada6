"""``multipaxos watch``: print each new value as it is chosen."""

import json
from dataclasses import asdict
from itertools import count

import click

from multipaxos.cli.entry import BadInputError
from multipaxos.cli.parameters import number_option
from multipaxos.cli.printing import tell
from multipaxos.cli.requests import asking
from multipaxos.cli.results import in_quotes
from multipaxos.cli.targets import ClientCommand, Targets, client_options
from multipaxos.client import Change, Value

COUNT_MAX = 999_999_999


@click.command(cls=ClientCommand)
@click.argument("key", required=False)
@click.option("--prefix", metavar="TEXT", help="Watch all keys that start with TEXT.")
@number_option(
    "--count",
    "count_max",
    within=(1, COUNT_MAX),
    help="Stop after N changes. Default: run until Ctrl+C.",
)
@client_options
def watch(targets: Targets, key: str | None, prefix: str | None, count_max: int | None) -> None:
    """
    Print each new value of KEY, or all new values.

    Each change from now on has one line, in the order of the writes; so has a deleted key. If a
    server fails, the watch continues at another one, and waits if there is none; --timeout limits
    only the start. If no server has all the missed changes any more, a message on standard error
    says so, and the watch continues from the current state.

    Exit code 0: N changes were printed. Exit code 130: Ctrl+C. Exit code 1: the watch could not
    start.
    """
    if key is not None and prefix is not None:
        raise BadInputError("KEY and --prefix exclude each other: use one of them.")
    named = prefix if key is None else key
    with asking(targets, named or "", key=named, is_read=True) as value:
        print_changes(value, key, prefix=prefix, targets=targets, count_max=count_max)


def print_changes(
    value: Value,
    key: str | None,
    *,
    prefix: str | None = None,
    targets: Targets,
    count_max: int | None = None,
) -> None:
    """Print the changes of *value* from now on, at most *count_max* if given."""
    with value.watch(key, prefix=prefix) as changes:
        if not targets.as_json:
            what = "all changes" if key is None else f"changes of {in_quotes(key)}"
            what += f" of keys that start with {in_quotes(prefix)}" if prefix else ""
            end = "until Ctrl+C" if count_max is None else f"at most {count_max}"
            click.echo(f"watching {what}, {end}", err=True)
        for number, change in zip(count(1), changes, strict=False):
            _print(change, targets)
            if number == count_max:
                return


def _print(change: Change, targets: Targets) -> None:
    if change.missed and not targets.as_json:
        goes_on = (
            "the current value follows" if _has_value(change) else ("read again what you rely on")
        )
        click.echo(f"changes were missed: no server still has all of them; {goes_on}", err=True)
        if not _has_value(change):
            return
    tell(targets, _line_of(change), done=f"Link {change.link} has a change", **asdict(change))


def _has_value(change: Change) -> bool:
    # All keys together have no single value to show.
    return change.key is not None or change.value is not None


def _line_of(change: Change) -> str:
    match change:
        case Change(key=None, value=value):
            said = _shown(value)
        case Change(key=str(key), value=None):
            said = f"{in_quotes(key)} {'is not there' if change.missed else 'deleted'}"
        case _:
            said = f"{in_quotes(change.key or '')} = {_shown(change.value)}"
    return f"link {change.link}  {said}"


def _shown(value: object) -> str:
    # A user's state machine may hold more than texts.
    return in_quotes(value) if isinstance(value, str) else json.dumps(value)
