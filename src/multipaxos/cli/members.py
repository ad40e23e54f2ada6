"""
``multipaxos members``: show the members, and change them while the cluster runs.

If the configuration is in a deployment folder, a removed member is also removed from that folder.
"""

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

import click

from multipaxos.cli.cluster_access.failures import NoResultError
from multipaxos.cli.cluster_access.printing import print_result
from multipaxos.cli.cluster_access.requests import connect_for_request
from multipaxos.cli.cluster_access.targets import TargetServers, client_options
from multipaxos.cli.framework.entry_point import BadInputError
from multipaxos.cli.framework.output import table_lines
from multipaxos.cli.framework.parameters import T, host_and_port, refuse_options, seconds_option
from multipaxos.client import ClientError, Member
from multipaxos.client.member_list import NoMembersError
from multipaxos.client.sessions.reconfiguration import NoQuorumError, QuorumAtRiskError
from multipaxos.configuration.address import Address, ConfigError
from multipaxos.configuration.advice import JOIN_CLUSTER_NAME, shell_quote
from multipaxos.runtime.codec import is_uid
from multipaxos.server_status import ServerStatus
from multipaxos.stores.store import Store
from multipaxos.trace import printable

POLL_SECONDS = 0.1
HINTS = {
    QuorumAtRiskError: (
        "--force makes the change anyway. If the cluster can then decide nothing, only "
        "'multipaxos recover' helps, and that may lose values."
    ),
    NoQuorumError: (
        "Restart the members that do not answer. If they are gone for good, use 'multipaxos "
        "recover'."
    ),
}
"""Advice by reason of refusal. ``multipaxos recover`` forces a new cluster after quorum loss."""


force_option = click.option(
    "--force",
    is_flag=True,
    help="Do not check first that enough members answer. The cluster may then be unable to "
    "take writes, and recovering it may lose values.",
)


@click.command()
@click.argument("change", metavar="[add|remove|replace]", required=False)
@click.argument("uids", metavar="[SERVER]...", nargs=-1)
@click.option(
    "--peer",
    metavar="HOST:PORT",
    type=host_and_port,
    help="The new server's address for other servers. Default: as in the configuration.",
)
@click.option(
    "--client",
    metavar="HOST:PORT",
    type=host_and_port,
    help="The new server's address for clients. Default: as in the configuration.",
)
@seconds_option(
    "--wait",
    "wait_seconds",
    default=60.0,
    help="Wait this many seconds for the change to complete.",
)
@force_option
@client_options
def members(
    targets: TargetServers,
    change: str | None,
    uids: tuple[str, ...],
    peer: Address | None,
    client: Address | None,
    wait_seconds: float,
    force: bool,
) -> None:
    """
    Show the members of the cluster, which vote, and the added servers that do not vote yet.

    "add D" adds server D and waits until it runs, has caught up, and votes. "replace B D" gives B's
    vote to D. "remove B" removes B, or cancels its addition. The running servers need no new
    configuration; D's own must list D and the members. In a set-up, repeat a "replace" or "remove"
    that was interrupted, so that B is taken out of the folder too.

    Exit code 0: done. Exit code 1: the servers refused, no server answered, or the new server does
    not vote yet. Exit code 2: the command is invalid.
    """
    if change in (None, "remove"):
        why = "--peer and --client describe a new server: use them with add or replace."
        refuse_options(("peer", "client"), why)
    match change, uids:
        case None, ():
            member_list = run_admin_request(targets, Store.members, is_read=True)
            table = "\n".join(format_members(member_list))
            member_dicts = [asdict(member) for member in member_list]
            # `done` is for the error message if printing fails. Other keywords are for --json.
            print_result(targets, table, done="The members were read", members=member_dicts)
        case "add", (uid,):
            addresses = _addresses(targets, uid, peer, client)
            run_admin_request(
                targets, lambda store: store.add_member(uid, **addresses, force=force)
            )
            _wait_until_voter(targets, uid, wait_seconds)
        case "replace", (old, uid):
            addresses = _addresses(targets, uid, peer, client)
            if not _was_replaced(targets, old, by=uid):
                run_admin_request(
                    targets, lambda store: store.replace_member(old, uid, **addresses, force=force)
                )
            _wait_until_voter(targets, uid, wait_seconds)
            if old != uid:
                _remove_from_deployment(targets, old)
        case "remove", (uid,) if _is_only_in_deployment(targets, uid):
            message = f"{uid} is not a member"
            print_result(targets, f"done: {message}", done=message, uid=uid, votes=False)
            _remove_from_deployment(targets, uid)
        case "remove", (uid,):
            link = run_admin_request(targets, lambda store: store.remove_member(uid, force=force))
            _await_next_link(targets, uid, link, wait_seconds)
            _remove_from_deployment(targets, uid)
        case _:
            command_line = printable(" ".join([change or "", *uids]))
            raise BadInputError(
                "Use 'members', 'members add SERVER --peer HOST:PORT --client HOST:PORT', "
                "'members replace OLD NEW --peer HOST:PORT --client HOST:PORT' or 'members remove "
                f"SERVER', not 'members {command_line}'."
            )


# ------------------------------------------------------------------------------------------ listing


def format_members(member_list: Sequence[Member]) -> list[str]:
    """Return *member_list* as a table."""
    rows = [("server", "is", "for servers", "for clients")]
    rows += [
        (member.uid, describe_role(member), member.peer or "-", member.client or "-")
        for member in member_list
    ]
    return table_lines(rows)


def describe_role(member: Member) -> str:
    """Describe the role of *member*. "Expected" means added, but not voting yet."""
    if member.votes:
        return "a member"
    return f"expected, for {member.replaces}" if member.replaces else "expected"


# ---------------------------------------------------------------------------------- reconfiguration


def _addresses(
    targets: TargetServers, uid: str, peer: Address | None, client: Address | None
) -> dict[str, str]:
    if not is_uid(uid):
        raise BadInputError(
            f'"{printable(uid)}" is not a valid server name: use 1 to 16 letters, digits, "_" or '
            '"-".'
        )
    # --via names the servers to contact. A bare address there has no expected identity, and may
    # belong to a cluster other than that of the default configuration.
    if uid in targets.config.servers and (targets.config.path or targets.identities):
        listed = targets.config.server(uid)
        peer = peer or listed.peer
        client = client or listed.client
    if peer is None or client is None:
        # Applications that embed a server with multipaxos.join() list the voters themselves.
        if targets.config.cluster == JOIN_CLUSTER_NAME:
            raise BadInputError(
                f"{uid} is not on this replica's list, whose servers are "
                f"{', '.join(targets.config.servers)}: deploy a list with the new voter first."
            )
        raise BadInputError(
            f"Give the addresses of server {uid}: --peer HOST:PORT for other servers, and "
            "--client HOST:PORT for clients. Or name a --config that lists it."
        )
    if peer == client:
        raise BadInputError(f"--peer and --client are both {peer}: {uid} needs two addresses.")
    return {"peer": str(peer), "client": str(client)}


def _deployment_that_lists(targets: TargetServers, uid: str) -> Path | None:
    """Return the folder of the configuration, if it is a deployment folder that lists *uid*."""
    from multipaxos.cli.deployment.folder import is_deployment_folder

    path = targets.config.path
    if not path or not is_deployment_folder(path.parent):
        return None
    # Without identities, --via gave only addresses, which may belong to another cluster.
    if uid in targets.config.servers and targets.identities:
        return path.parent
    return None


def _is_only_in_deployment(targets: TargetServers, uid: str) -> bool:
    """Return whether the deployment lists the non-member *uid*, as after an interrupted removal."""
    if _deployment_that_lists(targets, uid) is None:
        return False
    member_list = run_admin_request(targets, Store.members, is_read=True)
    return all(member.uid != uid for member in member_list)


def _was_replaced(targets: TargetServers, old: str, *, by: str) -> bool:
    """Return whether an interrupted command began this change, and left *old* in the deployment."""
    if old == by or _deployment_that_lists(targets, old) is None:
        return False
    member_list = run_admin_request(targets, Store.members, is_read=True)
    members_by_uid = {member.uid: member for member in member_list}
    if by not in members_by_uid:
        return False
    return old not in members_by_uid or members_by_uid[by].replaces == old


def _remove_from_deployment(targets: TargetServers, uid: str) -> None:
    """Remove the former member *uid* from the deployment folder, if there is one."""
    from multipaxos.cli.deployment.folder import Deployment

    if folder := _deployment_that_lists(targets, uid):
        try:
            deployment = Deployment.open(folder)
            deployment.remove(uid)
            deployment.save()
            message = f"no longer lists {uid}: run 'multipaxos install {shell_quote(folder)}'."
        except (BadInputError, ConfigError) as error:
            message = f"still lists {uid}: {error}"
        click.echo(f"The set-up {message}", err=True)


def run_admin_request(
    targets: TargetServers, request: Callable[[Store], T], *, is_read: bool = False
) -> T:
    """
    Run a *request* about the members or shared settings. If it is refused, add advice.

    Prefers a serving server. A partitioned server has stale data, and considers its peers dead.
    """
    deadline = time.monotonic() + targets.timeout_seconds
    servers_left = len(targets.servers)
    while True:
        with connect_for_request(targets, is_read=is_read) as store:
            try:
                if servers_left <= 0 or _is_serving(store):
                    return request(store)
            except (NoQuorumError, QuorumAtRiskError) as error:
                message = f"refused, and certainly not done: {error}. {HINTS[type(error)]}"
                raise NoResultError("refused", message) from error
            except NoMembersError as error:
                if time.monotonic() > deadline:
                    if _status(store).chain:
                        raise
                    raise NoResultError("unreachable", "No server with a state answers.") from error
        # This server does not serve, or has no state yet, like one that is about to be added.
        servers_left -= 1
        first, *others = targets.servers.items()
        targets = replace(targets, servers=dict([*others, first]))
        time.sleep(POLL_SECONDS)


def _status(store: Store) -> ServerStatus:
    return ServerStatus.from_dict(store.status())


def _is_serving(store: Store) -> bool:
    return _status(store).is_serving


def _wait_until_voter(targets: TargetServers, uid: str, wait_seconds: float) -> None:
    if not targets.as_json:
        click.echo(f"{uid} is added: waiting until it runs, has caught up, and votes", err=True)

    def poll(store: Store) -> Member | None:
        new_member = next((member for member in store.members() if member.uid == uid), None)
        if new_member is None:
            raise NoResultError("refused", f"{uid} is no longer expected: somebody removed it.")
        return new_member if new_member.votes else None

    if _poll_members(targets, poll, wait_seconds) is None:
        raise NoResultError(
            "pending",
            f"{uid} does not vote yet, after {wait_seconds:g} seconds. It will vote as soon as it "
            f"runs and has caught up. Is it running, and does its configuration list {uid} and "
            f"the members? To give up, use 'multipaxos members remove {uid}'.",
        )
    print_result(targets, f"done: {uid} votes", done=f"{uid} votes", uid=uid, votes=True)


def _await_next_link(targets: TargetServers, uid: str, link: int, wait_seconds: float) -> None:
    """Wait until a link after *link* is decided: until then the cluster may need *uid*."""

    def poll(store: Store) -> int | None:
        newest = _status(store).link
        return newest if newest > link else None

    if _poll_members(targets, poll, wait_seconds, without=uid) is None:
        raise NoResultError(
            "pending",
            f"{uid} is removed as of link {link}, but no later link was decided within "
            f"{wait_seconds:g} seconds: keep {uid} running until 'multipaxos status' shows one.",
        )
    message = f"{uid} is no longer a member: you can stop it"
    print_result(targets, f"done: {message}", done=message, uid=uid, votes=False, link=link)


def _poll_members(
    targets: TargetServers,
    poll: Callable[[Store], Any],
    wait_seconds: float,
    *,
    without: str | None = None,
) -> Any:
    """Call *poll* on voters other than *without* until it returns a result; None on timeout."""
    deadline = time.monotonic() + wait_seconds
    member_list = run_admin_request(targets, Store.members)
    voters = [member for member in member_list if member.votes and member.uid != without]
    addresses = [member.client for member in voters if member.client is not None]
    while addresses and time.monotonic() < deadline:
        with suppress(ClientError), targets.with_servers(",".join(addresses)).connect() as store:
            while _is_serving(store) and time.monotonic() < deadline:
                result = poll(store)
                if result is not None:
                    return result
                time.sleep(POLL_SECONDS)
        addresses.append(addresses.pop(0))
        time.sleep(POLL_SECONDS)
    return None
