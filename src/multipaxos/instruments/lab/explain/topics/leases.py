"""
Explain trace events about master elections and leases.

A foreign lease is another server's lease.
"""

import math

from multipaxos.chain.settings import Settings
from multipaxos.instruments.invariants.names import (
    LINEARIZABLE,
    NOTHING_ENDS_EARLY,
    ONE_READER,
    PROGRESS,
)
from multipaxos.instruments.lab.explain.bug_rules import RULE_BROKEN_MARKER
from multipaxos.instruments.lab.explain.context import EventContext, RuleExplanation
from multipaxos.instruments.lab.explain.rules import Rule
from multipaxos.trace.descriptions.values import format_name, request_name
from multipaxos.trace.plain import master_elected_by
from multipaxos.units import format_duration

RECENT_CHOICES = 64
"""The number of recently chosen values to search for a bid."""

_MASTER = "multipaxos.strategies.master:MasterLease"
_LEASE = "multipaxos.strategies.lease:LeaseRespect"

# The UI shows the source of each rule's *function*, and highlights the line that contains *mark*.
RULES = (
    Rule(
        id="bid",
        title="A lease is counted from the bid",
        text="A lease's timer starts when the bid is sent. The others learn later that the bid "
        "won, and respect the lease from then on, so the master's own time ends first.",
        invariant=ONE_READER,  # At most one server serves reads under a lease.
        paper="Paxos Made Live, 5.2",
        function="multipaxos.chain.leader_hooks:LeaderHooks._start_next_lease_timer",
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
        function=f"{_MASTER}._on_bid_won",
        mark="self._trust_lease",
    ),
    Rule(
        id="lease-ended",
        title="A master stops trusting a lease before the others do",
        text="When its lease timer runs out, or the chain names another master, a server is no "
        "longer master: it answers no reads alone and skips no phase. The others respect the lease "
        "for a little longer.",
        invariant=ONE_READER,
        paper="Paxos Made Live, 5.2",
        function="multipaxos.chain.leader_hooks:LeaderHooks._end_lease",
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
        function=f"{_LEASE}._start_foreign_lease_timer",
        mark="bid.lease_seconds",
    ),
    Rule(
        id="foreign-lease-ended",
        title="After a full lease without news, mastership is open",
        text="When the lease that a server respected is over, it votes for anybody again, and "
        "waits a random moment before it seeks mastership itself, so that not all do at once.",
        invariant=PROGRESS,
        function=f"{_LEASE}.timeout_foreign_lease",
        mark="self.respects_lease = False",
    ),
    Rule(
        id="election",
        title="Masters are elected in the chain itself",
        text="A server that wants to become or remain master proposes a link that says so. The "
        "chain decides on it as on any other link, so all agree on who is master in which link.",
        invariant=PROGRESS,
        paper="Paxos Made Simple, 2.4: a distinguished proposer",
        function=f"{_MASTER}.timeout_election",
        mark="self._seek_mastership()",
    ),
    Rule(
        id="local-read",
        title="A master answers reads from its own state",
        text="While no quorum has helped a rival, every link is the master's own. So its value is "
        "the newest one, unless a link in flight changes it. Either a quorum vouches for that, or "
        "with lease reads, the lease still runs after the value was read.",
        invariant=LINEARIZABLE,
        paper="Paxos Made Live, 5.2",
        function="multipaxos.strategies.reads:LocalReads._read",
        mark="LocalRead(",
    ),
    Rule(
        id="vouch",
        title="A quorum vouches for each read",
        text="After a read has arrived, a quorum says that it has promised nothing from the "
        "master's link on. A rival needs a promise from that quorum, so it has chosen nothing "
        "before the read. That holds even if the master's clock has stopped.",
        invariant=LINEARIZABLE,
        paper="Consensus (Ongaro), 6.4",
        function="multipaxos.strategies.reads:LocalReads._does_vouch_cover",
        mark="vouch.no_promise_since <= instance",
    ),
    Rule(
        id="chains-time",
        title="A link records the elapsed time",
        text="Keys expire by the chain's time, which is the same on all servers. A proposer adds "
        "what has passed since it first saw the last link proposed. So no second is counted "
        "twice, no matter who proposes.",
        invariant=NOTHING_ENDS_EARLY,
        paper="Leases (Gray and Cheriton), 2",
        function="multipaxos.strategies.expiry.clock:ChainClock.record_proposal_time",
        mark="elapsed = self._elapsed_microseconds",
    ),
)


def why_lease_began(context: EventContext) -> RuleExplanation:
    """Explain when a master's lease starts, and why the master stops relying on it early."""
    seconds = context.fields["seconds"]
    since = context.fields["from"]
    until = context.fields["until"]
    age_clause = remaining_clause = ""
    if context.cluster.has_times_in_seconds:
        age_clause = f", {format_duration(max(0.0, context.event.seconds - since))} ago"
        remaining_clause = f", so {format_duration(until - context.event.seconds)} are left"
    message = context.trigger_message
    is_granted = message is not None and message["type"] == "LeaseRenewed"
    how_elected = "has a quorum of grants" if is_granted else "finds its own bid in the chain"
    lease_origin = "request" if is_granted else "bid"
    return "lease-began", (
        f"{_describe_lease_overlap(context)}{context.server_name} {how_elected}: it is master. It "
        f"counts its lease from its {lease_origin}{age_clause}, not from now: the others learned "
        f"of it later, and respect it for a whole lease from then on. {context.server_name} trusts "
        f"it for {format_duration(seconds)} of its own "
        f"clock{_describe_drift_margin(context, seconds)}{remaining_clause}. When that time is up, "
        "the others still respect it."
    )


def _describe_lease_overlap(context: EventContext) -> str:
    if not (context.cluster.has_complete_trace and context.cluster.has_times_in_seconds):
        return ""
    for other in context.cluster.servers.values():
        if other.lease is not None and other.uid != context.event.server:
            remaining_seconds = other.lease["until"] - context.event.seconds
            if remaining_seconds > 0:
                return (
                    f"{format_name(other.uid)} trusts its lease, too, for another "
                    f"{format_duration(remaining_seconds)}: two servers may answer reads alone. "
                    f"{RULE_BROKEN_MARKER} "
                )
    return ""


def _describe_drift_margin(context: EventContext, seconds: float) -> str:
    requested_seconds = [
        choice.value["lease_seconds"]
        for choice in context.cluster.choices[-RECENT_CHOICES:]
        if master_elected_by(choice.value) == context.event.server
    ]
    if not requested_seconds or not seconds < requested_seconds[-1]:
        return ""
    return f", not {format_duration(requested_seconds[-1])}, because two clocks may differ"


def why_lease_ended(context: EventContext) -> RuleExplanation:
    """Explain why a server is no longer master."""
    trigger = context.trigger
    if trigger is not None and trigger.kind == "timer fired":
        return "lease-ended", (
            f"The lease timer that {context.server_name} started with its bid has run out, and it "
            "saw no renewal chosen in time. It may no longer answer reads alone, because the "
            "others will soon be free to elect another master."
        )
    master = context.server.master
    if master == context.event.server:
        return "lease-ended", (
            f"{context.server_name} gives up its lease before it proposes a successor or other "
            "members: those that learn of that link first need no longer respect the lease."
        )
    new_master = "another server" if master is None else format_name(master)
    return "lease-ended", (
        f"{context.server_name} learns that the chain names {new_master} as master: its own lease "
        "is void, whatever its timer shows."
    )


def why_foreign_lease(context: EventContext) -> RuleExplanation:
    """Explain when a server starts to respect another's lease."""
    master = format_name(context.fields["master"])
    length = format_duration(context.fields["seconds"])
    trigger = context.trigger
    message = context.trigger_message
    occasion = f"learns that the chain names {master} as master"
    if trigger is not None and trigger.kind == "started":
        occasion = (
            f"restarts and does not know how long ago it learned that the chain names {master} "
            "as master"
        )
    elif (
        message is not None and message["type"] == "Accept" and master_elected_by(message["value"])
    ):
        occasion = f"accepts that {master} stays master, which may be chosen now"
    elif message is not None and message["type"] == "RenewLease":
        occasion = f"grants that {master} stays master, without a link"
    return "foreign-lease", (
        f"{context.server_name} {occasion}. From this moment it votes for "
        f"nobody else, and proposes nothing itself, for {length} of its own clock. {master} counts "
        "from when it sent its bid, which was earlier, so its own lease ends first."
    )


def why_ask_vouch_sent(context: EventContext) -> RuleExplanation:
    """Explain why a master asks its peers before it answers a read."""
    sender, receiver = context.sender_and_receiver
    return "vouch", (
        f"{sender} has read a value, but cannot know whether it is still master. It asks "
        f"{receiver} from which link on {receiver} has promised nothing."
    )


def why_vouch_sent(context: EventContext) -> RuleExplanation:
    """Explain what a vouch says, and when it counts."""
    sender, receiver = context.sender_and_receiver
    since = context.fields["message"]["no_promise_since"]
    return "vouch", (
        f"{sender} has promised nothing from link {since} on. That counts toward a quorum if "
        f"{receiver} has reached link {since}, and only for reads that have arrived before. "
        "Nothing is saved, and no timer starts."
    )


def why_forwarded(context: EventContext) -> RuleExplanation:
    """Explain why a request goes to the master."""
    master = format_name(context.fields["master"])
    if context.cluster.has_leases:
        reason = f"The lease of {master} runs"
    else:  # Without leases, servers take turns as the proposer.
        reason = f"It is {master}'s turn"
    return "forward", (
        f"{reason}, so {context.server_name} must not propose request "
        f"{request_name(context.fields['request_id'])} itself. It sends it to {master}, and keeps "
        "it until it is in the chain: if the message is lost, it sends it again."
    )


def _restarts_lease_timer(context: EventContext) -> bool:
    lease = context.server.lease
    if lease is None or lease["lease"] != context.fields["timer"]:
        return False
    # A bid that wins at once begins its lease before the trace shows the start of its timer.
    # The times of events are rounded to microseconds.
    return not math.isclose(lease["from"], context.event.seconds, abs_tol=1e-6)


def why_left_hourglass_set(context: EventContext) -> RuleExplanation:
    """Explain the start of a lease timer. Bids alternate between two: left and right hourglass."""
    if _restarts_lease_timer(context):
        return "bid", (
            f"{context.server_name} restarts the timer of its current lease, and so trusts it for "
            f"{format_duration(context.fields['after'])} from now on: longer than the others "
            f"respect it. {RULE_BROKEN_MARKER}"
        )
    clock_error = Settings().clock_rate_error
    return "bid", (
        f"{context.server_name} bids to become or remain master, and starts the lease timer as it "
        f"sends the bid: {format_duration(context.fields['after'])}. That is a lease times (1 - r) "
        f"/ (1 + r), where clocks run within r of true time (usually {clock_error:g}): however the "
        "clocks drift, its own time ends first."
    )


def why_left_hourglass_fired(context: EventContext) -> RuleExplanation:
    """Explain the expiry of a lease timer."""
    lease = context.server.lease
    if lease is not None and lease["lease"] == context.fields["timer"]:
        return "lease-ended", (
            f"The lease that {context.server_name} trusted is over by its own clock. The others "
            "respect it a little longer; so at no instant do two servers trust a lease."
        )
    return "lease-ended", (
        f"A bid's lease timer ran out before {context.server_name} found the bid in the chain. "
        "Even if the bid wins, its lease has already expired and will not count."
    )


why_right_hourglass_set = why_left_hourglass_set
why_right_hourglass_fired = why_left_hourglass_fired


def why_foreign_lease_fired(context: EventContext) -> RuleExplanation:
    """Explain what follows when a foreign lease ends."""
    master = context.server.master
    master_name = "the master" if master is None else format_name(master)
    return "foreign-lease-ended", (
        f"{context.server_name} has respected the lease of {master_name} for its whole length, and "
        "learned of no renewal. From now on it votes for anybody again. If it seeks mastership, it "
        "waits a random moment first, so that not all do so at once."
    )


def why_election_fired(context: EventContext) -> RuleExplanation:
    """Explain a bid for mastership."""
    return "election", (
        f"{context.server_name} respects nobody's lease now, and the random wait before a bid is "
        "over. It proposes a link that names itself master: the chain decides, as for any link."
    )


def why_renewal_fired(context: EventContext) -> RuleExplanation:
    """Explain when a master renews its lease."""
    return "election", (
        f"The lease of {context.server_name} ends soon. It renews it, with a link or a round of "
        "grants, early enough that a lost message does not cost it the lease."
    )
