"""``multipaxos recover``: continue with the best survivor after losing a majority for good."""

import time
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import click

from composable_paxos import LOWEST, ProposalID
from multipaxos.chain.links import Code
from multipaxos.chain.succession import Successor
from multipaxos.cli.alarms import names
from multipaxos.cli.entry import EXIT_NOT_DONE, BadInputError, FailedError
from multipaxos.cli.failures import completed, failure_of
from multipaxos.cli.old_servers import is_open
from multipaxos.cli.printing import tell
from multipaxos.cli.statuses import (
    Found,
    answered,
    ask_all,
    has_vote,
    require_an_answer,
    survey,
    voters_of,
)
from multipaxos.cli.targets import Targets, client_options
from multipaxos.client import ClientError, OtherServerError, RefusedError
from multipaxos.client.fixed_texts import with_phase_fields
from multipaxos.configuration.address import ConfigError, address_or_none
from multipaxos.configuration.advice import JOINED
from multipaxos.runtime.node.majority import enough_answer
from multipaxos.trace.unplain import parse_proposal

ASKING_SECONDS_MAX = 30.0
PAUSE_SECONDS = 0.5


@click.command()
@click.option(
    "--accept-loss",
    is_flag=True,
    help="Really do it. Acknowledged writes may be lost: run without this option first to see "
    "which.",
)
@click.option(
    "--force",
    is_flag=True,
    help="Go on although missing members seem to run, the survivor was removed, or its cluster "
    "was replaced by a restore or recovery.",
)
@client_options
def recover(targets: Targets, accept_loss: bool, force: bool) -> None:
    """
    Find the server with the newest state, and let it continue alone, as a new cluster.

    Use this only when a majority of the members has lost its state for good. It is refused
    while enough members answer, or run without answering. Without --accept-loss it changes nothing,
    and shows which log entries may be missing. Afterwards, the old members stop when they hear of
    the new cluster; add other servers with "multipaxos members add".

    Exit code 0: the server continues. Exit code 1: the servers refused, or none answered. Exit code
    3: nothing was done, because --accept-loss is missing.
    """
    targets, answers = survey(targets)
    require_an_answer(answers)
    statuses = answered(answers)
    best = survivor_of(statuses)
    if not force:
        _refuse_if_given_up(best, statuses[best])
        _refuse_if_removed(best, statuses[best])
        _refuse_if_enough_run(statuses[best], targets, answers)
    missing_from = statuses[best]["link"] + 1
    missing = (
        f"{best} has the newest state, and every link from {missing_from} on may be missing there"
    )
    if not accept_loss:
        raise FailedError(
            f"Nothing was done. {missing}. With --accept-loss, {best} continues alone from "
            f"there, and any later acknowledged write is lost for good. {_silences(statuses[best])}"
            "If they are only cut off from here, they may still serve clients. If one of them may "
            "come back, wait for it instead; otherwise switch their hosts off first.",
            EXIT_NOT_DONE,
        )
    chain = _go_on_alone(targets, best, statuses[best]["chain"])
    write_down(targets, Successor(chain, statuses[best]["chain"], _link_at(targets, best)))
    said = f"{best} continues alone, as chain {chain}"
    other = next((uid for uid in targets.servers if uid != best), "SERVER")
    advice = _next_steps(targets.config.cluster, other)
    line = completed(f"done: {said}. {missing}. {advice}")
    tell(targets, line, done=said, uid=best, chain=chain, missing_from=missing_from)


def _next_steps(cluster: str, other: str) -> str:
    """Say how to lock out the lost servers of *cluster*, and how to add one such as *other*."""
    adding = (
        f"Start other servers without state, and add each, as in 'multipaxos members add {other}'."
    )
    if cluster == JOINED:
        return f"{adding} Then change the secret, which the lost replicas know."
    return (
        "If there is a cluster key, change it with keygen's --next, which needs --force while the "
        f"configuration lists lost servers. {adding}"
    )


def survivor_of(found: Mapping[str, Mapping[str, Any]]) -> str:
    """
    Return the server with the newest state, given the statuses *found* of all that answer.

    Raises FailedError if none of them has a chain, if their chains differ, or if enough members
    answer to decide links as they are. A member also counts if only another server hears it.
    """
    keeping = {uid: status for uid, status in found.items() if status["chain"]}
    if not keeping:
        raise FailedError("No server that answers has a chain: there is nothing to continue.")
    chains = {status["chain"] for status in keeping.values()}
    if len(chains) > 1:
        kept = "; ".join(f"{uid} has {status['chain']}" for uid, status in keeping.items())
        raise FailedError(
            f"The servers have different chains: {kept}. Stop those whose chain you want to give "
            "up."
        )
    _refuse_if_enough(keeping, found)
    return max(keeping, key=lambda uid: _progress(keeping[uid]))


def _progress(status: Mapping[str, Any]) -> tuple[int, ProposalID, bool]:
    accepted = status["accepted"]
    proposal = LOWEST if accepted is None else parse_proposal(accepted)
    return status["link"], proposal, has_vote(status)  # At a tie, the original before its copies.


def _refuse_if_enough(
    keeping: Mapping[str, Mapping[str, Any]], found: Mapping[str, Mapping[str, Any]]
) -> None:
    voters, quorums = voters_of(keeping.values())
    asked = {
        uid for uid, each in found.items() if has_vote(each) or with_phase_fields(each)["sits_out"]
    }
    heard = {uid for status in keeping.values() for uid in status.get("hears", ())}
    there = [uid for uid in voters if uid in asked | heard]
    if quorums.can_decide(there):
        said = f"Not done: {enough_answer(there, voters=voters)}."
        advice = " Replace the missing members with 'multipaxos members replace OLD NEW'."
        raise FailedError(said if there == voters else said + advice)


def _refuse_if_given_up(uid: str, status: Mapping[str, Any]) -> None:
    if "given_up_for" in status:
        raise FailedError(
            f"Not done: the chain of {uid} was given up when the cluster was recovered or restored "
            f"as chain {status['given_up_for']}. Start the servers of that one, which would "
            "otherwise be given up in turn. If they are gone for good too, use --force"
            f"{status['advice']}."
        )


def _refuse_if_removed(uid: str, status: Mapping[str, Any]) -> None:
    if status["phase"] == "removed":
        raise FailedError(
            f"Not done: {uid} was removed from the cluster, and lacks every write since then. "
            "Start a member, or restore a backup. If nothing newer is left, use --force."
        )


def _refuse_if_enough_run(survivor: Mapping[str, Any], targets: Targets, found: Found) -> None:
    """Refuse if members that cannot be asked may be a majority: frozen, or with other passwords."""
    voters, quorums = voters_of([survivor])
    peers = {member["uid"]: member["peer"] for member in survivor.get("members") or ()}
    running = []
    for uid in voters:
        answer = found.get(uid)
        if isinstance(answer, ClientError) and not isinstance(answer, OtherServerError):
            peer = address_or_none(peers.get(uid) or "")
            ports = [each.endpoint for each in (targets.servers.get(uid), peer) if each is not None]
            running += [uid] * any(map(is_open, ports))
    voting = [uid for uid, status in answered(found).items() if uid in voters and has_vote(status)]
    if running and quorums.can_decide([*running, *voting]):
        raise FailedError(
            f"Not done: something still takes connections at {names(running)}, so a majority may "
            "be alive. 'multipaxos status' says why they cannot be asked. Repair that, or switch "
            "the hosts off. If another program listens at those addresses, use --force."
        )


def _silences(survivor: Mapping[str, Any]) -> str:
    """Say for how long the *survivor* has not heard from each peer."""
    said = [
        f"{uid} since its start" if seconds is None else f"{uid} for {seconds:.0f} s"
        for uid, seconds in survivor.get("peers", {}).items()
    ]
    return f"It has not heard from {', or '.join(said)}. " if said else ""


def _link_at(targets: Targets, uid: str) -> int:
    """Return the link of *uid*; 0 if it does not answer."""
    statuses = answered(ask_all(replace(targets, servers={uid: targets.servers[uid]})))
    return statuses[uid]["link"] if statuses else 0


def write_down(targets: Targets, successor: Successor) -> None:
    """Keep later commands, and the clients of a set-up, from going back to an earlier chain."""
    from multipaxos.cli.deployment.folder import SetUp, is_set_up

    targets.chain_record().note(successor)
    if targets.is_listed and (path := targets.config.path) and is_set_up(path.parent):
        try:
            set_up = SetUp.open(path.parent)
            set_up.follow(successor)
            set_up.save()
        except (BadInputError, ConfigError) as error:
            click.echo(f"The set-up does not name the new chain yet: {error}", err=True)


def _go_on_alone(targets: Targets, best: str, chain: str) -> str:
    """Let the *best* survivor continue, once it has confirmed that the others are silent."""
    server = targets.servers[best]
    deadline = time.monotonic() + ASKING_SECONDS_MAX
    try:
        with targets.client(server) as client:
            while True:
                try:
                    return client.go_on_alone(chain, timeout_seconds=targets.timeout_seconds)
                except RefusedError as error:
                    if error.code is not Code.BUSY or time.monotonic() > deadline:
                        raise
                time.sleep(PAUSE_SECONDS)
    except ClientError as error:
        raise failure_of(error) from error
