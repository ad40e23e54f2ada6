"""The rules of mastership, and why a server is master, trusts a lease or respects another's."""

from multipaxos.chain.settings import Settings
from multipaxos.instruments.invariants.names import (
    LINEARIZABLE,
    NOTHING_ENDS_EARLY,
    ONE_READER,
    PROGRESS,
)
from multipaxos.instruments.lab.explain.bug_rules import BROKEN
from multipaxos.instruments.lab.explain.context import EventContext, Why
from multipaxos.instruments.lab.explain.rules import Rule
from multipaxos.trace.plain import master_in
from multipaxos.trace.words.values import duration, name, request_name

_MASTER = "multipaxos.strategies.master:MasterLease"
_LEASE = "multipaxos.strategies.lease:LeaseRespect"

RULES = (
    Rule(
        id="bid",
        title="A lease is counted from the bid",
        text="A lease's timer starts when the bid is sent. The others learn later that the bid "
        "won, and respect the lease from then on, so the master's own time ends first.",
        invariant=ONE_READER,
        paper="Paxos Made Live, 5.2",
        function="multipaxos.chain.leader_hooks:LeaderHooks._time_next_lease",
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
        function="multipaxos.strategies.reads:LocalReads._read",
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
        function="multipaxos.strategies.expiry:Expiring.time_proposal",
        mark="return self._passed",
    ),
)


def why_lease_began(now: EventContext) -> Why:
    """Explain when a master's lease starts, and why it trusts less than all of it."""
    seconds, since, until = (now.fields[field] for field in ("seconds", "from", "until"))
    late = left = ""
    if now.past.is_timed:
        late = f", {duration(max(0.0, now.event.seconds - since))} ago"
        left = f", so {duration(until - now.event.seconds)} are left"
    message = now.cause_message
    is_granted = message is not None and message["type"] == "LeaseRenewed"
    won = "has a quorum of grants" if is_granted else "finds its own bid in the chain"
    return "lease-began", (
        f"{_overlap(now)}{now.who} {won}: it is master. It counts its lease from its "
        f"{'request' if is_granted else 'bid'}{late}, not from now: the others learned of it "
        f"later, and respect it for a whole lease from then on. {now.who} trusts it for "
        f"{duration(seconds)} of its own clock{_shortened(now, seconds)}{left}. When that time is "
        "up, the others still respect it."
    )


def _overlap(now: EventContext) -> str:
    if not (now.past.sees_all and now.past.is_timed):
        return ""
    for other in now.past.servers.values():
        if other.lease is not None and other.uid != now.event.server:
            until = other.lease["until"] - now.event.seconds
            if until > 0:
                return (
                    f"{name(other.uid)} trusts its lease, too, for another {duration(until)}: two "
                    f"servers may answer reads alone. {BROKEN} "
                )
    return ""


def _shortened(now: EventContext, seconds: float) -> str:
    bids = [
        choice.value["lease_seconds"]
        for choice in now.past.choices[-RECENT_CHOICES:]
        if master_in(choice.value) == now.event.server
    ]
    if not bids or not seconds < bids[-1]:
        return ""
    return f", not {duration(bids[-1])}, because two clocks may differ"


def why_lease_ended(now: EventContext) -> Why:
    """Explain why a server is no longer master."""
    cause = now.cause
    if cause is not None and cause.kind == "timer fired":
        return "lease-ended", (
            f"The lease timer that {now.who} started with its bid has run out, and it saw no "
            "renewal chosen in time. It may no longer answer reads alone, because the others "
            "will soon be free to elect another master."
        )
    master = now.server.master
    if master == now.event.server:
        return "lease-ended", (
            f"{now.who} gives up its lease before it proposes a successor or other members: those "
            "that learn of that link first need no longer respect the lease."
        )
    who = "another server" if master is None else name(master)
    return "lease-ended", (
        f"{now.who} learns that the chain names {who} as master: its own lease is void, whatever "
        "its timer shows."
    )


def why_foreign_lease(now: EventContext) -> Why:
    """Explain when a server starts to respect another's lease."""
    master, length = name(now.fields["master"]), duration(now.fields["seconds"])
    cause, message = now.cause, now.cause_message
    since = f"learns that the chain names {master} as master"
    if cause is not None and cause.kind == "started":
        since = (
            f"restarts and does not know how long ago it learned that the chain names {master} "
            "as master"
        )
    elif message is not None and message["type"] == "Accept" and master_in(message["value"]):
        since = f"accepts that {master} stays master, which may be chosen now"
    elif message is not None and message["type"] == "RenewLease":
        since = f"grants that {master} stays master, without a link"
    return "foreign-lease", (
        f"{now.who} {since}. From this moment it votes for "
        f"nobody else, and proposes nothing itself, for {length} of its own clock. {master} counts "
        "from when it sent its bid, which was earlier, so its own lease ends first."
    )


def why_forwarded(now: EventContext) -> Why:
    """Explain why a request goes to the master."""
    master = name(now.fields["master"])
    why = f"The lease of {master} runs" if now.past.has_leases else f"It is {master}'s turn"
    return "forward", (
        f"{why}, so {now.who} must not propose request "
        f"{request_name(now.fields['request_id'])} itself. It sends it to {master}, and keeps it "
        "until it is in the chain: if the message is lost, it sends it again."
    )


def why_left_hourglass_set(now: EventContext) -> Why:
    """Explain the lease timer that starts with a bid."""
    lease = now.server.lease
    if lease is not None and lease["lease"] == now.fields["timer"]:
        return "bid", (
            f"{now.who} restarts the timer of its current lease, and so trusts it "
            f"for {duration(now.fields['after'])} from now on: longer than the others respect it. "
            f"{BROKEN}"
        )
    r = Settings().clock_rate_error
    return "bid", (
        f"{now.who} bids to become or remain master, and starts the lease timer as it sends the "
        f"bid: {duration(now.fields['after'])}. That is a lease times (1 - r) / (1 + r), where "
        f"clocks run within r of true time (usually {r:g}): however the clocks drift, its own time "
        "ends first."
    )


def why_left_hourglass_fired(now: EventContext) -> Why:
    """Explain the expiry of a lease timer."""
    if now.server.lease is not None and now.server.lease["lease"] == now.fields["timer"]:
        return "lease-ended", (
            f"The lease that {now.who} trusted is over by its own clock. The others respect it a "
            "little longer; so at no instant do two servers trust a lease."
        )
    return "lease-ended", (
        f"A bid's lease timer ran out before {now.who} found the bid in the chain. Even if the bid "
        "wins, its lease has already expired and will not count."
    )


why_right_hourglass_set = why_left_hourglass_set
why_right_hourglass_fired = why_left_hourglass_fired


def why_foreign_lease_fired(now: EventContext) -> Why:
    """Explain what follows when a foreign lease ends."""
    master = now.server.master
    whose = "the master" if master is None else name(master)
    return "foreign-lease-ended", (
        f"{now.who} has respected the lease of {whose} for its whole length, and learned of no "
        "renewal. From now on it votes for anybody again. If it seeks mastership, it waits a "
        "random moment first, so that not all do so at once."
    )


def why_election_fired(now: EventContext) -> Why:
    """Explain a bid for mastership."""
    return "election", (
        f"{now.who} respects nobody's lease now, and the random wait before a bid is over. It "
        "proposes a link that names itself master: the chain decides, as for any link."
    )


def why_renewal_fired(now: EventContext) -> Why:
    """Explain when a master renews its lease."""
    return "election", (
        f"The lease of {now.who} ends soon. It renews it, with a link or a round of grants, early "
        "enough that a lost message does not cost it the lease."
    )


RECENT_CHOICES = 64
"""The number of recent choices to search for a bid."""
