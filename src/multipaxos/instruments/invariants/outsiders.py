"""I20: a server that the chain does not list learns nothing of what came after its removal."""

from collections.abc import Callable

from multipaxos.chain.messages import Answered, CatchUp, Decided, Envelope
from multipaxos.instruments.invariants.names import NOTHING_AFTER_REMOVAL
from multipaxos.instruments.invariants.violation import blame
from multipaxos.machines.charter import Charter
from multipaxos.speed.parts import SnapshotPart


def check_receiver(envelope: Envelope, charter_before: Callable[[int], Charter | None]) -> None:
    """
    Check that the receiver of any data in *envelope* is listed now, or was at the data's link.

    *charter_before* returns the members that the chosen links name for a link.
    """
    match envelope.message:
        case Decided(links=links):
            newest = links[-1].number
        case CatchUp():
            newest = envelope.instance - 1
        case SnapshotPart(at=at):
            newest = at - 1
        case Answered(link=link):
            newest = link
        case _:
            return
    charters = map(charter_before, (envelope.instance, max(1, newest)))
    if all(each is not None and each.member(envelope.receiver) is None for each in charters):
        deed = f"sends the data of this link to {envelope.receiver}"
        why = ", which is no member"
        raise blame(NOTHING_AFTER_REMOVAL, newest, envelope.sender, deed, why)
