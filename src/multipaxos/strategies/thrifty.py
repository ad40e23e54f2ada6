"""A strategy that sends an Accept to no more servers than necessary."""

from typing_extensions import override

from composable_paxos import Accept
from multipaxos.chain.replicated_value import BaseReplicatedValue
from multipaxos.chain.strategy import Strategy


class Thrifty(BaseReplicatedValue):
    """
    Sends an Accept to a quorum of the servers that promised, and to all only if that fails.

    Any quorum will do, and servers that have just promised are alive. If one fails now, the link
    waits until the request is repeated to all. The other servers learn the link from those that
    accepted it. A master collects no promises, so it sends its Accept to all. (Moraru, Andersen and
    Kaminsky, "There Is More Consensus in Egalitarian Parliaments", 2013)
    """

    strategy = Strategy("thrifty", is_usual=False)  # Disabled by default.

    @override
    def send_accept(self, accept: Accept) -> None:
        """Send *accept* to this server and just enough peers. super() would send it to all."""
        promisers = sorted(self.paxos.promised_by, key=lambda uid: (uid != self.uid, uid))
        quorum = promisers[: self.quorums.accept_size]
        if not self.quorums.have_accepted(quorum):
            super().send_accept(accept)
            return
        for uid in quorum:
            self.send(uid, accept)
