"""I7 and I9: the links and states that a server sends to a lagging peer are the true ones."""

from immutables import Map

from composable_paxos import PeerID
from multipaxos.chain.messages import CatchUp, Decided, Envelope
from multipaxos.instruments.invariants.applied import Applied
from multipaxos.instruments.invariants.names import APPLIED_ONCE
from multipaxos.instruments.invariants.shown import states_apart
from multipaxos.instruments.invariants.violation import InvariantViolation
from multipaxos.speed.parts import SnapshotPart

TRANSFERS = frozenset({Decided, CatchUp, SnapshotPart})
"""The kinds of message that carry links or state."""


def check_transfer(envelope: Envelope, applied: Applied) -> None:
    """Check any links or state in *envelope*, whether or not its receiver will use them."""
    uid, message = envelope.sender, envelope.message
    match message:
        case Decided():
            applied.decided(uid, message.links, since=0, until=envelope.instance)
        case CatchUp():
            applied.snapshot(uid, envelope.instance, message.snapshot, in_full=True)
        case SnapshotPart():
            _check_part(uid, message, applied)


def _check_part(uid: PeerID, part: SnapshotPart, applied: Applied) -> None:
    applied.position(uid, min(part.at, applied.model.length + 1))
    entries, whole = part.snapshot.value, applied.model.prefix(part.at).value
    expected = whole
    if isinstance(whole, Map):
        expected = Map({key: whole[key] for key in entries if key in whole})
    if entries != expected:
        sent, right = states_apart(entries, expected)
        raise InvariantViolation(
            APPLIED_ONCE,
            part.at - 1,
            f"{uid} sends {sent} in part {part.number} of the state after this link; "
            f"that state has {right}",
        )
