"""
How soon campaigns find planted mistakes: ``python benchmarks/mistakes.py``.

Each mistake is planted alone. A campaign then runs until its first failure, for each seed, with and
without a master. The table gives the number of that run and the invariant that broke.
"""

import argparse
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from typing import Any
from unittest.mock import patch

from rich.console import Console

from composable_paxos import Accept
from multipaxos.chain.links import Founding, Snapshot
from multipaxos.chain.messages import Decided, Envelope
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.instruments.cli.simulated_storage import disks_of, messenger_of
from multipaxos.instruments.simulation.campaigns.campaign import (
    COMBINATIONS,
    CampaignPlan,
    RunReport,
    play,
)
from multipaxos.instruments.simulation.campaigns.search import Search
from multipaxos.instruments.simulation.plan import RunPlan
from multipaxos.machines.charter import Charter
from multipaxos.runtime.old_copies import OldCopyAlarm, Stamp
from multipaxos.runtime.peers.address_book import AddressBook
from multipaxos.speed.express import Express
from multipaxos.speed.group_commit import GroupCommit
from multipaxos.speed.parts import ChunkedSnapshots, SnapshotPart
from multipaxos.speed.replay import Replaying
from multipaxos.speed.transfer import OutgoingSnapshot
from multipaxos.strategies.forwarding import Forwarding
from multipaxos.strategies.recovery import Recovering
from multipaxos.strategies.strangers import MeetingStrangers
from multipaxos.strategies.sync import Synchronization

Method = Callable[..., Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class Mistake:
    """A *bug* that has a switch, or a change to the code that lasts while it is *planted*."""

    bug: str | None = None
    planted: Callable[[], AbstractContextManager[object]] = nullcontext
    needs_master: bool = False


def instead(owner: type, name: str, wrong: Method) -> Callable[[], AbstractContextManager[object]]:
    """Replace a method of *owner* by *wrong*, which gets the right one as its first argument."""
    right = getattr(owner, name)
    return partial(patch.object, owner, name, lambda *arguments: wrong(right, *arguments))


def take_any_part(
    right: Method, server: ChunkedSnapshots, envelope: Envelope, part: SnapshotPart
) -> None:
    """Do not check which snapshot the helper's part belongs to."""
    incoming = server.incoming
    if incoming is not None and min(incoming.at, part.at) > server.instance:
        part = replace(part, at=incoming.at)
    right(server, envelope, part)


def ignore_links(
    right: Method, server: Synchronization, envelope: Envelope, message: Decided
) -> None:
    """Understand a list of decided links only if this server sends such lists too."""
    if isinstance(server, Replaying):
        right(server, envelope, message)


def take_own_echo(right: Method, alarm: OldCopyAlarm, stamp: Stamp) -> object:
    """Count the stamps of this very run against its disk."""
    return right(alarm, stamp._replace(run="another"))


def count_ahead(right: Method, alarm: OldCopyAlarm, envelope: Envelope) -> Envelope:
    """Stamp a message with the save that is still to come."""
    stamp = alarm.stamp and alarm.stamp._replace(saves=alarm.stamp.saves + 1)
    stamped: Envelope = right(alarm, envelope)
    return replace(stamped, stamp=stamp)


def ignore_the_winner(right: Method, server: Express, envelope: Envelope, accept: Accept) -> object:
    """Assume that the previous link was decided by the proposal that this server accepted."""
    return right(server, replace(envelope, decided_by=server.paxos.state.accepted_id), accept)


def recover_in_place(right: Method, server: Recovering) -> None:
    """Change the members without a jump, so that no replay of the links reproduces the change."""

    def stay(_instance: int, founding: Founding, snapshot: Snapshot) -> None:
        assert snapshot.charter is not None
        server.founding, server.votes_from = founding, server.instance
        charter = replace(snapshot.charter, since=server.instance - 1)
        server.advance_instance(server.instance, replace(snapshot, charter=charter), learned=None)

    with patch.object(server, "install", stay):
        right(server)


def keep_first_address(right: Method, book: AddressBook, charter: Charter, own: str) -> None:
    """Take an address from the chain only for a server that has none."""
    new = (each for each in charter.members if book.address_of(each.uid) is None)
    right(book, replace(charter, members=tuple(new)), own)


MISTAKES = {
    "lease respected from the bid": Mistake(bug="lease-respected-early", needs_master=True),
    "read past the link in flight": Mistake(bug="read-past-a-link", needs_master=True),
    "newest client forgotten": Mistake(bug="newest-client-lost"),
    "forgotten retry applied": Mistake(bug="age-of-newest-try"),
    "Accept overtakes its save": Mistake(
        planted=instead(GroupCommit, "_is_promised", lambda *_: True), needs_master=True
    ),
    "acceptance without a value": Mistake(bug="late-vote-misread", needs_master=True),
    "snapshots mixed by the sender": Mistake(bug="mixed-snapshots"),
    "snapshots mixed by the receiver": Mistake(
        planted=instead(ChunkedSnapshots, "receive_part", take_any_part)
    ),
    "one server without replay": Mistake(
        planted=instead(Synchronization, "receive_decided", ignore_links)
    ),
    "one server without parts": Mistake(
        planted=instead(OutgoingSnapshot, "fits_one_message", lambda *_: False)
    ),
    "forward never repeated": Mistake(
        planted=instead(Forwarding, "_forward_oldest", lambda *_: None), needs_master=True
    ),
    "express lane ignores the winner": Mistake(
        planted=instead(Express, "_is_routine_accept", ignore_the_winner), needs_master=True
    ),
    "recovery is not saved": Mistake(planted=instead(Recovering, "go_on_alone", recover_in_place)),
    "alarm hears its own echo": Mistake(planted=instead(OldCopyAlarm, "_exposes", take_own_echo)),
    "save counted too soon": Mistake(planted=instead(OldCopyAlarm, "stamped", count_ahead)),
    "founding does not listen first": Mistake(
        planted=instead(MeetingStrangers, "may_found_yet", lambda *_: True)
    ),
    "strangers are not heard": Mistake(
        planted=instead(AddressBook, "meets_stranger", lambda *_: False)
    ),
    "local addresses beat the chain's": Mistake(
        planted=instead(AddressBook, "follow", keep_first_address)
    ),
    "link too large to be sent": Mistake(
        planted=instead(BaseReplicatedValue, "fits_link", lambda *_: True)
    ),
    "no mistake": Mistake(),
}


def reports(
    mistake: Mistake, *, seed: int, runs: int, master: bool, audited: bool
) -> Iterator[RunReport]:
    """Play a campaign with *mistake*, and yield the report of each run."""
    plan = CampaignPlan(
        seed=seed,
        runs=runs,
        combinations=[each for each in COMBINATIONS if each.master == master],
        pattern=RunPlan(seed=0, bug=mistake.bug),
    )
    search = Search()
    for generation in plan.generations(search):
        for run in generation:
            with mistake.planted():
                report = play(run, disks_of=disks_of, messengers=messenger_of, audited=audited)
            search.note(
                run.number, run.plan, report.situations, messages=report.statistics.delivered
            )
            yield report


def first_failure(campaign: Iterator[RunReport]) -> str:
    """Return the number of the first run that failed, with what broke."""
    for report in campaign:
        if report.failed:
            broken = report.violation.name.split()[0] if report.violation else "exception"
            return f"{report.run.number + 1} ({broken})"
    return "none"


def row(name: str, *, seeds: Sequence[int], runs: int, audited: bool) -> str:
    """Measure the mistake *name*, and return its row of the table."""
    mistake = MISTAKES[name]

    def cell(*, master: bool) -> str:
        campaign = partial(reports, mistake, runs=runs, master=master, audited=audited)
        return " / ".join(first_failure(campaign(seed=seed)) for seed in seeds)

    with_master = cell(master=True)
    return f"| {name} | {with_master} | {'n/a' if mistake.needs_master else cell(master=False)} |"


def main() -> None:
    """Measure, and print the table row by row."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, nargs="+", default=[1, 2, 3], help="default: 1 2 3")
    parser.add_argument("--runs", type=int, default=300, help="give up after so many; default: 300")
    parser.add_argument("--only", default="", help="only the mistakes with this in their name")
    parser.add_argument("--no-audit", action="store_true", help="count only mistakes that do harm")
    options = parser.parse_args()
    names = [name for name in MISTAKES if options.only in name]
    if not names:
        parser.error(f"no mistake has {options.only!r} in its name: {', '.join(MISTAKES)}")
    console = Console(markup=False, highlight=False, soft_wrap=True)
    console.print("| mistake | with a master | without |\n|---|---|---|")
    for name in names:
        audited = not options.no_audit
        console.print(row(name, seeds=options.seeds, runs=options.runs, audited=audited))


if __name__ == "__main__":
    main()
