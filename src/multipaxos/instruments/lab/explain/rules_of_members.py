"""The rules for founding a chain, changing its members, and detecting lost state."""

from multipaxos.instruments.invariants.names import (
    AGREEMENT,
    APPLIED_ONCE,
    PROMISE_KEPT,
    QUORUMS_INTERSECT,
)
from multipaxos.instruments.lab.explain.rules import Rule

_REJOIN = "multipaxos.strategies.rejoin:Rejoining"
_VOUCHING = "multipaxos.strategies.vouching:Vouching"

RULES_OF_MEMBERS = (
    Rule(
        id="members",
        title="The earlier links say who votes on a link",
        text="A server that votes on a link has learned all links before it. So all its voters "
        "agree on who they are, and on what a quorum is, whatever the change was. A change counts "
        "from the link after it.",
        invariant=QUORUMS_INTERSECT,
        paper="Paxos Made Simple, 3: the set of servers is part of the state",
        function="multipaxos.chain.position:ChainPosition._take_place",
        mark="self.voters = charter.voters",
    ),
    Rule(
        id="waiting",
        title="Without a chain a server asks all others",
        text="A missing state is not an empty one: there may be a chain that this server forgot. "
        "If one of the others knows a chain, it joins that. They found a new one only when all "
        "have answered and none knows one.",
        invariant=PROMISE_KEPT,
        paper="Paxos Made Live, 5.1",
        function=f"{_REJOIN}._consider_founding",
        mark="elif self.waits_for():",
    ),
    Rule(
        id="founded",
        title="Founding a chain takes every server",
        text="Link 0 needs the votes of all configured servers. If a majority were enough, "
        "one of them could lose its memory and found another chain with the rest.",
        invariant=AGREEMENT,
        function="multipaxos.chain.position:ChainPosition._take_place",
        mark="everybody = len(self.voters)",
    ),
    Rule(
        id="rejoined",
        title="A member is a server in one life",
        text="A server that lost its memory may have voted and forgotten. It votes again from the "
        "link after the one that names its new life: a voter knows all earlier links, so the old "
        "life voted on no later one.",
        invariant=PROMISE_KEPT,
        paper="Paxos Made Live, 5.1",
        function=f"{_REJOIN}.charter_changed",
        mark="self.votes_from = self.instance",
    ),
    Rule(
        id="forgot",
        title="A disk may be an older copy",
        text="Somebody may restore an older copy of a disk. The server has voted since, does not "
        "know it, and would vote again. So after its start it asks the others which of its votes "
        "they have seen. If one knows of a later vote, its state is as good as lost.",
        invariant=PROMISE_KEPT,
        function=f"{_VOUCHING}.receive_i_am_at",
        mark="heard > self._remembered",
    ),
    Rule(
        id="differs",
        title="Equal links give equal states",
        text="Servers exchange digests of their states. One that applied the same links but "
        "differs from a quorum runs another program or has faulty memory. It stops before it gives "
        "more wrong answers.",
        invariant=APPLIED_ONCE,
        function="multipaxos.strategies.comparison:Comparison._compare",
        mark="self.quorums.can_decide(alike)",
    ),
    Rule(
        id="refuse-no-member",
        title="Only members vote",
        text="A server whose current life the chain does not name has no vote: it is to be added, "
        "was removed, or lost its memory since. It learns what the others decide.",
        invariant=PROMISE_KEPT,
        function="multipaxos.chain.replicated_value:BaseReplicatedValue.vote_refusal",
        mark="self.is_member",
    ),
    Rule(
        id="refuse-unsure",
        title="A restarted server votes once others vouch for it",
        text="Its disk may be an older copy. It votes on nothing until a quorum, itself included, "
        "knows of no later vote from it.",
        invariant=PROMISE_KEPT,
        function=f"{_VOUCHING}.vote_refusal",
        mark="Reason.UNSURE",
    ),
)
