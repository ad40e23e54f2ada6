"""The rules by which servers learn what is chosen and answer clients."""

from multipaxos.instruments.invariants.names import (
    AGREEMENT,
    APPLIED_ONCE,
    LINEARIZABLE,
    PROGRESS,
    RESOLVED_MEANS_CHOSEN,
)
from multipaxos.instruments.lab.explain.rules import Rule

_BASE = "multipaxos.chain.replicated_value:BaseReplicatedValue"

RULES_OF_LEARNING = (
    Rule(
        id="chosen",
        title="A value is chosen when a quorum has accepted one proposal",
        text="The link is decided the instant a quorum's last acceptance is durable, "
        "before anybody knows. From then on no other value can be chosen: every later quorum "
        "shares a server with this one, and that server reports it.",
        invariant=AGREEMENT,
        paper="Paxos Made Simple, 2.2",
        function="composable_paxos.paxos:Quorums.have_accepted",
        mark="self.accept_size",
    ),
    Rule(
        id="count-acceptance",
        title="Acceptances of one proposal add up, once per server",
        text="A learner counts which servers have accepted the same proposal. A duplicate counts "
        "once. At a quorum it knows what is chosen.",
        invariant=RESOLVED_MEANS_CHOSEN,
        paper="Paxos Made Simple, 2.3",
        function="composable_paxos.paxos:Learner.receive_accepted",
        mark="self.quorums.have_accepted",
    ),
    Rule(
        id="resolved-by-counting",
        title="A learner resolves a link when it counts a quorum",
        text="When a quorum's acceptances of one proposal have reached a server, it knows that the "
        "value is chosen. It applies the link and moves on to the next one.",
        invariant=RESOLVED_MEANS_CHOSEN,
        paper="Paxos Made Simple, 2.3",
        function="composable_paxos.paxos:Learner.receive_accepted",
        mark="Resolution(",
    ),
    Rule(
        id="resolved-by-being-told",
        title="An acceptor need only hear that its proposal was chosen",
        text="A number stands for one value. A server that has accepted a proposal and hears that "
        "this very number decided the link knows the link, without counting.",
        invariant=RESOLVED_MEANS_CHOSEN,
        paper="Paxos Made Simple, 2.3: a distinguished learner",
        function="multipaxos.speed.brevity:DistinguishedLearner.take_hint",
        mark="envelope.decided_by == accepted.accepted_id",
    ),
    Rule(
        id="brevity",
        title="What every server already knows is not resent",
        text="Every server was asked to accept, and a number stands for one value: an acceptance "
        "needs no value, and only the proposer needs it. The proposer tells the others which "
        "number decided the link.",
        paper="Paxos Made Simple, 2.3: a distinguished learner",
        function="multipaxos.speed.brevity:DistinguishedLearner.tell_acceptance",
        mark="replace(accepted, value=None)",
    ),
    Rule(
        id="learned",
        title="Servers are sent the decided links they missed",
        text="What another server has learned is decided, however it learned it. A server that "
        "receives the links it missed applies them in order.",
        invariant=APPLIED_ONCE,
        paper="Paxos Made Simple, 2.3",
        function="multipaxos.strategies.sync:Synchronization.receive_decided",
        mark="number == self.instance",
    ),
    Rule(
        id="caught-up",
        title="A server that is far behind installs a snapshot",
        text="A server that missed too many links to replay installs the resulting state, and "
        "drops its own votes on them: they are decided.",
        invariant=APPLIED_ONCE,
        paper="Paxos Made Live, 5.5",
        function=f"{_BASE}.install",
        mark="instance > self.instance",
    ),
    Rule(
        id="help",
        title="A server that is behind gets help",
        text="A request about a closed link, or a greeting from an earlier link, shows that its "
        "sender is behind. It is sent the missed links, or the resulting state.",
        invariant=PROGRESS,
        function="multipaxos.speed.replay:Replaying.help_peer",
        mark="Decided(links=links)",
    ),
    Rule(
        id="sync",
        title="Servers greet each other, so that nobody stays behind",
        text="From time to time a server tells a random peer which link it is at. "
        "Those behind ask for help, and those ahead give it.",
        invariant=PROGRESS,
        function=f"{_BASE}.receive_sync",
        mark="envelope.instance < self.instance",
    ),
    Rule(
        id="request",
        title="A request waits at its server until it is in the chain",
        text="A server queues what its clients ask for, each under the request's own id, and "
        "proposes it when no other link is in flight. A request that loses its link to another "
        "value goes into the next one.",
        invariant=PROGRESS,
        paper="Paxos Made Simple, 3",
        function=f"{_BASE}.propose_updates",
        mark="self.propose_next()",
    ),
    Rule(
        id="answer",
        title="A client is answered when its request is decided and applied",
        text="An answer comes from the link that holds the request, after that is decided. A retry "
        "is recognised by its id, applied once, and gets the original answer.",
        invariant=APPLIED_ONCE,
        paper="Viewstamped Replication Revisited, 4.1",
        function="multipaxos.chain.ledger:_apply_updates",
        mark="outcome_so_far",
    ),
    Rule(
        id="unknown",
        title="No answer is not a refusal",
        text="When a client hears nothing, or its server cannot know, the request may be in the "
        "chain or may enter it later. It is told just that: unknown. It may ask again under "
        "the same id.",
        invariant=LINEARIZABLE,
        function="multipaxos.chain.ledger:outcome_so_far",
        mark="Unknown(",
    ),
    Rule(
        id="refused-request",
        title="A refused request was not proposed",
        text="A server says that it refuses a request only if it has not proposed it, and never "
        "will. Elsewhere the same request may still be proposed, if the client asked there too.",
        invariant=LINEARIZABLE,
        function=f"{_BASE}.take_update",
        mark="Refused(",
    ),
)
