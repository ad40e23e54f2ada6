"""Deliberate bugs that let a process use its local copy of a value that has been replaced."""

from typing_extensions import override

from composable_paxos import PeerID
from multipaxos.instruments.bugs.bug import bug
from multipaxos.instruments.invariants.names import FRESH_COPIES
from multipaxos.speed.local_copies import LocalCopies, WaitingAnswer


@bug(
    "copies-not-awaited",
    breaks=(FRESH_COPIES,),
    master=True,
    plan={"extra": ("local-copies",), "state": "dictionary", "founded": True, "seconds": 20.0},
    not_explored="no time passes while states are explored; multipaxos simulate has clocks.",
)
class AnswersDespiteCopies(LocalCopies):
    """
    Answers a write while old copies are in use.

    Mistake: the server answers as soon as the write is chosen. A server outside the quorum may not
    have heard of the write, and its processes go on reading the old value.

    Rule: a write waits until each holder of a lease has approved it, or the lease has run out (Gray
    and Cheriton, Leases, 1989, section 2).

    Met: in caches that are invalidated by messages for which no writer waits.
    """

    @override
    def _awaited_holders(self, waiting: WaitingAnswer) -> set[PeerID]:
        return set()
