"""``multipaxos upgrade``: show how far an upgrade is, and make it final."""

from collections.abc import Iterator, Mapping
from typing import Any

import click

from multipaxos.cli.alarms import names
from multipaxos.cli.failures import NoResultError, completed
from multipaxos.cli.members import ask_chain
from multipaxos.cli.printing import tell
from multipaxos.cli.status import releases_in_words, unfinished_upgrade
from multipaxos.cli.statuses import Found, answered, ask_everybody, newest_of, require_an_answer
from multipaxos.cli.targets import Targets, client_options
from multipaxos.client.member_list import NO_MEMBERS


@click.command()
@click.argument("step", metavar="[finish]", required=False, type=click.Choice(["finish"]))
@click.option(
    "--force",
    is_flag=True,
    help="Finish although some members do not answer. If they run an older release, they stop.",
)
@client_options
def upgrade(targets: Targets, step: str | None, force: bool) -> None:
    """
    Show the servers' releases, the cluster's version, and the next step of an upgrade.

    Until the cluster switches to the version of a new release, each server can go back to the old
    one. Servers with hold_version in their configuration, or MULTIPAXOS_HOLD_VERSION=1 in their
    environment, keep the cluster from switching by itself. "finish" switches it, for good.

    Exit code 0: done, or there is nothing to finish. Exit code 1: a member is not upgraded, or does
    not answer. Exit code 2: the command is invalid.
    """
    _, found = ask_everybody(targets)
    require_an_answer(found)
    chain = _chain_in(found)
    members = [member["uid"] for member in chain["members"]]
    statuses = {uid: status for uid, status in answered(found).items() if uid in members}
    version = chain["rules"]["machine_version"]
    newest = max(status["machine_version"] for status in (chain, *statuses.values()))
    obstacles = list(_obstacles(statuses, [] if force else members, newest))
    if step is None or newest <= version:
        advice = "; ".join(obstacles) or "run 'multipaxos upgrade finish', or go back"
        progress = (
            f"{unfinished_upgrade(found)} Next, {advice}."
            if newest > version
            else f"The chain is at version {version}: there is nothing to finish."
        )
        line = f"{releases_in_words(found)}\n{completed(progress)}".lstrip()
        tell(targets, line, done="The versions were read", version=version, newest=newest)
        return
    if obstacles:
        raise NoResultError("refused", f"Not done: first {'; '.join(obstacles)}.")
    link = ask_chain(targets, lambda value: value.set_rule("machine_version", newest, force=force))
    said = f"the chain is at version {newest} after link {link}"
    tell(targets, f"done: {said}", done=said, version=newest, newest=newest, link=link)


def _chain_in(found: Found) -> Mapping[str, Any]:
    """Return the status that knows the newest members and rules."""
    told = [status for status in answered(found).values() if status.get("members")]
    if not told:
        raise NoResultError("failed", f"Not done: {NO_MEMBERS}.")
    return newest_of(told)


def _obstacles(
    statuses: Mapping[str, Mapping[str, Any]], must_answer: list[str], version: int
) -> Iterator[str]:
    """Yield what the operator must do before the chain can switch to *version*."""
    if older := [uid for uid, each in statuses.items() if each["machine_version"] < version]:
        yield f"upgrade {names(older)}"
    if silent := [uid for uid in must_answer if uid not in statuses]:
        yield f"start or remove {names(silent)}, whose release is unknown"
