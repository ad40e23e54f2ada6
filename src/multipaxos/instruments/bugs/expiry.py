"""Time that is wrong on purpose: keys expire early."""

from dataclasses import replace

from typing_extensions import override

from multipaxos.chain.links import Link, Updates
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.instruments.bugs.bug import bug
from multipaxos.instruments.invariants.names import NOTHING_ENDS_EARLY

SECOND = 1_000_000


@bug(
    "seconds-counted-twice",
    breaks=(NOTHING_ENDS_EARLY,),
    not_explored="no time passes while states are explored; multipaxos simulate has clocks.",
)
class CountsSecondsTwice(BaseReplicatedValue):
    """
    Counts seconds that others have counted, too.

    Mistake: while this server was silent, others proposed, and counted the same seconds. So time
    runs faster the more servers take part, and a lock expires while still in use.

    Rule: between two links, no more time may be counted than has passed since the first of them was
    proposed, no matter who proposes the second (Gray and Cheriton, Leases, 1989, section 2: a term
    that is measured by different clocks must be shortened, never lengthened).

    Met: where each node adds "the time since I last looked" to a shared counter.
    """

    _counted_at = 0.0

    @override
    def start(self) -> None:
        self._counted_at = self.now
        super().start()

    @override
    def next_link(self) -> Link | None:
        link = super().next_link()
        if self.machine.keeps_time and isinstance(link, Updates):
            passed = int((self.now - self._counted_at) * SECOND)
            self._counted_at = self.now
            return replace(link, passed=max(0, passed))
        return link
