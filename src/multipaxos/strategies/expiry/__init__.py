"""
A strategy that expires keys at the same link on all servers.

Each link of updates records the elapsed time. The sum is a replicated clock, the chain's time.

Each module has one layer of the strategy's class, which extends the layer before it. Read them in
this order: ``clock`` counts the time, ``removal`` removes the keys that have expired, and
``estimation`` finds out the time after a start or a catch-up.
"""

from typing_extensions import override

from multipaxos.chain.links import Link, Updates
from multipaxos.chain.strategy import Strategy
from multipaxos.strategies.expiry.estimation import TimeEstimation


class Expiring(TimeEstimation):
    """Keeps the chain's time, and removes expired keys."""

    strategy = Strategy("expiry", is_explored=False)  # The model checker omits it by default.

    @override
    def start(self) -> None:
        self._start_clock()
        self._rebuild_expiry_index()
        super().start()

    @override
    def next_link(self) -> Link | None:
        link = super().next_link()
        if self._must_estimate:
            link = self._estimate_before(link)
        if not isinstance(link, Updates):
            return link
        elapsed = self.record_proposal_time(after=self.links_in_flight())
        # A chain without a charter is at the first version of its machine, which keeps no time.
        knows_time = self.machine.keeps_time and self.snapshot.charter is not None
        # The tag is the id by which pipelined votes refer to the link.
        return Updates(updates=link.updates, passed=elapsed, tag=link.tag) if knows_time else link
