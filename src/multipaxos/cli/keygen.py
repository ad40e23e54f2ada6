"""``multipaxos keygen``: create or rotate the key that authenticates a cluster's servers."""

import os
from pathlib import Path

import click

from multipaxos.cli.connections import client_config, login_options
from multipaxos.cli.deployment.folder import how_to_spread
from multipaxos.cli.entry import BadInputError, FailedError
from multipaxos.cli.parameters import FILE, config_option, timeout_option
from multipaxos.cli.statuses import answered, ask_everybody
from multipaxos.cli.targets import Targets
from multipaxos.cli.whole_file import write_secret
from multipaxos.configuration.cluster_key import (
    Keys,
    make_key,
    names_of,
    read_keys,
    read_retired,
    written,
)
from multipaxos.configuration.config import Config


@click.command()
@click.argument("path", metavar="FILE", type=FILE)
@click.option(
    "--running",
    "is_running",
    is_flag=True,
    help="For a cluster that runs without a key: until the next step, unencrypted messages "
    "are still accepted.",
)
@click.option(
    "--next",
    "is_next",
    is_flag=True,
    help="Change the key in FILE: take the next step, and say which one follows.",
)
@click.option(
    "--force",
    is_flag=True,
    help="With --next, do not ask the servers first whether all of them have FILE's newest key.",
)
@timeout_option(default=5.0)
@login_options
@config_option
def keygen(
    path: Path,
    is_running: bool,
    is_next: bool,
    force: bool,
    timeout_seconds: float,
    config_path: Path | None,
) -> None:
    """
    Create a cluster key in the new file FILE.

    Copy FILE to each server's host, and name it in the configuration: cluster_key_file = "FILE".
    Whoever can read it can speak as any of the servers.

    With --next, change the key while the servers run: the first step adds a new key to FILE, the
    second one removes the old. After each, copy FILE to each host, in any order.

    Exit code 0: FILE is written. Exit code 1: a server does not have FILE's newest key yet, so
    nothing was done.
    """
    if is_running and is_next:
        raise BadInputError("--running makes a new file, and --next changes one: choose one.")
    if not is_next:
        keys = (None, make_key()) if is_running else (make_key(),)
        if os.path.lexists(path):
            raise BadInputError(
                f"{path} already exists: name a new file, or change its key with --next."
            )
        write_secret(path, written(keys), replaces=False)
        holds = f"{path} holds key {names_of(keys)[-1]}"
        click.echo(f"{holds}. {how_to_spread(path)}.{_what_follows(keys)}")
        return
    before = read_keys(path, "FILE")
    if not force:
        _check_servers(path, before, client_config(config_path), timeout_seconds)
    after = before[-1:] if len(before) > 1 else (*before, make_key())
    dropped = [key.for_bulletins for key in before if key is not None and key not in after]
    retired = [*read_retired(path, "FILE"), *dropped]
    write_secret(path.resolve(), written(after, retired), replaces=True)
    did = "is no longer" if len(before) > 1 else "is now also"
    changed = " and ".join(sorted(set(names_of(before)) ^ set(names_of(after))))
    click.echo(f"{changed} {did} in {path}. {how_to_spread(path)}.{_what_follows(after)}")


def _what_follows(keys: Keys) -> str:
    if len(keys) == 1:
        return ""
    ends = (
        "unencrypted messages are refused"
        if keys[0] is None
        else f"key {names_of(keys)[0]} is no longer accepted"
    )
    option = "--next in place of --running" if keys[0] is None else "--next"
    return f" Then run this command with {option}, after which {ends}."


def _check_servers(path: Path, keys: Keys, config: Config, timeout_seconds: float) -> None:
    """Fail unless all servers have the newest of *keys*; any others would be locked out."""
    _, found = ask_everybody(Targets.of(config, timeout_seconds))
    newest, statuses = names_of(keys)[-1], answered(found)
    silent = [uid for uid in found if uid not in statuses]
    behind = [uid for uid, each in statuses.items() if newest not in each.get("cluster_keys", ())]
    if behind:
        raise FailedError(
            f"Nothing was done: {', '.join(behind)} would be locked out, without key {newest} yet. "
            f"Copy {path} there first, and check that the configuration there names it."
        )
    if silent:
        raise FailedError(
            f"Nothing was done: no answer from {', '.join(silent)}, which would be locked out "
            f"without key {newest}. Name the cluster with --config, start the server, or use "
            "--force if it has the key or is gone for good."
        )
