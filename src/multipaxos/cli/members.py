"""``multipaxos members``: show the members, and change them while the cluster runs."""

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

import click

from multipaxos.cli.entry import BadInputError
from multipaxos.cli.failures import NoResultError
from multipaxos.cli.output import table_lines
from multipaxos.cli.parameters import T, host_and_port, refuse_options, seconds_option
from multipaxos.cli.printing import tell
from multipaxos.cli.requests import asking
from multipaxos.cli.targets import Targets, client_options
from multipaxos.client import ClientError, Member, Value
from multipaxos.client.member_list import NoMembersError
from multipaxos.client.reconfiguration import NoQuorumError, QuorumAtRiskError
from multipaxos.configuration.address import Address, ConfigError
from multipaxos.configuration.advice import JOINED, quoted
from multipaxos.runtime.codec import is_uid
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
"""Advice by reason of refusal."""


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
    targets: Targets,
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
            found = ask_chain(targets, Value.members, is_read=True)
            table, plain = "\n".join(lines_of(found)), list(map(asdict, found))
            tell(targets, table, done="The members were read", members=plain)
        case "add", (uid,):
            where = _addresses(targets, uid, peer, client)
            ask_chain(targets, lambda value: value.add_member(uid, **where, force=force))
            _await_vote(targets, uid, wait_seconds)
        case "replace", (old, uid):
            where = _addresses(targets, uid, peer, client)
            if not _was_replaced(targets, old, by=uid):
                ask_chain(
                    targets, lambda value: value.replace_member(old, uid, **where, force=force)
                )
            _await_vote(targets, uid, wait_seconds)
            if old != uid:
                _strike_from_set_up(targets, old)
        case "remove", (uid,) if _is_only_in_set_up(targets, uid):
            said = f"{uid} is no member"
            tell(targets, f"done: {said}", done=said, uid=uid, votes=False)
            _strike_from_set_up(targets, uid)
        case "remove", (uid,):
            link = ask_chain(targets, lambda value: value.remove_member(uid, force=force))
            _await_next_link(targets, uid, link, wait_seconds)
            _strike_from_set_up(targets, uid)
        case _:
            typed = printable(" ".join([change or "", *uids]))
            raise BadInputError(
                "Use 'members', 'members add SERVER --peer HOST:PORT --client HOST:PORT', "
                "'members replace OLD NEW --peer HOST:PORT --client HOST:PORT' or 'members remove "
                f"SERVER', not 'members {typed}'."
            )


# ------------------------------------------------------------------------------------------ to show


def lines_of(found: Sequence[Member]) -> list[str]:
    """Return a table of the members *found*."""
    rows = [("server", "is", "for servers", "for clients")]
    rows += [(m.uid, part_of(m), m.peer or "-", m.client or "-") for m in found]
    return table_lines(rows)


def part_of(member: Member) -> str:
    """Return the role of *member* in words."""
    if member.votes:
        return "a member"
    return f"expected, for {member.replaces}" if member.replaces else "expected"


# ---------------------------------------------------------------------------------------- to change


def _addresses(
    targets: Targets, uid: str, peer: Address | None, client: Address | None
) -> dict[str, str]:
    if not is_uid(uid):
        raise BadInputError(
            f'"{printable(uid)}" is not a valid server name: use 1 to 16 letters, digits, "_" or '
            '"-".'
        )
    # Behind an address in --via, there may be another cluster than the built-in one.
    if uid in targets.config.servers and (targets.config.path or targets.identities):
        listed = targets.config.server(uid)
        peer, client = peer or listed.peer, client or listed.client
    if peer is None or client is None:
        if targets.config.cluster == JOINED:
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


def _set_up_with(targets: Targets, uid: str) -> Path | None:
    """Return the folder of the configuration, if it is a set-up that lists *uid*."""
    from multipaxos.cli.deployment.folder import is_set_up

    path = targets.config.path
    # Behind an address in --via, there may be another cluster.
    if path and is_set_up(path.parent) and uid in targets.config.servers and targets.identities:
        return path.parent
    return None


def _is_only_in_set_up(targets: Targets, uid: str) -> bool:
    """Tell whether the set-up lists *uid* although it is no member, as after an interruption."""
    return _set_up_with(targets, uid) is not None and all(
        member.uid != uid for member in ask_chain(targets, Value.members, is_read=True)
    )


def _was_replaced(targets: Targets, old: str, *, by: str) -> bool:
    """Tell whether an interrupted command has begun this change, and left *old* in the set-up."""
    if old == by or _set_up_with(targets, old) is None:
        return False
    found = {member.uid: member for member in ask_chain(targets, Value.members, is_read=True)}
    return by in found and (old not in found or found[by].replaces == old)


def _strike_from_set_up(targets: Targets, uid: str) -> None:
    """If the configuration is that of a set-up, remove the former member *uid* there too."""
    from multipaxos.cli.deployment.folder import SetUp

    if folder := _set_up_with(targets, uid):
        try:
            set_up = SetUp.open(folder)
            set_up.remove(uid)
            set_up.save()
            said = f"no longer lists {uid}: run 'multipaxos install {quoted(folder)}'."
        except (BadInputError, ConfigError) as error:
            said = f"still lists {uid}: {error}"
        click.echo(f"The set-up {said}", err=True)


def ask_chain(targets: Targets, ask: Callable[[Value], T], *, is_read: bool = False) -> T:
    """
    *ask* about members or rules; if a change is refused, explain --force and what it risks.

    Prefers a server that serves: one that is cut off has old news, and takes the others for dead.
    """
    deadline = time.monotonic() + targets.timeout_seconds
    turns_left = len(targets.servers)
    while True:
        with asking(targets, is_read=is_read) as value:
            try:
                if turns_left <= 0 or _serves(value):
                    return ask(value)
            except (NoQuorumError, QuorumAtRiskError) as error:
                said = f"refused, and certainly not done: {error}. {HINTS[type(error)]}"
                raise NoResultError("refused", said) from error
            except NoMembersError as error:
                if time.monotonic() > deadline:
                    if value.status()["chain"]:
                        raise
                    raise NoResultError("unreachable", "No server with a state answers.") from error
        # This server does not serve, or has no state yet, like one that is about to be added.
        turns_left -= 1
        first, *others = targets.servers.items()
        targets = replace(targets, servers=dict([*others, first]))
        time.sleep(POLL_SECONDS)


def _serves(value: Value) -> bool:
    return value.status().get("phase") == "serving"


def _await_vote(targets: Targets, uid: str, wait_seconds: float) -> None:
    """Wait until *uid* votes."""
    if not targets.as_json:
        click.echo(f"{uid} is added: waiting until it runs, has caught up, and votes", err=True)

    def look(value: Value) -> Member | None:
        found = next((each for each in value.members() if each.uid == uid), None)
        if found is None:
            raise NoResultError("refused", f"{uid} is no longer expected: somebody removed it.")
        return found if found.votes else None

    if _wait_for(targets, look, wait_seconds) is None:
        raise NoResultError(
            "pending",
            f"{uid} does not vote yet, after {wait_seconds:g} seconds. It will vote as soon as it "
            f"runs and has caught up. Is it running, and does its configuration list {uid} and "
            f"the members? To give up, use 'multipaxos members remove {uid}'.",
        )
    tell(targets, f"done: {uid} votes", done=f"{uid} votes", uid=uid, votes=True)


def _await_next_link(targets: Targets, uid: str, link: int, wait_seconds: float) -> None:
    """Wait until a link after *link* is decided: until then the cluster may need *uid*."""

    def look(value: Value) -> int | None:
        newest: int = value.status()["link"]
        return newest if newest > link else None

    if _wait_for(targets, look, wait_seconds, without=uid) is None:
        raise NoResultError(
            "pending",
            f"{uid} is removed as of link {link}, but no later link was decided within "
            f"{wait_seconds:g} seconds: keep {uid} running until 'multipaxos status' shows one.",
        )
    said = f"{uid} is no longer a member: you can stop it"
    tell(targets, f"done: {said}", done=said, uid=uid, votes=False, link=link)


def _wait_for(
    targets: Targets,
    look: Callable[[Value], Any],
    wait_seconds: float,
    *,
    without: str | None = None,
) -> Any:
    """Call *look* on members other than *without* until it finds something; None if time is up."""
    deadline = time.monotonic() + wait_seconds
    voters = [one for one in ask_chain(targets, Value.members) if one.votes and one.uid != without]
    addresses = [member.client for member in voters if member.client is not None]
    while addresses and time.monotonic() < deadline:
        with suppress(ClientError), targets.only(",".join(addresses)).connect() as value:
            while _serves(value) and time.monotonic() < deadline:
                if (found := look(value)) is not None:
                    return found
                time.sleep(POLL_SECONDS)
        addresses.append(addresses.pop(0))
        time.sleep(POLL_SECONDS)
    return None
