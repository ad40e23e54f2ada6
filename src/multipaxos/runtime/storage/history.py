"""
Replays and compacts the history of links on disk.

In older history, one link stands for a lease and its consecutive renewals.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace

from multipaxos.chain.ledger import apply_link
from multipaxos.chain.links import (
    SHORTHAND,
    DecidedLink,
    Link,
    NewMaster,
    Snapshot,
    Updates,
    renewals_in,
)
from multipaxos.machines.charter import version_of_machine
from multipaxos.machines.state_machine import StateMachine


def listed_max(history_max: int) -> int:
    """Return how many of the newest links a history of *history_max* lists one by one."""
    return history_max // 2


def join(before: DecidedLink, after: DecidedLink) -> DecidedLink | None:
    """Return one link for both if the one *after* renews the lease right *before* it."""
    lease, renewal = before.link, after.link
    if not isinstance(lease, NewMaster) or not isinstance(renewal, NewMaster):
        return None
    renewals = renewals_in(renewal.bid)
    if before.number + 1 != after.number - renewals or replace(lease, bid=renewal.bid) != renewal:
        return None
    bid = f"{SHORTHAND}{renewals_in(lease.bid) + 1 + renewals}"
    return DecidedLink(number=after.number, link=replace(renewal, bid=bid))


def join_all(links: Iterable[DecidedLink]) -> list[DecidedLink]:
    """Return *links*, oldest first, with each lease and its consecutive renewals merged."""
    joined: list[DecidedLink] = []
    for link in links:
        both = join(joined[-1], link) if joined else None
        if both is None:
            joined.append(link)
        else:
            joined[-1] = both
    return joined


def replay(
    snapshot: Snapshot, links: Sequence[DecidedLink], *, machine: StateMachine, sessions_max: int
) -> Snapshot:
    """Apply *links* to *snapshot* in order, and return the result."""
    for decided in links:
        # What the newest version calls a read may have left a session in an earlier one.
        in_force = machine.of_version(version_of_machine(snapshot.charter))
        snapshot = apply_link(
            snapshot,
            decided.number,
            _without_reads(decided.link, in_force),
            machine=machine,
            sessions_max=sessions_max,
        ).snapshot
    return snapshot


def _without_reads(link: Link, machine: StateMachine) -> Link:
    # Nobody waits for their results any more.
    if not isinstance(link, Updates):
        return link
    return replace(link, updates=tuple(u for u in link.updates if not machine.is_read(u.command)))
