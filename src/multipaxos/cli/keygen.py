"""``multipaxos keygen``: create or rotate the key that authenticates a cluster's servers."""

import os
from pathlib import Path

import click

from multipaxos.cli.cluster_access.connections import client_config, login_options
from multipaxos.cli.cluster_access.targets import TargetServers
from multipaxos.cli.deployment.folder import distribution_advice
from multipaxos.cli.framework.atomic_files import write_secret
from multipaxos.cli.framework.entry_point import BadInputError, CliFailureError
from multipaxos.cli.framework.parameters import FILE, config_option, timeout_option
from multipaxos.configuration.cluster_key import (
    ClusterKeys,
    fingerprints_of,
    format_key_file,
    make_key,
    read_keys,
    read_retired,
)
from multipaxos.configuration.config import Config
from multipaxos.health.statuses import fetch_member_statuses, successful_statuses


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
        # None in place of a key allows unencrypted messages.
        keys = (None, make_key()) if is_running else (make_key(),)
        if os.path.lexists(path):
            raise BadInputError(
                f"{path} already exists: name a new file, or change its key with --next."
            )
        write_secret(path, format_key_file(keys), replaces=False)
        summary = f"{path} holds key {fingerprints_of(keys)[-1]}"
        click.echo(f"{summary}. {distribution_advice(path)}.{_next_step_advice(keys)}")
        return
    before = read_keys(path, setting="FILE")
    if not force:
        _check_servers(path, before, client_config(config_path), timeout_seconds)
    if len(before) > 1:
        after = before[-1:]
        change = "is no longer"
    else:
        after = (*before, make_key())
        change = "is now also"
    # A server that was removed from the cluster may have only a dropped key. Keep the secret that
    # authenticates the message which tells that server of its removal.
    dropped = [key.removal_notice_secret for key in before if key is not None and key not in after]
    retired = [*read_retired(path, setting="FILE"), *dropped]
    write_secret(path.resolve(), format_key_file(after, retired), replaces=True)
    changed = " and ".join(sorted(set(fingerprints_of(before)) ^ set(fingerprints_of(after))))
    summary = f"{changed} {change} in {path}"
    click.echo(f"{summary}. {distribution_advice(path)}.{_next_step_advice(after)}")


def _next_step_advice(keys: ClusterKeys) -> str:
    if len(keys) == 1:
        return ""
    if keys[0] is None:
        option = "--next in place of --running"
        consequence = "unencrypted messages are refused"
    else:
        option = "--next"
        consequence = f"key {fingerprints_of(keys)[0]} is no longer accepted"
    return f" Then run this command with {option}, after which {consequence}."


def _check_servers(path: Path, keys: ClusterKeys, config: Config, timeout_seconds: float) -> None:
    """Fail unless all servers have the newest of *keys*, without which they would be locked out."""
    _, responses = fetch_member_statuses(TargetServers.from_config(config, timeout_seconds))
    newest = fingerprints_of(keys)[-1]
    statuses = successful_statuses(responses)
    unreachable = [uid for uid in responses if uid not in statuses]
    lacking_key = [uid for uid, status in statuses.items() if newest not in status.cluster_keys]
    if lacking_key:
        raise CliFailureError(
            f"Nothing was done: {', '.join(lacking_key)} would be locked out, "
            f"without key {newest} yet. "
            f"Copy {path} there first, and check that the configuration there names it."
        )
    if unreachable:
        raise CliFailureError(
            f"Nothing was done: no answer from {', '.join(unreachable)}, which would be locked out "
            f"without key {newest}. Name the cluster with --config, start the server, or use "
            "--force if it has the key or is gone for good."
        )
