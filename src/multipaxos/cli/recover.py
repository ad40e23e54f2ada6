"""``multipaxos recover``: continue with the best survivor after losing a majority for good."""

import time
from collections.abc import Mapping
from typing import Any

import click

from composable_paxos import LOWEST, ProposalID
from multipaxos.cli.entry import EXIT_NOT_DONE, FailedError
from multipaxos.cli.failures import completed, failure_of
from multipaxos.cli.printing import tell
from multipaxos.cli.statuses import answered, ask_everybody, require_an_answer, voters_of
from multipaxos.cli.targets import Targets, client_options
from multipaxos.client import ClientError, RefusedError
from multipaxos.runtime.node.majority import STILL_ASKING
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
@client_options
def recover(targets: Targets, accept_loss: bool) -> None:
    """
    Find the server with the newest state, and let it continue alone, with a new chain.

    Use this only when a majority of the members is gone for good, with its disks. It is refused
    while enough members answer. Without --accept-loss it changes nothing, and shows which links may
    be missing. Afterwards, add other servers with "multipaxos members add".

    Exit code 0: the server continues. Exit code 1: the servers refused, or none answered. Exit code
    3: nothing was done, because --accept-loss is missing.
    """
    targets, answers = ask_everybody(targets)
    require_an_answer(answers)
    statuses = answered(answers)
    best = survivor_of(statuses)
    missing_from = statuses[best]["link"] + 1
    missing = (
        f"{best} has the newest state, and every link from {missing_from} on may be missing there"
    )
    if not accept_loss:
        raise FailedError(
            f"Nothing was done. {missing}. With --accept-loss, {best} continues alone from "
            "there, and any later acknowledged write is lost for good. If one of the missing "
            "members may come back, wait for it instead.",
            EXIT_NOT_DONE,
        )
    chain = _go_on_alone(targets, best, statuses[best]["chain"])
    said = f"{best} continues alone, as chain {chain}"
    other = next((uid for uid in targets.servers if uid != best), "SERVER")
    advice = (
        "If there is a cluster key, change it with keygen's --next and --force. "
        f"Start other servers without state, and add each, as in 'multipaxos members add {other}'."
    )
    line = completed(f"done: {said}. {missing}. {advice}")
    tell(targets, line, done=said, uid=best, chain=chain, missing_from=missing_from)


def survivor_of(found: Mapping[str, Mapping[str, Any]]) -> str:
    """
    Return the server with the newest state, given the statuses *found* of all that answer.

    Raises FailedError if none of them has a chain, if their chains differ, or if enough of them
    answer to decide links as they are.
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


def _progress(status: Mapping[str, Any]) -> tuple[int, ProposalID]:
    accepted = status["accepted"]
    return status["link"], LOWEST if accepted is None else parse_proposal(accepted)


def _refuse_if_enough(
    keeping: Mapping[str, Mapping[str, Any]], found: Mapping[str, Mapping[str, Any]]
) -> None:
    voters, quorums = voters_of(keeping.values())
    there = [
        uid
        for uid, status in found.items()
        if uid in voters and status["phase"].startswith(("serving", "cut off", "sitting out"))
    ]
    if quorums.can_decide(there):
        raise FailedError(
            f"Not done: {', '.join(sorted(there))} answer, which is enough of "
            f"{', '.join(sorted(voters))} to continue without loss. Replace the missing members "
            "with 'multipaxos members replace OLD NEW'."
        )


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
                    if not str(error).startswith(STILL_ASKING) or time.monotonic() > deadline:
                        raise
                time.sleep(PAUSE_SECONDS)
    except ClientError as error:
        raise failure_of(error) from error
