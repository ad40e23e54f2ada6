"""Deliberate bugs in the replicated clock, which links advance: keys expire early, or come back."""

from collections.abc import Sequence
from dataclasses import replace

from typing_extensions import override

from multipaxos.chain.links import Link, Updates
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.instruments.bugs.bug import bug, redis_clients_plan
from multipaxos.instruments.invariants.names import LINEARIZABLE, NOTHING_ENDS_EARLY
from multipaxos.machines.state_machine import Command

MICROSECONDS_PER_SECOND = 1_000_000


@bug(
    "seconds-counted-twice",
    breaks=(NOTHING_ENDS_EARLY,),
    not_explored="no time passes while states are explored; multipaxos simulate has clocks.",
)
class CountsSecondsTwice(BaseReplicatedValue):
    """
    Counts seconds that others have counted, too.

    Mistake: the server records in each link the time since its own last proposal. But others have
    proposed meanwhile, and counted the same seconds. So time runs faster the more servers take
    part, and a lock expires while still in use.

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
            elapsed_us = int((self.now - self._counted_at) * MICROSECONDS_PER_SECOND)
            self._counted_at = self.now
            return replace(link, passed=max(0, elapsed_us))
        return link


@bug(
    "read-behind-the-time",
    breaks=(LINEARIZABLE,),
    master=True,
    plan=redis_clients_plan("scripts", faults="calm"),  # A Lua workload, with only random delays.
    not_explored="no time passes while states are explored; multipaxos simulate has clocks.",
)
class ReadsBehindTheTime(BaseReplicatedValue):
    """
    Reads a key that a link in flight lets expire.

    Mistake: the master reads at once, because no link in flight names the key. But such a link also
    advances the time, which may expire the key. A follower that learns the link first may already
    have told a client that the key is gone.

    Rule: a read sees all that any client has seen before it began (Herlihy and Wing,
    Linearizability, 1990, section 2).

    Met: where conflicts are found by the keys of commands, and expiry is no command.
    """

    def is_read_time_stale(self, read: Command, links: Sequence[Link]) -> bool:  # noqa: ARG002
        """Ignore the time of the links in flight."""
        return False
