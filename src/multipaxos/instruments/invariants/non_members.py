"""Checks the invariant that a removed server receives no data from after its removal."""

from collections.abc import Callable

from multipaxos.chain.messages import Answered, CatchUp, Decided, Envelope
from multipaxos.instruments.invariants.names import NOTHING_AFTER_REMOVAL
from multipaxos.instruments.invariants.violation import server_violation
from multipaxos.machines.charter import Charter
from multipaxos.speed.parts import SnapshotPart


def check_receiver_is_member(
    envelope: Envelope, charter_before: Callable[[int], Charter | None]
) -> None:
    """
    Check that the receiver of any data in *envelope* is a member now, or was at the data's link.

    *charter_before* returns the charter that applies to a link.
    """
    match envelope.message:
        case Decided(links=links):
            newest_link = links[-1].number
        case CatchUp():  # A snapshot of the state before the sender's current link.
            newest_link = envelope.instance - 1
        case SnapshotPart(at=next_link):
            newest_link = next_link - 1
        case Answered(link=link):  # The result of a forwarded read.
            newest_link = link
        case _:
            return
    memberships = map(charter_before, (envelope.instance, max(1, newest_link)))
    if all(
        membership is not None and membership.member(envelope.receiver) is None
        for membership in memberships
    ):
        action = f"sends the data of this link to {envelope.receiver}"
        why = ", which is no member"
        raise server_violation(NOTHING_AFTER_REMOVAL, newest_link, envelope.sender, action, why)
