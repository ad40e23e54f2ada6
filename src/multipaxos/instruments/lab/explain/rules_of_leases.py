"""The rules of mastership: leases, bids, and reads without a round."""

from multipaxos.instruments.invariants.names import (
    LINEARIZABLE,
    NOTHING_ENDS_EARLY,
    ONE_READER,
    PROGRESS,
)
from multipaxos.instruments.lab.explain.rules import Rule

_MASTER = "multipaxos.strategies.master:MasterLease"
_LEASE = "multipaxos.strategies.lease:LeaseRespect"

RULES_OF_LEASES = (
    Rule(
        id="bid",
        title="A lease is counted from the bid",
        text="A lease's timer starts when the bid is sent. The others learn later that the bid "
        "won, and respect the lease from then on, so the master's own time ends first.",
        invariant=ONE_READER,
        paper="Paxos Made Live, 5.2",
        function=f"{_MASTER}.send_accept",
        mark="self.settings.held_lease_seconds",
    ),
    Rule(
        id="lease-began",
        title="A master trusts its lease from its bid on, minus clock error",
        text="A server that finds its own bid in the chain is master. It trusts its lease for the "
        "time left on the timer, which started when the bid was sent and is shortened to allow for "
        "clock drift.",
        invariant=ONE_READER,
        paper="Paxos Made Live, 5.2",
        function=f"{_MASTER}._elected",
        mark="self.lease, self._bid_timer",
    ),
    Rule(
        id="lease-ended",
        title="A master stops trusting a lease before the others do",
        text="When its lease timer runs out, or the chain names another master, a server is no "
        "longer master: it answers no reads alone and skips no phase. The others respect the lease "
        "for a little longer.",
        invariant=ONE_READER,
        paper="Paxos Made Live, 5.2",
        function=f"{_MASTER}._end_lease",
        mark="self.lease = None",
    ),
    Rule(
        id="foreign-lease",
        title="A server that learns of a master respects it for a full lease",
        text="From the moment it learns who is master, by whatever route, or accepts that the "
        "master renews, a server helps nobody else for a full lease of its own clock; after a "
        "restart it starts over. That is never earlier than when the master began to count.",
        invariant=ONE_READER,
        paper="Paxos Made Live, 5.2",
        function=f"{_LEASE}._count_for",
        mark="bid.lease_seconds",
    ),
    Rule(
        id="foreign-lease-ended",
        title="After a full lease without news, mastership is open",
        text="When the lease that a server respected is over, it votes for anybody again, and "
        "waits a random moment before it seeks mastership itself, so that not all do at once.",
        invariant=PROGRESS,
        function=f"{_LEASE}.timeout_foreign_lease",
        mark="self.respected = False",
    ),
    Rule(
        id="election",
        title="Masters are elected in the chain itself",
        text="A server that wants to become or remain master proposes a link that says so. The "
        "chain decides on it as on any other link, so all agree on who is master in which link.",
        invariant=PROGRESS,
        paper="Paxos Made Simple, 2.4: a distinguished proposer",
        function=f"{_MASTER}.timeout_election",
        mark="self._want()",
    ),
    Rule(
        id="local-read",
        title="A master answers reads alone while its lease runs",
        text="While a master trusts its lease, no quorum helps anybody else, so every link is its "
        "own. The value that it holds is the newest one, if the lease still runs after it was "
        "read and no link is in flight.",
        invariant=LINEARIZABLE,
        paper="Paxos Made Live, 5.2",
        function="multipaxos.strategies.reads:LocalReads._read_all",
        mark="LocalRead(",
    ),
    Rule(
        id="chains-time",
        title="A link gives a lower bound on elapsed time",
        text="Keys expire by the chain's time, which is the same on all servers. A proposer adds "
        "what has passed since it first saw the last link proposed, minus clock error. So no key "
        "expires early, no matter who proposes.",
        invariant=NOTHING_ENDS_EARLY,
        paper="Leases (Gray and Cheriton), 2",
        function="multipaxos.strategies.expiry:Expiring.next_link",
        mark="return replace(link, passed=self._passed())",
    ),
)
