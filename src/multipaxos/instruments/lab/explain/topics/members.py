"""The rules for founding a chain, changing its members and detecting lost votes, and their use."""

from multipaxos.instruments.invariants.names import (
    AGREEMENT,
    APPLIED_ONCE,
    PROMISE_KEPT,
    QUORUMS_INTERSECT,
)
from multipaxos.instruments.lab.explain.context import EventContext, Why
from multipaxos.instruments.lab.explain.rules import Rule
from multipaxos.trace.plain import voters_in
from multipaxos.trace.words.values import counted, joined, name, text

_REJOIN = "multipaxos.strategies.rejoin:Rejoining"

RULES = (
    Rule(
        id="members",
        title="The earlier links say who votes on a link",
        text="A vote counts only behind the links that it was cast behind. So all voters on a "
        "link agree on who they are, and on what a quorum is, whatever the change was. A change "
        "counts from the link after it.",
        invariant=QUORUMS_INTERSECT,
        paper="Paxos Made Simple, 3: the set of servers is part of the state",
        function="multipaxos.chain.position:ChainPosition._take_place",
        mark="self._name_voters(charter.voters)",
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
        "link after the one that names its new life: the old life ended before that link was "
        "proposed, so it voted on no later one.",
        invariant=PROMISE_KEPT,
        paper="Paxos Made Live, 5.1",
        function=f"{_REJOIN}.charter_changed",
        mark="self._begin_voting()",
    ),
    Rule(
        id="forgot",
        title="A disk may be an older copy",
        text="Somebody may restore an older copy of a disk. The server has voted since, does not "
        "know it, and would vote again. So each message says how often its sender has saved, and "
        "a server that starts asks what the others have heard. If that is more than its disk "
        "knows, it begins a new life. This is an alarm, no guarantee: those who know may be down.",
        invariant=PROMISE_KEPT,
        function="multipaxos.runtime.old_copies:OldCopyAlarm._exposes",
        mark="saves > own_saves",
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
)


ONCE = "Older versions did this before the chain named its members."


def why_members(now: EventContext) -> Why:
    """Explain who votes from now on, and why."""
    charter = now.fields["charter"]
    voters = sorted(voters_in(charter))
    expected = [member["uid"] for member in charter["members"] if not member["birth"]]
    first, size = charter["since"] + 1, now.quorums.size
    if now.server.members is None and now.fields["instance"] > first:
        said = f"{now.who} reads the members from the current state."
    elif charter["since"] == 0:
        said = f"Link 0 names them: they founded the chain. {now.who} knows it now."
    else:
        said = (
            f"Link {charter['since']} has changed the members, and {now.who} has learned it. The "
            f"change applies from link {first} on."
        )
    wait = (
        f" {joined(expected)} will vote after catching up, when a link names it."
        if expected
        else ""
    )
    return "members", (
        f"{said} {joined(voters)} vote there: {counted(len(voters), 'server')}, of which {size} "
        f"are a quorum.{wait} Nobody can vote on a link without having learned the earlier ones, "
        "so all its voters know the same members."
    )


def why_waiting(now: EventContext) -> Why:
    """Explain for whom, or for what, a server waits."""
    waits_for = now.fields["waits_for"]
    if not now.past.quorums.tells_members:
        return "waiting", (
            f"{now.who} has no memory, so it asks the others where they are, and waits for "
            f"{joined(waits_for)}. Once a quorum of others has answered, it knows how far it may "
            f"have voted; until then it votes on nothing. {ONCE}"
        )
    if waits_for:
        return "waiting", (
            f"{now.who} knows no chain, so it asks the others, and waits for {joined(waits_for)}. "
            "If one knows a chain, that is the one to join. If all have answered and none does, "
            "they found a new one. Until then it votes on nothing."
        )
    if now.server.members is not None:
        return "members", (
            f"{now.who} {text(now.fields['text'])}. Only the chain decides who votes: "
            f"{joined(now.server.members)}. {now.who} has no vote, and learns what they decide."
        )
    return "founded", (
        f"{now.who} {text(now.fields['text'])}. There must be one chain only, so it votes on "
        "nothing before that is clear."
    )


def why_founded(now: EventContext) -> Why:
    """Explain why servers may begin a chain."""
    lives = now.fields["founders"]
    founders = joined([one[0] if isinstance(one, list | tuple) and one else one for one in lives])
    if not now.past.quorums.tells_members:
        return "founded", (
            f"{founders} have no memory, that is a quorum, and nobody who answered has any: no "
            "chain can have been decided that all of them forgot. They found a new one; its link 0 "
            f"names it and says who may vote from the beginning. {ONCE}"
        )
    return "founded", (
        f"{founders} are all the configured servers, and none knows a chain, so there "
        "is none. They found one. Its link 0 names them, and needs the votes of all: if one of "
        "them loses its memory now, the others still know what they voted for, and it cannot begin "
        "another chain with them."
    )


def why_rejoined(now: EventContext) -> Why:
    """Explain from which link on a server votes."""
    first = now.fields["votes_from"]
    if now.past.quorums.tells_members:
        return "rejoined", (
            f"Link {first - 1} names {now.who} in its current life. Had an earlier life "
            f"voted on a later link, it would first have learned link {first - 1}, which names "
            f"this one. So {now.who} has forgotten no vote from link {first} on, and votes there."
        )
    highest = max(0, first - 2)
    return "rejoined", (
        f"A quorum has answered; none of them can have voted beyond link {highest}. Had "
        f"{now.who} voted on a link, the one before was decided by a quorum, which shares a server "
        f"with those that answered: so it voted on link {highest + 1} at most. It votes from link "
        f"{first} on, and helps to decide nothing below. {ONCE}"
    )


def why_forgot(now: EventContext) -> Why:
    """Explain how an older copy of a disk was noticed."""
    witness, voted = name(now.fields["witness"]), now.fields["voted"]
    return "forgot", (
        f"{witness} knows that the disk of {now.who} is an older copy. "
        f"{now.who} could take back a vote on link {voted} without knowing. So it counts "
        "as a server that lost its memory: it begins a new life, and asks for a link that names it."
    )


def why_differs(now: EventContext) -> Why:
    """Explain what it means that states differ."""
    others = joined(now.fields["others"])
    return "differs", (
        f"{now.who} and {others} have applied the same links and have different states. That is "
        "impossible with the same program on sound machines. A server that differs from a quorum "
        "stops."
    )


# --------------------------------------------------------------------------- questions and answers


def why_where_are_you_sent(now: EventContext) -> Why:
    """Explain a position request."""
    sender, receiver = now.ends
    if now.fields["chain"]:
        return "forgot", (
            f"{sender} asks {receiver} where it is, and what it has heard from {sender}. "
            "After a start this may expose an old copy of a disk; later it checks that others "
            "still answer."
        )
    return "waiting", (
        f"{sender} asks {receiver} where it is. Without memory of its votes, or without a "
        "chain, it must first find out whether there is one."
    )


def why_i_am_at_sent(now: EventContext) -> Why:
    """Explain the reply to a position request."""
    message, (sender, receiver) = now.fields["message"], now.ends
    at = message["may_have_voted_on"]
    if message["newborn"]:
        return "waiting", (
            f"{sender} knows no chain either and says so: if nobody does, they may found one."
        )
    if not message.get("release"):
        return "waiting", (
            f"{sender} says how far it may have voted: to link {at}. The answer names the life of "
            f"{receiver} that asked, so an old one cannot mislead it."
        )
    return "forgot", (
        f"{sender} says that it is at link {at}, and what it has heard from {receiver}. If the "
        f"disk of {receiver} ends before that, it is an older copy."
    )
