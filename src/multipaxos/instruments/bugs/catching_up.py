"""A deliberate bug in snapshot transfer, for teaching and for testing our checkers."""

from typing_extensions import override

from multipaxos.chain.messages import Envelope
from multipaxos.instruments.bugs.bug import bug
from multipaxos.instruments.invariants.names import APPLIED_ONCE
from multipaxos.speed.parts import ChunkedSnapshots, FetchPart


@bug(
    "mixed-snapshots",
    breaks=(APPLIED_ONCE,),  # The invariant that each request takes effect once.
    master=True,  # The servers must elect a master.
    # The simulator's arguments that expose the bug.
    plan={
        # The seed for random limits: a chunk has a single entry, and servers often fall behind.
        "variety": 348,
        "founded": True,  # The cluster starts out bootstrapped.
        "state": "dictionary",  # The key-value state machine.
        "servers": 5,
        "rate": 15.0,  # Requests per second.
        "seconds": 8.0,
    },
    # Why the model checker cannot find it.
    not_explored="the explored state fits in one message; multipaxos simulate can make it larger.",
)
class SendsPartsOfAnotherSnapshot(ChunkedSnapshots):
    """
    Sends parts of whatever snapshot it has.

    Mistake: a large state is fetched in parts, by number. Between two parts, the sender restarts or
    takes a newer snapshot for another peer. The next part comes from that one, so the receiver
    assembles a state that never existed.

    Rule: a server that catches up installs the exact state at one link (State Machine Approach,
    Schneider, 1990). So each part names its snapshot's link, and the transfer restarts if that
    snapshot is gone.

    Met: with backups that are copied file by file while the database keeps writing, and with
    lists that are read page by page.
    """

    @override
    def receive_fetch_part(self, envelope: Envelope, message: FetchPart) -> None:
        # super() sends a part only if its snapshot is at the link that the peer asks for. So label
        # the snapshot with that link for the length of the call, and then restore its true link.
        outgoing = self.outgoing_snapshot
        true_link = message.at if outgoing is None else outgoing.at_link
        if outgoing is not None:
            outgoing.at_link = message.at
        super().receive_fetch_part(envelope, message)
        if outgoing is not None:
            outgoing.at_link = true_link
