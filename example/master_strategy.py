"""
Master leases: for a while, one server alone adds links, each in a single round trip.

An election is an ordinary link that names a master. Every link that the master adds names it
again, and starts a new lease. Clocks keep two servers from being master at once, but agreement
needs no clock: it rests on who owns proposal number 1. The README has both arguments.
"""

from composable_paxos import PeerID, ProposalID
from replicated_value import MASTERS_NUMBER, BaseReplicatedValue, Link, Propose

LEASE_SECONDS = 5.0
TRUSTED_SECONDS = 0.9 * LEASE_SECONDS  # The master's clock may run up to 10 % slower than others.


class MasterStrategy(BaseReplicatedValue):
    """Nothing here is saved: a restarted server trusts no lease, and waits out a whole one."""

    proposed_at: float | None = None  # When we made our first proposal in this instance.
    trusted_until = float("-inf")  # The end of our own lease.

    @property
    def is_master(self) -> bool:
        """True while this server is sure that no other one is master."""
        return self.host.now() < self.trusted_until

    def receive_propose(self, sender: PeerID, message: Propose) -> None:
        """Take a client's value as master. Otherwise, say who may be."""
        if self.is_master:
            super().receive_propose(sender, message)
        else:
            self._refuse(message.value)

    def _refuse(self, value: str) -> None:
        master = self.state.last_link.master
        advice = "" if master in (None, self.uid) else f"; the newest link names {master}"
        self.host.log(f"refused {value!r}: {self.uid} holds no lease{advice}")

    def link_for(self, value: str) -> Link:
        """Name this server as master in every link that it proposes."""
        return Link(value, master=self.uid)

    def propose(self, link: Link) -> None:
        """Note when the lease would begin."""
        # If we proposed before a crash, that link may be chosen, and its lease long over.
        if self.state.last_number == 0:
            self.proposed_at = self.host.now()
        super().propose(link)

    def start_round(self) -> None:
        """Skip phase 1 if number 1 is ours and unused: nothing can have been accepted below it."""
        if self.state.last_link.master == self.uid and self.state.last_number == 0:
            number_one = ProposalID(MASTERS_NUMBER, self.uid)
            self.send_accept(self.paxos.skip_prepare(number_one, self.paxos.wish))
        else:
            super().start_round()

    def instance_began(self) -> None:
        """Start the lease that the last link grants, and plan our next bid."""
        super().instance_began()
        master = self.state.last_link.master
        if master == self.uid:
            if self.proposed_at is not None:
                self.trusted_until = self.proposed_at + TRUSTED_SECONDS
            wait = max(0, self.trusted_until - self.host.now()) / 2  # Renew in good time.
        else:
            while self.waiting:
                self._refuse(self.waiting.popleft())
            wait = LEASE_SECONDS if master else 0
            wait += self.host.random.uniform(0, 0.5)  # So that one candidate goes first.
        self.proposed_at = None
        self.host.set_timer("bid", wait, self._bid)

    def _bid(self) -> None:
        if self.paxos.wish is None:
            last = self.state.last_link
            self.propose(Link(last.value, master=self.uid, is_renewal=last.master == self.uid))
