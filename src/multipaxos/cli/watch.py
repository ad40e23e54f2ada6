"""``multipaxos watch``: print each new value as it is chosen."""

import json
from dataclasses import asdict
from itertools import count

import click

from multipaxos.cli.cluster_access.printing import print_result
from multipaxos.cli.cluster_access.requests import connect_for_request
from multipaxos.cli.cluster_access.targets import ClientCommand, TargetServers, client_options
from multipaxos.cli.framework.entry_point import BadInputError
from multipaxos.cli.framework.parameters import number_option
from multipaxos.cli.framework.result_formatting import quote_string
from multipaxos.client import Change
from multipaxos.stores.store import Store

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
def watch(
    targets: TargetServers, key: str | None, prefix: str | None, count_max: int | None
) -> None:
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
    key_or_prefix = prefix if key is None else key
    with connect_for_request(
        targets, key_or_prefix or "", key=key_or_prefix, is_read=True
    ) as store:
        print_changes(store, key, prefix=prefix, targets=targets, count_max=count_max)


def print_changes(
    store: Store,
    key: str | None,
    *,
    prefix: str | None = None,
    targets: TargetServers,
    count_max: int | None = None,
) -> None:
    """Print the changes that the client *store* sees from now on, at most *count_max* if given."""
    with store.watch(key, prefix=prefix, yield_missed=True) as changes:
        if not targets.as_json:
            subject = "all changes" if key is None else f"changes of {quote_string(key)}"
            if prefix:
                subject += f" of keys that start with {quote_string(prefix)}"
            limit = "until Ctrl+C" if count_max is None else f"at most {count_max}"
            click.echo(f"watching {subject}, {limit}", err=True)
        for number, change in zip(count(1), changes, strict=False):
            _print(change, targets)
            if number == count_max:
                return


def _print(change: Change, targets: TargetServers) -> None:
    if change.missed and not targets.as_json:
        advice = "read again what you rely on"
        if _has_value(change):
            advice = "the current value follows"
        click.echo(f"changes were missed: no server still has all of them; {advice}", err=True)
        if not _has_value(change):
            return
    print_result(
        targets, _format_change(change), done=f"Link {change.link} has a change", **asdict(change)
    )


def _has_value(change: Change) -> bool:
    # After missed changes, a watch on many keys has no single current value to show.
    return change.key is not None or change.value is not None


def _format_change(change: Change) -> str:
    match change:
        case Change(key=None, value=value):  # A SET without a key, or a custom state machine.
            message = _format_value(value)
        case Change(key=str(key), value=None):
            status = "is not there" if change.missed else "deleted"
            message = f"{quote_string(key)} {status}"
        case _:
            message = f"{quote_string(change.key or '')} = {_format_value(change.value)}"
    return f"link {change.link}  {message}"


def _format_value(value: object) -> str:
    # A user's state machine may hold values other than strings.
    return quote_string(value) if isinstance(value, str) else json.dumps(value)
